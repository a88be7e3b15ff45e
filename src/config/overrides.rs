//! The variables about the store that a crontab sets. They take the place of those in the environment.

use std::env;
use std::ffi::OsString;

use super::store::{FILE_VARIABLE, URL_VARIABLE};
use super::{config_file, store_id};
use crate::store::StoreUrl;

/// The variables that hold for all jobs of a crontab. By default there are none.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Overrides(Vec<(&'static str, OsString)>);

impl Overrides {
    const NAMES: [&str; 4] = [URL_VARIABLE, FILE_VARIABLE, config_file::VARIABLE, store_id::VARIABLE];

    /// Returns whether a variable with this name is about the store.
    pub(crate) fn includes(name: &str) -> bool {
        Self::NAMES.contains(&name)
    }

    /// Sets a variable if it is about the store.
    pub(crate) fn set(&mut self, name: &str, value: OsString) {
        self.0.extend(Self::NAMES.into_iter().find(|known| *known == name).map(|name| (name, value)));
    }

    /// Returns whether a variable names the store itself.
    pub(crate) fn names_store(&self) -> bool {
        self.0.iter().any(|(name, _)| [URL_VARIABLE, FILE_VARIABLE].contains(name))
    }

    pub(crate) fn has_password(&self) -> bool {
        self.0.iter().any(|(name, value)| *name == URL_VARIABLE && StoreUrl::holds_password(&value.to_string_lossy()))
    }

    /// Returns the value of a variable.
    pub(super) fn get(&self, name: &str) -> Option<OsString> {
        match self.0.iter().rfind(|(own, _)| *own == name) {
            Some((_, value)) => Some(value.clone()),
            // Each of the two variables replaces the other one, too.
            None if [URL_VARIABLE, FILE_VARIABLE].contains(&name) && self.names_store() => None,
            None => env::var_os(name),
        }
    }
}
