//! The repository itself: its structure, its manual, its generated files and its tests.

mod architecture;
mod dependencies;
mod generated;
pub(crate) mod manual;
mod quoting;
mod selection;
