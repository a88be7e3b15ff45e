//! The TLS settings that `sslmode` demands, and the hash of a server's certificate for channel binding.

use std::os::unix::fs::MetadataExt as _;

use rustls::ClientConfig;
use rustls::pki_types::CertificateRevocationListDer;
use sha2::{Digest as _, Sha256, Sha384, Sha512};

use super::security::{Authorities, Certificates, Mode, Security};
use crate::codes::log_warn_once;
use crate::os::sys;
use crate::store::net::pem;
use crate::store::net::tls::{self, Tls};
use crate::store::net::verifier::{Trusted, Verifier};
use crate::store::net::x509::Certificate;

impl Security {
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

/// The protocol inside TLS (ALPN).
pub(in crate::store) const PROTOCOL: &[u8] = b"postgresql";

const REMEDY: &str = "name a file with '?sslrootcert=FILE', or trust those of this system with '?sslrootcert=system'";

impl Certificates {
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
