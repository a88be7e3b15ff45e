//! What the backends for SQL databases share.

pub(super) mod crowd;
pub(super) mod rows;
pub(super) mod table;
pub(super) mod versions;
