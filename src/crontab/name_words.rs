//! Picks the words of a command that may stand in a name. Such a word is no secret, and does not change with a release.

use super::is_in;
use super::wrappers::{file_name, is_assignment};

/// The longest word, in bytes.
const MAX_WORD: usize = 80;

const SEPARATORS: [char; 3] = ['-', '_', '.'];

/// The longest run of letters in an argument. A longer one is probably random.
const MAX_LETTERS: usize = 18;

/// The directories that never name an application.
const SYSTEM_DIRECTORIES: &str = "bin current dev etc gems home htdocs html httpdocs init.d latest lib libexec local log logs media \
    mnt node_modules null opt php proc public public_html python release releases root ruby run rvm sbin share shared srv tmp usr \
    var vendor venv vhosts www";

/// The directories that name an application only if there is no better one.
const VAGUE_DIRECTORIES: &str = "admin api app application apps backend build cli code commands console core cron cronjobs crons \
    data default dist django frontend jobs laravel maintenance prod production project rails script scripts server site src staging \
    symfony tasks tools util utils web";

/// The directories inside of an application.
const INNER_DIRECTORIES: &str = "app bin current lib public release releases script scripts src vendor";

/// The last words in the names of options and variables whose values say what a job does. Any other value may be a secret.
const TELLING_NAMES: &str = "action cmd command database db env environment frequency group interval job kind mode name period \
    profile queue report schedule site source stage table target task tasks type";

/// The options that take no value.
const FLAGS: &str = "- -- -q -v --all --force --quiet --silent --verbose";

/// The parts of a word that announce a secret.
const SECRET_MARKS: [&str; 8] = ["auth", "hook", "key", "ntfy", "pass", "ping", "secret", "token"];

const FILE_ENDINGS: &str =
    "bash cfg conf exe ini jar js json lock log mjs php phar phtml pl py R rb sh sql toml ts txt yaml yml";

/// Returns the word for a program or a script. A variable stands for the program that it is named after.
pub(super) fn of_program(path: &str) -> Option<String> {
    let name = variable_as_word(without_ending(file_name(path).split(' ').next()?));
    let mut word = String::new();
    for piece in name.split_inclusive(SEPARATORS) {
        let part = piece.trim_end_matches(SEPARATORS);
        // A single digit between letters, as in `fail2ban`, is no version.
        let has_inner_digit =
            part.matches(char::is_numeric).count() == 1 && part.trim_matches(char::is_numeric) == part;
        if let Some(kept) = if has_inner_digit { Some(part) } else { without_number(part) } {
            word.extend([kept, &piece[part.len()..]]);
        }
    }
    plain(word.trim_matches(SEPARATORS))
}

/// Returns a part of a name without a number at its end. Returns `None` if it is a version or a hash.
fn without_number(part: &str) -> Option<&str> {
    let stem = part.trim_end_matches(char::is_numeric);
    let is_word = stem.len() >= 3 && !stem.contains(char::is_numeric) && !stem.chars().all(|c| c.is_ascii_hexdigit());
    (is_word || !part.contains(char::is_numeric)).then_some(stem)
}

/// Returns the words for the directories of a path, from the outermost one on.
pub(super) fn of_directories(path: &str) -> Vec<String> {
    with_parents(path).filter(|(parent, _)| *parent != "releases").filter_map(|(_, name)| of_directory(name)).collect()
}

/// Returns the words of [`of_directories`] that stand before the inside of an application, such as `current` in `shop/current`.
pub(super) fn of_application(path: &str) -> Vec<String> {
    let mut has_application = false;
    let mut is_outside = |(parent, name): &(&str, &str)| {
        let is_inside = has_application && is_in(INNER_DIRECTORIES, name);
        has_application |= *parent != "home" && of_directory(name).is_some_and(|word| !is_vague(&word));
        !is_inside
    };
    of_directories(&with_parents(path).take_while(&mut is_outside).map(|(_, name)| name).collect::<Vec<_>>().join("/"))
}

fn with_parents(path: &str) -> impl Iterator<Item = (&str, &str)> {
    [""].into_iter().chain(path.split('/')).zip(path.split('/'))
}

fn of_directory(name: &str) -> Option<String> {
    let name = variable_as_word(name);
    let mut stem = String::new();
    for piece in name.split_inclusive(SEPARATORS) {
        let part = piece.trim_end_matches(SEPARATORS);
        let kept = without_number(part).filter(|kept| *kept != "current");
        stem.push_str(kept.unwrap_or_default());
        // All that follows a version may belong to it.
        if kept != Some(part) {
            break;
        }
        stem.push_str(&piece[part.len()..]);
    }
    plain(stem.trim_end_matches(SEPARATORS)).filter(|stem| !is_in(SYSTEM_DIRECTORIES, stem))
}

pub(super) fn is_vague(directory: &str) -> bool {
    is_in(VAGUE_DIRECTORIES, directory)
}

/// A word from the arguments of a program.
pub(super) enum Argument {
    /// An operand that is neither a path nor a URL, such as a subcommand.
    Verb(String),
    /// The file of a path, or the site of a URL. A local URL has its page instead.
    Object(String),
    Detail(String),
}

impl Argument {
    pub(super) fn into_word(self) -> String {
        let (Self::Verb(word) | Self::Object(word) | Self::Detail(word)) = self;
        word
    }
}

/// Returns the words for the `arguments` of a `program`, in their order.
pub(super) fn of_arguments(program: &str, arguments: &[String]) -> Vec<Argument> {
    let mut words = Vec::new();
    let mut previous = "";
    if ["echo", "printf"].contains(&file_name(program)) || file_name(program).contains("passw") {
        return words;
    }
    // Cron passes the text after '%' as input.
    let is_input = |argument: &String| argument.contains('%') && !argument.contains(['$', '`', '/']);
    for argument in arguments.iter().take_while(|argument| !is_input(argument)) {
        let is_value = previous.starts_with('-') && !previous.contains('=') && !is_flag(previous);
        let follows_mark = !previous.contains(['/', '=', ' ']) && has_secret_mark(previous);
        if let Some(option) = argument.strip_prefix("--") {
            words.extend(of_setting(option).map(Argument::Detail));
            words.extend(option.split('=').next().and_then(harmless).map(Argument::Detail));
        } else if argument.starts_with('-') || follows_mark {
        } else if is_assignment(argument) {
            words.extend(of_setting(argument).map(Argument::Detail));
        } else if let Some(url) = as_url(argument) {
            words.extend(of_url(url));
        } else if is_path(argument) && (!is_value || argument.starts_with(['/', '~', '$', '.'])) {
            let mut parts = of_path(argument).into_iter();
            words.extend(parts.next().map(Argument::Object).into_iter().chain(parts.map(Argument::Detail)));
        } else if previous == "root" && matches!(words.last(), Some(Argument::Verb(verb)) if verb == previous) {
            // A script that takes a login as an operand takes its password next.
        } else if !is_value {
            words.extend(harmless(without_ending(argument)).map(Argument::Verb));
        } else if is_telling(previous) {
            words.extend(harmless(argument).map(Argument::Detail));
        }
        previous = argument;
    }
    words
}

/// Returns a URL without its scheme. curl needs none.
fn as_url(argument: &str) -> Option<&str> {
    let has_host =
        argument.split_once('/').is_some_and(|(host, _)| host.contains('.') && host.starts_with(char::is_alphanumeric));
    argument.split_once("://").map(|(_, url)| url).or(has_host.then_some(argument))
}

/// Returns whether an argument is a path for sure. `scott/tiger` may be a login.
fn is_path(argument: &str) -> bool {
    argument.contains('/') && (argument.starts_with(['/', '~', '$', '.']) || without_ending(argument) != argument)
}

/// Returns the words for the file of a path and for its directories, from the innermost one on.
pub(super) fn of_path(path: &str) -> Vec<String> {
    let (directory, file) = path.trim_end_matches('/').rsplit_once('/').unwrap_or(("", path));
    let mut words = of_directories(&format!("{directory}/{}", without_ending(file)));
    words.retain(|word| harmless(word).is_some());
    words.reverse();
    words
}

/// Returns the word for the value in `NAME=VALUE`.
pub(super) fn of_setting(setting: &str) -> Option<String> {
    let (name, value) = setting.split_once('=').filter(|(name, _)| !has_secret_mark(name))?;
    if value.starts_with('/') {
        of_path(value).into_iter().next()
    } else {
        harmless(value).filter(|_| is_telling(name))
    }
}

/// Returns the word for the name in `NAME=VALUE`.
pub(super) fn of_variable(assignment: &str) -> Option<String> {
    let (name, _) = assignment.split_once('=').filter(|_| is_assignment(assignment))?;
    harmless(&name.rsplit('_').next()?.to_lowercase())
}

/// Returns the words for a URL without its scheme.
fn of_url(url: &str) -> Vec<Argument> {
    let (location, query) = url.split_once('?').unwrap_or((url, ""));
    // A password may have a slash.
    if url.contains('@') {
        return Vec::new();
    }
    let (host, path) = location.split_once('/').unwrap_or((location, ""));
    let site = host.rsplit('.').skip(1).find(|name| !is_in("ac co com edu gov net org", name)).and_then(harmless);
    let kind = if site.is_some() { Argument::Detail } else { Argument::Object };
    let mut words = Vec::from_iter(site.map(Argument::Object));
    if !has_secret_mark(host) {
        let parts = path.split('/').take_while(|part| !has_secret_mark(part));
        let parts: Vec<_> = parts.filter_map(|part| harmless(without_ending(part))).collect();
        words.extend(parts.into_iter().rev().map(kind));
        words.extend(query.split('&').filter_map(of_setting).map(Argument::Detail));
    }
    words.extend(host.split('.').next().and_then(harmless).map(Argument::Detail));
    words
}

fn is_flag(option: &str) -> bool {
    is_in(FLAGS, option) || option.starts_with("--no-")
}

fn is_telling(name: &str) -> bool {
    name.rsplit(['-', '_']).next().is_some_and(|last| is_in(TELLING_NAMES, &last.to_lowercase()))
}

fn has_secret_mark(word: &str) -> bool {
    let word = word.to_lowercase();
    SECRET_MARKS.iter().any(|mark| word.contains(mark))
}

/// Returns an argument if it reads like words of a language, and not like a token.
fn harmless(word: &str) -> Option<String> {
    let lower = word.to_lowercase();
    let is_vowel = |c: char| "aeiouy".contains(c) || !c.is_ascii_alphabetic();
    let is_speakable = lower.split(is_vowel).all(|consonants| consonants.len() <= 5);
    // Each capital has to begin a word, as in `SendMail`.
    let begins_word = |(at, _): (usize, &str)| word[at + 1..].chars().take_while(char::is_ascii_lowercase).count() >= 2;
    let has_words = word.match_indices(|c: char| c.is_ascii_uppercase()).all(begins_word)
        && word.split(|c: char| !c.is_ascii_lowercase()).all(|letters| letters.len() <= MAX_LETTERS);
    let is_secret = lower.contains("secret") || lower.contains("passw");
    if !is_speakable || !has_words || is_secret || word == "current" || word.contains(|c: char| c.is_ascii_digit()) {
        return None;
    }
    plain(word)
}

/// Returns a word if it is short, begins with a letter, and needs no quotes.
fn plain(word: &str) -> Option<String> {
    let is_plain = word.chars().all(|c| c.is_alphanumeric() || "-_.:".contains(c));
    (is_plain && word.len() <= MAX_WORD && word.starts_with(char::is_alphabetic)).then(|| word.into())
}

fn without_ending(name: &str) -> &str {
    name.rsplit_once('.').filter(|(_, ending)| is_in(FILE_ENDINGS, ending)).map_or(name, |(stem, _)| stem)
}

/// Returns `shop` for `$SHOP_HOME`, and any other word as it is.
fn variable_as_word(word: &str) -> String {
    let Some(name) = word.strip_prefix('$') else { return word.into() };
    let name = name.trim_start_matches('{').split([':', '}']).next().unwrap_or_default().to_lowercase();
    let stem = ["_bin", "_dir", "_home", "_path", "_root"].iter().find_map(|end| name.strip_suffix(end));
    stem.unwrap_or(&name).into()
}
