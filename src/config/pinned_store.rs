//! Decides on the store from the config file that is in use and that of the machine.
//!
//! The file of the machine has the store of each user whose own file names none. It may also pin the store for all users.

use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::config_file::{File, MACHINE, VARIABLE};
use super::origin::{Origin, Setting};
use super::store::{self, StoreName, Variable};
use crate::codes::log_warn;
use crate::exit::ExitError;
use crate::store::StoreUrl;

/// The mode bit that lets all users read a file.
const OTHERS_READ: u32 = 0o004;

/// The config file in use, and that of the machine if it is another one.
pub(super) struct Files {
    pub(super) read: Option<File>,
    machine: Option<File>,
    /// Whether the user's file leaves the store and its id to the file of the machine.
    is_left_to_machine: bool,
    /// Whether the file of the machine names the store in place of the user's file.
    is_store_of_machine: bool,
}

impl Files {
    /// Finds and reads the files. `config` and `store` are the file and the store that the user has named.
    ///
    /// # Errors
    /// An [`ExitError`] with code 78 if a file cannot be read or is invalid.
    pub(super) fn find(
        config: Option<Setting<OsString>>,
        current_dir: &Path,
        store: Option<&Setting<StoreName>>,
    ) -> Result<Self, ExitError> {
        let name = store.and_then(|store| store.value.in_config());
        let needs_store = store.is_none() || name.is_some();
        let read = File::find(config, current_dir, needs_store)?;
        let is_left_to_machine = read.as_ref().is_some_and(|file| file.leaves_store_to_machine(name));
        let has_other_file = read.as_ref().is_some_and(|file| file.path.value != Path::new(MACHINE));
        let machine = if has_other_file { File::read_machine_file(is_left_to_machine)? } else { None };
        let has_store = |file: &File| match name {
            Some(name) => name.to_str().is_some_and(|name| file.stores.contains_key(name)),
            None => file.store.is_some(),
        };
        let is_store_of_machine = needs_store && is_left_to_machine && machine.as_ref().is_some_and(has_store);
        let files = Self { read, machine, is_left_to_machine, is_store_of_machine };
        let is_unreadable = || fs::metadata(MACHINE).is_ok_and(|found| found.mode() & OTHERS_READ == 0);
        if files.pinning_file().is_some() && is_unreadable() {
            log_warn!(
                UnreadableConfig,
                "'{MACHINE}' pins the store for all users, but not all users can read it; run chmod 644 '{MACHINE}'"
            );
        }
        Ok(files)
    }

    /// Returns the file that pins the store for all users.
    fn pinning_file(&self) -> Option<&File> {
        self.machine.as_ref().or(self.read.as_ref()).filter(|file| file.pins_store())
    }

    /// Returns the files whose `store_id` counts, in the order of their precedence.
    pub(super) fn with_store_id(&self) -> impl Iterator<Item = &File> {
        self.read.iter().chain(self.machine.as_ref().filter(|_| self.is_left_to_machine)).chain(self.pinning_file())
    }

    /// Returns the store to use, and the variables that tell the command about it.
    ///
    /// The store is `named`, else that of a config file, else the default one. If `must_match_pin`, it must be the
    /// pinned store.
    ///
    /// # Errors
    /// An [`ExitError`] with code 78 if the store cannot be determined or is not the pinned one.
    pub(super) fn store(
        &self,
        named: Option<Setting<StoreName>>,
        current_dir: &Path,
        must_match_pin: bool,
    ) -> Result<(Setting<StoreUrl>, [Variable; 4]), ExitError> {
        let is_unnamed = named.is_none() && self.read.as_ref().is_none_or(|file| file.store.is_none());
        let pinning_file = self.pinning_file();
        let fallback = self.machine.as_ref().filter(|_| self.is_store_of_machine);
        let source = fallback.or(pinning_file.filter(|_| is_unnamed)).or(self.read.as_ref());
        let (store, [text, url_file]) = store::find(named, source, current_dir)?;
        if let Some(pinning_file) = pinning_file.filter(|file| must_match_pin && store.from != file.origin()) {
            store::check_pin(pinning_file, &store)?;
        }
        // The file of the user leads the command to that of the machine again, and has its other settings. The copy of a pipe
        // would not.
        let leads_to_machine =
            |file: &&File| fallback.is_some() && !file.is_empty() && file.child_path == file.path.value;
        let source = self.read.as_ref().filter(leads_to_machine).or(source);
        // The command reads the file that named the store. A default file without settings is not passed on: dlock
        // reports such a file as an error if a variable names it.
        let source = source.filter(|file| file.path.from != Origin::Default || !file.is_empty());
        let path = source.map(|file| file.child_path.clone().into_os_string());
        let default = store::inheritable_default(&store, text.1.as_deref());
        Ok((store, [(VARIABLE, path), text, url_file, default]))
    }
}
