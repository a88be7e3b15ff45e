//! The address of a store on NFS.

use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};

/// The directory of `nfs:DIR`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NfsAddress {
    pub(super) path: PathBuf,
    /// Whether `dlock setup` may make the store on a local file system.
    pub(crate) may_be_local: bool,
}

impl NfsAddress {
    /// Returns the address of a path. Links stay as they are, because the server may be silent.
    pub(in crate::store) fn new(path: &Path) -> Self {
        Self { path: path.components().collect(), may_be_local: false }
    }

    pub(in crate::store) fn identity(&self) -> String {
        self.to_string()
    }

    pub(in crate::store) fn text(&self) -> OsString {
        let mut text = OsString::from("nfs:");
        text.push(&self.path);
        text
    }
}

impl fmt::Display for NfsAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.text().display().fmt(f)
    }
}
