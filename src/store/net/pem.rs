//! Reads certificates and keys from PEM files.
//!
//! An error says what is wrong with the form of a file and never repeats its contents, which may be a private key.

use std::path::Path;

use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::os::user_file::Contents;

/// The size of the largest PEM file, in mebibytes. Some lists of revoked certificates are long.
pub(super) const MAX_FILE_MIB: usize = 64;

/// Reads the certificates of a file, in their order.
///
/// # Errors
/// If the file cannot be read or has no certificate.
pub(in crate::store) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    all(path, "certificate")
}

/// Reads all items of a kind from a file, in their order. `wanted` is the name of such an item in messages.
///
/// # Errors
/// If the file cannot be read or has no such item.
pub(in crate::store) fn all<T: PemObject>(path: &Path, wanted: &str) -> Result<Vec<T>, String> {
    let (contents, text) = read(path, &format!("{wanted}s"))?;
    let all = T::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>();
    all.ok().filter(|all| !all.is_empty()).ok_or_else(|| fault(path, &contents, &text, wanted))
}

/// Reads the private key of a file.
///
/// # Errors
/// If the file cannot be read or has no key.
pub(in crate::store) fn key(path: &Path) -> Result<PrivateKeyDer<'static>, String> {
    let (contents, text) = read(path, "a key")?;
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| match error {
        pem::Error::NoItemsFound if text.contains("-----BEGIN ENCRYPTED PRIVATE KEY") => encrypted(path),
        _ => fault(path, &contents, &text, "private key"),
    })
}

/// Returns the files in a directory that have such an extension, sorted by name.
///
/// # Errors
/// If the directory cannot be read or has no such file. `wanted` is the name of the files' contents in messages.
pub(in crate::store) fn files_in(
    folder: &Path,
    is_wanted: fn(&str) -> bool,
    wanted: &str,
) -> Result<Vec<std::path::PathBuf>, String> {
    let missing = format!("there is no {wanted} in '{}'", folder.display());
    let entries = std::fs::read_dir(folder).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut files: Vec<std::path::PathBuf> =
        entries.map_err(|error| format!("{missing}: {}", crate::os::sys::words(&error)))?;
    files.retain(|file| file.extension().is_some_and(|end| is_wanted(&end.to_string_lossy())));
    files.sort_unstable();
    if files.is_empty() { Err(missing) } else { Ok(files) }
}

/// Reads the revocation lists in a directory. OpenSSL names them by the hash of their issuer: HASH.r0, HASH.r1 and so on.
///
/// # Errors
/// If one cannot be read, or if there is none. OpenSSL then trusts no certificate either.
pub(in crate::store) fn revocations_in<T: PemObject>(folder: &Path) -> Result<Vec<T>, String> {
    let mut lists = Vec::new();
    for file in files_in(folder, |end| end.starts_with('r'), "revocation list")? {
        lists.extend(all(&file, "revocation list")?);
    }
    Ok(lists)
}

/// Returns a file and its text. Bytes outside the PEM blocks do not matter.
fn read(path: &Path, wanted: &str) -> Result<(Contents, String), String> {
    let contents = super::login_files::read_file(path, MAX_FILE_MIB).map_err(|error| {
        format!("cannot read {wanted} from '{}': {}", path.display(), crate::os::sys::words(&error))
    })?;
    // A file that was joined from others may have their last and first bytes before a block. MySQL ends files with a zero.
    let mut bytes = contents.unmarked();
    if memchr::memmem::find(&bytes, b"-----BEGIN ").is_none() {
        // Its start tells what kind of file it is instead.
        bytes.truncate(4096);
    }
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        let is_break = |c| matches!(c, '\0' | '\u{1a}' | '\u{feff}' | char::REPLACEMENT_CHARACTER);
        text.extend(chunk.valid().chars().map(|c| if is_break(c) { '\n' } else { c }));
        if !chunk.invalid().is_empty() {
            text.push('\n');
        }
    }
    Ok((contents, text.replace("----------BEGIN ", "-----\n-----BEGIN ")))
}

fn encrypted(path: &Path) -> String {
    let path = path.display();
    format!("the key in '{path}' is encrypted; decrypt it with: openssl pkey -in '{path}' -out NEW.pem")
}

/// Returns whether `bytes` begin with an ASN.1 sequence, which is what PEM encodes.
fn is_der(bytes: &[u8]) -> bool {
    match bytes {
        // The length of the content is one byte, or the number of bytes that follow with the length.
        [0x30, length, content @ ..] => content.len() == usize::from(*length) || (0x81..=0x84).contains(length),
        _ => false,
    }
}

/// Returns why a file does not contain a `wanted` item, judging by the file's form alone.
fn fault(path: &Path, contents: &Contents, text: &str, wanted: &str) -> String {
    let shown = path.display();
    let lines = text.trim().lines().count();
    let begins = text.matches("-----BEGIN ").count();
    let has = |kind: &str| text.contains(&format!("{kind}-----"));
    if contents.bytes().trim_ascii().is_empty() {
        return format!("'{shown}' is empty");
    }
    if text.contains("Proc-Type: 4,ENCRYPTED") {
        return encrypted(path);
    }
    if is_der(contents.bytes()) {
        let tool = match wanted {
            "certificate" => "x509",
            "private key" => "pkey",
            _ => "crl",
        };
        return format!("'{shown}' is DER; convert it with: openssl {tool} -inform der -in '{shown}' -out NEW.pem");
    }
    if let (0, Err(why)) = (begins, contents.text()) {
        return format!("'{shown}' is not a PEM file: {why}");
    }
    let why = if begins == 0 && text.starts_with("ssh-") {
        "it is a key of OpenSSH"
    } else if begins == 0 {
        "it has no line '-----BEGIN …-----'"
    } else if text.contains("\\n") {
        "it has '\\n' where lines end; write real newlines"
    } else if lines < 3 * begins {
        "its newlines are missing"
    } else if text.matches("-----END ").count() < begins {
        "its end is missing"
    } else if has("OPENSSH PRIVATE KEY") {
        "it is a key of OpenSSH; TLS needs one in PKCS #8"
    } else if has(&wanted.to_uppercase()) {
        "its contents are damaged"
    } else {
        return format!("there is no {wanted} in '{shown}'");
    };
    format!("'{shown}' is not a PEM file: {why}")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{certificates, key};

    #[test]
    fn an_error_describes_the_form_of_a_file_and_never_its_contents() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("k.pem");
        let pem = |kind: &str, end: &str| format!("-----BEGIN {kind}-----{end}s3cret*{end}-----END {kind}-----{end}");
        for (text, hint) in [
            (pem("PRIVATE KEY", " "), "its newlines are missing"),
            (pem("PRIVATE KEY", r"\n"), r"it has '\n' where lines end"),
            (pem("PRIVATE KEY", "\n").replace("-----END", ""), "its end is missing"),
            (pem("PRIVATE KEY", "\n"), "its contents are damaged"),
            (pem("CERTIFICATE", "\n"), "there is no private key in"),
            (pem("ENCRYPTED PRIVATE KEY", "\n"), "decrypt it with: openssl pkey"),
            (pem("RSA PRIVATE KEY", "\nProc-Type: 4,ENCRYPTED\n\n"), "decrypt it with: openssl pkey"),
            (pem("OPENSSH PRIVATE KEY", "\n"), "a key of OpenSSH"),
            ("\n".into(), "is empty"),
            ("s3cret".into(), "it has no line '-----BEGIN"),
            ("0\u{6}s3cret".into(), "is DER"),
        ] {
            fs::write(&path, &text).expect("a file");
            let error = key(&path).expect_err(&text);
            assert!(error.contains(hint) && error.contains("k.pem'"), "{text}: {error}");
            // As text, and as bytes in decimal.
            assert!(!error.contains("s3cret") && !error.contains("115, 51"), "{text}: {error}");
        }
        fs::write(&path, pem("PRIVATE KEY", "\n")).expect("a file");
        let error = certificates(&path).expect_err("it is a key");
        assert!(error.contains("there is no certificate in") && !error.contains("s3cret"), "{error}");
        let utf16: Vec<u8> = "\u{feff}-----BEGIN X-----\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        fs::write(&path, utf16).expect("a file");
        assert!(key(&path).is_err_and(|error| error.contains("its end is missing") || error.contains("newlines")));
    }

    #[test]
    fn a_file_in_utf_16_is_read() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let text = "\u{feff}-----BEGIN CERTIFICATE-----\r\nAAAA\r\n-----END CERTIFICATE-----\r\n";
        fs::write(file.path(), text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).expect("a file");
        assert_eq!(certificates(file.path()).expect("a certificate")[0].as_ref(), [0; 3]);
    }
}
