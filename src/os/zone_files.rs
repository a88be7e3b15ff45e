//! Checks the files of time zones before a library reads them. `jiff` reads any file to its end, and waits for a pipe.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::{env, fs};

/// The file of the local zone, unless `TZ` is set.
pub(crate) const LOCAL_FILE: &str = "/etc/localtime";

/// The size of the largest zone file, in mebibytes. Real ones have a few kibibytes.
const MAX_FILE_MIB: u64 = 1;

/// The most entries below `TZDIR`. With its copies in `posix` and `right`, the database has about 2,000.
const MAX_ENTRIES: usize = 20_000;

/// Checks the file that `TZ` may name, or else `/etc/localtime`, and the file of that zone in `TZDIR`.
///
/// # Errors
/// Why that cannot be a zone file. A missing file is no error, because `TZ` may be a name or a rule.
pub(crate) fn check_local() -> Result<(), String> {
    let variable = env::var_os("TZ").unwrap_or_else(|| LOCAL_FILE.into());
    let path = variable.as_bytes().strip_prefix(b":").map_or(&*variable, OsStr::from_bytes);
    let path = Path::new(path);
    check_file(path)?;
    let Some(directory) = env::var_os("TZDIR").map(PathBuf::from) else { return Ok(()) };
    // A link to a file of the database stands for the name of that zone.
    let target = path.read_link().unwrap_or_default();
    let name = target.to_str().and_then(|target| target.rsplit_once("zoneinfo/"));
    check_file(&directory.join(name.map_or(path, |(_, name)| Path::new(name))))
}

/// Returns whether the local zone passes [`check_local`], so that the C library may read it.
pub(super) fn is_local_fit() -> bool {
    static IS_FIT: LazyLock<bool> = LazyLock::new(|| check_local().is_ok());
    *IS_FIT
}

/// Checks the directory that `TZDIR` names, if it is set, and the file of the zone with this name in it.
///
/// # Errors
/// A message that says why it is no directory of zone files.
pub(crate) fn check(name: &str) -> Result<(), String> {
    let file = name.rsplit(['/', ':']).next().unwrap_or_default();
    let is_wanted = |path: &&PathBuf| path.file_name().is_some_and(|name| name.eq_ignore_ascii_case(file));
    files()?.iter().filter(is_wanted).try_for_each(|path| check_file(path)).map_err(|why| unfit(&why))
}

/// Does a [`check`] of all zones.
///
/// # Errors
/// As for [`check`].
pub(crate) fn check_all() -> Result<(), String> {
    files()?.iter().try_for_each(|path| check_file(path)).map_err(|why| unfit(&why))
}

fn unfit(why: &str) -> String {
    let directory = env::var_os("TZDIR").unwrap_or_default();
    format!("TZDIR='{}' is not a directory of zone files: {why}; correct or unset TZDIR", directory.display())
}

/// Returns the files below `TZDIR`. `jiff` lists them, too, but without a limit.
fn files() -> Result<&'static [PathBuf], String> {
    static FILES: LazyLock<Option<Vec<PathBuf>>> = LazyLock::new(list);
    FILES.as_deref().ok_or_else(|| unfit(&format!("it has more than {MAX_ENTRIES} entries")))
}

fn list() -> Option<Vec<PathBuf>> {
    let mut directories = Vec::from_iter(env::var_os("TZDIR").map(PathBuf::from));
    let (mut files, mut count) = (Vec::new(), 0);
    while let Some(directory) = directories.pop() {
        // `jiff` also skips what it cannot list.
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            count += 1;
            if count > MAX_ENTRIES {
                return None;
            }
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                directories.push(entry.path());
            } else {
                files.push(entry.path());
            }
        }
    }
    Some(files)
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
