//! Parses the files of the AWS CLI. Their syntax is that of Python's `configparser`.

use std::collections::{BTreeMap, HashMap};

use crate::store::net::budget::{Budget, TooLarge};

/// How many settings take the memory of a section without its entries.
const SECTION_WEIGHT: usize = 3;

/// The value of a key. A key without a value on its own line has further keys below it, one on each line.
#[derive(Clone)]
pub(super) struct Entry {
    pub(super) text: String,
    pub(super) line: usize,
}

/// The entries of a section by their keys in lower case.
pub(super) type Section = BTreeMap<String, Entry>;

/// Why a text cannot be used.
pub(super) enum IniError {
    /// A line is wrong. The problem does not repeat the line, which may have a secret.
    Syntax {
        line: usize,
        problem: &'static str,
    },
    TooLarge(TooLarge),
}

/// Returns the sections in their order, each with the entries of `[DEFAULT]`.
pub(super) fn parse(text: &str) -> Result<Vec<(String, Section)>, IniError> {
    let mut sections: Vec<(String, Section)> = Vec::new();
    let mut indexes: HashMap<String, usize> = HashMap::new();
    let mut budget = Budget::for_settings();
    let mut spend = |count, bytes| budget.spend_on_settings(count, bytes).map_err(IniError::TooLarge);
    let mut current = None;
    // The last key and its indentation. A line that is indented further continues its value.
    let mut last: Option<(String, usize)> = None;
    for (line, whole) in (1..).zip(text.replace("\r\n", "\n").split(['\n', '\r'])) {
        let error = |problem| IniError::Syntax { line, problem };
        let text = whole.trim();
        if text.is_empty() || text.starts_with(['#', ';']) {
            continue;
        }
        spend(1, text.len())?;
        let indentation = whole.chars().take_while(|c| c.is_whitespace()).count();
        let section = current.map(|index: usize| &mut sections[index].1);
        let continued = last.as_ref().filter(|(_, outer)| indentation > *outer);
        if let Some((key, _)) = continued {
            if let Some(entry) = section.and_then(|section| section.get_mut(key)) {
                entry.text.extend(["\n", text]);
            }
        } else if let Some((name, _)) = text.strip_prefix('[').and_then(|rest| rest.rsplit_once(']')) {
            current = indexes.get(name).copied();
            if current.is_some() && name != "DEFAULT" {
                return Err(error("an earlier section has the same name; merge the two"));
            }
            if current.is_none() {
                spend(SECTION_WEIGHT, name.len())?;
                current = Some(sections.len());
                indexes.insert(name.to_owned(), sections.len());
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
    if let Some(index) = indexes.remove("DEFAULT") {
        let (_, defaults) = sections.remove(index);
        let bytes = defaults.iter().map(|(key, entry)| key.len() + entry.text.len()).sum();
        for (_, section) in &mut sections {
            spend(defaults.len(), bytes)?;
            *section = defaults.clone().into_iter().chain(std::mem::take(section)).collect();
        }
    }
    Ok(sections)
}
