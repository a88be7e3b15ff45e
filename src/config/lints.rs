//! Finds what is valid in a command line or a configuration, but probably not meant.
//!
//! Such a line may be right, and cron may run it each minute. So the caller decides how often a lint is reported.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::{env, fs};

use super::directory::{self, absolute};
use super::keys::confusable_name;
use super::settings::Settings;
use super::{config_file, duration, time_zone, variables};
use crate::cli::args;
use crate::codes::MessageCode;
use crate::job::Rule;
use crate::output;

/// A warning about a line.
#[derive(Clone)]
pub(crate) struct Lint {
    pub(crate) code: MessageCode,
    /// What the warning is about. A key gets one warning for each subject.
    pub(crate) subject: String,
    pub(crate) message: String,
}

impl Lint {
    fn new(code: MessageCode, message: String) -> Self {
        Self { code, subject: message.clone(), message }
    }
}

/// Returns the lints for the store's URL and in the variables.
pub(crate) fn of_line(global: &args::Global, settings: &Settings) -> Vec<Lint> {
    let url = odd_url(settings).map(|message| Lint::new(MessageCode::OddUrl, message));
    let unread = variables::named_after_options(global).map(|message| Lint::new(MessageCode::UnknownVariable, message));
    url.into_iter().chain(unread).collect()
}

/// Returns all lints of a run.
pub(crate) fn of_run(run: &args::Run, rule: Option<&Rule>, global: &args::Global, settings: &Settings) -> Vec<Lint> {
    let mut lints = of_line(global, settings);
    if let Some(Rule::Scheduled(timetable)) = rule {
        let warning = time_zone::reversed_rule(timetable.calendar.zone());
        lints.extend(warning.map(|message| Lint::new(MessageCode::OddZone, message)));
    }
    for (option, value) in
        [("--start-within", &run.start_within), ("--max-run", &run.max_run), ("--retry-after", &run.retry_after)]
    {
        if let Some(text) = value.as_deref().map(str::trim).filter(|text| duration::lacks_unit(text)) {
            let message =
                format!("{option} '{text}' is in seconds; add a unit, such as '{text}h', '{text}m' or '{text}s'");
            // A script may compute another number for each run.
            lints.push(Lint { code: MessageCode::AmbiguousDuration, subject: option.into(), message });
        }
    }
    if line_for_sh(&run.command).is_some_and(redirects_like_bash) {
        let message = "the command has '&>', at which /bin/sh may start the job in the background, and lose its exit code; write \
                       '>FILE 2>&1' or '>>FILE 2>&1'";
        lints.push(Lint::new(MessageCode::OddCommand, message.into()));
    }
    lints
}

/// Returns the string after `sh -c` in a command, also behind a wrapper such as `nice`, and after options such as `-e`.
fn line_for_sh(command: &[OsString]) -> Option<&OsStr> {
    let is_sh = |word: &OsString| Path::new(word).file_name().is_some_and(|name| name == "sh" || name == "dash");
    let arguments = &command[command.iter().position(is_sh)? + 1..];
    let line = arguments.iter().position(|word| !word.as_encoded_bytes().starts_with(b"-"))?;
    let has_c = arguments[..line].iter().any(|option| option.as_encoded_bytes().contains(&b'c'));
    has_c.then(|| arguments[line].as_os_str())
}

/// Returns a warning if a part of the URL that selects the locks has a placeholder or a stray character.
fn odd_url(settings: &Settings) -> Option<String> {
    // The identity has just these parts.
    let identity = settings.store.value.identity();
    // The checks would take a twentieth of a short run.
    if identity.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/?&=,:.-_+".contains(&byte)) {
        return None;
    }
    let (scheme, parts) = identity.split_once(':')?;
    let is_directory = ["file", "nfs"].contains(&scheme);
    let (part, mistake) = parts.split(['/', '?', '&', '=', ',']).find_map(|part| {
        let hidden = part.chars().find_map(|c| Some(format!("has {} (U+{:04X})", invisible_name(c)?, u32::from(c))));
        // A directory has had the other checks.
        let visible = if is_directory { None } else { visible_mistake(part) };
        Some((part, hidden.or(visible.map(String::from))?))
    })?;
    // After an '&' or a ';' in place of the '?', the part may be a password.
    let part = if output::secrets(&identity).is_empty() { format!("'{part}'") } else { "a part".into() };
    Some(format!(
        "{}: {part} in the store's URL {mistake}; jobs that spell it in another way use other locks, so check the URL",
        settings.store.from
    ))
}

fn visible_mistake(part: &str) -> Option<&'static str> {
    if part.contains(';') {
        Some("has a ';'")
    } else if part.trim() != part {
        Some("begins or ends with a blank")
    } else {
        directory::find_mistake(part)
    }
}

/// Returns the name of a character that a reader does not see, or takes for a blank.
fn invisible_name(character: char) -> Option<&'static str> {
    let is_invisible = output::is_misleading(character) || character.is_whitespace();
    if !is_invisible && !matches!(character, '\u{200c}' | '\u{200d}') || character.is_ascii() {
        return None;
    }
    confusable_name(character).or(Some("an invisible character"))
}

/// Returns whether a line of shell has an unquoted `&>`, or the typo `&2>`. Only bash and zsh take the first for a redirection.
fn redirects_like_bash(line: &OsStr) -> bool {
    let line = line.as_encoded_bytes();
    let mut quote = None;
    let mut at = 0;
    while let Some(&byte) = line.get(at) {
        let begins_word = at == 0 || line[at - 1].is_ascii_whitespace();
        at += 1;
        match (quote, byte) {
            (Some(end), _) if byte == end => quote = None,
            (None | Some(b'"'), b'\\') => at += 1,
            (None, b'\'' | b'"') => quote = Some(byte),
            (None, b'#') if begins_word => quote = Some(b'\n'),
            (None, b'&' | b'>' | b'<') if line.get(at) == Some(&b'&') => at += 1,
            (None, b'&') if line[at..].starts_with(b">") || line[at..].starts_with(b"2>") => return true,
            _ => {}
        }
    }
    false
}

// Finds files that a user may mistake for the config file, but that dlock does not read.

/// The usual extensions of config files. Backups and files that hold a URL have others.
const EXTENSIONS: [&str; 9] = ["", "toml", "txt", "yaml", "yml", "json", "ini", "conf", "cfg"];

/// Returns the files that look like config files of dlock, but that it never reads.
pub(crate) fn overlooked_files(settings: &Settings) -> Vec<PathBuf> {
    let var = |name| absolute(env::var_os(name));
    let home = var("HOME");
    let default_folder = home.as_ref().map(|home| home.join(".config"));
    let shared_folders: BTreeSet<PathBuf> =
        [var("XDG_CONFIG_HOME"), default_folder, Some("/etc".into())].into_iter().flatten().collect();
    let own_folders: Vec<PathBuf> = shared_folders.iter().map(|folder| folder.join("dlock")).collect();
    let in_shared = shared_folders.iter().flat_map(|folder| files(folder, &["dlock", "dlockrc"]));
    // A home directory may hold other files of this name, such as the dlock binary. Only hidden files and TOML files
    // count there.
    let is_config = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with('.') || name.ends_with(".toml")
    };
    let in_home = home.iter().flat_map(|folder| files(folder, &["dlock", "dlockrc"])).filter(is_config);
    let found = in_shared.chain(in_home);
    let found = found.chain(own_folders.iter().flat_map(|folder| files(folder, &["config", "dlock", "dlockrc"])));
    let read = settings.config.as_ref().map(|path| &path.value);
    let default_paths: Vec<PathBuf> = config_file::default_paths(|name| env::var_os(name)).collect();
    let mut found: Vec<PathBuf> = found.filter(|path| Some(path) != read && !default_paths.contains(path)).collect();
    found.sort();
    found.dedup();
    found
}

/// Returns the files in a folder that have one of these names, in any case and with any of the [`EXTENSIONS`].
fn files(folder: &Path, names: &[&str]) -> Vec<PathBuf> {
    let is_named = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        let name = name.strip_prefix('.').unwrap_or(&name);
        let (first, extensions) = name.split_once('.').unwrap_or((name, ""));
        names.contains(&first)
            && EXTENSIONS.contains(&extensions.rsplit('.').next().unwrap_or_default())
            && path.is_file()
    };
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).filter(is_named).collect()
}

#[cfg(test)]
mod tests {
    use super::redirects_like_bash;

    #[test]
    fn a_redirection_of_bash_is_known_from_quoted_text_and_from_other_operators() {
        for line in [
            "job &>log",
            "job&>>log",
            "echo 'a' \"b\\\"\" &>log",
            "a && b &> log",
            "job >log &2>1",
            "# it's\njob &>log",
            "a $# &>b",
        ] {
            assert!(redirects_like_bash(line.as_ref()), "{line}");
        }
        for line in [
            "job >log 2>&1",
            "bash -c 'job &>log'",
            "echo \"&>\"",
            "echo \\&>log",
            "a &&>log b",
            "job # &>log",
            "a & b >log",
            "a >&2>b",
        ] {
            assert!(!redirects_like_bash(line.as_ref()), "{line}");
        }
    }
}
