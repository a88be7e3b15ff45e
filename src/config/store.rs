//! Determines the store to use and its id, and the variables that pass both on to the command.

use std::env;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use nix::unistd::geteuid;

use super::config_file::{self, Address, File, MACHINE, VARIABLE, is_name, parse_store_id};
use super::directory::{self, absolute};
use super::origin::{Origin, Setting, config};
use super::spelling::hint;
use super::{pipe, secret_file};
use crate::cli::args;
use crate::exit::ExitError;
use crate::store::StoreUrl;

/// The variables that name the store: by its URL or name, or by a file that holds the URL.
const URL_VARIABLE: &str = "DLOCK_STORE";
pub(super) const FILE_VARIABLE: &str = "DLOCK_STORE_FILE";

/// The variable that marks an inherited store as the default one of a user: the user's id, a blank, and the store.
///
/// A command may change the user, for example with `runuser`. The new user has another default directory, and no access to
/// the inherited one.
pub(super) const DEFAULT_VARIABLE: &str = "DLOCK_STORE_DEFAULT";

/// The variable with the server that an enclosing run has found for its URL; see [`StoreUrl::resolved`].
const RESOLVED_VARIABLE: &str = "DLOCK_RESOLVED";

/// The way in which a flag or a variable names the store.
pub(super) enum StoreName {
    /// By its URL, or by its name in the config file.
    Text(OsString),
    /// By a file that holds the URL.
    File(OsString),
}

impl StoreName {
    /// Returns the text if it is no URL, so that it may be the name of a store in a config file.
    pub(super) fn in_config(&self) -> Option<&OsStr> {
        match self {
            Self::Text(text) if !text.as_encoded_bytes().contains(&b':') => Some(text),
            Self::Text(_) | Self::File(_) => None,
        }
    }
}

/// A variable for the command. Without a value it is removed from the environment.
pub(super) type Variable = (&'static str, Option<OsString>);

/// Returns the store to use, and the variables that pass it on to the command.
///
/// The store is `named`, else that of the config file, else the default one. The variables keep the form in which the
/// store was named, with absolute paths.
///
/// # Errors
/// An [`ExitError`] with code 64 or 78 if the store cannot be determined.
pub(super) fn find(
    named: Option<Setting<StoreName>>,
    file: Option<&File>,
    current_dir: &Path,
) -> Result<(Setting<StoreUrl>, [Variable; 2]), ExitError> {
    let (mut value, from, text, url_file) = match (named, file) {
        (Some(Setting { value: StoreName::File(path), from }), _) => {
            let path = current_dir.join(path);
            let url = from_file(&path)?;
            // The copy is in another folder, so the URL in it needs absolute paths.
            let persistent = pipe::persist(&path, url.text().as_encoded_bytes())?;
            (url, from, None, Some(persistent.into_os_string()))
        }
        (Some(Setting { value: StoreName::Text(text), from }), _) => {
            match resolve(&text, &from.to_string(), file, current_dir)? {
                (url, true) if !file.is_some_and(|file| file.is_relative_in_copy(&text.to_string_lossy())) => {
                    (url, from, Some(text), None)
                }
                (url, _) => (url.clone(), from, Some(url.text()), None),
            }
        }
        // The command reads the config file itself. The URL may hold a password, so it stays out of the environment.
        (None, Some(file @ File { store: Some(store), .. })) => {
            let url = from_config(file)?;
            let text = file.is_relative_in_copy(&store.value).then(|| url.text());
            (url, file.origin(), text, None)
        }
        (None, Some(file)) if file.is_unexpectedly_empty() => {
            let (path, from) = (file.path.value.display(), &file.path.from);
            return Err(config(format!(
                "{from}: the config file '{path}' has no settings; check the program that writes it, or name \
                 '/dev/null' to read no config file"
            )));
        }
        (None, _) => {
            let url = StoreUrl::File(default_directory()?.0);
            (url.clone(), Origin::Default, Some(url.text()), None)
        }
    };
    let named_by = file.filter(|file| from == file.origin()).map_or(&from, |file| &file.path.from);
    inherit(&mut value, named_by);
    Ok((Setting { value, from }, [(URL_VARIABLE, text), (FILE_VARIABLE, url_file)]))
}

/// Returns the variable with the place of this store, and after it the places of the enclosing runs.
pub(super) fn inheritable_place(url: &StoreUrl, for_command: &[Variable]) -> Variable {
    let is_rewritten = for_command.contains(&(URL_VARIABLE, Some(url.text())));
    let lines: Vec<String> = url.resolved(is_rewritten).into_iter().chain(env::var(RESOLVED_VARIABLE)).collect();
    (RESOLVED_VARIABLE, (!lines.is_empty()).then(|| lines.join("\n").into()))
}

/// Keeps a store in the place that an enclosing run has found for it, unless a flag names it anew.
fn inherit(url: &mut StoreUrl, from: &Origin) {
    if !matches!(from, Origin::Flag(_))
        && let Ok(resolved) = env::var(RESOLVED_VARIABLE)
    {
        url.inherit(&resolved);
    }
}

/// Reads the URL of a store again, as the command would find it through the variables `for_command`.
///
/// # Errors
/// An [`ExitError`] with code 78 if a file cannot be read or is invalid.
pub(super) fn read_again(for_command: &[Variable]) -> Result<StoreUrl, ExitError> {
    let value = |name| for_command.iter().find(|variable| variable.0 == name).and_then(|(_, value)| value.as_deref());
    if let Some(path) = value(FILE_VARIABLE) {
        return from_file(Path::new(path));
    }
    let mut file = value(VARIABLE).map(|path| File::read_again(Path::new(path))).transpose()?;
    let text = value(URL_VARIABLE);
    let is_url = text.is_some_and(|text| text.as_encoded_bytes().contains(&b':'));
    if !is_url && file.as_ref().is_some_and(|file| file.leaves_store_to_machine(text)) {
        file = Some(File::read_again(Path::new(MACHINE))?);
    }
    match (text, &file) {
        // Its paths are absolute.
        (Some(text), _) => Ok(resolve(text, URL_VARIABLE, file.as_ref(), Path::new("/"))?.0),
        (None, Some(file)) => from_config(file),
        (None, None) => Err(config("no variable names the store")),
    }
}

/// Returns the default store of a config file.
fn from_config(file: &File) -> Result<StoreUrl, ExitError> {
    let store = file.store.as_ref().ok_or_else(|| config(format!("'{}' names no store", file.path.value.display())))?;
    Ok(resolve(OsStr::new(&store.value), &file.location(store), Some(file), &file.folder())?.0)
}

/// Checks that `store` is the one that the config file of the machine pins for all users.
///
/// # Errors
/// An [`ExitError`] with code 78 if it is another store.
pub(super) fn check_pin(pin: &File, store: &Setting<StoreUrl>) -> Result<(), ExitError> {
    let mut pinned = from_config(pin)?;
    inherit(&mut pinned, &store.from);
    if pinned.identity() == store.value.identity() {
        return Ok(());
    }
    let remedy = match store.from {
        Origin::Flag(_) => "leave it out",
        Origin::Variable(_) => "unset it",
        Origin::File(_) | Origin::Default => "remove 'store' from it",
    };
    let (from, pin) = (&store.from, pin.path.value.display());
    Err(config(format!("{from} names another store than '{pin}', which pins the store for all users; {remedy}")))
}

/// Returns the store that a flag or a variable names.
///
/// # Errors
/// An [`ExitError`] with code 64 if flags conflict, or 78 if variables do or are invalid.
pub(super) fn named(global: &args::Global, variables: &Overrides) -> Result<Option<Setting<StoreName>>, ExitError> {
    let text = |text, from| Ok(Some(Setting { value: StoreName::Text(text), from }));
    let file = |file: OsString, from: Origin| {
        if is_url(&file) {
            return Err(config(format!(
                "{from} must name a file that contains a URL, not the URL itself; put the URL into {URL_VARIABLE}"
            )));
        }
        Ok(Some(Setting { value: StoreName::File(file), from }))
    };
    match (&global.store, &global.store_file) {
        // clap does not see this conflict if one flag stands before the subcommand and the other after it.
        (Some(_), Some(_)) => return Err(ExitError::usage("--store and --store-file cannot be used together")),
        (Some(url), None) => return text(url.clone(), Origin::Flag("--store")),
        (None, Some(path)) => return file(path.clone(), Origin::Flag("--store-file")),
        (None, None) => {}
    }
    let set = (variables.get(URL_VARIABLE), variables.get(FILE_VARIABLE));
    for (name, value) in [(URL_VARIABLE, &set.0), (FILE_VARIABLE, &set.1)] {
        // A CI pipeline sets an empty variable if a secret is missing. The default store would then lock on this
        // machine alone.
        if value.as_ref().is_some_and(|value| value.is_empty()) {
            return Err(config(format!(
                "{name} is set, but empty; unset it to use the config file, or the default directory"
            )));
        }
    }
    match set {
        (Some(_), Some(_)) => {
            Err(config(format!("{URL_VARIABLE} and {FILE_VARIABLE} are both set; unset one of them")))
        }
        // Root can use the directory of every user.
        (Some(url), None)
            if !geteuid().is_root() && default_owner(&url).is_some_and(|owner| owner != geteuid().to_string()) =>
        {
            Ok(None)
        }
        (Some(url), None) => text(url, Origin::Variable(URL_VARIABLE)),
        (None, Some(path)) => file(path, Origin::Variable(FILE_VARIABLE)),
        (None, None) => Ok(None),
    }
}

/// Returns the id of the user whose default store `url` is, if the environment says so.
fn default_owner(url: &OsStr) -> Option<String> {
    let inherited = env::var_os(DEFAULT_VARIABLE)?.into_string().ok()?;
    let (owner, store) = inherited.split_once(' ')?;
    (url == store).then(|| owner.to_owned())
}

/// Returns the variable that marks `text` as the default store of this user, if it is.
pub(super) fn inheritable_default(store: &Setting<StoreUrl>, text: Option<&OsStr>) -> Variable {
    let text = text.and_then(OsStr::to_str).filter(|text| match &store.from {
        Origin::Default => true,
        Origin::Variable(URL_VARIABLE) => default_owner(OsStr::new(text)).is_some(),
        _ => false,
    });
    (DEFAULT_VARIABLE, text.map(|text| format!("{} {text}", geteuid()).into()))
}

/// Returns whether the path of a file is really a URL, or contains a password in another form.
pub(super) fn is_url(path: &OsStr) -> bool {
    let text = path.to_string_lossy();
    text.contains("://") || !crate::output::secrets(&text).is_empty()
}

/// Returns the store that a URL or a name means, and whether it was a name.
///
/// Errors begin with `source`, the place of the text. Relative paths start at `base`.
fn resolve(text: &OsStr, source: &str, file: Option<&File>, base: &Path) -> Result<(StoreUrl, bool), ExitError> {
    let read = file;
    let file = file.filter(|file| !file.stores.is_empty());
    if let (Some(name), Some(file)) = (text.to_str().filter(|text| is_name(text)), file) {
        return Ok((by_name(name, source, file)?, true));
    }
    let url = directory::parse(text, source, base).map_err(|why| {
        let name_hint = match text.to_str().is_some_and(is_name) {
            true if read.is_some() => ", or the name of a store in the config file",
            true => ", or the name of a store in the config file, but there is no config file",
            false => "",
        };
        config(format!("{source}: {why}{name_hint}"))
    })?;
    Ok((url, false))
}

/// Returns the store that the config file calls `name`.
fn by_name(name: &str, source: &str, file: &File) -> Result<StoreUrl, ExitError> {
    let Some(line) = file.stores.get(name) else {
        let hint = hint(name, file.stores.keys().map(String::as_str));
        let path = file.path.value.display();
        // A text that resembles no name may be a password.
        let shown = if hint.starts_with("did") { format!("'{name}'") } else { "it".into() };
        return Err(config(format!("{source}: {shown} is neither a store URL nor a store in '{path}'; {hint}")));
    };
    match &line.value {
        Address::UrlFile(path) => from_file(path),
        Address::StoreUrl(url) => {
            let invalid = |why: String| config(format!("{}: store '{name}': {why}", file.location(line)));
            // The text may be a bare password, so the error does not repeat it.
            if !url.contains(':') {
                return Err(invalid("its 'url' is not a store URL such as 'redis://HOST'".into()));
            }
            directory::parse(OsStr::new(url), &file.location(line), &file.folder()).map_err(invalid)
        }
    }
}

/// Reads the URL of a store from a file.
///
/// Relative paths in the URL start at [`pipe::base_folder`]. They mean the same to the command, whatever its working
/// directory is.
fn from_file(file: &Path) -> Result<StoreUrl, ExitError> {
    let text = secret_file::read(file).map_err(|error| {
        secret_file::read_error(&format!("cannot read the store's URL from '{}'", file.display()), &error)
    })?;
    let invalid = |why: &str| config(format!("'{}': {why}", file.display()));
    // Some editors write a byte order mark at the start of a file.
    let lines = text.contents.expose().trim_start_matches('\u{feff}').lines().map(str::trim);
    let lines: Vec<&str> = lines.filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    let [url] = lines[..] else {
        return Err(invalid("it must hold one line, the store's URL; other lines must begin with '#'"));
    };
    // The text may be a bare password, so the error does not repeat it.
    if !url.contains(':') {
        return Err(invalid("it does not contain a store URL such as 'redis://HOST'"));
    }
    if StoreUrl::holds_password(url) {
        text.warn_of_readers(file);
    }
    let source = format!("'{}'", file.display());
    directory::parse(OsStr::new(url), &source, &pipe::base_folder(file)).map_err(|why| invalid(&why))
}

/// The variable that moves the default directory of a user.
pub(crate) const STATE_HOME: &str = "XDG_STATE_HOME";

/// Returns the default directory for locks, and what determines it: `root`, `XDG_STATE_HOME` or `HOME`.
///
/// # Errors
/// An [`ExitError`] with code 78 if the environment does not determine it.
pub(super) fn default_directory() -> Result<(PathBuf, &'static str), ExitError> {
    if geteuid().is_root() {
        return Ok(("/var/lib/dlock".into(), "root"));
    }
    if let Some(state) = absolute(env::var_os(STATE_HOME)) {
        let url = directory::from_variable(STATE_HOME, state.as_os_str());
        let url = url.map_err(|why| config(format!("{STATE_HOME}: {why}")))?;
        return Ok((url.directory().unwrap_or(&state).join("dlock"), STATE_HOME));
    }
    let home = home_directory().ok_or_else(|| config("HOME is not set; name a directory with '--store file:DIR'"))?;
    Ok((home, "HOME"))
}

/// Returns the default directory of a user without `XDG_STATE_HOME`.
pub(crate) fn home_directory() -> Option<PathBuf> {
    absolute(env::var_os("HOME")).map(|home| home.join(".local/state/dlock"))
}

// The variables about the store that a crontab sets. They take the place of those in the environment.

/// The variables that hold for all jobs of a crontab. By default there are none.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Overrides(Vec<(&'static str, OsString)>);

impl Overrides {
    const NAMES: [&str; 4] = [URL_VARIABLE, FILE_VARIABLE, config_file::VARIABLE, ID_VARIABLE];

    /// Returns whether a variable with this name is about the store.
    pub(crate) fn includes(name: &str) -> bool {
        Self::NAMES.contains(&name)
    }

    /// Sets a variable if it is about the store.
    pub(crate) fn set(&mut self, name: &str, value: OsString) {
        self.0.extend(Self::NAMES.into_iter().find(|known| *known == name).map(|name| (name, value)));
    }

    /// Returns whether a variable names the store itself.
    pub(crate) fn names_store(&self) -> bool {
        self.0.iter().any(|(name, _)| [URL_VARIABLE, FILE_VARIABLE].contains(name))
    }

    pub(crate) fn has_password(&self) -> bool {
        self.0.iter().any(|(name, value)| *name == URL_VARIABLE && StoreUrl::holds_password(&value.to_string_lossy()))
    }

    /// Returns the value of a variable.
    pub(super) fn get(&self, name: &str) -> Option<OsString> {
        match self.0.iter().rfind(|(own, _)| *own == name) {
            Some((_, value)) => Some(value.clone()),
            // Each of the two variables replaces the other one, too.
            None if [URL_VARIABLE, FILE_VARIABLE].contains(&name) && self.names_store() => None,
            None => env::var_os(name),
        }
    }
}

// The id that the store must have: `DLOCK_STORE_ID`, or `store_id` in the config file.

pub(super) const ID_VARIABLE: &str = "DLOCK_STORE_ID";

/// Returns the id in the environment, else that of the first file that has one.
pub(super) fn find_id<'a>(
    variables: &Overrides,
    mut files: impl Iterator<Item = &'a File>,
) -> Result<Option<Setting<String>>, ExitError> {
    let Some(text) = variables.get(ID_VARIABLE) else {
        return Ok(files.find_map(|file| Some(Setting { value: file.store_id.clone()?, from: file.origin() })));
    };
    // A CI pipeline sets an empty variable if its value is missing on this branch.
    if text.is_empty() {
        return Err(config(format!(
            "{ID_VARIABLE} is set, but empty; set it to the id that 'dlock setup' prints, or unset it"
        )));
    }
    let value = parse_store_id(ID_VARIABLE, &text.to_string_lossy()).map_err(config)?;
    Ok(Some(Setting { value, from: Origin::Variable(ID_VARIABLE) }))
}
