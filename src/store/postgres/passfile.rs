//! Password files (libpq, "The Password File").

use std::path::Path;

use crate::codes::log_warn;
use crate::os::sys;
use crate::os::user_file;

/// The text of a password file.
pub(super) struct Passwords(Vec<u8>);

impl Passwords {
    /// Reads a file. Like libpq, it does not use one that other users may read.
    pub(super) fn read(path: &Path) -> Option<Self> {
        use std::os::unix::fs::PermissionsExt as _;
        let meta = std::fs::metadata(path).ok()?;
        if !meta.is_file() {
            log_warn!(PassfileIgnored, "'{}' is not used: it is not a plain file", path.display());
            return None;
        }
        if meta.permissions().mode() & 0o077 != 0 {
            log_warn!(PassfileIgnored, "'{}' is not used: others may read it; 'chmod 600' it", path.display());
            return None;
        }
        match user_file::read(path, 16) {
            // A line that libpq finds comes before one that a byte order mark hides from it.
            Ok(contents) => Some(Self([contents.bytes(), b"\n", &contents.unmarked()].concat())),
            Err(error) => {
                log_warn!(PassfileIgnored, "'{}' is not used: {}", path.display(), sys::words(&error));
                None
            }
        }
    }

    /// Returns the password of the first line for this host, port, database and user.
    pub(super) fn find(&self, wanted: [&str; 4]) -> Option<Vec<u8>> {
        let lines = self.0.split(|byte| *byte == b'\n').filter(|line| !line.starts_with(b"#"));
        lines.into_iter().find_map(|line| password_of(line, wanted))
    }
}

/// Returns the password in a line `host:port:database:user:password`, if the line is for these.
fn password_of(line: &[u8], wanted: [&str; 4]) -> Option<Vec<u8>> {
    let end = line.iter().rposition(|byte| *byte != b'\r')? + 1;
    let mut rest = &line[..end];
    for wanted in wanted {
        let (field, length) = field(rest);
        // An escaped '*' is a name.
        if !rest.starts_with(b"*:") && field != wanted.as_bytes() {
            return None;
        }
        rest = rest.get(length + 1..)?;
    }
    Some(field(rest).0)
}

/// Returns the first field of a line without its escapes, and its length with them.
///
/// The field ends at a ':' that is not escaped.
fn field(line: &[u8]) -> (Vec<u8>, usize) {
    let mut field = Vec::new();
    let mut at = 0;
    while let Some(byte) = line.get(at).filter(|byte| **byte != b':') {
        let escaped = line.get(at + 1).filter(|_| *byte == b'\\');
        field.push(*escaped.unwrap_or(byte));
        at += 1 + usize::from(escaped.is_some());
    }
    (field, at)
}

#[cfg(test)]
mod tests {
    use super::Passwords;

    #[test]
    fn a_password_is_found_as_libpq_finds_it() {
        for (file, password) in [
            (&br"h\:1:5432:db:bob:a\:\\b"[..], Some(&br"a:\b"[..])),
            (b"*:*:*:*:x", Some(b"x")),
            (b"#*:*:*:*:no\n\n*:*:*:alice:no\r\n*:*:*:bob:x\r\n*:*:*:*:late", Some(b"x")),
            (b"caf\xe9:*:*:*:no\n*:*:*:*:\xe9\xff", Some(b"\xe9\xff")),
            // A password ends at a ':' that is not escaped.
            (b"*:*:*:*:x:y", Some(b"x")),
            (br"*:*:*:*:x\", Some(br"x\")),
            (br"\*:*:*:*:x", None),
            (b"H\\:1:*:*:*:x", None),
            (b"*:*:*:*", None),
            (b"*:*:*", None),
        ] {
            let found = Passwords(file.to_vec()).find(["h:1", "5432", "db", "bob"]);
            assert_eq!(found.as_deref(), password, "{}", String::from_utf8_lossy(file));
        }
    }

    #[test]
    fn no_damage_makes_a_line_for_another_user_match() {
        crate::damaged_input::check(&[br"h\:1:5432:db:alice:a\:\\b", b"# x\nh\\:1:5432:db:carol:x\r\n"], |input| {
            let found = Passwords(input.to_vec()).find(["h:1", "5432", "db", "bob"]);
            assert!(
                found.is_none()
                    || input.windows(2).any(|part| part == b"*:")
                    || input.windows(3).any(|part| part == b"bob")
            );
        });
    }
}
