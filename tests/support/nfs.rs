//! An `nfs:` store in a local directory. `tests/stores/nfs/real.rs` has the tests with a server.

use std::fs;
use std::path::Path;

use super::Store;

/// Makes a store in a directory as `dlock setup` does, but without an id. Returns its URL.
pub(crate) fn make_store(directory: &Path) -> String {
    fs::create_dir_all(directory.join("dlock.nfs")).expect("a directory");
    format!("nfs:{}", directory.display())
}

/// Returns the names in a directory in their order.
pub(crate) fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).expect("it exists").map(|entry| entry.expect("it can be listed"));
    let mut names: Vec<_> = entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    names
}

impl Store {
    pub(crate) fn on_nfs() -> Self {
        let store = Self::new();
        Self { url: make_store(&store.path("locks")), ..store }
    }

    pub(crate) fn is_nfs(&self) -> bool {
        self.url.starts_with("nfs:")
    }

    /// Returns the drafts, and the files of keys that have more than a head and a record.
    pub(super) fn nfs_leftovers(&self) -> Vec<String> {
        let locks = self.path("locks");
        let surplus = |name: String| {
            let files = names(&locks.join(&name));
            if name != "dlock.nfs" && files.len() == 2 { Vec::new() } else { files }
        };
        names(&locks).into_iter().flat_map(surplus).collect()
    }
}
