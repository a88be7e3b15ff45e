//! Lists the keys by the subjects of the bucket.
//!
//! The server sorts them, and returns up to 100,000 from an offset on. A deletion moves all later subjects forward. So a page
//! has to begin with a subject that the last one had, or else some may be missing between the two.

use serde_json::json;

use super::error::RequestError;
use super::wire::connection::{Connection, plain};
use super::{NatsBackend, address, schema};
use crate::codes::log_warn_if_new;
use crate::store::{Cx, Page};

/// The number of subjects by which a page overlaps the last one.
const OVERLAP: usize = 1000;

impl NatsBackend {
    /// Returns a page of the keys. `from` has the offset at which the last page has ended, and its last subject.
    pub(super) fn list_subjects(
        &self,
        cx: Cx,
        connection: &mut Connection,
        from: Option<&str>,
    ) -> Result<Page, RequestError> {
        let (end, last) = from.and_then(|from| from.split_once(' ')).unwrap_or_default();
        let mut offset: usize = end.parse().unwrap_or_default();
        let (bucket, prefix) = (&self.address.bucket, self.address.bucket.records());
        let info = loop {
            offset = offset.saturating_sub(OVERLAP);
            let request = json!({ "subjects_filter": format!("{prefix}>"), "offset": offset }).to_string();
            let request = plain(bucket.stream_api("INFO"), request);
            let reply = &connection.request(&[request], self.end_of_read(cx.end()))?[0];
            let info = schema::parse_info(reply, &self.address)?.unwrap_or_default();
            if offset == 0 || info.state.subjects.keys().next().is_some_and(|first| first.as_str() <= last) {
                break info;
            }
        };
        let subjects = info.state.subjects;
        let end = offset + subjects.len();
        let next = subjects.keys().next_back().filter(|_| end < info.total).map(|last| format!("{end} {last}"));
        let mut keys = Vec::new();
        for subject in subjects.into_keys().filter(|subject| subject.as_str() > last) {
            match subject.strip_prefix(&prefix).and_then(address::decode) {
                Some(key) => keys.push(key),
                None => log_warn_if_new!(ForeignEntry, "'{subject}' in bucket '{}' is not a valid key", bucket.name),
            }
        }
        Ok(Page::new(keys, next))
    }
}
