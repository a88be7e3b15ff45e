//! Reads the profiles of the AWS CLI from its two files, as botocore does. Each setting keeps its origin for messages.

use std::collections::BTreeMap;
use std::env;
use std::path::{Path, PathBuf};

use super::ini;
use crate::os::{sys, user_file};

/// A value of a variable or a file. It may be a secret.
#[derive(Clone)]
pub(super) struct Setting {
    pub(super) value: String,
    /// The name of the variable, or the line and the file.
    pub(super) from: String,
}

/// The settings of a section.
#[derive(Clone, Default)]
pub(super) struct Section(BTreeMap<String, Setting>);

/// The contents of the config file and the credentials file.
pub(super) struct Files {
    /// The name of the profile in use. It may be missing unless the user has named it.
    pub(super) selected: String,
    /// The sections of the config file by their kind and name, such as `profile` and `ci`.
    config: BTreeMap<(&'static str, String), Section>,
    credentials: BTreeMap<String, Section>,
}

impl Setting {
    /// Returns a variable, unless it is empty. CI systems set the variables of missing secrets to that.
    pub(super) fn of_variable(name: &str) -> Option<Self> {
        let value = env::var(name).ok().filter(|value| !value.is_empty())?;
        Some(Self { value, from: name.into() })
    }

    pub(super) fn is_true(&self) -> bool {
        self.value.eq_ignore_ascii_case("true")
    }
}

impl Section {
    /// Returns a setting, unless it is empty.
    pub(super) fn get(&self, key: &str) -> Option<Setting> {
        self.0.get(key).filter(|setting| !setting.value.is_empty()).cloned()
    }

    /// Returns a setting in the indented lines below the key `outer`.
    pub(super) fn nested(&self, outer: &str, key: &str) -> Option<Setting> {
        let Setting { value, from } = self.0.get(outer)?;
        let mut pairs = value.strip_prefix('\n')?.lines().filter_map(|line| line.split_once('='));
        let (_, value) = pairs.rfind(|(name, _)| name.trim() == key)?;
        Some(Setting { value: value.trim().into(), from: from.clone() }).filter(|setting| !setting.value.is_empty())
    }
}

impl Files {
    /// Reads both files. Fails if one of them exists and cannot be used, or if they lack the profile that the user names.
    pub(super) fn read() -> Result<Self, String> {
        let config_path = path_in("AWS_CONFIG_FILE", "~/.aws/config");
        let credentials_path = path_in("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials");
        let config = read_sections(&config_path)?.into_iter();
        let config = config.filter_map(|(title, section)| Some((kind_and_name(&title)?, section))).collect();
        let credentials = read_sections(&credentials_path)?.into_iter().collect();
        let named = named_profile()?;
        let selected = named.as_ref().map_or("default", |name| &name.value).to_owned();
        let files = Self { selected, config, credentials };
        match named {
            Some(Setting { value, from }) if files.profile(&value).is_none() => Err(format!(
                "{from} names the profile '{value}', but there is no [profile {value}] in '{}' and no [{value}] in '{}'",
                config_path.display(),
                credentials_path.display()
            )),
            _ => Ok(files),
        }
    }

    /// Returns a profile with the settings of both files. Those of the credentials file come first.
    pub(super) fn profile(&self, name: &str) -> Option<Section> {
        let parts = [self.in_config("profile", name), self.in_credentials(name)];
        let mut parts = parts.into_iter().flatten().peekable();
        parts.peek()?;
        Some(Section(parts.flat_map(|section| section.0.clone()).collect()))
    }

    pub(super) fn selected_profile(&self) -> Section {
        self.profile(&self.selected).unwrap_or_default()
    }

    pub(super) fn in_config(&self, kind: &'static str, name: &str) -> Option<&Section> {
        self.config.get(&(kind, name.into()))
    }

    pub(super) fn in_credentials(&self, name: &str) -> Option<&Section> {
        self.credentials.get(name)
    }
}

/// Returns the name of the profile in the variables. The versions of the AWS CLI prefer different ones.
fn named_profile() -> Result<Option<Setting>, String> {
    match ["AWS_PROFILE", "AWS_DEFAULT_PROFILE"].map(Setting::of_variable) {
        [Some(one), Some(other)] if one.value != other.value => {
            Err("AWS_PROFILE and AWS_DEFAULT_PROFILE name different profiles; unset AWS_DEFAULT_PROFILE".into())
        }
        [one, other] => Ok(one.or(other)),
    }
}

/// Returns the parts of a title in the config file, such as `profile "a b"`, or `None` if it means nothing to the AWS CLI.
fn kind_and_name(title: &str) -> Option<(&'static str, String)> {
    if title == "default" {
        return Some(("profile", title.into()));
    }
    let kind = ["profile", "sso-session", "services"].into_iter().find(|kind| title.starts_with(kind))?;
    let [_, name] = shlex::split(title)?.try_into().ok()?;
    Some((kind, name))
}

/// Returns the path in a variable, or the `usual` one, with `~` and variables in it replaced.
pub(super) fn path_in(variable: &str, usual: &str) -> PathBuf {
    let text = Setting::of_variable(variable).map_or(usual.into(), |setting| setting.value);
    let path = PathBuf::from(with_variables(&text));
    match (path.strip_prefix("~"), env::home_dir()) {
        (Ok(rest), Some(home)) => home.join(rest),
        _ => path,
    }
}

/// Replaces each `$NAME` and `${NAME}` that is set.
fn with_variables(text: &str) -> String {
    let mut parts = text.split('$');
    let start = parts.next().unwrap_or_default().to_owned();
    parts.fold(start, |done, part| {
        let plain = || part.split_at(part.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(part.len()));
        let (name, rest) = part.strip_prefix('{').and_then(|inner| inner.split_once('}')).unwrap_or_else(plain);
        match env::var(name) {
            Ok(value) => done + &value + rest,
            Err(_) => done + "$" + part,
        }
    })
}

/// Returns the sections of a file by their titles, or none if there is no such file.
pub(super) fn read_sections(path: &Path) -> Result<Vec<(String, Section)>, String> {
    // A command that has changed the user often has a home directory that it may not enter.
    if !path.exists() || path.is_dir() || path == Path::new("/dev/null") {
        return Ok(Vec::new());
    }
    let place = |line: usize| format!("line {line} of '{}'", path.display());
    let unreadable = |why: &str| format!("cannot read '{}': {why}", path.display());
    let text =
        user_file::read(path, 16).map_err(|error| unreadable(&sys::words(&error)))?.text().map_err(unreadable)?;
    let sections = ini::parse(&text).map_err(|error| match error {
        ini::IniError::Syntax { line, problem } => format!("{}: {problem}", place(line)),
        ini::IniError::TooLarge(why) => format!("'{}' {why}; name a file with fewer settings", path.display()),
    })?;
    let with_places = |section: ini::Section| {
        let settings = section.into_iter().map(|(key, it)| (key, Setting { value: it.text, from: place(it.line) }));
        Section(settings.collect())
    };
    Ok(sections.into_iter().map(|(title, section)| (title, with_places(section))).collect())
}
