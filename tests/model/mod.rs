//! The rules of the lock, checked against references and with random operations.

mod holder;
pub(crate) mod lock_rules;
mod record;
mod sequences;
