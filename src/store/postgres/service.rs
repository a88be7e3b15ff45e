//! Service files, which keep connection parameters under a name (libpq, "The Connection Service File").

use std::path::PathBuf;

use super::wire::libpq::{Environment, home, names, path};
use crate::codes::log_warn;
use crate::os::sys;
use crate::os::user_file;

/// The folder of the system-wide service file, as Debian builds libpq.
const SYSTEM: &str = "/etc/postgresql-common";

/// A line of this length, its end included, is an error for libpq.
const TOO_LONG: usize = 1023;

/// The parameters of a service with their values.
type Service = Vec<(String, Vec<u8>)>;

/// Returns the parameters of a service.
///
/// The user's file comes first. The system-wide file only counts if the user's file is readable and does not have the
/// service.
///
/// # Errors
/// Returns why there is no such service, or what is wrong with a file, without its content.
pub(super) fn read(name: &[u8], environment: Environment) -> Result<Service, String> {
    let own = match environment("PGSERVICEFILE") {
        Some(named) => Some(path(named)),
        None => home(environment).map(|home| home.join(".pg_service.conf")).filter(|file| file.exists()),
    };
    let folder = environment("PGSYSCONFDIR").map_or_else(|| SYSTEM.into(), path);
    let common = Some(folder.join("pg_service.conf")).filter(|file| file.exists());
    let files: Vec<PathBuf> = own.into_iter().chain(common).collect();
    for file in &files {
        // libpq takes a directory for an empty file.
        if file.is_dir() {
            log_warn!(PassfileIgnored, "'{}' is not used: it is a directory", file.display());
            continue;
        }
        let contents = user_file::read(file, 16).map_err(|error| {
            format!(
                "cannot read the service file '{}': {}; correct PGSERVICEFILE or the file",
                file.display(),
                sys::words(&error)
            )
        })?;
        if let Some(service) = find(contents.bytes(), name).map_err(|why| format!("'{}', {why}", file.display()))? {
            return Ok(service);
        }
        // libpq would go on to the next file, which may have another server under this name.
        if !matches!(find(&contents.unmarked(), name), Ok(None)) {
            return Err(format!("'{}' begins with a byte order mark; save it as UTF-8 without one", file.display()));
        }
    }
    let places = files.iter().map(|file| format!("'{}'", file.display())).collect::<Vec<_>>().join(" or ");
    let places = if places.is_empty() { format!("~/.pg_service.conf or {}", folder.display()) } else { places };
    Err(format!("there is no service '{}' in {places}", String::from_utf8_lossy(name)))
}

/// Returns the parameters of a service in the text of a file; `None` if the file does not have it.
fn find(text: &[u8], name: &[u8]) -> Result<Option<Service>, String> {
    let mut found: Option<Service> = None;
    for (at, whole) in text.split_inclusive(|byte| *byte == b'\n').enumerate() {
        let wrong = |why: &str| Err(format!("line {}: {why}", at + 1));
        if whole.len() >= TOO_LONG {
            return wrong("it is too long for libpq");
        }
        let line = whole.trim_ascii();
        if line.is_empty() || line.starts_with(b"#") {
            continue;
        }
        if let Some(section) = line.strip_prefix(b"[") {
            if found.is_some() {
                break;
            }
            // libpq ignores the rest of the line after the ']'.
            found = section.strip_prefix(name).is_some_and(|rest| rest.starts_with(b"]")).then(Vec::new);
            continue;
        }
        let Some(service) = &mut found else { continue };
        let Some(equals) = line.iter().position(|byte| *byte == b'=') else {
            return wrong("a service has lines of the form NAME=VALUE");
        };
        let parameter = String::from_utf8_lossy(line[..equals].trim_ascii()).into_owned();
        let value = &line[equals + 1..];
        match &*parameter {
            "service" => return wrong("a service cannot name another service"),
            // A key without a password needs none, and dlock reads no other keys.
            "sslpassword" => {}
            // For libpq, a password may begin with a blank. It refuses a blank before the '='.
            "password" if line.starts_with(b"password=") => service.push((parameter, value.to_vec())),
            known if names().any(|name| name == known) => service.push((parameter, value.trim_ascii().to_vec())),
            _ => return wrong("dlock knows no parameter of this name"),
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::find;

    #[test]
    fn a_service_is_found_as_libpq_finds_it() {
        let found = |text: &[u8]| {
            let found = find(text, b"prod").map(|service| service.map(|service| service.len()));
            found.map_err(|why| why.split(':').next().unwrap_or_default().to_owned())
        };
        for (text, expected) in [
            (&b"[prod]\nhost=a\n"[..], Ok(Some(1))),
            (b" [prod] # x\r\n host=a \r\n[other]\nnonsense", Ok(Some(1))),
            (b"# caf\xe9\n[caf\xe9]\nx\n[prod]\npassword=\xe9\n[prod]\nport=1", Ok(Some(1))),
            (b"[prod2]\nhost=a\n[ prod]\nhost=a", Ok(None)),
            (b"[prod]", Ok(Some(0))),
            (b"host=a\n[prod]\nhost", Err("line 3".into())),
            (b"[prod]\nservice=other", Err("line 2".into())),
            (b"[prod]\nssl=true", Err("line 2".into())),
            (&[b"#".repeat(1023), b"\n[prod]".to_vec()].concat(), Err("line 1".into())),
        ] {
            assert_eq!(found(text), expected, "{}", String::from_utf8_lossy(text));
        }
    }

    #[test]
    fn a_damaged_file_yields_only_what_stands_in_it() {
        crate::damaged_input::check(&[b"# x\n[other]\nhost=a\n[prod]\nhost=b\nport = 1\n"], |input| {
            if let Ok(Some(service)) = find(input, b"prod") {
                assert!(
                    service
                        .iter()
                        .all(|(_, value)| value.is_empty() || input.windows(value.len()).any(|part| part == value))
                );
            }
        });
    }
}
