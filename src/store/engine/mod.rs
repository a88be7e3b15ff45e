//! The loops that the backends for servers share.

pub(super) mod notify;
pub(super) mod overflow;
pub(super) mod precedence;
pub(super) mod row;
