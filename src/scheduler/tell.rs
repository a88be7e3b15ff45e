//! Logs the work of the loop and of its children.

use crate::codes::MessageCode;
use crate::output::{self, Level};

/// Prints a message, unless the user gave `-q`.
pub(super) fn tell(code: MessageCode, message: &str) {
    if log::log_enabled!(Level::Warn) {
        output::print_always(Level::Info, code, message);
    }
}
