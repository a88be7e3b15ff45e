//! Addresses for the servers and proxies of the tests. Each gets its own loopback address, so tests do not compete for
//! ports.

use std::sync::atomic::{AtomicUsize, Ordering};

/// The port of every server and proxy of the tests.
pub(crate) const PORT: u16 = 6390;

/// Returns a loopback address that no other server or proxy uses.
pub(crate) fn new_host() -> String {
    static USED: AtomicUsize = AtomicUsize::new(1);
    let [.., high, low] = std::process::id().to_be_bytes();
    let number = USED.fetch_add(1, Ordering::Relaxed);
    assert!(number < 250 * 8, "a process of tests has two thousand addresses");
    format!("127.{}.{low}.{}", 8 * (high % 30) as usize + 8 + number / 250, number % 250 + 1)
}

/// Returns a key prefix that no other test of this process uses.
#[cfg(feature = "remote")]
pub(crate) fn new_prefix() -> String {
    static USED: AtomicUsize = AtomicUsize::new(1);
    format!("t{}", USED.fetch_add(1, Ordering::Relaxed))
}
