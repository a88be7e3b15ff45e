//! Lists the keys of a directory. It leaves out a file only if that is known to be no record.

use std::io;
use std::path::Path;

use super::directory::Directory;
use super::format::{self, Content};
use super::snapshot::MAX_READS;
use crate::codes::log_warn_if_new;
use crate::model::Key;
use crate::os::progress::Progress;
use crate::store::directory::io_error;
use crate::store::{ErrorKind, Page, StoreError};

/// What a file is to the store.
enum Entry {
    Record(Key),
    /// It has just been made or deleted.
    Nothing,
    Foreign,
}

/// Returns all keys in one page. A key whose file cannot be read comes with that error.
pub(super) fn all(directory: &Directory) -> Result<Page, StoreError> {
    let (mut page, progress) = (Page::new(Vec::new(), None), Progress::start());
    for name in directory.file_names()? {
        progress.advance(1, None);
        let Some(name) = name.to_str() else { continue };
        let path = || directory.path().join(name);
        match entry(directory, name) {
            Ok(Entry::Record(key)) => page.keys.push(key),
            Ok(Entry::Nothing) => {}
            Ok(Entry::Foreign) => {
                log_warn_if_new!(ForeignEntry, "'{}' is not a dlock record; dlock ignores it", path().display());
            }
            Err(error) => match (directory.parse_name(name), directory.listed_name(name)) {
                (Some(key), _) if may_have_data(&path()) => page.records.push((key, Err(error))),
                (_, Some(shortened)) if may_have_data(&path()) => page.unnamed.push((shortened, error)),
                _ => log_warn_if_new!(UnreadableRecord, "{error}"),
            },
        }
    }
    Ok(page)
}

/// Returns whether an entry may hide a record. The locks of other programs are often empty files, directories or broken links.
fn may_have_data(path: &Path) -> bool {
    match path.metadata() {
        Ok(found) => found.is_file() && found.len() > 0,
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    }
}

fn entry(directory: &Directory, name: &str) -> Result<Entry, StoreError> {
    let path = directory.path().join(name);
    let Some(file) = directory.open_by_name(name)? else { return Ok(Entry::Nothing) };
    // A file can look damaged while another process writes it.
    let mut reads = (0..MAX_READS).map(|_| format::read(&file));
    let content = reads.find(|content| !matches!(content, Ok(Content::Damaged))).unwrap_or(Ok(Content::Damaged));
    let stored_key = match content.map_err(|error| io_error("read", &path, &error))? {
        Content::Page(page) => page.key(),
        Content::Damaged => None,
        Content::Empty => return Ok(Entry::Nothing),
    };
    // If the name has the whole key, the read of its record reports the damage.
    match stored_key.or_else(|| directory.parse_name(name)) {
        Some(key) if directory.file_name(&key) == name => Ok(Entry::Record(key)),
        None if directory.listed_name(name).is_some() => {
            let message = format!("'{}' is damaged; if no process holds its key, remove the file", path.display());
            Err(StoreError::new(ErrorKind::Untrusted, message))
        }
        _ => Ok(Entry::Foreign),
    }
}
