//! Parses keys, and warns of those that the user probably does not mean.

use std::ffi::{OsStr, OsString};
use std::fs::{self, Metadata};
use std::path::Path;

use crate::cli;
use crate::codes::log_warn;
use crate::exit::ExitError;
use crate::model::Key;
use crate::store::StoreUrl;

/// Parses a key.
///
/// Warns about characters that look like others, because a different spelling is a different lock.
///
/// # Errors
/// An [`ExitError`] with code 64 if the key is invalid.
pub(crate) fn key(text: &OsStr) -> Result<Key, ExitError> {
    let text = text.to_str().ok_or_else(|| ExitError::usage("the key is not valid UTF-8"))?;
    if StoreUrl::is_store(text) && StoreUrl::holds_password(text) {
        // All users of the store could read the password in the name of the key.
        return Err(ExitError::usage("the key is a store URL with a password; use --store to name a store"));
    }
    if let Some(option) = text.strip_prefix(['\u{2013}', '\u{2014}', '\u{2212}']).filter(|rest| cli::is_option(rest)) {
        let option = option.trim_start_matches(['-', '\u{2013}', '\u{2014}', '\u{2212}']);
        let dashes = if option.chars().count() == 1 { "-" } else { "--" };
        return Err(ExitError::usage(format!("'{text}' begins with a typographic dash; write '{dashes}{option}'")));
    }
    let key = Key::parse(text).map_err(|error| {
        if text.ends_with(['\n', '\r']) {
            return ExitError::usage(format!("{error}; this key ends with a line break"));
        }
        ExitError::usage(error)
    })?;
    if let Some((character, name)) = text.chars().find_map(|c| confusable_name(c).map(|name| (c, name))) {
        let code = u32::from(character);
        log_warn!(OddKey, "the key '{key}' has {name} (U+{code:04X}); the same key without it is another lock");
    } else if let Some(word) = mixed_word(text) {
        log_warn!(
            OddKey,
            "'{word}' in the key '{key}' mixes two alphabets; the same word in a single alphabet is another lock"
        );
    }
    Ok(key)
}

/// Parses several keys, each like [`key`].
pub(crate) fn keys(words: &[OsString]) -> Result<Vec<Key>, ExitError> {
    words.iter().map(|word| key(word)).collect()
}

/// Parses the names and patterns of keys. A pattern follows the same rules as a key.
pub(crate) fn patterns(words: &[OsString]) -> Result<Vec<String>, ExitError> {
    words.iter().map(|word| Ok(key(word)?.into())).collect()
}

/// Returns a word with Latin letters and with Cyrillic or Greek ones, many of which look the same.
fn mixed_word(text: &str) -> Option<&str> {
    let looks_latin = |letter: char| matches!(letter, '\u{370}'..='\u{52f}');
    let mut words = text.split(|c: char| !c.is_alphabetic());
    words.find(|word| word.contains(looks_latin) && word.contains(|c: char| c.is_ascii_alphabetic()))
}

/// Returns the name of a character that is invisible or looks like another one.
pub(super) fn confusable_name(character: char) -> Option<&'static str> {
    Some(match character {
        '\u{a0}' | '\u{2007}' | '\u{202f}' => "a no-break space",
        '\u{2000}'..='\u{2006}' | '\u{2008}'..='\u{200a}' | '\u{205f}' => "a space of another width",
        '\u{feff}' => "a byte order mark",
        '\u{ad}' => "a soft hyphen",
        '\u{200b}'..='\u{200d}' | '\u{2060}'..='\u{2064}' | '\u{180e}' => "a zero-width character",
        '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => "a text direction mark",
        '\u{300}'..='\u{36f}' | '\u{1100}'..='\u{11ff}' | '\u{3099}' | '\u{309a}' => "a decomposed letter",
        '\u{2018}'..='\u{201f}' | '\u{ab}' | '\u{bb}' => "a typographic quote",
        '\u{2010}'..='\u{2015}' | '\u{2212}' => "a dash that is not '-'",
        '\u{ff01}'..='\u{ff5e}' => "a full-width character",
        _ => return None,
    })
}

// Warns about keys that a user of flock(1) may take for a lock file or a file descriptor.

/// The folders that hold only lock files.
const LOCK_FOLDERS: [&str; 3] = ["/var/lock", "/run/lock", "/var/run/lock"];

/// The ends of the names of lock files.
const LOCK_SUFFIXES: [&str; 6] = [".lock", "-lock", "_lock", "/lock", ".lck", "lockfile"];

/// The largest size of a lock file, which holds a process id at most. Files like `Cargo.lock` are larger.
const MAX_LOCK_FILE_BYTES: u64 = 64;

/// Warns if a key is the path of a lock file. Makes a system call only if the name looks like one.
pub(crate) fn warn_of_lock_file(key: &OsStr, store: &StoreUrl) {
    let Some(key) = key.to_str() else { return };
    let looks_like_one = LOCK_SUFFIXES.iter().any(|suffix| key.ends_with(suffix))
        || LOCK_FOLDERS.iter().any(|folder| Path::new(key).starts_with(folder));
    if looks_like_one && names_file(key, store, |file| file.is_dir() || file.len() <= MAX_LOCK_FILE_BYTES) {
        warn_of_file(key);
    }
}

/// Warns if a key is the path of the command or of its script, as in `flock "$0" "$0"`. Each spelling of it is another key.
pub(crate) fn warn_of_own_path(key: &OsStr, command: &[OsString], store: &StoreUrl) {
    let Some(path) = key.to_str().filter(|key| key.contains('/')) else { return };
    let is_script = || {
        command.first().is_some_and(|shell| shell.to_string_lossy().ends_with("sh"))
            && command.get(1).is_some_and(|word| word == key)
    };
    if (command.first().is_some_and(|word| word == key) || is_script()) && names_file(path, store, Metadata::is_file) {
        warn_of_file(path);
    }
}

/// Returns whether a key is the path of such a file. The file may be on a silent NFS server, so `nfs:` goes by the name alone.
fn names_file(key: &str, store: &StoreUrl, is_such: impl Fn(&Metadata) -> bool) -> bool {
    if store.identity().starts_with("nfs:") {
        return key.starts_with('/') || key.starts_with("./");
    }
    fs::metadata(key).is_ok_and(|file| is_such(&file))
}

fn warn_of_file(key: &str) {
    log_warn!(
        OddKey,
        "the key '{key}' is only a name: dlock does not lock this file, so it does not keep out flock or users of \
         another store; choose a key that is not a file name"
    );
}

/// Warns if a key is the number of a file that the caller has opened, as in `( flock 9; … ) 9>FILE`.
pub(crate) fn warn_of_descriptor(key: &OsStr) {
    // The standard streams are always open, so their numbers prove nothing.
    let Some(number) = key.to_str().and_then(|key| key.parse::<u32>().ok()).filter(|number| *number > 2) else {
        return;
    };
    if fs::metadata(format!("/proc/self/fd/{number}")).is_ok_and(|file| file.is_file() || file.is_dir()) {
        log_warn!(
            OddKey,
            "the key '{number}' is a name, not the file descriptor, and closing the descriptor releases nothing; to \
             hold a lock until the script ends, write: lease=$(dlock acquire NAME --while $$)"
        );
    }
}
