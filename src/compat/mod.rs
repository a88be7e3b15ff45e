//! The released Rust items that dlock itself no longer uses. They keep the programs of users compiling.
//!
//! Each module re-exports its items under their old paths. Nothing else may depend on this one.

pub(crate) mod aliases;
pub(crate) mod cli;
pub(crate) mod config;
mod connections;
pub mod message_code;
pub(crate) mod output;
pub(crate) mod settings;
