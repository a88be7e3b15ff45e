//! Removes secrets in arguments and environment variables from the messages of dlock.
//!
//! Users may put a URL with a password in the wrong place: after `--config`, as a key, or in a variable that names a
//! file. Errors quote such values. Some of these errors come from the argument parser.

use std::collections::BTreeSet;
use std::env;
use std::ffi::OsString;
use std::ops::Range;
use std::sync::{Mutex, OnceLock};

use crate::os::mutex::lock;
use crate::os::sys;
use crate::url_scheme::{Scheme, is_in_scheme, split_go_login};

/// The arguments that contain a secret.
static ARGUMENTS: OnceLock<Vec<String>> = OnceLock::new();

/// Further words with secrets that a message may quote: those of the command, or of a crontab.
static WORDS: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// The text that replaces a secret.
const REPLACEMENT: &str = "(hidden)";

/// The names of secret values, as in `password=…`.
const SECRET_NAMES: [&str; 6] = ["password", "passwd", "pwd", "client_secret", "scram_client_key", "scram_server_key"];

/// The most secrets that are told apart in one text. They may overlap, so each can be as long as the text.
const MAX_SECRETS: usize = 100;

/// How many bytes are kept at each end of a long message. The end of a message says what to do.
const KEPT_END: usize = 4096;

/// Makes [`redact`] remove the secrets in `arguments`, and hides them in the list of processes.
pub(crate) fn hide_arguments(arguments: &[OsString]) {
    // The arguments after `--` belong to the command.
    let own_arguments = arguments.split(|argument| argument == "--").next().unwrap_or_default();
    let with_secrets: Vec<String> = own_arguments
        .iter()
        .map(|argument| argument.to_string_lossy().into_owned())
        .filter(|argument| !secrets(argument).is_empty())
        .collect();
    // A URL keeps its host.
    let logins = |argument: &String| match find_secrets(argument) {
        Secrets::Each(all) => all.into_iter().filter(|secret| !secret.contains("://")).collect(),
        Secrets::Rest(rest) => vec![rest],
    };
    let mut hidden = BTreeSet::new();
    for secret in with_secrets.iter().flat_map(logins).filter(|secret| hidden.insert(secret.clone())) {
        sys::hide_in_arguments(secret.as_bytes());
    }
    if !with_secrets.is_empty() {
        let _ = ARGUMENTS.set(with_secrets);
    }
}

/// Makes [`redact`] remove the secrets in the words of a command, before a message quotes them.
pub(crate) fn hide_command(words: &[OsString]) {
    let words = words.iter().map(|word| word.to_string_lossy().into_owned());
    lock(&WORDS).extend(words.filter(|word| !secrets(word).is_empty()));
}

/// Returns `message` without the secrets in dlock's arguments and variables. A message above 8 KiB also loses its middle.
pub(crate) fn redact(message: &str) -> String {
    let variables = env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("DLOCK"));
    let variables = variables.map(|(_, value)| value.to_string_lossy().into_owned());
    let arguments = ARGUMENTS.get().into_iter().flatten().cloned().chain(lock(&WORDS).clone());
    shorten_and_hide(message, &arguments.chain(variables).flat_map(|text| secrets(&text)).collect())
}

/// Returns a text from a store without its own [`secrets`]. [`redact`] knows only those of this process.
pub(crate) fn without_secrets(text: &str) -> String {
    hide_in_part(text, 0..text.len(), &secrets(text).into_iter().collect())
}

fn shorten_and_hide(message: &str, secrets: &BTreeSet<String>) -> String {
    if message.len() <= 2 * KEPT_END {
        return hide_in_part(message, 0..message.len(), secrets);
    }
    let start = 0..message.ceil_char_boundary(KEPT_END);
    let end = message.ceil_char_boundary(message.len() - KEPT_END)..message.len();
    format!("{}…{}", hide_in_part(message, start, secrets), hide_in_part(message, end, secrets))
}

/// Returns a part of `message` without the secrets, also those that reach beyond the part.
fn hide_in_part(message: &str, part: Range<usize>, secrets: &BTreeSet<String>) -> String {
    let mut places: Vec<Range<usize>> = Vec::new();
    for secret in secrets {
        let from = message.ceil_char_boundary(part.start.saturating_sub(secret.len()));
        let to = message.ceil_char_boundary(part.end + secret.len());
        // Outside a URL, 'WORD@' may be a user at a host, or the end of another word. To hide it there would reveal it.
        let needs_slash = secret.ends_with('@') && !secret.contains(':');
        let starts = message[from..to].match_indices(secret).map(|(at, _)| from + at);
        let starts = starts.filter(|at| !needs_slash || message[..*at].ends_with('/'));
        places.extend(starts.map(|at| at.max(part.start)..part.end.min(at + secret.len())));
    }
    places.retain(|place| !place.is_empty());
    places.sort_unstable_by_key(|place| place.start);
    let mut shown = String::new();
    let mut done = part.start;
    for place in places {
        // Secrets that overlap get one replacement.
        if place.start >= done {
            shown.extend([&message[done..place.start], REPLACEMENT]);
        }
        done = done.max(place.end);
    }
    shown + &message[done..part.end]
}

/// Returns the secret parts of `text`: URLs with a login or a password, and `password=…`.
///
/// The password alone is not included, because it may be an ordinary word such as 'postgres'. If there are very many
/// secrets, all of the text from the first one on is one secret.
pub(crate) fn secrets(text: &str) -> Vec<String> {
    let mut found = match find_secrets(text) {
        Secrets::Each(all) => all,
        Secrets::Rest(rest) => vec![rest],
    };
    // dlock quotes arguments for a shell when it suggests a command line.
    let quoted: Vec<String> =
        found.iter().filter(|part| part.contains('\'')).map(|part| part.replace('\'', r"'\''")).collect();
    found.extend(quoted);
    found
}

/// The secrets of a text.
enum Secrets {
    Each(Vec<String>),
    /// There are more than [`MAX_SECRETS`]. This is the text from the first one on.
    Rest(String),
}

fn find_secrets(text: &str) -> Secrets {
    // Each run looks at all its arguments, and few of them can be a login or an assignment.
    if !text.contains(['@', '=']) {
        return Secrets::Each(Vec::new());
    }
    let lower = text.to_ascii_lowercase();
    let mut places: Vec<Range<usize>> = logins_in_urls(text).take(MAX_SECRETS + 1).collect();
    places.extend(go_login(text));
    for name in SECRET_NAMES {
        let assignment = format!("{name}=");
        let values = lower.match_indices(&assignment).filter_map(|(start, _)| named_value(text, start, &assignment));
        places.extend(values.take(MAX_SECRETS + 1));
    }
    match places.iter().map(|place| place.start).min() {
        Some(first) if places.len() > MAX_SECRETS => Secrets::Rest(text[first..].into()),
        _ => Secrets::Each(places.into_iter().map(|place| text[place].into()).collect()),
    }
}

/// Returns the place of each URL with a secret login, and that of the login with its `@`.
fn logins_in_urls(text: &str) -> impl Iterator<Item = Range<usize>> {
    // Without this, each URL would search the rest of the text.
    let last_at = text.rfind('@').unwrap_or_default();
    let places = move |(at, slashes): (usize, &str)| {
        let start = at + slashes.len();
        let scheme = text[..at].trim_end_matches(|c| is_in_scheme(c) || c == ':').len();
        // A password may contain spaces. But if the first word has an '@', the login ends there.
        let first = text[start..].split(char::is_whitespace).next().unwrap_or_default();
        let host = first.rfind('@').map_or(last_at, |end| start + end);
        let login = &text[start..host];
        // In the URL of a store, a login without a colon may be a password or a token.
        let is_store = || text[scheme..at].split(':').any(Scheme::is_resembled_by);
        if !login.contains(':') && (login.is_empty() || !is_store()) {
            return None;
        }
        let end = text[host..].find(char::is_whitespace).map_or(text.len(), |end| host + end);
        Some([scheme..end, start..host + 1])
    };
    text[..last_at].match_indices("://").filter_map(places).flatten()
}

/// Returns the place of a login with a password in the form of Go, with its `@`.
fn go_login(text: &str) -> Option<Range<usize>> {
    // Go also has `LOGIN@/DATABASE` and `LOGIN@(HOST)/DATABASE`.
    let short_form = || text.rsplit_once("@/").or(text.rsplit_once("@(")).filter(|(login, _)| !login.contains("://"));
    let (before, _) = split_go_login(text).or_else(short_form)?;
    let login = before.strip_prefix("--").and_then(|flag| flag.split_once('=')).map_or(before, |(_, login)| login);
    login.contains(':').then_some(before.len() - login.len()..before.len() + 1)
}

/// Returns the place of the `assignment` at `start` together with its value, or `None` if the value is empty.
fn named_value(text: &str, start: usize, assignment: &str) -> Option<Range<usize>> {
    let value = &text[start + assignment.len()..];
    let length = match value.chars().next() {
        Some(quote @ ('\'' | '"')) => value[1..].find(quote).map_or(value.len(), |end| end + 2),
        _ => value.find([' ', '&', '\t', '\n']).unwrap_or(value.len()),
    };
    (length > 0).then_some(start..start + assignment.len() + length)
}

#[cfg(test)]
mod tests {
    use super::{KEPT_END, MAX_SECRETS, secrets, shorten_and_hide};

    fn redacted(text: &str) -> String {
        shorten_and_hide(text, &secrets(text).into_iter().collect())
    }

    #[test]
    fn a_cut_through_a_secret_shows_no_part_of_it() {
        let url = "redis://:QQQQ\u{20ac}QQQQ@h";
        for shift in 0..=url.len() + 2 {
            let (near, far) = ("\u{e9}".repeat(KEPT_END / 2 - 15) + &" ".repeat(shift), " x".repeat(KEPT_END));
            for text in [format!("{near} {url} {far}"), format!("{far} {url} {near}")] {
                let shown = redacted(&text);
                assert!(!shown.contains('Q') && shown.contains('…') && shown.len() < 2 * KEPT_END + 20, "{shown}");
            }
        }
        assert_eq!(redacted(&format!("a pwd={} b", "Q".repeat(3 * KEPT_END))), "a (hidden)…(hidden) b");
    }

    #[test]
    fn overlapping_secrets_are_both_hidden() {
        assert_eq!(redacted("a redis://:Q@h?pwd='Q Q' b"), "a (hidden) b");
    }

    #[test]
    fn very_many_secrets_become_one() {
        for piece in ["pwd=Q ", "pwd=", "a://u:Q@h ", "a://"] {
            let rest = piece.repeat(10 * MAX_SECRETS) + ":Q@h";
            assert_eq!(secrets(&format!("note: {rest}")), [rest]);
        }
        assert_eq!(secrets(&"https://me@h/1 ".repeat(10 * MAX_SECRETS)), [""; 0]);
    }

    #[test]
    fn only_logins_and_passwords_are_secret() {
        for (text, secret) in [
            ("redis://:marker@h", ":marker@"),
            ("\u{201c}redis://:marker@h", "redis://:marker@h"),
            ("--store=redis://bob:marker@h/1", "redis://bob:marker@h/1"),
            ("nats://marker@h", "marker@"),
            ("root:marker@/d", "root:marker@"),
            ("root:marker@(h)/d", "root:marker@"),
            ("https://me@h nats://marker@h", "marker@"),
            ("--store=u:marker@tcp(h)/d", "u:marker@"),
            ("echo redis://u:marker@h; mail a@b", "redis://u:marker@h;"),
            ("redis://:mar ker@h", "redis://:mar ker@h"),
            ("redis://u:mar@ker/x@h", "u:mar@ker/x@"),
            ("redis://:mar'ker@h", r":mar'\''ker@"),
            ("host=h user=u password=marker", "password=marker"),
            ("host=h PASSWORD='mar ker' user=u", "password='mar ker'"),
            ("redis+unix:///s?password=marker&db=1", "password=marker"),
        ] {
            let found = secrets(text);
            assert!(found.iter().any(|found| found.eq_ignore_ascii_case(secret)), "{text}: {found:?}");
        }
        for text in [
            "file:/srv/locks",
            "redis://h:6379/1",
            "deploy@prod",
            "k",
            "password",
            "https://me@h/a?b=c",
            "ビルドhttps://ci.example/1",
        ] {
            assert_eq!(secrets(text), [""; 0], "{text}");
        }
    }
}
