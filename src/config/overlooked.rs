//! Finds files that a user may mistake for the config file, but that dlock does not read.

use std::collections::BTreeSet;
use std::env;
use std::fs;
use std::path::{Path, PathBuf};

use super::settings::Settings;
use super::{absolute, config_file};

/// The usual extensions of config files. Backups and files that hold a URL have others.
const EXTENSIONS: [&str; 9] = ["", "toml", "txt", "yaml", "yml", "json", "ini", "conf", "cfg"];

/// Returns the files that look like config files of dlock, but that it never reads.
pub(crate) fn overlooked_files(settings: &Settings) -> Vec<PathBuf> {
    let var = |name| absolute(env::var_os(name));
    let home = var("HOME");
    let default_folder = home.as_ref().map(|home| home.join(".config"));
    let shared_folders: BTreeSet<PathBuf> =
        [var("XDG_CONFIG_HOME"), default_folder, Some("/etc".into())].into_iter().flatten().collect();
    let own_folders: Vec<PathBuf> = shared_folders.iter().map(|folder| folder.join("dlock")).collect();
    let in_shared = shared_folders.iter().flat_map(|folder| files(folder, &["dlock", "dlockrc"]));
    // A home directory may hold other files of this name, such as the dlock binary. Only hidden files and TOML files
    // count there.
    let is_config = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        name.starts_with('.') || name.ends_with(".toml")
    };
    let in_home = home.iter().flat_map(|folder| files(folder, &["dlock", "dlockrc"])).filter(is_config);
    let found = in_shared.chain(in_home);
    let found = found.chain(own_folders.iter().flat_map(|folder| files(folder, &["config", "dlock", "dlockrc"])));
    let read = settings.config.as_ref().map(|path| &path.value);
    let default_paths: Vec<PathBuf> = config_file::default_paths(|name| env::var_os(name)).collect();
    let mut found: Vec<PathBuf> = found.filter(|path| Some(path) != read && !default_paths.contains(path)).collect();
    found.sort();
    found.dedup();
    found
}

/// Returns the files in a folder that have one of these names, in any case and with any of the [`EXTENSIONS`].
fn files(folder: &Path, names: &[&str]) -> Vec<PathBuf> {
    let is_named = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
        let name = name.strip_prefix('.').unwrap_or(&name);
        let (first, extensions) = name.split_once('.').unwrap_or((name, ""));
        names.contains(&first)
            && EXTENSIONS.contains(&extensions.rsplit('.').next().unwrap_or_default())
            && path.is_file()
    };
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).filter(is_named).collect()
}
