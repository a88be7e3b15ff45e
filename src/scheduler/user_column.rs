//! Finds the column with a user that `/etc/crontab` has. Nothing in a file says whether it has that column.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};

use nix::unistd::User;

use crate::crontab::conversion::Users;
use crate::crontab::wrappers::{file_name, is_assignment, is_wrapper};
use crate::crontab::{Crontab, Entry, Remark, is_in, variables_above};
use crate::run::Search;

/// The users that many hosts have, and that are seldom programs.
const COMMON_USERS: &str = "admin apache app daemon deploy deployer ec2-user http jenkins nobody pi postgres root ubuntu user \
    vagrant web www www-data";

/// The programs that a host may lack. They often begin a command.
const COMMON_PROGRAMS: &str = "artisan aws borg bun cargo cat certbot chmod chown composer cp curl date deno dotnet drush find git go \
    hg kill killall logger logrotate ls lua make mise mono mv mysql mysqldump npm pg_dump pgrep pip pkill pnpm psql pwsh rails rake \
    rclone restic rm rsync run-parts service sleep ssh supervisorctl svn systemctl tar wget wp yarn";

/// The words with which only a command can begin.
const SHELL_WORDS: &str = "[ [[ { cd for if source";

/// The further words that are never users, and that any command may follow.
const NO_USERS: &str = "command echo eval exec export set sudo test time type umask until which while";

/// The programs that are subcommands of others, too.
const COMMON_VERBS: &str = "cat clear convert cp cron diff env exec find import info install kill link login ls mount mv reset rm \
    service sort sync tar test top touch watch";

/// The endings of the scripts whose interpreters [`is_wrapper`] knows.
const SCRIPT_ENDINGS: &str = "php pl py rb sh";

/// What may show that a word is a user.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Evidence {
    /// Only the file counts, so all hosts have the same result.
    Text,
    /// The users and the programs of this host count, too.
    Host,
}

/// Returns an error if a command begins with a user of this host, which is no program.
pub(super) fn error(entry: &Entry, variables: &BTreeMap<&str, &OsStr>) -> Option<Remark> {
    let command = entry.command.to_string_lossy();
    let (user, ..) = split(&command)?;
    // An image without /etc/passwd has no users.
    if search(variables).find(user.as_ref()).is_some() || user != "root" && !exists(user) {
        return None;
    }
    Some(Remark::new(entry.line, format!("'{user}' is a user, but this is the crontab of one user; {}", remedy(user))))
}

pub(super) fn warning(line: usize, user: &str) -> Remark {
    Remark::new(line, format!("'{user}' may be a user, as in /etc/crontab; if so, {}", remedy(user)))
}

fn remedy(user: &str) -> String {
    format!("remove that column with '--add-names --user {user}', and start dlock as that user")
}

/// Returns the first word of each command that could be a user, or that is the `named` one.
pub(super) fn possible_users(crontab: &Crontab, named: Option<&str>) -> Users {
    let user_of = |entry: &Entry| {
        let command = entry.command.to_string_lossy();
        let (first, _) =
            command.trim_ascii_end().split_once([' ', '\t']).filter(|(first, _)| !is_in(SHELL_WORDS, first))?;
        (Some(first) == named || is_name(first) && split(&command).is_some()).then(|| (entry.line, first.to_owned()))
    };
    crontab.entries.iter().filter_map(user_of).collect()
}

/// Returns the first word of each command that is probably a user.
pub(super) fn likely_users(crontab: &Crontab, evidence: Evidence) -> Users {
    let mut users = possible_users(crontab, None);
    let is_likely = |entry: &&Entry| {
        let variables = variables_above(&crontab.variables, entry.line);
        let search = (evidence == Evidence::Host).then(|| search(&variables));
        search.is_some() && error(entry, &variables).is_some()
            || has_user(&entry.command.to_string_lossy(), search.as_ref())
    };
    let likely: BTreeSet<String> =
        crontab.entries.iter().filter(is_likely).filter_map(|entry| users.get(&entry.line).cloned()).collect();
    // A file has the column in all lines or in none.
    let is_whole_column = users.len() == crontab.entries.len()
        && users.values().filter(|user| likely.contains(*user)).count() * 2 >= users.len()
        && users.values().all(|user| likely.contains(user) || !is_known_program(user));
    users.retain(|_, user| is_whole_column || likely.contains(user));
    users
}

/// Returns the first word of a command, the second word, and the third one if there is one.
///
/// Returns `None` if the second word cannot begin a command.
fn split(command: &str) -> Option<(&str, &str, &str)> {
    let mut words = command.split_whitespace();
    let first = words.next().filter(|first| !first.contains(['/', '=', '$']))?;
    let second = words.next().filter(|second| !second.starts_with(['-', '>', '<', '|', '&', ';']))?;
    Some((first, second, words.next().unwrap_or_default()))
}

/// Returns whether the words after the first one read like a whole command. Without a `search`, this host does not count.
fn has_user(command: &str, search: Option<&Search>) -> bool {
    let Some((first, second, third)) = split(command) else { return false };
    let is_found = |word: &str| search.is_some_and(|search| search.find(word.as_ref()).is_some());
    if is_in(NO_USERS, first) || is_in(SHELL_WORDS, first) {
        return false;
    }
    if is_in(SHELL_WORDS, second) || second.starts_with('(') || is_in(COMMON_USERS, first) && !is_found(first) {
        return true;
    }
    let program = file_name(second);
    let is_program = if second.starts_with(['/', '~', '$']) || second.starts_with("./") {
        is_found(second)
            || program.rsplit_once('.').map_or(second.contains("bin/"), |(_, end)| is_in(SCRIPT_ENDINGS, end))
    } else {
        !is_in(COMMON_VERBS, second) && (is_found(second) || is_known_program(second))
    };
    // A package often has a user and programs of its name, as in `mysql mysqldump`.
    let is_namesake = program == first || program.starts_with(first) && !is_wrapper(first);
    if second == first || is_namesake && is_program {
        return true;
    }
    // A program that is no user may be a wrapper.
    if is_known_program(first) || is_found(first) && !exists(first) {
        return false;
    }
    is_program
        || second == "test" && third.starts_with('-') && third.len() == 2
        || second == "." && third.starts_with(['/', '$', '~'])
        || is_assignment(second) && !third.is_empty() && !is_assignment(third)
}

fn is_name(word: &str) -> bool {
    word.len() <= 32
        && word.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && word.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
}

fn is_known_program(word: &str) -> bool {
    // Distributions have names such as `lsphp` and `ea-php82`.
    let is_php = word.trim_end_matches(char::is_numeric).ends_with("php");
    is_php || is_wrapper(word) || [COMMON_PROGRAMS, SHELL_WORDS, NO_USERS].iter().any(|list| is_in(list, word))
}

fn search(variables: &BTreeMap<&str, &OsStr>) -> Search {
    Search::with(|name| variables.get(name).map(OsString::from))
}

fn exists(user: &str) -> bool {
    User::from_name(user).is_ok_and(|found| found.is_some())
}
