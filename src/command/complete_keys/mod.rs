//! `dlock keys`: prints the keys that a shell offers as completions.
//!
//! It prints no errors, and it stops after a short timeout.

mod bash;

use std::ffi::OsString;
use std::path::Path;
use std::sync::mpsc::{self, Sender};
use std::time::Duration;
use std::{env, thread};

use self::bash::{Insertion, Line};
use crate::cli::args;
use crate::cli::parser::{self, KeyPlace};
use crate::config::settings::Settings;
use crate::connect;
use crate::exit::{ExitError, ExitStatus};
use crate::model::Key;
use crate::os::clock::BootInstant;
use crate::output;
use crate::store::{OpenMode, Scope, Store, StoreError};

/// How long the store may take.
///
/// A response within a tenth of a second feels instantaneous. The rest of that time is for the shell and for starting
/// dlock.
const TIMEOUT: Duration = Duration::from_millis(80);

/// The maximum number of keys to offer. A user would not read more.
const MAX_KEYS: usize = 500;

/// Returns which keys make sense for a subcommand.
fn scope(verb: &str) -> Scope {
    match verb {
        "unlock" | "wait" => Scope::Live,
        _ => Scope::All,
    }
}

/// Prints the keys that complete the last word of a line, one per line. Returns code 1 if that word is not a key.
pub(super) fn keys(args: &args::Keys) -> Result<ExitStatus, ExitError> {
    output::mute();
    let deadline = BootInstant::now().after(TIMEOUT);
    let no_key = Ok(ExitStatus::Code(1));
    let (mut words, insertion) = match (&args.bash, &args.words[..]) {
        (None, words) => (words.to_vec(), None),
        (Some(replaced), [line]) => {
            let Some(text) = line.to_str() else { return no_key };
            let line = Line::parse(text);
            let insertion = Insertion::new(text, &line, replaced);
            (line.words.into_iter().map(Into::into).collect(), Some(insertion))
        }
        _ => return no_key,
    };
    let Some(typed) = words.pop().and_then(|word| word.into_string().ok()) else { return no_key };
    let before: Vec<OsString> = words.into_iter().map(expand_home).collect();
    let Some(place) = parser::key_place(&before, &typed) else { return no_key };
    // Other shells filter the keys, and not all of them by prefix. bash cannot do it if the word is quoted.
    let filter = PrefixFilter { prefix: typed, even_few: insertion.is_some() };
    let mut offered = request_keys(place, filter, deadline);
    // A user could neither recognise nor type a key that needs escapes on a terminal.
    offered.retain(|key| output::escape(key.as_str()) == key.as_str());
    if let Some(last) = offered.pop() {
        // The shell inserts the common prefix of all keys. The first and the last key determine it, so both are kept.
        offered.truncate(MAX_KEYS - 1);
        offered.push(last);
    }
    let line = |key: &Key| match &insertion {
        Some(insertion) => insertion.quote_key(key.as_str()),
        None => Some(key.to_string()),
    };
    let text: String = offered.iter().filter_map(line).map(|line| line + "\n").collect();
    output::print(&text).map(|()| ExitStatus::OK)
}

/// Expands a leading `~` in a word. The shell does this only when it executes the line.
fn expand_home(word: OsString) -> OsString {
    match (Path::new(&word).strip_prefix("~"), env::var_os("HOME")) {
        (Ok(rest), Some(home)) => Path::new(&home).join(rest).into_os_string(),
        _ => word,
    }
}

/// A filter for the prefix of keys.
struct PrefixFilter {
    /// The part of the key that the user has typed.
    prefix: String,
    /// Whether to filter even if there are few keys.
    even_few: bool,
}

/// Returns the keys that the store reports before `deadline`.
fn request_keys(place: KeyPlace, filter: PrefixFilter, deadline: BootInstant) -> Vec<Key> {
    let (sender, receiver) = mpsc::channel();
    let work = move || {
        let settings = Settings::from_args(&place.global).ok()?;
        let store = connect::open(&settings, OpenMode::Look).ok()?;
        send_keys(&*store, scope(&place.verb), &filter, &sender).ok()
    };
    // The thread may block for ever, so it is never joined.
    let started = thread::Builder::new().name("keys".into()).spawn(work);
    let mut offered = Vec::new();
    while started.is_ok() {
        let Ok(keys) = receiver.recv_timeout(deadline.left()) else { break };
        offered = keys;
    }
    offered
}

/// Sends all keys of the scope. For live keys it then sends a second list, with only those that are held.
fn send_keys(
    store: &dyn Store,
    scope: Scope,
    filter: &PrefixFilter,
    sender: &Sender<Vec<Key>>,
) -> Result<(), StoreError> {
    let mut keys = store.keys(scope)?;
    keys.retain(|key| *key != Key::pauses() && !key.is_hidden());
    if filter.even_few || keys.len() > MAX_KEYS {
        keys.retain(|key| key.as_str().starts_with(&filter.prefix));
    }
    let _ = sender.send(keys.clone());
    if scope == Scope::Live {
        let inspected = store.inspect_all(&keys)?;
        let mut inspected = inspected.into_iter();
        // A key whose record cannot be read may be held.
        keys.retain(|_| match inspected.next() {
            Some(Ok(record)) => record.is_some_and(|record| !record.holders.is_empty()),
            Some(Err(_)) | None => true,
        });
        let _ = sender.send(keys);
    }
    Ok(())
}
