//! Deletes old records, and what killed or slower clients have left behind. Keeps the files that are in use fresh, so
//! that a job which deletes old files spares them.
//!
//! A deletion can wait for a host that is cut off, so it runs in the background. After an error, the next change tries again.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;
use std::{mem, thread};

use nix::errno::Errno;

use super::folder::{Folder, unless_gone};
use super::key::{HEAD, RECORD};
use super::share::{README, Share};
use crate::model::Timestamp;
use crate::store::lock;
use crate::store::nfs::protocol::Head;

/// After this time, the draft of a key that was never created is deleted. If its client still lives, it begins again.
const DRAFT_LIFE: Duration = Duration::from_secs(600);

/// The number of sweeps that are running.
static RUNNING: Mutex<usize> = Mutex::new(0);
static HAS_ENDED: Condvar = Condvar::new();

/// The keys of [`keep_fresh`], by their paths.
static ONLY_READ: Mutex<BTreeMap<PathBuf, ReadKey>> = Mutex::new(BTreeMap::new());

struct ReadKey {
    share: Arc<Share>,
    /// The name of its directory.
    key: String,
    head: Head,
}

/// Starts to clean up after a change of the key whose directory has this name.
pub(super) fn start(share: Arc<Share>, key: String) {
    in_background(move || {
        let _ = share.top.open(&key).and_then(|folder| clean_key(&share, &folder));
        let _ = delete_drafts(&share, &key);
        let _ = share.last_stamp().and_then(|now| share.marker.keep_fresh(README, now));
    });
}

/// Notes a key that is in use, although no client changes it. [`finish`] renews its time stamps.
///
/// That can wait for a host that is cut off, and blocks the readers of the record meanwhile. The exit of this process ends it.
pub(super) fn keep_fresh(share: Arc<Share>, key: String, head: Head) {
    lock(&ONLY_READ).insert(share.path.join(&key), ReadKey { share, key, head });
}

fn start_to_touch(ReadKey { share, key, head }: ReadKey) {
    let touch = move || {
        let (folder, now) = (share.top.open(&key)?, share.last_stamp()?);
        [HEAD, RECORD].into_iter().try_for_each(|prefix| folder.keep_fresh(&head.name(prefix), now))
    };
    in_background(move || {
        let _ = touch();
    });
}

fn in_background(work: impl FnOnce() + Send + 'static) {
    let running = Running::start();
    // Without a thread, the next change cleans up.
    let _ = thread::Builder::new().spawn(move || {
        work();
        drop(running);
    });
}

/// Work for which [`finish`] waits, until this is dropped.
pub(super) struct Running(());

impl Running {
    pub(super) fn start() -> Self {
        *lock(&RUNNING) += 1;
        Self(())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        *lock(&RUNNING) -= 1;
        HAS_ENDED.notify_all();
    }
}

/// Starts the last sweeps before the exit. Waits until all have ended, but no longer than `timeout`.
pub(super) fn finish(timeout: Duration) {
    mem::take(&mut *lock(&ONLY_READ)).into_values().for_each(start_to_touch);
    drop(HAS_ENDED.wait_timeout_while(lock(&RUNNING), timeout, |running| *running > 0));
}

/// Deletes the files that the present head rules out. A failed rename proves nothing, because it may have succeeded before.
fn clean_key(share: &Share, folder: &Folder) -> nix::Result<()> {
    let names = folder.list()?;
    let Some(head) = Head::among(&names) else { return Ok(()) };
    // A rename keeps the time stamp of the head.
    let _ = folder.keep_fresh(&head.name(HEAD), share.last_stamp()?);
    for name in &names {
        let is_dead = match Head::parse(name, RECORD).or_else(|| Head::parse(name, HEAD)) {
            Some(version) => version != head && version.number <= head.number,
            // A client gives such a name to a deleted file that it has open, and leaves it there in a crash.
            None => name.starts_with(".nfs"),
        };
        if is_dead {
            let _ = folder.delete(name);
        }
    }
    Ok(())
}

/// Returns a new name for the draft of a key: `TIME.CHECKSUM.NONCE`.
pub(super) fn draft_name(key: &str, now: Timestamp) -> nix::Result<String> {
    Ok(format!("{}.{}.{:016x}", now.micros(), checksum(key), getrandom::u64().map_err(|_| Errno::EIO)?))
}

fn checksum(key: &str) -> String {
    format!("{:08x}", crc32fast::hash(key.as_bytes()))
}

/// Deletes the drafts of this key, which exists by now, and the old drafts of all keys.
fn delete_drafts(share: &Share, key: &str) -> nix::Result<()> {
    let marker = &share.marker;
    let oldest = share.last_stamp()?.before(DRAFT_LIFE).micros();
    for name in marker.list()? {
        let [time, of_key, nonce] = name.split('.').collect::<Vec<_>>()[..] else { continue };
        if of_key != checksum(key) && time.parse().unwrap_or(u64::MAX) >= oldest {
            continue;
        }
        // With its old name, a client could still make a key of the draft, after a part of it has been deleted.
        let trash = format!("0.{of_key}.{nonce}");
        if unless_gone(marker.rename(&name, marker, &trash))?.is_some() {
            let draft = marker.open(&trash)?;
            for file in draft.list()? {
                unless_gone(draft.delete(&file))?;
            }
            marker.remove_if_empty(&trash)?;
        }
    }
    Ok(())
}
