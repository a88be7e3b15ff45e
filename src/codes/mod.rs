//! The codes by which scripts and alerts know the messages and the findings of dlock.

mod finding_id;
mod message_code;
mod stable_ids;

pub(crate) use self::finding_id::FindingId;
pub(crate) use self::message_code::{
    MessageCode, log_error, log_info, log_warn, log_warn_if_new, log_warn_once, warn_even_if_quiet,
};
pub(crate) use self::stable_ids::StableIds;
