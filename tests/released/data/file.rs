//! Saves a lock directory as JSON, and restores it.
//!
//! The dump contains the newest page of each file: a binary header and the record as text. Version 0.2.0 also wrote the
//! description of a tail behind a long record. The positions here are those of the released versions, so they are not
//! imported from dlock.

use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use dlock::os::clock::BootInstant;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use serde_json::{Value, json};

use super::dump::{Clients, Dump, items, text};
use crate::support::Store;

/// The fields of a header.
const GENERATION: Range<usize> = 8..16;
const BOOT: Range<usize> = 16..32;
const CLOCK_BASE: Range<usize> = 32..40;
const LENGTH: Range<usize> = 40..44;
const CHECKSUM: Range<usize> = 44..48;

/// The size of a header.
const HEADER: usize = CHECKSUM.end;

/// Where the tail of a long record begins in its slot.
const TAIL_START: usize = 32 << 10;

/// The size of the description that follows a tail. It ends with the checksum of the tail.
const TAIL_END: usize = 16;

/// A lock directory that was written since the machine has started.
pub(super) const FILE: Dump = Dump {
    kind: "file",
    start: || Some(Store::new()),
    save: |store| {
        let entries = fs::read_dir(store.path("locks")).expect("there are locks");
        let mut pages: Vec<Value> = entries.map(|entry| newest_page(&entry.expect("it can be listed"))).collect();
        pages.sort_by_key(|page| page["file"].to_string());
        pages.into()
    },
    restore: |store, kept| restore(store, kept, dlock::os::process::boot_id().expect("the kernel has one")),
    records: |_, kept| items(kept).iter().map(|page| text(page, "record").to_owned()).collect(),
    // With these long notes, the record reaches beyond the start of a tail.
    queue: (28, 1000),
    has_overflow: None,
};

/// A lock directory that was written before the machine has started.
pub(super) const FILE_OF_ANOTHER_BOOT: Dump = Dump { restore: |store, kept| restore(store, kept, [7; 16]), ..FILE };

fn newest_page(entry: &fs::DirEntry) -> Value {
    let bytes = fs::read(entry.path()).expect("a key's file");
    let slots = [0, 1 << 20].into_iter().filter(|at| at + HEADER <= bytes.len());
    let generation = |at: &usize| u64::from_le_bytes(bytes[*at..][GENERATION].try_into().expect("8 bytes"));
    let at = slots.max_by_key(generation).expect("it was written");
    let slot = &bytes[at..];
    let end = HEADER + u32::from_le_bytes(slot[LENGTH].try_into().expect("4 bytes")) as usize;
    json!({
        "file": entry.file_name().to_str().expect("UTF-8"),
        "at": at,
        "header": BASE64_STANDARD.encode(&slot[..HEADER]),
        "record": String::from_utf8_lossy(&slot[HEADER..end]),
    })
}

/// Writes all pages as if that had happened in the boot with this id.
fn restore(store: &Store, kept: &Value, boot: [u8; 16]) -> Clients {
    fs::create_dir(store.path("locks")).expect("an empty store");
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("it is after 1970");
    let base = i64::try_from(now.saturating_sub(BootInstant::now().as_duration()).as_micros()).expect("it fits");
    let write = |page: &Value| {
        let file = File::create(store.path("locks").join(text(page, "file"))).expect("a file");
        let mut slot = slot_of(page);
        slot[BOOT].copy_from_slice(&boot);
        slot[CLOCK_BASE].copy_from_slice(&base.to_le_bytes());
        set_checksums(&mut slot);
        file.write_all_at(&slot, page["at"].as_u64().expect("a number")).expect("there is room");
        attend(&file, &serde_json::from_str(text(page, "record")).expect("a record is JSON"));
        file
    };
    Box::new(items(kept).iter().map(write).collect::<Vec<File>>())
}

/// Returns the bytes of a page, with the checksums of the dump.
fn slot_of(page: &Value) -> Vec<u8> {
    let binary = |name: &str| BASE64_STANDARD.decode(page[name].as_str().unwrap_or_default()).expect("base64");
    [binary("header"), text(page, "record").into(), binary("tail")].concat()
}

fn set_checksums(slot: &mut [u8]) {
    let end = HEADER + u32::from_le_bytes(slot[LENGTH].try_into().expect("4 bytes")) as usize;
    if slot.len() > end {
        let checksum = crc32fast::hash(&slot[TAIL_START..end]);
        slot[end + TAIL_END - 4..].copy_from_slice(&checksum.to_le_bytes());
    }
    let checksum = crc32fast::hash(&[&slot[..CHECKSUM.start], &slot[HEADER..end]].concat());
    slot[CHECKSUM].copy_from_slice(&checksum.to_le_bytes());
}

/// Locks the bytes that show that the waiters and the exclusive `dlock run` of a record are alive.
fn attend(file: &File, record: &Value) {
    let levels = items(&record["holders"]).iter().flat_map(|holder| items(&holder["levels"])).map(|level| (level, 2));
    let waiters = items(&record["queue"]).iter().map(|waiter| (waiter, 1));
    for (client, length) in levels.chain(waiters).filter(|(client, _)| client["until"].is_null()) {
        let lock = libc::flock {
            l_type: libc::F_WRLCK.try_into().expect("it is small"),
            l_whence: libc::SEEK_SET.try_into().expect("it is small"),
            l_start: 2 * client["ticket"].as_i64().expect("a ticket"),
            l_len: length,
            l_pid: 0,
        };
        fcntl(file, FcntlArg::F_OFD_SETLK(&lock)).expect("the file is new");
    }
}

/// The times in a restored page are new, and so are its checksums. They must be those that a release would have written.
#[test]
fn restored_pages_have_the_checksums_of_the_released_versions() {
    for version in ["0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0"] {
        for page in items(&super::read(version, &FILE)["kept"]) {
            let mut slot = slot_of(page);
            set_checksums(&mut slot);
            assert!(slot == slot_of(page), "{version} {}", page["file"]);
        }
    }
}
