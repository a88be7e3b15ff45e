//! The store in a directory.

pub(crate) mod directory;
pub(crate) mod users;
