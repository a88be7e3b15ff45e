//! Determines the TLS settings from the URL and the option files. Each demand for TLS is followed or refused.

use std::path::PathBuf;

use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, SupportedProtocolVersion};

use crate::store::mysql::drivers::Parameters;
use crate::store::mysql::option_file::{FOLLOWED, Options};
use crate::store::net::drivers::spelling;
use crate::store::net::pem;
use crate::store::net::tls::{self, Tls};
use crate::store::net::verifier::{Trusted, Verifier};

/// Options about TLS that make no demand on the connection.
const HARMLESS: [&str; 2] = ["ssl-session-data", "ssl-session-data-continue-on-failed-reuse"];

/// Options of the clients that dlock cannot follow. Messages name only these, because another line may be a password.
const REFUSED: [&str; 7] =
    ["ssl-fp", "ssl-fplist", "ssl-cipher", "ssl-fips-mode", "ssl-passphrase", "tls-ciphersuites", "tls-sni-servername"];

/// The options whose files serve to check a certificate.
const CHECKING: [&str; 4] = ["ssl-ca", "ssl-capath", "ssl-crl", "ssl-crlpath"];

const MODES: &str = "must be DISABLED, PREFERRED, REQUIRED, VERIFY_CA or VERIFY_IDENTITY";

const VERSIONS: &str = "must include TLSv1.2 or TLSv1.3";

/// The files and the versions for TLS.
#[derive(Clone, PartialEq, Eq)]
pub(in crate::store) struct Security {
    files: Tls,
    /// A directory with further authorities.
    authorities: Option<PathBuf>,
    /// A file and a directory with certificate revocation lists.
    revoked: [Option<PathBuf>; 2],
    versions: Vec<&'static SupportedProtocolVersion>,
}

impl Security {
    /// Returns the mode and the other settings. `is_socket` says whether the server is behind a Unix socket.
    ///
    /// `ssl-mode` in the URL decides. Without it the strongest of all other demands counts.
    ///
    /// # Errors
    /// Returns which setting is wrong, or cannot be followed.
    pub(in crate::store) fn of(
        url: &mut Parameters,
        options: &Options,
        is_socket: bool,
    ) -> Result<(SslMode, Self), String> {
        let chosen =
            url.take("ssl-mode").map(|mode| parse_mode(&mode).ok_or(format!("'ssl-mode' {MODES}"))).transpose()?;
        let files = Tls::of(["ca", "cert", "key"], |name| url.take(name))?;
        if chosen == Some(SslMode::Disabled) {
            if url.least_mode >= Some(SslMode::Required) {
                return Err("'ssl-mode' switches TLS off, and another parameter demands it; remove one of them".into());
            }
            return Ok((
                SslMode::Disabled,
                Self { files, authorities: None, revoked: [None, None], versions: Vec::new() },
            ));
        }
        let folders = ["ssl-capath", "ssl-crl", "ssl-crlpath"].map(|name| url.take(name).map(PathBuf::from));
        let url_checks = !url.skips_check && (files.ca.is_some() || folders.iter().any(Option::is_some));
        let mode = match chosen {
            Some(mode) => mode.max(url.least_mode.unwrap_or(mode)),
            None => mode_of_options(options, url_checks, is_socket)?.max(url.least_mode).unwrap_or(SslMode::Preferred),
        };
        if mode != SslMode::Disabled && !is_socket {
            refuse_other_demands(options)?;
        }
        let file = |own: Option<PathBuf>, name| match own {
            None => options.get(name).map(|file| file.map(PathBuf::from)),
            own => Ok(own),
        };
        let identity = match (files.identity, file(None, "ssl-cert")?, file(None, "ssl-key")?) {
            (Some(own), ..) => Some(own),
            // One file may have both.
            (None, cert, key) => cert.clone().or(key.clone()).zip(key.or(cert)),
        };
        let versions = match (url.take("tls-version"), options.get("tls-version")?) {
            (Some(list), _) => parse_versions(&list).ok_or(format!("'tls-version' {VERSIONS}"))?,
            (None, Some(list)) if !is_socket => {
                parse_versions(&list).ok_or_else(|| options.fault("tls-version", VERSIONS))?
            }
            (None, _) => rustls::DEFAULT_VERSIONS.to_vec(),
        };
        let [authorities, list, lists] = folders;
        // The authorities of the URL replace those of the options.
        let (ca, authorities) = match (files.ca, authorities) {
            (None, None) => (file(None, "ssl-ca")?, file(None, "ssl-capath")?),
            own => own,
        };
        let revoked = [file(list, "ssl-crl")?, file(lists, "ssl-crlpath")?];
        Ok((mode, Self { files: Tls { ca, identity }, authorities, revoked, versions }))
    }

    /// Reads the files.
    ///
    /// # Errors
    /// Returns which file cannot be used, without its content.
    pub(in crate::store) fn read(&self, mode: SslMode) -> Result<ClientConfig, String> {
        let trusted = (mode >= SslMode::VerifyCa).then(|| self.trusted()).transpose()?;
        tls::config(Verifier::new(trusted, mode == SslMode::VerifyIdentity), &self.versions, &self.files)
    }

    fn trusted(&self) -> Result<Trusted, String> {
        let mut files = Vec::from_iter(self.files.ca.clone());
        if let Some(folder) = &self.authorities {
            // OpenSSL names them by the hash of their subject: HASH.0, HASH.1 and so on.
            let is_hash = |end: &str| end.parse::<u32>().is_ok();
            let found = pem::files_in(folder, is_hash, "certificate with a name from 'openssl rehash'")?;
            files.extend(found.into_iter().filter(|file| file.exists()));
            if files.is_empty() {
                return Err(format!("the links in '{}' lead to no file; run 'openssl rehash'", folder.display()));
            }
        }
        let [file, folder] = &self.revoked;
        let mut lists = folder.as_deref().map_or(Ok(Vec::new()), pem::revocations_in)?;
        if let Some(file) = file {
            lists.extend(pem::all(file, "revocation list")?);
        }
        Trusted::read(&files, lists)
    }
}

/// Returns the strongest mode that the options demand. `url_checks` says whether the URL names files for a check.
fn mode_of_options(options: &Options, url_checks: bool, is_socket: bool) -> Result<Option<SslMode>, String> {
    let parse = |mode: String| parse_mode(&mode).ok_or_else(|| options.fault("ssl-mode", MODES));
    let named = options.get("ssl-mode")?.map(parse).transpose()?;
    let verified = (options.switch("ssl-verify-server-cert")? == Some(true)).then_some(SslMode::VerifyIdentity);
    if is_socket && named.max(verified) >= Some(SslMode::VerifyCa) {
        let why = "demands a certificate, but dlock uses no TLS on a socket; name a host in the URL, or add \
                   '?ssl-mode=DISABLED'";
        return Err(options.fault(if verified.is_some() { "ssl-verify-server-cert" } else { "ssl-mode" }, why));
    }
    let ssl = options.switch("ssl")?;
    // A later 'skip-ssl' takes back the demand of a file.
    let counts = |name: &str| CHECKING.contains(&name) && (ssl != Some(false) || options.follows(name, "ssl"));
    // As with the client of MySQL, the name of an authority is a wish to check the certificate, unless a mode is named.
    let checked = url_checks || named.is_none() && options.in_effect().any(counts);
    let required = (ssl == Some(true)).then_some(SslMode::Required);
    Ok(named.max(verified).max(required).max(checked.then_some(SslMode::VerifyCa)))
}

/// Fails if an option makes a demand on TLS that dlock cannot follow.
fn refuse_other_demands(options: &Options) -> Result<(), String> {
    let is_other = |name: &&str| {
        (name.starts_with("ssl-") || name.starts_with("tls-")) && !FOLLOWED.contains(name) && !HARMLESS.contains(name)
    };
    let Some(name) = options.in_effect().find(is_other) else { return Ok(()) };
    let why =
        "is a TLS setting that dlock does not support; remove it, or give it an empty value in a later group [dlock]";
    let message = options.fault(name, why);
    Err(if REFUSED.contains(&name) { message } else { message.replace(&format!("'{name}'"), "the option") })
}

/// Parses `ssl-mode`, also with the words of MariaDB Connector/J and of libpq.
fn parse_mode(text: &str) -> Option<SslMode> {
    Some(match &*spelling(text) {
        "disabled" | "disable" => SslMode::Disabled,
        "preferred" | "prefer" => SslMode::Preferred,
        "required" | "require" | "trust" => SslMode::Required,
        "verifyca" => SslMode::VerifyCa,
        "verifyidentity" | "verifyfull" => SslMode::VerifyIdentity,
        _ => return None,
    })
}

/// Returns those versions in a list that dlock has, or `None` if there is none.
fn parse_versions(list: &str) -> Option<Vec<&'static SupportedProtocolVersion>> {
    let is_listed = |name: &str| list.split(',').any(|listed| listed.trim().eq_ignore_ascii_case(name));
    let listed = [("TLSv1.3", &TLS13), ("TLSv1.2", &TLS12)].into_iter().filter(|(name, _)| is_listed(name));
    Some(listed.map(|(_, version)| version).collect::<Vec<_>>()).filter(|versions| !versions.is_empty())
}

/// How TLS is used (`ssl-mode`), from the weakest mode to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::store) enum SslMode {
    Disabled,
    /// With TLS if the server has it.
    Preferred,
    Required,
    /// The certificate must be from a trusted authority.
    VerifyCa,
    /// It must also name the host.
    VerifyIdentity,
}
