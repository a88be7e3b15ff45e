//! The one place that knows all kinds of stores: it parses their URLs and opens them.

pub(super) mod fresh_credentials;
pub(super) mod open;
pub(super) mod url;
