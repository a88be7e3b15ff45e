//! What the backends for SQL databases share.

pub(super) mod table;
