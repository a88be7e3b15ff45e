//! The option files of the MySQL client, which provide what the URL leaves out.
//!
//! The rules are those of MySQL ("Using Option Files") and MariaDB ("Configuring MariaDB with Option Files"). Where the
//! client gives up, dlock does so, too. Where the client skips a file, dlock warns.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::{fs, io};

use crate::codes::log_warn;
use crate::os::sys;
use crate::os::user_file;
use crate::store::lock;
use crate::store::net::budget::Budget;
use crate::store::net::drivers::switch;

/// The files for all users, in the order in which they are read. Later ones take precedence.
const GLOBAL: [&str; 2] = ["/etc/my.cnf", "/etc/mysql/my.cnf"];

/// The groups of options that concern a client.
const GROUPS: [&str; 6] = ["client", "client-server", "client-mariadb", "mariadb-client", "mysql", "dlock"];

/// The options that dlock follows. The client also accepts the beginning of a name.
pub(super) const FOLLOWED: [&str; 17] = [
    "user",
    "password",
    "host",
    "port",
    "socket",
    "protocol",
    "database",
    "ssl",
    "ssl-mode",
    "ssl-verify-server-cert",
    "ssl-ca",
    "ssl-capath",
    "ssl-cert",
    "ssl-key",
    "ssl-crl",
    "ssl-crlpath",
    "tls-version",
];

/// How deep files may include each other.
const MAX_DEPTH: usize = 10;

/// The size of the largest file, in mebibytes.
const MAX_FILE_MIB: usize = 16;

/// How many settings each file counts as. That ends files which include each other in all orders.
const FILE_WEIGHT: usize = 16;

/// A function that returns the value of an environment variable, unless it is empty.
pub(super) type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The options for clients. One of them is the password, so they cannot be printed.
#[derive(Default)]
pub(super) struct Options {
    settings: BTreeMap<String, Setting>,
    /// A file of `mysql_config_editor`, which dlock does not read.
    pub(super) login_file: Option<PathBuf>,
}

/// The last line that sets an option.
struct Setting {
    /// `None` if the line has only a name.
    value: Option<Vec<u8>>,
    /// The file and the number of the line, for messages.
    place: String,
    /// The number of lines with options that were read before.
    order: usize,
}

/// The state of reading files that include each other.
struct Reader {
    options: Options,
    home: Option<PathBuf>,
    /// The end of the names of further groups (`MYSQL_GROUP_SUFFIX`).
    suffix: String,
    /// The files that are being read.
    open: Vec<PathBuf>,
    count: usize,
    budget: Budget,
}

impl Options {
    /// Reads the usual files: those for all users, the one of the installation, and `.my.cnf` in the home directory.
    ///
    /// # Errors
    /// Returns which line is wrong, without its content.
    pub(super) fn read(home: Option<PathBuf>, environment: Environment) -> Result<Self, String> {
        let installation = environment("MARIADB_HOME").or_else(|| environment("MYSQL_HOME"));
        let own = [
            installation.map(|folder| Path::new(&folder).join("my.cnf")),
            home.as_ref().map(|home| home.join(".my.cnf")),
        ];
        let login_file = home.as_ref().map(|home| home.join(".mylogin.cnf")).filter(|file| file.exists());
        let mut reader = Reader::new(home, environment("MYSQL_GROUP_SUFFIX").unwrap_or_default());
        for path in GLOBAL.iter().map(PathBuf::from).chain(own.into_iter().flatten()) {
            if path.symlink_metadata().is_ok() {
                reader.add_file(&path)?;
            }
        }
        Ok(Self { login_file, ..reader.options })
    }

    /// Returns the value of an option, even if it is empty. Its name is written with '-'.
    ///
    /// # Errors
    /// If the value is missing or is not UTF-8.
    pub(super) fn text(&self, name: &str) -> Result<Option<String>, String> {
        match self.settings.get(name).map(|setting| setting.value.clone().map(String::from_utf8)) {
            None => Ok(None),
            // The client would ask the user.
            Some(None) if name == "password" => Ok(None),
            Some(None) => Err(self.fault(name, "needs a value after a '='")),
            Some(Some(text)) => text.map(Some).map_err(|_| self.fault(name, "is not UTF-8; save the file as UTF-8")),
        }
    }

    /// Returns the value of an option as [`Self::text`] does, unless it is empty.
    pub(super) fn get(&self, name: &str) -> Result<Option<String>, String> {
        Ok(self.text(name)?.filter(|value| !value.is_empty()))
    }

    /// Returns whether an option is switched on, or `None` if no file has it.
    ///
    /// # Errors
    /// If it has another value.
    pub(super) fn switch(&self, name: &str) -> Result<Option<bool>, String> {
        let is_on = |setting: &Setting| setting.is_on().ok_or_else(|| self.fault(name, "must be 1 or 0"));
        self.settings.get(name).map(is_on).transpose()
    }

    /// Returns the names of all options that are neither empty nor switched off.
    pub(super) fn in_effect(&self) -> impl Iterator<Item = &str> {
        self.settings.iter().filter(|(_, setting)| setting.is_on() != Some(false)).map(|(name, _)| &**name)
    }

    /// Returns whether an option stands after another one.
    pub(super) fn follows(&self, name: &str, other: &str) -> bool {
        let order = |name| self.settings.get(name).map(|setting| setting.order);
        order(name) > order(other)
    }

    /// Returns a message that names an option and its line.
    pub(super) fn fault(&self, name: &str, why: &str) -> String {
        format!("{}: '{name}' {why}", self.settings.get(name).map_or("", |setting| &setting.place))
    }
}

impl Setting {
    fn is_on(&self) -> Option<bool> {
        match self.value.as_deref() {
            None => Some(true),
            Some([]) => Some(false),
            Some(value) => switch(&String::from_utf8_lossy(value)),
        }
    }
}

/// Prints a warning once, although the files are read again when a server refuses the login.
pub(super) fn warn(message: &str) {
    static WARNED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    if lock(&WARNED).insert(message.to_owned()) {
        log_warn!(PassfileIgnored, "{message}");
    }
}

impl Reader {
    fn new(home: Option<PathBuf>, suffix: String) -> Self {
        Self { options: Options::default(), home, suffix, open: Vec::new(), count: 0, budget: Budget::for_settings() }
    }

    /// Counts settings and bytes of a file.
    fn spend(&mut self, path: &Path, settings: usize, bytes: usize) -> Result<(), String> {
        self.budget.spend_on_settings(settings, bytes).map_err(|why| {
            let first = self.open.first().map_or(path, |first| first);
            format!("'{}' with its included files {why}; remove options or '!include' lines", first.display())
        })
    }

    fn add_file(&mut self, path: &Path) -> Result<(), String> {
        let file = user_file::read(path, MAX_FILE_MIB);
        let bytes = match &file {
            Ok(file) => file.bytes().len(),
            Err(error) if error.kind() == io::ErrorKind::FileTooLarge => MAX_FILE_MIB << 20,
            Err(_) => 0,
        };
        self.spend(path, FILE_WEIGHT, bytes)?;
        let why = match file {
            Err(error) => format!("dlock cannot read it: {}", sys::words(&error)),
            Ok(file) if file.metadata().is_file() && file.metadata().permissions().mode() & 0o002 != 0 => {
                "all users may write to it".into()
            }
            Ok(_) if self.open.len() > MAX_DEPTH || self.open.iter().any(|open| open == path) => {
                "it includes itself, or too many files include each other".into()
            }
            Ok(file) => {
                self.open.push(path.to_owned());
                self.add_lines(path, &file.unmarked())?;
                self.open.pop();
                return Ok(());
            }
        };
        warn(&format!("'{}' is ignored, because {why}", path.display()));
        Ok(())
    }

    fn add_lines(&mut self, path: &Path, text: &[u8]) -> Result<(), String> {
        // `None` before the first group.
        let mut is_ours = None;
        let last_line = memchr::memchr_iter(b'\n', text).count();
        for (index, line) in text.split(|byte| *byte == b'\n').enumerate() {
            let place = || format!("'{}', line {}", path.display(), index + 1);
            let wrong = |why: &str| Err(format!("{}: {why}", place()));
            let end = line.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
            match line[..end].trim_ascii() {
                [] | [b'#' | b';', ..] => {}
                line if line.contains(&0) => return wrong("it is not text; save the file as UTF-8"),
                // The client takes the last character for the line break, and silently reads another file or none.
                [b'!', .., last] if index == last_line && line.ends_with(&[*last]) && *last != b'/' => {
                    return wrong("end the line with a line break, or the client 'mariadb' does not follow it");
                }
                [b'!', directive @ ..] => self.include(directive.trim_ascii(), &place())?,
                [b'[', rest @ ..] => {
                    let Some(end) = rest.iter().position(|byte| *byte == b']') else {
                        return wrong("the ']' after the name of the group is missing");
                    };
                    is_ours = Some(self.is_read(rest[..end].trim_ascii_end()));
                    if is_ours == Some(false) && self.is_read(rest[..end].trim_ascii()) {
                        warn(&format!("{}: the group is ignored; remove the blank after the '['", place()));
                    }
                }
                line => match is_ours {
                    None => return wrong("an option stands before the first group; write '[client]' above it"),
                    Some(true) => {
                        self.spend(path, 1, line.len())?;
                        self.add_option(without_comment(line), place());
                    }
                    Some(false) => {}
                },
            }
        }
        Ok(())
    }

    fn is_read(&self, group: &[u8]) -> bool {
        let is_named = |name: &str| group.eq_ignore_ascii_case(name.as_bytes());
        GROUPS.iter().any(|name| is_named(name) || is_named(&format!("{name}{}", self.suffix)))
    }

    fn add_option(&mut self, line: &[u8], place: String) {
        let mut parts = line.splitn(2, |byte| *byte == b'=').map(<[u8]>::trim_ascii);
        let typed = String::from_utf8_lossy(parts.next().unwrap_or_default()).to_ascii_lowercase().replace('_', "-");
        let mut value = parts.next().map(parse_value);
        let mut name = &*typed;
        while let Some((prefix, rest)) = name.split_once('-') {
            match prefix {
                "loose" | "enable" => {}
                // The client asks for no password then.
                "skip" | "disable" if rest == "password" => value = Some(Vec::new()),
                "skip" | "disable" => value = Some(if value.as_deref() == Some(b"0") { b"1" } else { b"0" }.to_vec()),
                _ => break,
            }
            name = rest;
        }
        let mut longer = FOLLOWED.iter().filter(|full| full.starts_with(name));
        if let (Some(full), None) = (longer.next(), longer.next()) {
            name = full;
        }
        self.count += 1;
        self.options.settings.insert(name.to_owned(), Setting { value, place, order: self.count });
    }

    /// Follows a line that begins with a '!'. As for the client, other words than `include` and `includedir` mean nothing.
    fn include(&mut self, line: &[u8], place: &str) -> Result<(), String> {
        let (directive, path) = line.split_at(line.iter().position(u8::is_ascii_whitespace).unwrap_or(line.len()));
        let path = Path::new(OsStr::from_bytes(path.trim_ascii()));
        let in_home = self.home.as_ref().zip(path.strip_prefix("~").ok()).map(|(home, rest)| home.join(rest));
        let path = in_home.as_deref().unwrap_or(path);
        match directive {
            b"include" | b"includedir" if path.as_os_str().is_empty() => Err(format!("{place}: the path is missing")),
            b"include" => self.add_file(path),
            b"includedir" => {
                let files: io::Result<Vec<PathBuf>> =
                    fs::read_dir(path).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
                let mut files = files.map_err(|error| {
                    format!(
                        "{place}: cannot read '{}': {}; correct or remove the line",
                        path.display(),
                        sys::words(&error)
                    )
                })?;
                self.spend(path, files.len(), 0)?;
                files.retain(|file| file.extension().is_some_and(|end| end == "cnf"));
                files.sort_unstable();
                files.iter().try_for_each(|file| self.add_file(file))
            }
            _ => Ok(()),
        }
    }
}

/// Returns the part of a line before its comment. A `#` in quotes begins none.
fn without_comment(line: &[u8]) -> &[u8] {
    let (mut quote, mut is_escaped) = (None, false);
    for (at, &byte) in line.iter().enumerate() {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = quote.is_some(),
            b'"' | b'\'' if quote.is_none() => quote = Some(byte),
            _ if quote == Some(byte) => quote = None,
            b'#' if quote.is_none() => return &line[..at],
            _ => {}
        }
    }
    line
}

/// Returns a value without the quotes around it, and without escapes.
fn parse_value(text: &[u8]) -> Vec<u8> {
    let inner = [b"\"", b"'"].iter().find_map(|quote| text.strip_prefix(*quote)?.strip_suffix(*quote));
    let mut value = Vec::new();
    let mut bytes = inner.unwrap_or(text).iter().copied();
    while let Some(byte) = bytes.next() {
        if byte != b'\\' {
            value.push(byte);
            continue;
        }
        match bytes.next() {
            Some(b'b') => value.push(8),
            Some(b't') => value.push(b'\t'),
            Some(b'n') => value.push(b'\n'),
            Some(b'r') => value.push(b'\r'),
            Some(b's') => value.push(b' '),
            Some(byte @ (b'\\' | b'"' | b'\'')) => value.push(byte),
            other => value.extend(std::iter::once(b'\\').chain(other)),
        }
    }
    value
}

#[cfg(test)]
impl Options {
    /// Returns the options of a file with this text.
    pub(super) fn of(text: &[u8]) -> Result<Self, String> {
        let mut reader = Reader::new(None, String::new());
        reader.add_lines(Path::new("my.cnf"), text).map(|()| reader.options)
    }
}

#[cfg(test)]
mod tests {
    use super::Options;

    #[test]
    fn options_are_read_as_the_client_reads_them() {
        let dir = tempfile::tempdir().expect("a directory");
        let included = dir.path().join("more.cnf");
        std::fs::write(&included, "[client]\nport = 7\nhost=included\n").expect("written");
        std::fs::write(dir.path().join("other.txt"), "[client]\nport = 8\n").expect("written");
        let text = format!(
            "[mysqld]\nport=1\n[client]\n# host=no\nuser = bob # the user\npassword=\"a#b\\\"c\\s\"\nssl_mode=REQUIRED\n\
             host=mine\n!includedir {}\n[mysql]\ndatabase = d\\s\nsocket = a\"b#c\"d # e\nssl-key=a\\#b\n",
            dir.path().display()
        );
        let options = Options::of(text.as_bytes()).expect("options");
        for (name, value) in [
            ("user", Some("bob")),
            ("password", Some("a#b\"c ")),
            ("ssl-mode", Some("REQUIRED")),
            ("port", Some("7")),
            ("host", Some("included")),
            ("database", Some("d ")),
            ("socket", Some("a\"b#c\"d")),
            ("ssl-key", Some("a\\")),
            ("ssl-ca", None),
        ] {
            assert_eq!(options.get(name).expect(name).as_deref(), value, "{name}");
        }
    }

    #[test]
    fn an_error_does_not_repeat_a_damaged_file() {
        crate::damaged_input::check(&[b"# x\n[client]\nloose-password = \"s3cret\" # y\nskip-ssl\n"], |input| {
            let password = Options::of(input).and_then(|options| options.get("password"));
            assert!(!password.is_err_and(|why| why.contains("s3cret")));
        });
    }
}
