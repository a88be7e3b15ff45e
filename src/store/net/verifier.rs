//! Checks the certificates of servers as far as the settings demand it, and as the servers' own clients do.

use std::collections::HashSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{env, fs, io};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
    verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use super::pem::{self, MAX_FILE_MIB};
use super::x509::{Certificate, NAME_CONSTRAINTS, SUBJECT_ALT_NAME};
use crate::os::{sys, user_file};

const FILE_VARIABLE: &str = "SSL_CERT_FILE";
const DIRECTORY_VARIABLE: &str = "SSL_CERT_DIR";

/// A verifier for the certificate of a server.
///
/// It always checks that the server has the key of its certificate.
#[derive(Debug)]
pub(in crate::store) struct Verifier {
    /// `None` if any certificate will do.
    trusted: Option<Trusted>,
    /// Whether the certificate must name the host.
    checks_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

/// The authorities to trust.
#[derive(Debug)]
pub(in crate::store) struct Trusted {
    verifier: Arc<WebPkiServerVerifier>,
    /// Certificates that servers may also show as their own.
    certificates: Vec<CertificateDer<'static>>,
    /// Whether a certificate without a `subjectAltName` may name its host as `commonName`.
    accepts_common_name: bool,
}

impl Trusted {
    /// Trusts the authorities in these files, or without files those of the system. Certificates are checked against the
    /// lists in `revocations`, if there are any.
    ///
    /// # Errors
    /// If the lists or the authorities cannot be used.
    pub(in crate::store) fn read(
        files: &[PathBuf],
        revocations: Vec<CertificateRevocationListDer<'static>>,
    ) -> Result<Self, String> {
        let mut roots = if files.is_empty() { system_authorities()? } else { RootCertStore::empty() };
        let mut certificates = Vec::new();
        for file in files {
            for certificate in pem::certificates(file)? {
                roots.add(certificate.clone()).map_err(|error| format!("'{}': {error}", file.display()))?;
                certificates.push(certificate);
            }
        }
        let accepts_common_name = !files.is_empty() && !certificates.iter().any(limits_names);
        let mut builder = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider());
        if !revocations.is_empty() {
            // Even the certificate of an authority must be checked against the lists.
            certificates.clear();
            builder = builder.with_crls(revocations).enforce_revocation_expiration();
        }
        let verifier = builder.build().map_err(|error| format!("tls: {error}"))?;
        Ok(Self { verifier, certificates, accepts_common_name })
    }

    /// Trusts these authorities.
    ///
    /// # Errors
    /// If one of them cannot be used.
    #[cfg(feature = "kubernetes")]
    pub(in crate::store) fn of(certificates: Vec<CertificateDer<'static>>) -> Result<Self, String> {
        let mut roots = RootCertStore::empty();
        certificates.iter().try_for_each(|one| roots.add(one.clone())).map_err(|error| format!("tls: {error}"))?;
        let builder = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider());
        let verifier = builder.build().map_err(|error| format!("tls: {error}"))?;
        Ok(Self { verifier, certificates, accepts_common_name: false })
    }
}

/// Returns whether an authority may only certify some names. `rustls` does not apply these limits to a `commonName`.
fn limits_names(certificate: &CertificateDer) -> bool {
    Certificate::parse(certificate).is_none_or(|certificate| certificate.has_extension(NAME_CONSTRAINTS))
}

fn parse<'a>(certificate: &'a CertificateDer) -> Result<Certificate<'a>, CertificateError> {
    Certificate::parse(certificate).ok_or(CertificateError::BadEncoding)
}

fn check_validity(certificate: &Certificate, now: UnixTime) -> Result<(), CertificateError> {
    if !certificate.is_for_servers() {
        return Err(CertificateError::InvalidPurpose);
    }
    match certificate.validity().ok_or(CertificateError::BadEncoding)? {
        (first, _) if now < first => Err(CertificateError::NotValidYet),
        (_, last) if now > last => Err(CertificateError::Expired),
        _ => Ok(()),
    }
}

/// Checks that a certificate names the host. As with OpenSSL, the `commonName` only counts without a `subjectAltName`.
fn check_name(der: &CertificateDer, name: &ServerName, accepts_common_name: bool) -> Result<(), Error> {
    let certificate = parse(der)?;
    let is_common_name =
        certificate.common_name().is_some_and(|common| common.eq_ignore_ascii_case(name.to_str().as_bytes()));
    if accepts_common_name && is_common_name && !certificate.has_extension(SUBJECT_ALT_NAME) {
        return Ok(());
    }
    if certificate.is_version_1 {
        let error = CertificateError::NotValidForNameContext { expected: name.to_owned(), presented: Vec::new() };
        return Err(error.into());
    }
    verify_server_name(&ParsedCertificate::try_from(der)?, name)
}

impl Verifier {
    pub(in crate::store) fn new(trusted: Option<Trusted>, checks_name: bool) -> Self {
        Self { trusted, checks_name, algorithms: provider().signature_verification_algorithms }
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer,
        intermediates: &[CertificateDer],
        name: &ServerName,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(trusted) = &self.trusted else { return Ok(ServerCertVerified::assertion()) };
        match trusted.verifier.verify_server_cert(end_entity, intermediates, name, ocsp, now) {
            // `rustls` checks the name last.
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => {}
            // A server that shows a trusted certificate itself needs no issuer. That is usual for a single server.
            Err(_) if trusted.certificates.contains(end_entity) => check_validity(&parse(end_entity)?, now)?,
            verified => return verified,
        }
        if self.checks_name {
            check_name(end_entity, name, trusted.accepts_common_name && !intermediates.iter().any(limits_names))?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if ParsedCertificate::try_from(cert).is_ok() {
            return verify_tls12_signature(message, cert, signed, &self.algorithms);
        }
        let (kind, key) = parse(cert)?.key().ok_or(CertificateError::BadEncoding)?;
        let of_scheme = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let mut algorithms = of_scheme.flat_map(|(_, algorithms)| *algorithms);
        let algorithm = algorithms.find(|algorithm| algorithm.public_key_alg_id().as_ref() == kind);
        match algorithm.map(|algorithm| algorithm.verify_signature(key, message, signed.signature())) {
            Some(Ok(())) => Ok(HandshakeSignatureValid::assertion()),
            _ => Err(CertificateError::BadSignature.into()),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if ParsedCertificate::try_from(cert).is_ok() {
            return verify_tls13_signature(message, cert, signed, &self.algorithms);
        }
        verify_tls13_signature_with_raw_key(message, &parse(cert)?.key_info().into(), signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Returns the implementation of the cryptography.
#[expect(deprecated, reason = "`ring` has no post-quantum key exchange, but the stores sign with it anyway")]
pub(super) fn provider() -> Arc<CryptoProvider> {
    use rustls::crypto::ring::{default_provider, kx_group};
    // By default P-384 comes first, which doubles what a connection costs the server.
    let kx_groups = vec![kx_group::X25519, kx_group::SECP256R1, kx_group::SECP384R1];
    Arc::new(CryptoProvider { kx_groups, ..default_provider() })
}

/// Returns the authorities that this system trusts, or those that the variables of OpenSSL name.
///
/// A file or a certificate that cannot be used does not matter as long as there are others.
///
/// # Errors
/// If there are no authorities.
fn system_authorities() -> Result<RootCertStore, String> {
    let file = env::var_os(FILE_VARIABLE).map(PathBuf::from);
    let directories = env::var_os(DIRECTORY_VARIABLE).unwrap_or_default();
    let directories: Vec<PathBuf> = env::split_paths(&directories).filter(|path| path != Path::new("")).collect();
    let mut roots = RootCertStore::empty();
    let mut faults = Vec::new();
    // The library would read what the variables name without a limit.
    if file.is_none() && directories.is_empty() {
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    }
    let mut note = |variable: &str, path: &Path, added: io::Result<()>| {
        let why = added.map_or_else(|error| sys::words(&error), |()| "it has no certificate in PEM".into());
        faults.push(format!("cannot read authorities from '{}' ({variable}): {why}", path.display()));
    };
    if let Some(file) = &file {
        note(FILE_VARIABLE, file, add_file(file, &mut roots));
    }
    for directory in &directories {
        note(DIRECTORY_VARIABLE, directory, add_directory(directory, &mut roots));
    }
    if !roots.is_empty() {
        return Ok(roots);
    }
    let remedy = "install the package ca-certificates, or name a file with '?ca=' or '?sslrootcert='";
    Err(match faults.first() {
        Some(fault) => format!("{fault}; correct the variable, {remedy}"),
        None => format!("this system has no trusted certificate authorities; {remedy}"),
    })
}

fn add_file(path: &Path, roots: &mut RootCertStore) -> io::Result<()> {
    let contents = user_file::read(path, MAX_FILE_MIB)?;
    roots.add_parsable_certificates(CertificateDer::pem_reader_iter(contents.bytes()).flatten());
    Ok(())
}

/// Adds the authorities in all regular files of a directory. Returns the last error, but goes on after it.
fn add_directory(directory: &Path, roots: &mut RootCertStore) -> io::Result<()> {
    // `openssl rehash` gives each file a second name.
    let mut seen = HashSet::new();
    let mut outcome = Ok(());
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.metadata().is_ok_and(|file| file.is_file() && seen.insert((file.dev(), file.ino()))) {
            let named = |error| io::Error::other(format!("'{}': {}", path.display(), sys::words(&error)));
            outcome = add_file(&path, roots).map_err(named).and(outcome);
        }
    }
    outcome
}

#[cfg(test)]
mod tests {

    #[test]
    fn the_cheapest_key_exchange_is_offered_first() {
        use rustls::NamedGroup::{X25519, secp256r1, secp384r1};
        let groups: Vec<_> = super::provider().kx_groups.iter().map(|group| group.name()).collect();
        assert_eq!(groups, [X25519, secp256r1, secp384r1]);
    }
}
