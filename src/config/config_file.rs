//! Finds, parses and validates the config file. All settings are validated, even those that a command does not use.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::io::ErrorKind;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fmt};

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::directory::absolute;
use super::origin::{Origin, Setting, config};
use super::spelling::hint;
use super::{duration, pipe, secret_file};
use crate::codes::{log_info, log_warn};
use crate::exit::ExitError;
use crate::os::sys;
use crate::store::StoreUrl;
use crate::url_scheme::split_directory;

/// The environment variable that names the config file.
pub(super) const VARIABLE: &str = "DLOCK_CONFIG";

/// The config file of the machine.
pub(super) const MACHINE: &str = "/etc/dlock.toml";

/// The config file of a user, below the folder of all config files.
const OF_USER: &str = "dlock/config.toml";

/// The settings at the top level, and those of a named store.
const SETTINGS: [&str; 9] =
    ["store", "ttl", "kill_after", "store_timeout", "stores", "accept", "pinned", "time_zone", "store_id"];
const STORE_SETTINGS: [&str; 2] = ["url", "url_file"];

/// A parsed config file.
pub(super) struct File {
    /// The absolute path, and where it came from.
    pub(super) path: Setting<PathBuf>,
    pub(super) ttl: Option<Duration>,
    pub(super) kill_after: Option<Duration>,
    pub(super) store_timeout: Option<Duration>,
    pub(super) time_zone: Option<String>,
    pub(super) store_id: Option<String>,
    /// The default store: a URL or a name.
    pub(super) store: Option<Line<String>>,
    pub(super) stores: BTreeMap<String, Line<Address>>,
    /// The ids of the `doctor` findings that the user accepts.
    pub(super) accept: Vec<Line<String>>,
    /// Whether all users of the machine must use this store. It only has an effect in [`MACHINE`].
    pinned: Option<Line<bool>>,
    /// The path under which the command that dlock runs can read the file.
    pub(super) child_path: PathBuf,
}

/// A value and the number of its line.
pub(super) struct Line<T> {
    number: usize,
    pub(super) value: T,
}

/// The location of a named store.
pub(super) enum Address {
    StoreUrl(String),
    /// The absolute path of a file that holds the URL.
    UrlFile(PathBuf),
}

impl File {
    /// Reads the file that the user has `named`, else the first default file that exists.
    ///
    /// If `needs_store` is false, an unreadable file in the home directory is ignored: a service may have no access to it.
    /// A file that this user may not read is also ignored if [`MACHINE`] pins the store.
    ///
    /// # Errors
    /// An [`ExitError`] with code 78 if the file cannot be read or is invalid.
    pub(super) fn find(
        named: Option<Setting<OsString>>,
        current_dir: &Path,
        needs_store: bool,
    ) -> Result<Option<Self>, ExitError> {
        if let Some(Setting { value: path, from }) = named {
            // A CI pipeline sets an empty variable if a secret is missing. Using the default file would then lock
            // elsewhere.
            if path.is_empty() {
                return Err(config(format!("{from} is set, but empty; unset it to use the usual config file")));
            }
            let path = current_dir.join(path);
            let text = secret_file::read(&path).map_err(|error| unreadable(&path, &error))?;
            return Self::read(&Setting { value: path, from }, &text).map(Some);
        }
        for path in default_paths(|name| env::var_os(name)) {
            match secret_file::read(&path) {
                Ok(text) => return Self::read(&Setting::default(path), &text).map(Some),
                Err(error) if [ErrorKind::NotFound, ErrorKind::NotADirectory].contains(&error.kind()) => {}
                Err(error) if path == Path::new(MACHINE) => return Err(unreadable(&path, &error)),
                // The file may name a store, so it must not be skipped.
                Err(error) if needs_store && error.kind() != ErrorKind::PermissionDenied => {
                    return Err(unreadable(&path, &error));
                }
                Err(error) if needs_store && !Self::read_machine_file(false)?.is_some_and(|file| file.pins_store()) => {
                    return Err(forbidden(&path, &error));
                }
                Err(error) => log_info!(
                    UnreadableConfig,
                    "ignoring the config file '{}', which cannot be read: {}",
                    path.display(),
                    sys::words(&error)
                ),
            }
        }
        Ok(None)
    }

    /// Reads a config file again. Logs no warnings, because the first reading did.
    ///
    /// # Errors
    /// An [`ExitError`] with code 78 if the file cannot be read or is invalid.
    pub(super) fn read_again(path: &Path) -> Result<Self, ExitError> {
        let text = secret_file::read(path).map_err(|error| unreadable(path, &error))?;
        Reader::new(path, text.contents.expose()).file(Setting::default(path.to_owned()))
    }

    /// Reads the config file of the machine when another file is in use, because it may name the store or pin it.
    ///
    /// # Errors
    /// An [`ExitError`] with code 78 if the file `is_needed` and cannot be used, or if it is invalid and contains `pinned`.
    pub(super) fn read_machine_file(is_needed: bool) -> Result<Option<Self>, ExitError> {
        let path = Setting::default(PathBuf::from(MACHINE));
        let text = match secret_file::read(&path.value) {
            Ok(text) if is_needed => return Self::read(&path, &text).map(Some),
            Ok(text) => text,
            Err(error) if is_needed && error.kind() != ErrorKind::NotFound => {
                return Err(unreadable(&path.value, &error));
            }
            Err(_) => return Ok(None),
        };
        match Reader::new(&path.value, text.contents.expose()).file(path.clone()) {
            Ok(file) => Ok(Some(file)),
            Err(failure) if text.contents.expose().contains("pinned") => Err(failure),
            // An invalid file that pins nothing does not matter to a user with another store.
            Err(_) => Ok(None),
        }
    }

    /// Parses the text of a file. Warns if other users can read a password in it.
    fn read(path: &Setting<PathBuf>, text: &secret_file::Text) -> Result<Self, ExitError> {
        let mut file = Reader::new(&path.value, text.contents.expose()).file(path.clone())?;
        file.child_path = pipe::persist(&path.value, text.contents.expose().as_bytes())?;
        if let Some(line) = file.pinned.as_ref().filter(|_| path.value != Path::new(MACHINE)) {
            log_warn!(UselessSetting, "{}: 'pinned' has no effect here, only in '{MACHINE}'", file.location(line));
        }
        let urls = file.stores.values().filter_map(|line| match &line.value {
            Address::StoreUrl(url) => Some(url),
            Address::UrlFile(_) => None,
        });
        if urls.chain(file.store.iter().map(|line| &line.value)).any(|url| StoreUrl::holds_password(url)) {
            text.warn_of_readers(&path.value);
        }
        Ok(file)
    }

    /// Returns whether this file pins its store for all users of the machine.
    pub(super) fn pins_store(&self) -> bool {
        self.path.value == Path::new(MACHINE) && self.pinned.as_ref().is_some_and(|line| line.value)
    }

    /// Returns whether this is the file of a user that leaves the store to [`MACHINE`]. `name` is the name of a selected store.
    ///
    /// `DLOCK_CONFIG` may name the file, as it does for a nested run. That run may have another `HOME`.
    pub(super) fn leaves_store_to_machine(&self, name: Option<&OsStr>) -> bool {
        let is_of_user = self.path.value.ends_with(OF_USER) && !matches!(self.path.from, Origin::Flag(_));
        let has_name = name.and_then(OsStr::to_str).is_some_and(|name| self.stores.contains_key(name));
        is_of_user && self.store.is_none() && !has_name
    }

    /// Returns whether the user named the file but it contains no settings. The program that should have written it has
    /// then failed.
    pub(super) fn is_unexpectedly_empty(&self) -> bool {
        self.path.from != Origin::Default && self.is_empty() && !pipe::is_null(&self.path.value)
    }

    /// Returns whether the file contains no settings.
    pub(super) fn is_empty(&self) -> bool {
        let Self {
            path: _,
            ttl,
            kill_after,
            store_timeout,
            time_zone,
            store_id,
            store,
            stores,
            accept,
            pinned,
            child_path: _,
        } = self;
        [ttl, kill_after, store_timeout].iter().all(|duration| duration.is_none())
            && (store.is_none() && stores.is_empty() && accept.is_empty() && pinned.is_none())
            && time_zone.is_none()
            && store_id.is_none()
    }

    /// Returns the folder where relative paths in the file start.
    pub(super) fn folder(&self) -> PathBuf {
        pipe::base_folder(&self.path.value)
    }

    /// Returns whether a store, given by its name or URL, is a directory that the command could not find in its copy of
    /// this file. The copy does not tell where relative paths start.
    pub(super) fn is_relative_in_copy(&self, store: &str) -> bool {
        let url = match self.stores.get(store).map(|line| &line.value) {
            Some(Address::StoreUrl(url)) => url,
            _ => store,
        };
        pipe::is_own_descriptor(&self.path.value)
            && split_directory(url.as_bytes()).is_some_and(|(_, path)| !path.starts_with(b"/"))
    }

    /// Returns the path and the line number of a value, for messages.
    pub(super) fn location<T>(&self, line: &Line<T>) -> String {
        location(&self.path.value, line.number)
    }

    /// Returns the origin of all settings in the file.
    pub(super) fn origin(&self) -> Origin {
        Origin::File(self.path.value.clone())
    }
}

/// Returns the default paths of the config file, in the order in which they are tried. `var` looks up an environment
/// variable.
pub(super) fn default_paths(var: impl Fn(&str) -> Option<OsString>) -> impl Iterator<Item = PathBuf> {
    let folder = absolute(var("XDG_CONFIG_HOME")).or_else(|| absolute(var("HOME")).map(|home| home.join(".config")));
    folder.map(|folder| folder.join(OF_USER)).into_iter().chain([MACHINE.into()])
}

fn unreadable(path: &Path, error: &std::io::Error) -> ExitError {
    secret_file::read_error(&format!("cannot read the config file '{}'", path.display()), error)
}

/// Returns the error for a config file in the home directory that this user may not read.
fn forbidden(path: &Path, error: &std::io::Error) -> ExitError {
    let variable = if absolute(env::var_os("XDG_CONFIG_HOME")).is_some() { "XDG_CONFIG_HOME" } else { "HOME" };
    config(format!(
        "cannot read the config file '{}': {}; set {variable} to a directory of this user, or name a config file in {VARIABLE}",
        path.display(),
        sys::words(error)
    ))
}

fn location(path: &Path, line: usize) -> String {
    format!("'{}' line {line}", path.display())
}

/// A config file that is being parsed. Errors repeat text of the file only where it cannot be a password.
struct Reader<'a> {
    path: &'a Path,
    text: &'a str,
    /// The offsets of the line breaks.
    line_ends: Vec<usize>,
}

type Key<'a> = Spanned<std::borrow::Cow<'a, str>>;
type Value<'a> = Spanned<DeValue<'a>>;

impl<'a> Reader<'a> {
    fn new(path: &'a Path, text: &'a str) -> Self {
        Self { path, text, line_ends: text.match_indices('\n').map(|(at, _)| at).collect() }
    }

    /// Parses all settings of the file.
    fn file(&self, path: Setting<PathBuf>) -> Result<File, ExitError> {
        let table = DeTable::parse(self.text).map_err(|error| {
            self.error_at(error.span().unwrap_or_default(), format_args!("it is not TOML: {}", error.message()))
        })?;
        let mut file = File {
            child_path: path.value.clone(),
            path,
            ttl: None,
            kill_after: None,
            store_timeout: None,
            time_zone: None,
            store_id: None,
            store: None,
            stores: BTreeMap::new(),
            accept: Vec::new(),
            pinned: None,
        };
        for (key, value) in table.get_ref() {
            match key.get_ref().as_ref() {
                "store" => file.store = Some(self.line(key, self.string(key, value)?)),
                "ttl" => file.ttl = Some(self.duration(key, value, duration::parse_ttl)?),
                "kill_after" => file.kill_after = Some(self.duration(key, value, duration::positive)?),
                "store_timeout" => file.store_timeout = Some(self.duration(key, value, duration::positive)?),
                "time_zone" => file.time_zone = Some(self.string(key, value)?),
                "store_id" => {
                    let id = parse_store_id("'store_id'", &self.string(key, value)?);
                    file.store_id = Some(id.map_err(|problem| self.error_at(key.span(), problem))?);
                }
                "stores" => file.stores = self.stores(key, value)?,
                "accept" => file.accept = self.accept(key, value)?,
                "pinned" => file.pinned = Some(self.line(key, self.boolean(key, value)?)),
                _ => return Err(self.unknown(key, &SETTINGS)),
            }
        }
        match &file.pinned {
            Some(line) if line.value && file.store.is_none() => {
                Err(config(format!("{}: 'pinned' needs 'store' in the same file", file.location(line))))
            }
            _ => Ok(file),
        }
    }

    /// Parses the ids of the findings that the user accepts.
    fn accept(&self, key: &Key, value: &Value) -> Result<Vec<Line<String>>, ExitError> {
        let expected = "a list of ids of findings, as in ['evicts-keys']";
        let ids = value.get_ref().as_array().ok_or_else(|| self.type_error(key, value, expected))?;
        let id = |id: &Value| match id.get_ref().as_str() {
            Some(text) => Ok(Line { number: self.line_number(id.span()), value: text.to_owned() }),
            None => Err(self.type_error(key, id, expected)),
        };
        ids.iter().map(id).collect()
    }

    fn boolean(&self, key: &Key, value: &Value) -> Result<bool, ExitError> {
        value.get_ref().as_bool().ok_or_else(|| self.type_error(key, value, "'true' or 'false'"))
    }

    /// Parses the table of named stores.
    fn stores(&self, key: &Key, value: &Value) -> Result<BTreeMap<String, Line<Address>>, ExitError> {
        let stores = self.table(key, value, "a table of named stores, as in [stores.prod]")?;
        stores.iter().map(|(name, store)| Ok((self.name(name)?, self.line(name, self.address(name, store)?)))).collect()
    }

    fn name(&self, name: &Key) -> Result<String, ExitError> {
        let text = name.get_ref();
        if is_name(text) {
            Ok(text.to_string())
        } else {
            Err(self.error_at(name.span(), "the name of a store must not be empty or contain ':', '/' or '@'"))
        }
    }

    fn address(&self, name: &Key, store: &Value) -> Result<Address, ExitError> {
        if SETTINGS.contains(&name.get_ref().as_ref()) && !store.get_ref().is_table() {
            return Err(self.misplaced(name));
        }
        let settings = self.table(name, store, "a table with 'url' or 'url_file'")?;
        let mut found = None;
        for (key, value) in settings {
            let address = match key.get_ref().as_ref() {
                "url" => Address::StoreUrl(self.string(key, value)?),
                "url_file" => {
                    let folder = self.path.parent().unwrap_or(self.path);
                    Address::UrlFile(folder.join(self.string(key, value)?))
                }
                setting if SETTINGS.contains(&setting) => return Err(self.misplaced(key)),
                _ => return Err(self.unknown(key, &STORE_SETTINGS)),
            };
            if found.replace(address).is_some() {
                return Err(self.error_at(key.span(), "a store has either 'url' or 'url_file', not both"));
            }
        }
        found.ok_or_else(|| self.error_at(name.span(), format_args!("'{}' needs 'url' or 'url_file'", name.get_ref())))
    }

    fn table<'v>(&self, key: &Key, value: &'v Value<'v>, expected: &str) -> Result<&'v DeTable<'v>, ExitError> {
        value.get_ref().as_table().ok_or_else(|| self.type_error(key, value, expected))
    }

    fn string(&self, key: &Key, value: &Value) -> Result<String, ExitError> {
        match value.get_ref().as_str() {
            Some("") => Err(self.error_at(key.span(), format_args!("'{}' is empty", key.get_ref()))),
            Some(text) => Ok(text.to_owned()),
            None => Err(self.type_error(key, value, "a string")),
        }
    }

    /// Parses a duration with `parse`, which also checks its limits.
    fn duration(
        &self,
        key: &Key,
        value: &Value,
        parse: impl Fn(&str, &str) -> Result<Duration, String>,
    ) -> Result<Duration, ExitError> {
        let text = match value.get_ref() {
            DeValue::String(text) => text.to_string(),
            DeValue::Integer(number) if number.radix() == 10 => number.to_string(),
            // TOML allows exponents, as in 1e3. The duration parser does not.
            DeValue::Float(number) => {
                let text = number.to_string();
                text.parse::<f64>().ok().filter(|number| number.is_finite()).map_or(text, |number| number.to_string())
            }
            _ => return Err(self.type_error(key, value, "a span of time like '30s', or a number of seconds")),
        };
        parse(key.get_ref(), &text).map_err(|why| self.error_at(key.span(), why))
    }

    fn unknown(&self, key: &Key, known: &[&str]) -> ExitError {
        let name = key.get_ref();
        // It may be a URL in the wrong place, which may hold a password.
        let shown =
            if is_name(name) { format!("there is no setting '{name}'") } else { "this is not a setting".into() };
        self.error_at(key.span(), format_args!("{shown}; {}", hint(name, known.iter().copied())))
    }

    /// Returns the error for a setting of the top level inside a table. In TOML, a table ends only at the next one.
    fn misplaced(&self, key: &Key) -> ExitError {
        let name = key.get_ref();
        self.error_at(
            key.span(),
            format_args!(
                "'{name}' comes after a table header, so TOML reads it as part of that table; move it up, above the \
                 first '[stores' line"
            ),
        )
    }

    fn type_error(&self, key: &Key, value: &Value, expected: &str) -> ExitError {
        let kind = value.get_ref().type_str();
        let article = if kind.starts_with(['a', 'i']) { "an" } else { "a" };
        self.error_at(key.span(), format_args!("'{}' must be {expected}, not {article} {kind}", key.get_ref()))
    }

    /// Returns an error about the setting at a byte range of the text.
    fn error_at(&self, range: Range<usize>, message: impl fmt::Display) -> ExitError {
        config(format!("{}: {message}", location(self.path, self.line_number(range))))
    }

    fn line<T>(&self, key: &Key, value: T) -> Line<T> {
        Line { number: self.line_number(key.span()), value }
    }

    /// Returns the number of the line where a byte range starts.
    fn line_number(&self, range: Range<usize>) -> usize {
        self.line_ends.partition_point(|end| *end < range.start) + 1
    }
}

/// Returns whether a text can be the name of a store. URLs, paths and logins cannot.
pub(super) fn is_name(text: &str) -> bool {
    !text.is_empty() && !text.contains([':', '/', '@'])
}

/// Parses the setting with this `name`. The error does not repeat the text, which may be a URL with a password.
pub(super) fn parse_store_id(name: &str, text: &str) -> Result<String, String> {
    let id = text.trim();
    if (1..=64).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte)) {
        return Ok(id.to_owned());
    }
    Err(format!("{name} must have 1 to 64 letters, digits, '.', '_' and '-'; use the id that 'dlock setup' prints"))
}

#[cfg(test)]
mod tests {
    use super::default_paths;
    use std::ffi::OsString;
    use std::path::PathBuf;

    #[test]
    fn the_file_of_the_user_comes_before_that_of_the_machine() {
        let of = |vars: &[(&str, &str)]| -> Vec<PathBuf> {
            default_paths(|name| vars.iter().find(|(var, _)| *var == name).map(|(_, value)| OsString::from(value)))
                .collect()
        };
        let machine = PathBuf::from("/etc/dlock.toml");
        assert_eq!(
            of(&[("XDG_CONFIG_HOME", "/x"), ("HOME", "/h")]),
            [PathBuf::from("/x/dlock/config.toml"), machine.clone()]
        );
        for unfit in ["", "relative"] {
            assert_eq!(
                of(&[("XDG_CONFIG_HOME", unfit), ("HOME", "/h")]),
                [PathBuf::from("/h/.config/dlock/config.toml"), machine.clone()]
            );
        }
        for vars in [&[("HOME", "relative")][..], &[]] {
            assert_eq!(of(vars), std::slice::from_ref(&machine));
        }
    }
}
