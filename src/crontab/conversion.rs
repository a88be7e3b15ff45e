//! Adds names to the text of a crontab, and selects the lines of one user.

use std::collections::{BTreeMap, BTreeSet};

use super::calls::{self, Call};
use super::line::{self, BYTE_ORDER_MARK, Line};
use super::names::{self, Proposal};
use super::{Crontab, Entry, split_words, variables_above};

/// The options for Laravel's dispatcher. It reads the clock after it has booted, so a late start repeats the next minute.
pub(crate) const DISPATCHER_OPTIONS: &str = "--overlap --attempts 1 --start-within 20s --wait-for-background";

/// The user in the column of each line that has one.
pub(crate) type Users = BTreeMap<usize, String>;

/// A converted crontab.
pub(crate) struct Conversion {
    pub(crate) text: Vec<u8>,
    /// What that text says, with the numbers of the original lines.
    pub(crate) crontab: Crontab,
    /// The lines of the jobs that have got a name.
    pub(crate) named: BTreeSet<usize>,
}

/// Returns whether a command starts the tasks of the present minute, as `php artisan schedule:run` does.
pub(crate) fn is_dispatcher(crontab: &Crontab, entry: &Entry) -> bool {
    let variables = variables_above(&crontab.variables, entry.line);
    calls::parse_with(&entry.command.to_string_lossy(), &variables).iter().any(Call::is_dispatcher)
}

/// Puts a name above each job that has none. `original` is what the `text` says.
///
/// With `only_user`, this leaves out the jobs of other users, and the column. All other bytes stay.
pub(crate) fn convert(text: &[u8], original: &Crontab, users: &Users, only_user: Option<&str>) -> Conversion {
    let mut comments = comments(text, original, users);
    let line_end = if line::split(text).next().is_some_and(|first| first.ends_with(b"\r\n")) { "\r\n" } else { "\n" };
    let mut lines: Vec<(usize, Vec<u8>)> = Vec::new();
    let mut named = BTreeSet::new();
    let mut has_name = false;
    for (number, raw) in (1..).zip(line::split(text)) {
        let line = Line::parse(raw);
        let is_named = std::mem::replace(&mut has_name, matches!(line, Line::Name(_)));
        let user = only_user.filter(|_| matches!(line, Line::Job(_)));
        if user.is_some() && users.get(&number).map(String::as_str) != user {
            lines.truncate(lines.len() - usize::from(is_named));
            continue;
        }
        if let Some(comment) = comments.remove(&number) {
            lines.push((number, format!("# dlock: {comment}{line_end}").into()));
            named.insert(number);
        }
        lines.push((number, if user.is_some() { line::without_user(raw) } else { raw.into() }));
    }
    let mut converted = if text.starts_with(BYTE_ORDER_MARK) { BYTE_ORDER_MARK.to_vec() } else { Vec::new() };
    converted.extend(lines.iter().flat_map(|(_, raw)| raw));
    let crontab = Crontab::of_lines(lines.iter().map(|(number, raw)| (*number, &**raw)));
    Conversion { text: converted, crontab: Crontab { is_commented_out: original.is_commented_out, ..crontab }, named }
}

/// Returns a name and its options for each line without one. All users get distinct names, because they may share a store.
fn comments(text: &[u8], original: &Crontab, users: &Users) -> BTreeMap<usize, String> {
    let name_in = |raw| match Line::parse(raw) {
        Line::Name(comment) => split_words(comment).ok()?.into_iter().next(),
        _ => None,
    };
    // The name of a job that is commented out may come back.
    let mut taken: BTreeSet<String> = line::split(text).filter_map(name_in).collect();
    let propose = |entry: &Entry| {
        let user = users.get(&entry.line).map(String::as_str);
        let command = entry.command.to_string_lossy();
        let command = command.strip_prefix(user.unwrap_or_default()).unwrap_or(&command);
        Proposal::new(command, &variables_above(&original.variables, entry.line), user)
    };
    let stems = names::tell_apart(original.entries.iter().map(propose).collect());
    let mut last_numbers = BTreeMap::new();
    let mut comments = BTreeMap::new();
    for (entry, stem) in original.entries.iter().zip(stems).filter(|(entry, _)| entry.name_line == entry.line) {
        let number = last_numbers.entry(stem.clone()).or_insert(1);
        let mut name = stem.clone();
        while !taken.insert(name.clone()) {
            *number += 1;
            name = format!("{stem}-{number}");
        }
        comments.insert(
            entry.line,
            if is_dispatcher(original, entry) { format!("{name} {DISPATCHER_OPTIONS}") } else { name },
        );
    }
    comments
}

#[cfg(test)]
mod tests {
    use super::{Crontab, Users, convert};
    use crate::damaged_input::check;

    fn add_names(text: &[u8]) -> (Vec<u8>, usize) {
        let conversion = convert(text, &Crontab::parse(text), &Users::new(), None);
        (conversion.text, conversion.named.len())
    }

    #[test]
    fn any_text_gets_valid_names() {
        let samples: [&[u8]; 3] = [
            b"A=/x/$B\n~ 3 * * * cd $A/b-1 && [[ -f \"$(a `b`)\" ]] && docker exec -u c d sh -c 'e --f=g ${A}' >>/h/i.log 2>&1\n",
            b"@daily flock -n a -c \"(php b SendMail) | curl http://c.d/e?job=f\"; if ! g; then { h; } fi\n",
            b"# dlock: a\n#0 0 * * * a\n0~9/2 * * * * * root for a in b; do python3 -m c%d; done",
        ];
        check(&samples, |text| {
            let conversion = convert(text, &Crontab::parse(text), &Users::new(), None);
            for entry in conversion.crontab.entries.iter().filter(|entry| conversion.named.contains(&entry.line)) {
                assert!(entry.words[0].len() <= 200 && entry.words[0].starts_with(char::is_alphabetic));
            }
        });
    }

    #[test]
    fn names_are_distinct_and_all_other_bytes_stay() {
        let text =
            b"\xef\xbb\xbf@daily a\r\n# caf\xe9\r\n# dlock: a-2\r\n#@daily b\r\n@daily a\r\n# dlock: a\r\n@daily c";
        let named =
            b"\xef\xbb\xbf# dlock: a-3\r\n@daily a\r\n# caf\xe9\r\n# dlock: a-2\r\n#@daily b\r\n# dlock: a-4\r\n\
            @daily a\r\n# dlock: a\r\n@daily c";
        assert_eq!(add_names(text), (named.to_vec(), 2));
        assert_eq!(add_names(named), (named.to_vec(), 0));
    }
}
