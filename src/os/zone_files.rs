//! Checks the files of time zones before a library reads them. `jiff` reads any file to its end, and waits for a pipe.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::{env, fs};

/// The size of the largest zone file, in mebibytes. Real ones have a few kibibytes.
const MAX_FILE_MIB: u64 = 1;

/// The most entries below `TZDIR`. With its copies in `posix` and `right`, the database has about 2,000.
const MAX_ENTRIES: usize = 20_000;

/// Checks the file that `TZ` may name, or else `/etc/localtime`.
///
/// # Errors
/// Why that cannot be a zone file. A missing file is no error, because `TZ` may be a name or a rule.
pub(crate) fn check_local() -> Result<(), String> {
    let variable = env::var_os("TZ").unwrap_or_else(|| "/etc/localtime".into());
    let path = variable.as_bytes().strip_prefix(b":").map_or(&*variable, OsStr::from_bytes);
    check_file(Path::new(path))
}

/// Checks the directory that `TZDIR` names, if it is set, and the files whose names `will_be_read`. `jiff` lists all of it.
///
/// # Errors
/// A message that says why it is no directory of zone files.
pub(crate) fn check_directory(will_be_read: impl Fn(&OsStr) -> bool) -> Result<(), String> {
    let Some(top) = env::var_os("TZDIR").map(PathBuf::from) else { return Ok(()) };
    let unfit = |why: String| {
        format!("TZDIR='{}' is not a directory of zone files: {why}; correct or unset TZDIR", top.display())
    };
    let mut directories = vec![top.clone()];
    let mut count = 0;
    while let Some(directory) = directories.pop() {
        // `jiff` also skips what it cannot list.
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            count += 1;
            if count > MAX_ENTRIES {
                return Err(unfit(format!("it has more than {MAX_ENTRIES} entries")));
            }
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                directories.push(entry.path());
            } else if will_be_read(&entry.file_name()) {
                check_file(&entry.path()).map_err(unfit)?;
            }
        }
    }
    Ok(())
}

fn check_file(path: &Path) -> Result<(), String> {
    // The library reports a file that it cannot open.
    let Ok(file) = path.metadata() else { return Ok(()) };
    if !file.is_file() && !file.is_dir() {
        return Err(format!("'{}' is not a regular file", path.display()));
    }
    if file.is_file() && file.len() > MAX_FILE_MIB << 20 {
        return Err(format!("'{}' is longer than {MAX_FILE_MIB} MiB", path.display()));
    }
    Ok(())
}
