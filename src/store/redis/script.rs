//! The text of the lock script, and its digest.

/// The script with the operations of `src/model/lock.rs`.
pub(super) const LOCK_SCRIPT: &str = include_str!("lock.lua");

/// The SHA-1 of [`LOCK_SCRIPT`], by which servers know the script.
///
/// Computing it would take a tenth of the time of a run. A test checks this value instead.
pub(super) const LOCK_SCRIPT_SHA1: &str = "deb8e23374d3f2afd7aceaf80d7b9cfb9f543292";

#[cfg(test)]
mod tests {
    use super::{LOCK_SCRIPT, LOCK_SCRIPT_SHA1};

    #[test]
    fn the_constant_is_the_sha1_of_the_lock_script() {
        assert_eq!(redis::Script::new(LOCK_SCRIPT).get_hash(), LOCK_SCRIPT_SHA1);
    }
}
