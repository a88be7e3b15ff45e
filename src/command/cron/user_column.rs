//! Finds the column with a user that `/etc/crontab` has. Nothing in a file says whether it has that column.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};

use nix::unistd::User;

use crate::command::run::Search;
use crate::crontab::conversion::Users;
use crate::crontab::wrappers::{file_name, is_assignment, is_wrapper};
use crate::crontab::{Crontab, Entry, Remark, is_in, variables_above};

/// The users that many hosts have, and that are no programs.
const COMMON_USERS: &str =
    "admin apache app daemon deploy deployer ec2-user http nobody pi root ubuntu user web www www-data";

/// The programs that a host may lack. They are no users, and often begin a command.
const COMMON_PROGRAMS: &str = "artisan aws cargo cat certbot chmod chown composer cp curl date drush echo find git go kill killall \
    logger logrotate ls make mv mysql mysqldump npm pg_dump pgrep pip pkill pnpm psql rails rake rclone restic rm rsync run-parts service \
    sleep ssh systemctl tar wget which wp yarn";

/// The words with which only a command can begin.
const SHELL_WORDS: &str = "[ [[ { cd for if source";

/// The programs that are subcommands of others, too.
const COMMON_VERBS: &str = "clear convert cron diff env find import info install kill link login ls mount reset rm service sort sync \
    tar test top touch watch";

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

/// Returns the first word of each command that could be a user.
pub(super) fn possible_users(crontab: &Crontab) -> Users {
    let user_of = |entry: &Entry| {
        let command = entry.command.to_string_lossy();
        Some((entry.line, split(&command).map(|(user, ..)| user).filter(|user| is_name(user))?.to_owned()))
    };
    crontab.entries.iter().filter_map(user_of).collect()
}

/// Returns the first word of each command that is probably a user.
pub(super) fn likely_users(crontab: &Crontab) -> Users {
    let mut users = possible_users(crontab);
    let is_likely = |entry: &&Entry| {
        let variables = variables_above(&crontab.variables, entry.line);
        error(entry, &variables).is_some() || has_user(&entry.command.to_string_lossy(), &search(&variables))
    };
    let likely: BTreeSet<String> =
        crontab.entries.iter().filter(is_likely).filter_map(|entry| users.get(&entry.line).cloned()).collect();
    // A file has the column in all lines or in none.
    let is_whole_column = !likely.is_empty()
        && users.len() == crontab.entries.len()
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

/// Returns whether the words after the first one read like a whole command.
fn has_user(command: &str, search: &Search) -> bool {
    let Some((first, second, third)) = split(command) else { return false };
    if is_in(COMMON_USERS, first) && search.find(first.as_ref()).is_none() {
        return true;
    }
    let begins_script = is_in(SHELL_WORDS, second)
        || second.starts_with('(')
        || second == "test" && third.starts_with('-') && third.len() == 2 && !is_known_program(first)
        || second == "." && third.starts_with(['/', '$', '~']) && !is_known_program(first);
    if is_known_program(first) {
        // A package such as docker or mysql may have a user of its name.
        return first != "echo" && (second == first || begins_script && exists(first));
    }
    let program = file_name(second);
    let is_namesake = program.strip_prefix(first).is_some_and(|rest| rest.is_empty() || rest.starts_with(['-', '_']));
    let is_path = second.starts_with(['/', '~', '$']) || second.starts_with("./");
    let is_found = search.find(second.as_ref()).is_some();
    let is_program = if is_path {
        is_found || second.contains("bin/") || program.rsplit('.').next() == Some("sh")
    } else {
        !is_in(COMMON_VERBS, second) && (is_found || is_known_program(second))
    };
    if begins_script || second == first || is_namesake && is_program {
        return true;
    }
    // A program that is no user may be a wrapper.
    let may_be_user = exists(first) || search.find(first.as_ref()).is_none();
    may_be_user && (is_program || is_assignment(second) && !third.is_empty() && !is_assignment(third))
}

fn is_name(word: &str) -> bool {
    word.len() <= 32
        && word.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
        && word.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
}

fn is_known_program(word: &str) -> bool {
    let is_of_shell = is_in(SHELL_WORDS, word) || is_in("command eval export set test type umask until while", word);
    // Distributions have names such as `lsphp` and `ea-php82`.
    is_of_shell
        || is_wrapper(word)
        || is_in(COMMON_PROGRAMS, word)
        || word.trim_end_matches(char::is_numeric).ends_with("php")
}

fn search(variables: &BTreeMap<&str, &OsStr>) -> Search {
    Search::with(|name| variables.get(name).map(OsString::from))
}

fn exists(user: &str) -> bool {
    User::from_name(user).is_ok_and(|found| found.is_some())
}
