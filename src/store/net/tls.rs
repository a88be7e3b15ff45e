//! The TLS settings: trusted authorities and client certificates.
//!
//! The cryptography comes from `ring`, because it needs only Rust and a C compiler to build.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection, InconsistentKeys, SupportedProtocolVersion};

use super::pem;
use super::stream::{DeadlineSocket, Stream};
use super::verifier::{Trusted, Verifier, provider};
use super::x509::Certificate;
use crate::store::ErrorKind;

/// The PEM files for TLS.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::store) struct Tls {
    /// The authorities to trust instead of those of the system.
    pub(in crate::store) ca: Option<PathBuf>,
    /// The client certificate and its key.
    pub(in crate::store) identity: Option<(PathBuf, PathBuf)>,
}

impl Tls {
    /// Takes the files from the parameters with these `names`: the authority, the client certificate and its key.
    ///
    /// # Errors
    /// Fails if there is a certificate without a key, or the reverse.
    pub(in crate::store) fn of(names: [&str; 3], mut take: impl FnMut(&str) -> Option<String>) -> Result<Self, String> {
        let [ca, cert, key] = names.map(|name| take(name).map(PathBuf::from));
        match (cert, key) {
            (Some(cert), Some(key)) => Ok(Self { ca, identity: Some((cert, key)) }),
            (None, None) => Ok(Self { ca, identity: None }),
            _ => Err(format!("'{}' and '{}' must be used together", names[1], names[2])),
        }
    }
}

/// The TLS settings, which are read only once.
#[derive(Debug, Default)]
pub(in crate::store) struct TlsConfig(OnceLock<Arc<ClientConfig>>);

impl TlsConfig {
    /// Starts a TLS session with `host`, which must have a certificate for that name.
    ///
    /// The first call reads the settings with `read`.
    ///
    /// # Errors
    /// A message that says why the settings cannot be used, or why not with this host.
    pub(in crate::store) fn session(
        &self,
        host: &str,
        read: impl FnOnce() -> Result<ClientConfig, String>,
    ) -> Result<ClientConnection, String> {
        self.start(host, read, ClientConnection::new)
    }

    /// Starts a TLS session like [`Self::session`], and offers these protocols to the server.
    pub(in crate::store) fn session_for(
        &self,
        host: &str,
        protocols: &[&[u8]],
        read: impl FnOnce() -> Result<ClientConfig, String>,
    ) -> Result<ClientConnection, String> {
        let protocols = protocols.iter().map(|name| name.to_vec()).collect();
        self.start(host, read, |config, name| ClientConnection::new_with_alpn(config, name, protocols))
    }

    fn start(
        &self,
        host: &str,
        read: impl FnOnce() -> Result<ClientConfig, String>,
        connect: impl FnOnce(Arc<ClientConfig>, ServerName<'static>) -> Result<ClientConnection, rustls::Error>,
    ) -> Result<ClientConnection, String> {
        let config = if let Some(config) = self.0.get() {
            config
        } else {
            let config = Arc::new(read()?);
            self.0.get_or_init(|| config)
        };
        let name = ServerName::try_from(host.to_owned())
            .map_err(|_| format!("'{host}' is not a name that a certificate can contain"))?;
        connect(Arc::clone(config), name).map_err(|error| format!("tls: {error}"))
    }
}

/// Reads the settings from the files of `tls`.
///
/// # Errors
/// A message that says why they cannot be used.
pub(in crate::store) fn read(tls: &Tls) -> Result<ClientConfig, String> {
    let trusted = Trusted::read(tls.ca.as_slice(), Vec::new())?;
    config(Verifier::new(Some(trusted), true), rustls::DEFAULT_VERSIONS, tls)
}

/// Returns the settings for this verifier and these versions of TLS, with the client certificate of `tls`.
///
/// # Errors
/// A message that says why they cannot be used.
pub(in crate::store) fn config(
    verifier: Verifier,
    versions: &[&'static SupportedProtocolVersion],
    tls: &Tls,
) -> Result<ClientConfig, String> {
    let builder = ClientConfig::builder_with_provider(provider()).with_protocol_versions(versions);
    let builder = builder.map_err(|error| format!("tls: {error}"))?;
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    let Some((cert, key)) = &tls.identity else { return Ok(builder.with_no_client_auth()) };
    let identity = certified_key(pem::certificates(cert)?, pem::key(key)?).map(SingleCertAndKey::from);
    identity.map(|identity| builder.with_client_cert_resolver(Arc::new(identity))).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => format!(
            "the key in '{}' does not match the first certificate in '{}'; put the client certificate before those of \
             its authorities",
            key.display(),
            cert.display()
        ),
        error => format!("cannot use the certificate '{}' with the key '{}': {error}", cert.display(), key.display()),
    })
}

/// Joins a client certificate with its key. Its version of X.509 does not matter: only the server verifies it.
pub(in crate::store) fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<CertifiedKey, rustls::Error> {
    let Some(old) = chain.first().and_then(|first| Certificate::parse(first)).filter(|first| first.is_version_1) else {
        return CertifiedKey::from_der(chain, key, &provider());
    };
    let key = provider().key_provider.load_private_key(key)?;
    if key.public_key().is_some_and(|public| public.as_ref() != old.key_info()) {
        return Err(InconsistentKeys::KeyMismatch.into());
    }
    Ok(CertifiedKey::new(chain, key))
}

/// Completes the TLS handshake.
pub(in crate::store) fn secured(mut wire: DeadlineSocket, mut session: ClientConnection) -> std::io::Result<Stream> {
    while session.is_handshaking() {
        if let Err(error) = session.complete_io(&mut wire) {
            // A server whose certificate dlock refuses may wait for more.
            let alert = if inside(&error).is_none() { server_alert(&mut session, &mut wire) } else { None };
            return Err(alert.unwrap_or(error));
        }
    }
    Ok(Stream::tls(session, wire))
}

/// Returns the alert that the server sent before it closed the connection, if any.
fn server_alert(session: &mut ClientConnection, wire: &mut DeadlineSocket) -> Option<std::io::Error> {
    session.read_tls(wire).ok()?;
    session.process_new_packets().err().map(std::io::Error::other)
}

/// Returns the TLS error that caused an I/O error, if any.
pub(in crate::store) fn inside(error: &std::io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

/// Returns the kind and the message of a TLS error.
///
/// `ca` and `own` are the parameters for the authority and for the client certificate. Errors of certificates are not
/// worth a retry.
pub(in crate::store) fn words(error: &rustls::Error, ca: &str, own: &str) -> (ErrorKind, String) {
    use rustls::{AlertDescription, CertificateError, Error, OtherError};
    let words = match error {
        Error::InvalidCertificate(CertificateError::UnknownIssuer) => {
            format!("its certificate is not from a trusted authority; name the authority with '{ca}'")
        }
        Error::InvalidCertificate(CertificateError::Expired | CertificateError::ExpiredContext { .. }) => {
            "its certificate has expired".into()
        }
        Error::InvalidCertificate(CertificateError::Other(OtherError(why))) => match &*format!("{why:?}") {
            "CaUsedAsEndEntity" => {
                format!(
                    "its certificate is a CA certificate; name that very certificate with '{ca}', or use one with CA:FALSE"
                )
            }
            "UnsupportedCertVersion" => "its certificate is of X.509 version 1; it needs one of version 3".into(),
            why => format!("its certificate is not valid: {why}"),
        },
        Error::InvalidCertificate(error) => format!("its certificate is not valid: {error}"),
        Error::AlertReceived(AlertDescription::CertificateRequired) => {
            format!("it requires a client certificate: name one with '{own}'")
        }
        Error::AlertReceived(AlertDescription::BadCertificate) => {
            format!("it refuses the client certificate, or requires one: name one with '{own}'")
        }
        Error::AlertReceived(AlertDescription::UnknownCA) => {
            "it does not know the authority of the client certificate".into()
        }
        Error::AlertReceived(alert) => format!("it refuses the connection: tls alert {alert:?}"),
        error => return (ErrorKind::Unreachable, format!("tls: {error}")),
    };
    (ErrorKind::Refused, words)
}
