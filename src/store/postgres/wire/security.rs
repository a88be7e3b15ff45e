//! The security settings of a connection. dlock checks them as libpq 17 does, before it sends a password.

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use rustls::pki_types::CertificateRevocationListDer;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, SupportedProtocolVersion};
use sha2::{Digest as _, Sha256, Sha384, Sha512};

use super::libpq::{Environment, home};
use crate::codes::log_warn_once;
use crate::os::sys;
use crate::store::net::pem;
use crate::store::net::tls::{self, Tls};
use crate::store::net::verifier::{Trusted, Verifier};
use crate::store::net::x509::Certificate;
use crate::store::postgres::parameters::Parameters;

/// The methods as `require_auth` names them.
const METHODS: [(&str, Option<Method>); 7] = [
    ("password", Some(Method::Password)),
    ("md5", Some(Method::Md5)),
    ("gss", Some(Method::Gss)),
    ("sspi", Some(Method::Sspi)),
    ("scram-sha-256", Some(Method::Scram)),
    ("oauth", Some(Method::OAuth)),
    ("none", None),
];

/// The protocol inside TLS (ALPN).
pub(in crate::store) const PROTOCOL: &[u8] = b"postgresql";

const REMEDY: &str = "name a file with '?sslrootcert=FILE', or trust those of this system with '?sslrootcert=system'";

/// The security settings of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::store) struct Security {
    pub(in crate::store) mode: Mode,
    pub(in crate::store) binding: Binding,
    pub(in crate::store) methods: Methods,
    /// The user that a server behind a socket must run as (`requirepeer`).
    pub(in crate::store) peer: Option<String>,
    /// Whether TLS begins without asking the server for it (`sslnegotiation=direct`).
    pub(in crate::store) is_direct: bool,
    pub(in crate::store) certificates: Certificates,
    /// The versions of TLS that are allowed.
    pub(in crate::store) versions: Vec<&'static SupportedProtocolVersion>,
    /// Whether TLS tells the server the name of its host.
    pub(in crate::store) sends_sni: bool,
}

/// The files that TLS needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::store) struct Certificates {
    pub(in crate::store) authorities: Authorities,
    /// The client's certificate and its key.
    pub(in crate::store) identity: Tls,
    /// A file and a directory with certificate revocation lists.
    pub(in crate::store) revoked: [Option<PathBuf>; 2],
    /// The directory in which libpq looks for files that are not named: `~/.postgresql`.
    pub(in crate::store) default_directory: Option<PathBuf>,
}

/// The certificate authorities to trust (`sslrootcert`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::store) enum Authorities {
    /// Those of the system.
    System,
    /// Those in this file.
    File(PathBuf),
    /// Those in `~/.postgresql/root.crt`.
    Default,
}

/// `sslmode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::store) enum Mode {
    /// Without TLS.
    Disable,
    /// Without TLS if the server accepts that.
    Allow,
    /// With TLS if the server has it.
    Prefer,
    /// With TLS. The certificate is checked if there is a file with authorities.
    Require,
    /// With TLS and a certificate by a trusted authority.
    VerifyCa,
    /// The same, and the certificate names the host.
    VerifyFull,
}

/// `channel_binding`: whether a login is bound to the certificate that the server showed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::store) enum Binding {
    Disable,
    Prefer,
    Require,
}

/// The ways to log in that `require_auth` allows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::store) struct Methods {
    /// `None` stands for no login at all.
    named: Vec<Option<Method>>,
    /// Whether all methods are allowed but those that are named.
    excludes: bool,
}

/// A way to log in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::store) enum Method {
    Password,
    Md5,
    Gss,
    Sspi,
    OAuth,
    Scram,
}

impl Security {
    /// Takes the security settings out of the parameters.
    ///
    /// # Errors
    /// Returns which setting is wrong, or which one contradicts another one.
    pub(in crate::store) fn of(parameters: &mut Parameters, environment: Environment) -> Result<Self, String> {
        let switch = [("disable", false), ("prefer", false), ("require", true)];
        if parameters.choose("gssencmode", &switch)? == Some(true) {
            return Err(
                "dlock cannot encrypt with GSSAPI, which 'gssencmode=require' demands; use 'sslmode=verify-full'"
                    .into(),
            );
        }
        if parameters.choose("min_protocol_version", &[("3.0", false), ("3.2", true), ("latest", true)])? == Some(true)
        {
            return Err("dlock speaks version 3.0 of the protocol; add '?min_protocol_version=3.0' to the URL".into());
        }
        let certificates = Certificates::of(parameters, environment)?;
        let is_system = certificates.authorities == Authorities::System;
        let mode = parameters.choose(
            "sslmode",
            &[
                ("disable", Mode::Disable),
                ("allow", Mode::Allow),
                ("prefer", Mode::Prefer),
                ("require", Mode::Require),
                ("verify-ca", Mode::VerifyCa),
                ("verify-full", Mode::VerifyFull),
            ],
        )?;
        let mode = mode.unwrap_or(if is_system { Mode::VerifyFull } else { Mode::Prefer });
        if is_system && mode != Mode::VerifyFull {
            return Err(
                "'sslrootcert=system' needs 'sslmode=verify-full': anybody can get a certificate from one of the \
                        system's authorities"
                    .into(),
            );
        }
        let is_direct = parameters.choose("sslnegotiation", &[("postgres", false), ("direct", true)])? == Some(true);
        if is_direct && [Mode::Disable, Mode::Allow, Mode::Prefer].contains(&mode) {
            return Err("'sslnegotiation=direct' needs 'sslmode' to be require, verify-ca or verify-full".into());
        }
        let binding = parameters.choose(
            "channel_binding",
            &[("disable", Binding::Disable), ("prefer", Binding::Prefer), ("require", Binding::Require)],
        )?;
        Ok(Self {
            mode,
            binding: binding.unwrap_or(Binding::Prefer),
            methods: Methods::parse(parameters.take("require_auth").as_deref())?,
            peer: parameters.take("requirepeer"),
            is_direct,
            certificates,
            versions: versions(parameters)?,
            sends_sni: parameters.take("sslsni").is_none_or(|value| value.starts_with('1')),
        })
    }

    /// Returns the TLS configuration for these settings.
    ///
    /// # Errors
    /// Returns which file is missing or cannot be used, without its content.
    pub(in crate::store) fn read(&self) -> Result<ClientConfig, String> {
        let verifier = Verifier::new(self.trusted()?, self.mode == Mode::VerifyFull);
        let identity = &self.certificates.identity;
        check_identity(identity)?;
        let mut config = tls::config(verifier, &self.versions, identity)?;
        config.enable_sni = self.sends_sni;
        // A server of version 17 or later wants to know the protocol inside TLS.
        config.alpn_protocols = vec![PROTOCOL.to_vec()];
        Ok(config)
    }

    /// Returns the authorities to trust, or `None` if any certificate is accepted.
    ///
    /// As with libpq, an existing file counts in every mode. A missing one is an error only if the mode demands a
    /// check.
    fn trusted(&self) -> Result<Option<Trusted>, String> {
        let must_check = [Mode::VerifyCa, Mode::VerifyFull].contains(&self.mode);
        let file = match &self.certificates.authorities {
            Authorities::System => return Trusted::read(&[], self.certificates.revocations()?).map(Some),
            Authorities::File(file) => Some(file.clone()),
            Authorities::Default => {
                self.certificates.default_directory.as_ref().map(|directory| directory.join("root.crt"))
            }
        };
        let Some(file) = file else {
            let why =
                "'sslmode' demands a file with the authorities to trust, and there is no home directory to look in";
            return if must_check { Err(format!("{why}; {REMEDY}")) } else { Ok(None) };
        };
        if !file.exists() {
            if must_check {
                return Err(format!("there is no file '{}' with the authorities to trust; {REMEDY}", file.display()));
            }
            if matches!(self.certificates.authorities, Authorities::File(_)) {
                log_warn_once!(
                    CertificateNotChecked,
                    "the server's certificate is not checked: there is no '{}'",
                    file.display()
                );
            }
            return Ok(None);
        }
        Trusted::read(&[file], self.certificates.revocations()?).map(Some)
    }
}

impl Certificates {
    fn of(parameters: &mut Parameters, environment: Environment) -> Result<Self, String> {
        let identity = Tls::of(["", "sslcert", "sslkey"], |name| parameters.take(name))?;
        let sends =
            parameters.choose("sslcertmode", &[("disable", Some(false)), ("allow", Some(true)), ("require", None)])?;
        let identity = match sends.unwrap_or(Some(true)) {
            Some(true) => identity,
            Some(false) => Tls::default(),
            None => {
                return Err("dlock does not support 'sslcertmode=require', because it cannot tell whether a server \
                                asked for a certificate; use 'allow'"
                    .into());
            }
        };
        let authorities = match parameters.take("sslrootcert") {
            Some(system) if system == "system" => Authorities::System,
            Some(file) => Authorities::File(file.into()),
            None => Authorities::Default,
        };
        let revoked = ["sslcrl", "sslcrldir"].map(|name| parameters.take(name).map(PathBuf::from));
        Ok(Self {
            authorities,
            identity,
            revoked,
            default_directory: home(environment).map(|home| home.join(".postgresql")),
        })
    }

    /// Returns the certificate revocation lists.
    ///
    /// As with libpq, a file that cannot be used counts as missing. dlock warns of it.
    fn revocations(&self) -> Result<Vec<CertificateRevocationListDer<'static>>, String> {
        let [file, folder] = &self.revoked;
        let usual = || {
            let is_read = folder.is_none() && self.authorities != Authorities::System;
            Some(self.default_directory.as_ref()?.join("root.crl")).filter(|file| is_read && file.exists())
        };
        let mut lists = folder.as_deref().map_or(Ok(Vec::new()), pem::revocations_in)?;
        match file.clone().or_else(usual).map(|file| pem::all(&file, "revocation list")) {
            Some(Ok(read)) => lists.extend(read),
            Some(Err(why)) => log_warn_once!(CertificateNotChecked, "revoked certificates are not recognized: {why}"),
            None => {}
        }
        Ok(lists)
    }
}

impl Methods {
    fn parse(text: Option<&str>) -> Result<Self, String> {
        let excludes = text.is_none_or(|text| text.starts_with('!'));
        let mut named = Vec::new();
        for part in text.into_iter().flat_map(|text| text.split(',')) {
            let name = if excludes { part.strip_prefix('!') } else { Some(part) };
            let method = METHODS.iter().find(|(known, _)| Some(*known) == name).map(|(_, method)| *method);
            match method.filter(|method| !named.contains(method)) {
                Some(method) => named.push(method),
                None => {
                    return Err(
                        "'require_auth' must be a list of password, md5, gss, sspi, scram-sha-256, oauth and none, without \
                                blanks and repetitions, and with a '!' before each name or before no name"
                            .into(),
                    );
                }
            }
        }
        Ok(Self { named, excludes })
    }

    /// Returns whether a server may ask for this method, or for `None`.
    pub(in crate::store) fn allow(&self, method: Option<Method>) -> bool {
        self.named.contains(&method) != self.excludes
    }
}

/// Returns the versions of TLS between the least and the greatest one that are allowed.
fn versions(parameters: &mut Parameters) -> Result<Vec<&'static SupportedProtocolVersion>, String> {
    const NAMES: [&str; 4] = ["tlsv1", "tlsv1.1", "tlsv1.2", "tlsv1.3"];
    let mut bound = |name: &str, default: usize| {
        let Some(value) = parameters.take(name) else { return Ok(default) };
        let at = NAMES.iter().position(|known| *known == value.to_lowercase());
        at.ok_or_else(|| format!("'{name}' must be TLSv1.2 or TLSv1.3"))
    };
    let (least, greatest) = (bound("ssl_min_protocol_version", 2)?, bound("ssl_max_protocol_version", 3)?);
    let known = [(2, &TLS12), (3, &TLS13)].into_iter().filter(|(at, _)| (least..=greatest).contains(at));
    let versions: Vec<_> = known.map(|(_, version)| version).collect();
    if versions.is_empty() {
        return Err(
            "'ssl_min_protocol_version' and 'ssl_max_protocol_version' leave neither TLSv1.2 nor TLSv1.3".into()
        );
    }
    Ok(versions)
}

/// Checks that the files with the client's certificate and its key can be used.
///
/// Like libpq, dlock does not use a key that other users may read.
fn check_identity(identity: &Tls) -> Result<(), String> {
    let Some((certificate, key)) = &identity.identity else { return Ok(()) };
    pem::certificates(certificate)?;
    let meta = std::fs::metadata(key)
        .map_err(|error| format!("cannot read a key from '{}': {}", key.display(), sys::words(&error)))?;
    // The group of a key that belongs to root may read it.
    let forbidden = if meta.uid() == 0 { 0o037 } else { 0o077 };
    if meta.mode() & forbidden != 0 {
        return Err(format!("'{}' is not used: others may read the key; 'chmod 600' it", key.display()));
    }
    pem::key(key).map(drop)
}

/// Returns the hash of a certificate for channel binding (RFC 5929, `tls-server-end-point`).
///
/// It uses the hash function of the certificate's signature, but at least SHA-256. Returns `None` for an unknown
/// signature algorithm.
pub(in crate::store) fn end_point(certificate: &[u8]) -> Option<Vec<u8>> {
    let hash = match Certificate::parse(certificate)?.signature_algorithm()? {
        // RSA (RFC 8017) with MD5, SHA-1 or SHA-256, ECDSA (RFC 5758) with SHA-1 or SHA-256.
        [0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 4 | 5 | 11]
        | [0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 1]
        | [0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2] => Sha256::digest(certificate).to_vec(),
        [0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 12] | [0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 3] => {
            Sha384::digest(certificate).to_vec()
        }
        [0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 13] | [0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 4] => {
            Sha512::digest(certificate).to_vec()
        }
        _ => return None,
    };
    Some(hash)
}

#[cfg(test)]
mod tests {
    use super::{METHODS, Methods};

    #[test]
    fn require_auth_allows_what_libpq_allows() {
        for (text, allowed) in [
            (None, Some("password md5 gss sspi scram-sha-256 oauth none")),
            (Some("scram-sha-256"), Some("scram-sha-256")),
            (Some("md5,none"), Some("md5 none")),
            (Some("!password,!md5"), Some("gss sspi scram-sha-256 oauth none")),
            (Some("!none"), Some("password md5 gss sspi scram-sha-256 oauth")),
            (Some("md5,!password"), None),
            (Some("!password,md5"), None),
            (Some("md5,md5"), None),
            (Some("md5, password"), None),
            (Some("scram"), None),
            (Some("md5,"), None),
        ] {
            let methods = Methods::parse(text).ok();
            let names = |methods: &Methods| {
                let allowed = METHODS.iter().filter(|(_, method)| methods.allow(*method));
                allowed.map(|(name, _)| *name).collect::<Vec<_>>().join(" ")
            };
            assert_eq!(methods.as_ref().map(names).as_deref(), allowed, "{text:?}");
        }
    }
}
