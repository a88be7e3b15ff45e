//! A command with what is needed to find its server.

use redis::Cmd;

/// A command for a key in a slot.
///
/// While a slot moves to another node, a command must not use several names. Then `record_only` is sent instead, if
/// there is one.
pub(super) struct Request {
    pub(super) slot: u16,
    pub(super) command: Cmd,
    pub(super) record_only: Option<Cmd>,
}
