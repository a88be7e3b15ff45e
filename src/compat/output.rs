//! The functions of [`crate::output`] that take a released type.

use super::message_code::MessageCode;
use crate::output::{self, Level};

/// Prints a message on stderr, even with `-q`.
pub fn print_message(level: Level, code: MessageCode, message: &str) {
    output::print_always(level, code.successor(), message);
}
