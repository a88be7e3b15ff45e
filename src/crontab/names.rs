//! Proposes names for the jobs of a crontab that have none.

use std::collections::{BTreeMap, BTreeSet};

use super::line::{self, BYTE_ORDER_MARK, Line};
use super::split_words;
use crate::job::programs;

/// The words of a command that say nothing about its work.
const NO_NAMES: [&str; 8] = ["test", "if", "then", "fi", "sleep", "source", "flock", "run-one"];

/// The longest word in a name, in bytes.
const MAX_WORD: usize = 40;

/// Returns the text with a name above each job that has none, and the number of those jobs. All other bytes stay.
///
/// `is_user` tells whether the first word of a command is rather a column with a user, which the user is going to remove.
pub(crate) fn add_names(text: &[u8], is_user: &dyn Fn(&str) -> bool) -> (Vec<u8>, usize) {
    let name_in = |raw| match Line::parse(raw) {
        Line::Name(comment) => split_words(comment).ok()?.into_iter().next(),
        _ => None,
    };
    // The name of a job that is commented out may come back.
    let mut taken: BTreeSet<String> = line::split(text).filter_map(name_in).collect();
    let mut last_numbers = BTreeMap::new();
    let line_end = if line::split(text).next().is_some_and(|first| first.ends_with(b"\r\n")) { "\r\n" } else { "\n" };
    let mut named = if text.starts_with(BYTE_ORDER_MARK) { BYTE_ORDER_MARK.to_vec() } else { Vec::new() };
    let mut count = 0;
    let mut has_name = false;
    for raw in line::split(text) {
        let line = Line::parse(raw);
        if matches!(line, Line::Job(_)) && !has_name {
            let stem = propose(&String::from_utf8_lossy(raw), is_user);
            let number = last_numbers.entry(stem.clone()).or_insert(1);
            let mut name = stem.clone();
            while !taken.insert(name.clone()) {
                *number += 1;
                name = format!("{stem}-{number}");
            }
            named.extend(format!("# dlock: {name}{line_end}").bytes());
            count += 1;
        }
        has_name = matches!(line, Line::Name(_));
        named.extend(raw);
    }
    (named, count)
}

/// Returns a name for the job in a line: its first program, with the next word if that looks like a subcommand.
fn propose(line: &str, is_user: &dyn Fn(&str) -> bool) -> String {
    let fields = if line.trim_start().starts_with('@') { 1 } else { 5 };
    let mut words: Vec<&str> = line.split_whitespace().skip(fields).collect();
    if words.len() > 1 && is_user(words[0]) {
        words.remove(0);
    }
    if let Some(at) = words.windows(3).position(|three| three[..2] == ["sudo", "-u"]) {
        words.drain(at..at + 3);
    }
    let command = words.join(" ").replace(['(', ')', '{', '}', '"', '\''], " ");
    let is_name = |word: &str| is_plain(word, |c| c.is_ascii_alphanumeric()) && !NO_NAMES.contains(&word);
    let Some(program) = programs::in_script(&command).into_iter().find(|program| is_name(program)) else {
        return "job".into();
    };
    let stem = program.strip_suffix(".sh").or_else(|| program.strip_suffix(".py")).unwrap_or(program);
    // A word with digits or capitals may be a token.
    let mut following = words.iter().skip_while(|word| !word.ends_with(program)).skip(1);
    match following.next().filter(|word| is_plain(word, |c| c.is_ascii_lowercase())) {
        Some(subcommand) => format!("{stem}-{subcommand}"),
        None => stem.into(),
    }
}

/// Returns whether a word is short, begins with such a letter, and needs no quotes.
fn is_plain(word: &str, is_letter: fn(char) -> bool) -> bool {
    word.len() <= MAX_WORD && word.starts_with(is_letter) && word.chars().all(|c| is_letter(c) || "-_.:".contains(c))
}

#[cfg(test)]
mod tests {
    use super::{add_names, propose};

    #[test]
    fn a_name_tells_what_the_job_does() {
        for (command, name) in [
            ("cd /srv/app && ./import && ./report", "import"),
            ("cd /srv && php artisan schedule:run >>/dev/null 2>&1", "artisan-schedule:run"),
            ("nice python3 manage.py clear_sessions", "manage-clear_sessions"),
            ("test -x /usr/bin/a || ( cd / && run-parts /etc/b )", "run-parts"),
            ("$APP/bin/push.sh Zx81token", "push"),
            ("root sudo -u web /srv/tidy", "tidy"),
            ("echo $(", "job"),
        ] {
            assert_eq!(propose(&format!("0 3 * * * {command}"), &|word| word == "root"), name);
        }
    }

    #[test]
    fn names_are_distinct_and_all_other_bytes_stay() {
        let text =
            b"\xef\xbb\xbf@daily a\r\n# caf\xe9\r\n# dlock: a-2\r\n#@daily b\r\n@daily a\r\n# dlock: a\r\n@daily c";
        let named =
            b"\xef\xbb\xbf# dlock: a-3\r\n@daily a\r\n# caf\xe9\r\n# dlock: a-2\r\n#@daily b\r\n# dlock: a-4\r\n\
            @daily a\r\n# dlock: a\r\n@daily c";
        assert_eq!(add_names(text, &|_| false), (named.to_vec(), 2));
        assert_eq!(add_names(named, &|_| false), (named.to_vec(), 0));
    }
}
