//! Saves a store of `nfs:` as JSON, and restores it.
//!
//! The dump contains the directory of each key, with the name and the target of its head, and the text of its record.

use std::fs;
use std::os::unix::fs::symlink;

use serde_json::{Value, json};

use super::dump::{Clients, Dump, items, text};
use crate::support::nfs::names;
use crate::support::{Store, wait_for};

/// A store of `nfs:` in a local directory.
pub(super) const NFS: Dump = Dump {
    kind: "nfs",
    start: || Some(Store::on_nfs()),
    save: |store| {
        let folders = names(&store.path("locks")).into_iter().filter(|name| name != "dlock.nfs");
        folders.map(|folder| save_key(store, &folder)).collect()
    },
    restore,
    records: |_, kept| {
        let record = |key| serde_json::from_str::<Value>(text(key, "text")).expect("JSON")["record"].to_string();
        items(kept).iter().map(record).collect()
    },
    queue: (6, 1),
    has_overflow: None,
};

/// Returns the name of the record that belongs to a head.
fn record_name(head: &str) -> String {
    head.replacen("h.", "d.", 1)
}

fn save_key(store: &Store, folder: &str) -> Value {
    let path = store.path("locks").join(folder);
    let read = || {
        let head = names(&path).into_iter().find(|name| name.starts_with("h."))?;
        let target = fs::read_link(path.join(&head)).ok()?;
        let text = fs::read_to_string(path.join(record_name(&head))).ok()?;
        Some(json!({ "folder": folder, "head": head, "target": target, "text": text }))
    };
    let mut saved = None;
    // A renewal may rename the head between these calls.
    wait_for("a head with its record", || {
        saved = read();
        saved.is_some()
    });
    saved.expect("the condition was met")
}

fn restore(store: &Store, kept: &Value) -> Clients {
    for key in items(kept) {
        let folder = store.path("locks").join(text(key, "folder"));
        let head = text(key, "head");
        fs::create_dir(&folder).expect("an empty store");
        fs::write(folder.join(record_name(head)), text(key, "text")).expect("a file");
        symlink(text(key, "target"), folder.join(head)).expect("a link");
    }
    Box::new(())
}
