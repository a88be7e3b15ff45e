//! Reads the certificate authorities that this system trusts, or those that the variables of OpenSSL name.

use std::collections::HashSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use super::pem::MAX_FILE_MIB;
use crate::os::{sys, user_file};

const FILE_VARIABLE: &str = "SSL_CERT_FILE";
const DIRECTORY_VARIABLE: &str = "SSL_CERT_DIR";

/// Returns the authorities. A file or a certificate that cannot be used does not matter as long as there are others.
///
/// # Errors
/// If there are no authorities.
pub(super) fn read() -> Result<RootCertStore, String> {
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
