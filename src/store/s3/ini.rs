//! Parses the files of the AWS CLI. Their syntax is that of Python's `configparser`.

use std::collections::BTreeMap;

/// The value of a key. A key without a value on its own line has further keys below it, one on each line.
#[derive(Clone)]
pub(super) struct Entry {
    pub(super) text: String,
    pub(super) line: usize,
}

/// The entries of a section by their keys in lower case.
pub(super) type Section = BTreeMap<String, Entry>;

/// Why a line is wrong. It does not repeat the line, which may have a secret.
pub(super) struct SyntaxError {
    pub(super) line: usize,
    pub(super) problem: &'static str,
}

/// Returns the sections in their order, each with the entries of `[DEFAULT]`.
pub(super) fn parse(text: &str) -> Result<Vec<(String, Section)>, SyntaxError> {
    let mut sections: Vec<(String, Section)> = Vec::new();
    let mut current = None;
    // The last key and its indentation. A line that is indented further continues its value.
    let mut last: Option<(String, usize)> = None;
    for (line, whole) in (1..).zip(text.replace("\r\n", "\n").split(['\n', '\r'])) {
        let error = |problem| SyntaxError { line, problem };
        let text = whole.trim();
        if text.is_empty() || text.starts_with(['#', ';']) {
            continue;
        }
        let indentation = whole.chars().take_while(|c| c.is_whitespace()).count();
        let section = current.map(|index: usize| &mut sections[index].1);
        let continued = last.as_ref().filter(|(_, outer)| indentation > *outer);
        if let Some((key, _)) = continued {
            if let Some(entry) = section.and_then(|section| section.get_mut(key)) {
                entry.text = format!("{}\n{text}", entry.text);
            }
        } else if let Some((name, _)) = text.strip_prefix('[').and_then(|rest| rest.rsplit_once(']')) {
            current = sections.iter().position(|(other, _)| other == name);
            if current.is_some() && name != "DEFAULT" {
                return Err(error("an earlier section has the same name; merge the two"));
            }
            if current.is_none() {
                current = Some(sections.len());
                sections.push((name.to_owned(), Section::new()));
            }
            last = None;
        } else {
            let section = section.ok_or(error("write a section such as '[default]' before it"))?;
            let pair = text.split_once(['=', ':']).filter(|(key, _)| !key.is_empty());
            let (key, value) = pair.ok_or(error("write it as 'NAME = VALUE', or begin a comment with '#'"))?;
            let key = key.trim_end().to_lowercase();
            if section.insert(key.clone(), Entry { text: value.trim_start().to_owned(), line }).is_some() {
                return Err(error("the section has this setting twice; remove one"));
            }
            last = Some((key, indentation));
        }
    }
    if let Some(index) = sections.iter().position(|(name, _)| name == "DEFAULT") {
        let (_, defaults) = sections.remove(index);
        for (_, section) in &mut sections {
            *section = defaults.clone().into_iter().chain(std::mem::take(section)).collect();
        }
    }
    Ok(sections)
}
