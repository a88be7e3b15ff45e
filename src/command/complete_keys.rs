//! `dlock keys`: prints the keys that a shell offers as completions.
//!
//! It prints no errors, and it stops after a short timeout.

use std::ffi::OsString;
use std::path::Path;
use std::sync::mpsc::{self, Sender};
use std::time::Duration;
use std::{env, thread};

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

// Parses an unfinished bash command line, and quotes a key so that bash can insert it there.

/// A command line up to the cursor.
#[derive(Debug, PartialEq, Eq)]
struct Line {
    /// The words without their quotes. The last one is unfinished and may be empty.
    words: Vec<String>,
    /// The byte offset where the last word begins.
    last_start: usize,
    /// The quote that is still open at the end.
    quote: Option<char>,
}

/// The context in which bash inserts a key.
///
/// bash replaces only a part of the last word: the part after a quote or a colon.
#[derive(Debug)]
struct Insertion {
    /// The part of the word that bash keeps, without quotes.
    kept: String,
    /// The quote that is open where the inserted text begins.
    quote: Option<char>,
}

impl Line {
    /// Parses a line. Variables and commands in it are not expanded, because completing a line must not execute it.
    fn parse(line: &str) -> Self {
        let (mut words, mut word, mut last_start, mut quote) = (Vec::new(), String::new(), 0, None);
        let mut chars = line.char_indices().peekable();
        while let Some((start, c)) = chars.next() {
            match (quote, c) {
                (None, '\'' | '"') => quote = Some(c),
                (Some(open), _) if open == c => quote = None,
                // A backslash at the end of the line begins an unfinished escape.
                (None, '\\') => word.extend(chars.next().map(|(_, escaped)| escaped)),
                (Some('"'), '\\') => match chars.next_if(|(_, next)| "\"\\$`".contains(*next)) {
                    Some((_, escaped)) => word.push(escaped),
                    None => word.extend(chars.peek().map(|_| '\\')),
                },
                (None, ' ' | '\t' | '\n') => {
                    if start > last_start {
                        words.push(std::mem::take(&mut word));
                    }
                    last_start = start + 1;
                }
                _ => word.push(c),
            }
        }
        words.push(word);
        Self { words, last_start, quote }
    }
}

impl Insertion {
    /// Returns the context for a line of which bash replaces the end, `replaced`.
    fn new(text: &str, line: &Line, replaced: &str) -> Self {
        let word = text.get(line.last_start..).unwrap_or_default();
        let before = Line::parse(word.strip_suffix(replaced).unwrap_or_default());
        Self { kept: before.words.concat(), quote: before.quote }
    }

    /// Returns the text to insert for a key, or `None` if the key does not begin with the part that bash keeps.
    fn quote_key(&self, key: &str) -> Option<String> {
        let rest = key.strip_prefix(&self.kept)?;
        let mut text = String::new();
        for c in rest.chars() {
            match (self.quote, c) {
                // bash expands `!` to a command of its history even between double quotes.
                (Some('"'), '!') => text.push_str("\"\\!\""),
                (Some('"'), '"' | '\\' | '$' | '`') => text.extend(['\\', c]),
                (Some('\''), '\'') => text.push_str("'\\''"),
                (None, _) if !is_plain(c) => text.extend(['\\', c]),
                _ => text.push(c),
            }
        }
        // Readline takes a quote at the start of the text for the one that is already open, and a quote at the end for
        // the closing one. So such a quote is doubled.
        if let Some(quote) = self.quote.filter(|quote| text.starts_with(*quote)) {
            text.insert(0, quote);
        }
        text.extend(self.quote.filter(|quote| text.ends_with(*quote)));
        Some(text)
    }
}

/// Returns whether a character needs no quotes.
fn is_plain(c: char) -> bool {
    c.is_alphanumeric() || "-_./:=@%+,".contains(c) || !c.is_ascii() && !c.is_whitespace()
}

#[cfg(test)]
mod tests {
    use super::{Insertion, Line};

    #[test]
    fn a_line_is_read_as_bash_reads_it() {
        for (line, words) in [
            ("", &[""][..]),
            ("dlock unlock ", &["dlock", "unlock", ""]),
            ("dlock  unlock\ta b", &["dlock", "unlock", "a", "b"]),
            (r"x a\ b\", &["x", "a b"]),
            (r#"x "a b"'c"d'"#, &["x", r#"a bc"d"#]),
            (r#"x "a\$b\c\"d\"#, &["x", r#"a$b\c"d"#]),
            ("x '' \"", &["x", "", ""]),
            ("x 'it'\\''s", &["x", "it's"]),
        ] {
            assert_eq!(Line::parse(line).words, words, "{line:?}");
        }
    }

    /// Returns the line after readline has replaced its end, `replaced`, with `text`.
    fn replace(line: &str, replaced: &str, text: &str) -> String {
        let before = line.strip_suffix(replaced).expect("it ends so");
        let Some(quote) = Line::parse(before).quote else { return format!("{before}{text} ") };
        let before = if text.starts_with(quote) { before.strip_suffix(quote).expect("it is open") } else { before };
        let close = if text.ends_with(quote) { "" } else { &quote.to_string() };
        format!("{before}{text}{close} ")
    }

    #[test]
    fn what_is_put_into_a_line_makes_it_mean_the_key() {
        for key in [r#"a b!"c'$`\*~é{}d!"#, "it's a'", "'", "\"!", "!!", "a\\", "\u{3000}x"] {
            for open in ["", "'", "\""] {
                let line = format!("dlock unlock {open}");
                let text = Insertion::new(&line, &Line::parse(&line), "").quote_key(key).expect("it begins so");
                let line = Line::parse(&replace(&line, "", &text));
                assert_eq!((&*line.words, line.quote), (&["dlock", "unlock", key, ""].map(String::from)[..], None));
            }
        }
        for (line, replaced, text) in [
            ("x db:ma", "ma", Some("main")),
            ("x 'db:m", "db:m", Some("db:main")),
            ("x d\"b:m", "b:m", Some("b:main")),
            ("x \"db\":m", "m", Some("main")),
            ("x da:", "", None),
        ] {
            assert_eq!(
                Insertion::new(line, &Line::parse(line), replaced).quote_key("db:main").as_deref(),
                text,
                "{line}"
            );
        }
    }

    #[test]
    fn any_line_can_be_completed() {
        crate::damaged_input::check_text(
            &["dlock unlock 'a b", "dlock -S x run \"d\\\"b:", r"dlock unlock it\'s\ a"],
            |line| {
                let parsed = Line::parse(line);
                let replaced = parsed.words.last().map_or("", String::as_str);
                let insertion = Insertion::new(line, &parsed, line.strip_suffix(replaced).map_or("", |_| replaced));
                assert!(
                    insertion.quote_key(&parsed.words.concat()).is_none_or(|text| text.len() <= 4 * line.len() + 2)
                );
            },
        );
    }
}
