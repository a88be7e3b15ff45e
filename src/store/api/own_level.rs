//! The level on whose behalf a thread sends its requests.
//!
//! Such requests may go to a later host of an SQL store that has this level. A request for a key must not do that.

use std::cell::RefCell;

use crate::model::{Key, LevelId};

thread_local! {
    static LEVEL: RefCell<Option<(Key, LevelId)>> = const { RefCell::new(None) };
}

/// Names the level of this thread until it is dropped.
#[must_use]
pub(crate) struct OwnLevel {
    outer: Option<(Key, LevelId)>,
}

impl OwnLevel {
    pub(crate) fn set(key: &Key, level: LevelId) -> Self {
        Self { outer: LEVEL.replace(Some((key.clone(), level))) }
    }

    #[cfg(feature = "remote")]
    pub(in crate::store) fn get() -> Option<(Key, LevelId)> {
        LEVEL.with_borrow(Clone::clone)
    }
}

impl Drop for OwnLevel {
    fn drop(&mut self) {
        LEVEL.set(self.outer.take());
    }
}
