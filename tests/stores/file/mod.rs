//! The store in a directory.

pub(crate) mod directory;
mod time_namespaces;
pub(crate) mod users;
