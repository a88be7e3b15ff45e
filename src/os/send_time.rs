//! The time from which the answer to a try of a renewal counts.
//!
//! A try may first wait for a connection, for seconds on a busy SQL server. The ttl begins only after that. And a try may find
//! that another one has renewed the lease already. The ttl then counts from that one.

use std::cell::RefCell;
use std::sync::{Arc, Mutex};

use super::clock::BootInstant;
use super::mutex::lock;

thread_local! {
    static CURRENT: RefCell<Option<Try>> = const { RefCell::new(None) };
}

/// The writes that the tries of one renewal have sent: the new end of the lease in the store, and the time of the try.
#[derive(Clone, Default)]
pub(crate) struct Writes(Arc<Mutex<Vec<(u64, BootInstant)>>>);

struct Try {
    began: BootInstant,
    noted: Option<BootInstant>,
    writes: Writes,
}

impl Try {
    fn time(&self) -> BootInstant {
        self.noted.unwrap_or(self.began)
    }
}

/// Runs a try of the renewal with these `writes`. Returns its result, and a time before which the store has not read its clock
/// for that result.
///
/// That is the time of the first [`note`], or the start of the try if it made none, unless [`adopt`] has changed it.
pub(crate) fn of<T>(writes: &Writes, try_once: impl FnOnce() -> T) -> (T, BootInstant) {
    let began = BootInstant::now();
    let outer = CURRENT.replace(Some(Try { began, noted: None, writes: writes.clone() }));
    let result = try_once();
    (result, CURRENT.replace(outer).map_or(began, |ended| ended.time()))
}

/// Runs `work` as if this thread made no try.
#[cfg(test)]
pub(super) fn suspend<T>(work: impl FnOnce() -> T) -> T {
    let outer = CURRENT.take();
    let result = work();
    CURRENT.set(outer);
    result
}

/// Notes that this thread has a connection, and is about to read the clock from which its change counts.
#[cfg(any(feature = "mysql", feature = "postgres", all(test, feature = "remote")))]
pub(crate) fn note() {
    with_try(|own| *own.noted.get_or_insert_with(BootInstant::now));
}

/// Notes that this thread is about to write this `end` of its lease.
#[cfg_attr(not(feature = "remote"), expect(dead_code, reason = "only servers get hedges"))]
pub(crate) fn note_write(end: u64) {
    with_try(|own| lock(&own.writes.0).push((end, own.time())));
}

/// Returns whether a try of this renewal has written this `end` of the lease. If so, this try counts from the time of that one.
#[cfg_attr(not(feature = "remote"), expect(dead_code, reason = "only servers get hedges"))]
pub(crate) fn adopt(end: u64) -> bool {
    let adopt = |own: &mut Try| {
        let sent = lock(&own.writes.0).iter().find(|(written, _)| *written == end).map(|(_, sent)| *sent);
        own.noted = sent.or(own.noted);
        sent.is_some()
    };
    with_try(adopt) == Some(true)
}

fn with_try<T>(work: impl FnOnce(&mut Try) -> T) -> Option<T> {
    CURRENT.with_borrow_mut(|own| own.as_mut().map(work))
}
