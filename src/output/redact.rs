//! Removes secrets in arguments and environment variables from the messages of dlock.
//!
//! Users may put a URL with a password in the wrong place: after `--config`, as a key, or in a variable that names a
//! file. Errors quote such values. Some of these errors come from the argument parser.

use std::env;
use std::ffi::OsString;
use std::sync::OnceLock;

use crate::sys;
use crate::url_scheme::{Scheme, is_in_scheme, split_go_login};

/// The arguments that contain a secret.
static ARGUMENTS: OnceLock<Vec<String>> = OnceLock::new();

/// The words of the command, once a message may quote them.
static COMMAND: OnceLock<Vec<String>> = OnceLock::new();

/// The text that replaces a secret.
const REPLACEMENT: &str = "(hidden)";

/// The names of secret values, as in `password=…`.
const SECRET_NAMES: [&str; 3] = ["password", "passwd", "pwd"];

/// Makes [`redact`] remove the secrets in `arguments`, and hides them in the list of processes.
pub fn hide_arguments(arguments: &[OsString]) {
    // The arguments after `--` belong to the command.
    let own_arguments = arguments.split(|argument| argument == "--").next().unwrap_or_default();
    let with_secrets: Vec<String> = own_arguments
        .iter()
        .map(|argument| argument.to_string_lossy().into_owned())
        .filter(|argument| !secrets(argument).is_empty())
        .collect();
    for secret in with_secrets.iter().flat_map(|argument| secrets(argument)).filter(|secret| !secret.contains("://")) {
        sys::hide_in_arguments(secret.as_bytes());
    }
    if !with_secrets.is_empty() {
        let _ = ARGUMENTS.set(with_secrets);
    }
}

/// Makes [`redact`] remove the secrets in the words of a command, before a message quotes them.
pub(crate) fn hide_command(words: &[OsString]) {
    let _ = COMMAND.set(words.iter().map(|word| word.to_string_lossy().into_owned()).collect());
}

/// Returns `message` without the secrets in dlock's arguments and variables.
#[must_use]
pub fn redact(message: &str) -> String {
    let variables = env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("DLOCK"));
    let variables = variables.map(|(_, value)| value.to_string_lossy().into_owned());
    let arguments = ARGUMENTS.get().into_iter().chain(COMMAND.get()).flatten().cloned();
    let mut found: Vec<String> = arguments.chain(variables).flat_map(|text| secrets(&text)).collect();
    // Replace longer secrets first, because one secret may contain another.
    found.sort_unstable_by_key(|secret| std::cmp::Reverse(secret.len()));
    found.into_iter().fold(message.to_owned(), |message, secret| {
        // Outside a URL, 'WORD@' may be a user at a host, or the end of another word. To hide it there would reveal it.
        let start = if secret.ends_with('@') && !secret.contains(':') { "/" } else { "" };
        message.replace(&format!("{start}{secret}"), &format!("{start}{REPLACEMENT}"))
    })
}

/// Returns the secret parts of `text`: URLs with a login or a password, and `password=…`.
///
/// The password alone is not included, because it may be an ordinary word such as 'postgres'.
#[must_use]
pub fn secrets(text: &str) -> Vec<String> {
    let mut found = Vec::new();
    for (at, slashes) in text.match_indices("://") {
        let (before, rest) = (&text[..at], &text[at + slashes.len()..]);
        let scheme = before.trim_end_matches(|c| is_in_scheme(c) || c == ':').len();
        // In the URL of a store, a login without a colon may be a password or a token.
        let is_store = before[scheme..].split(':').any(Scheme::is_resembled_by);
        // A password may contain spaces. But if the first word has an '@', the login ends there.
        let first = rest.split(char::is_whitespace).next().unwrap_or_default();
        let login = first.rsplit_once('@').or_else(|| rest.rsplit_once('@')).map(|(login, _)| login);
        let login = login.filter(|login| login.contains(':') || is_store && !login.is_empty());
        if let Some(login) = login {
            let host = &rest[login.len()..];
            let end = host.find(char::is_whitespace).unwrap_or(host.len());
            found.push(format!("{}://{login}{}", &before[scheme..], &host[..end]));
            found.push(format!("{login}@"));
        }
    }
    // Go also has `LOGIN@/DATABASE` and `LOGIN@(HOST)/DATABASE`.
    let short_form = || text.rsplit_once("@/").or(text.rsplit_once("@(")).filter(|(login, _)| !login.contains("://"));
    if let Some((login, _)) = split_go_login(text).or_else(short_form) {
        let login = login.strip_prefix("--").and_then(|flag| flag.split_once('=')).map_or(login, |(_, login)| login);
        found.extend(login.contains(':').then(|| format!("{login}@")));
    }
    let lower = text.to_ascii_lowercase();
    for name in SECRET_NAMES {
        for (start, _) in lower.match_indices(&format!("{name}=")) {
            let value = &text[start + name.len() + 1..];
            let end = match value.chars().next() {
                Some(quote @ ('\'' | '"')) => value[1..].find(quote).map_or(value.len(), |end| end + 2),
                _ => value.find([' ', '&', '\t', '\n']).unwrap_or(value.len()),
            };
            found.extend(Some(&text[start..start + name.len() + 1 + end]).filter(|_| end > 0).map(ToOwned::to_owned));
        }
    }
    // dlock quotes arguments for a shell when it suggests a command line.
    let quoted: Vec<String> =
        found.iter().filter(|part| part.contains('\'')).map(|part| part.replace('\'', r"'\''")).collect();
    found.extend(quoted);
    found
}

#[cfg(test)]
mod tests {
    use super::secrets;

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
