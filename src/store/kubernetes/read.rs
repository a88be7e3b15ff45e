//! Reads records: one by its name, and many with few requests. A list has the Leases themselves.

use std::collections::{BTreeMap, BTreeSet};

use super::KubernetesBackend;
use super::api::{Connection, encoded};
use super::error::{RequestError, ServerError};
use super::lease::Lease;
use super::transact::participants;
use crate::codes::log_warn_if_new;
use crate::model::Key;
use crate::os::clock::BootInstant;
use crate::store::engine::{Backend as _, Read, Snapshot};
use crate::store::net::coarse_time::CoarseTime;
use crate::store::{Cx, Page};

/// The number of requests for single Leases that take as long as one page of a list.
const COST_OF_PAGE: usize = 8;

/// A page of the list, as the server has sent it.
struct Leases {
    items: Vec<(Key, Lease)>,
    time: CoarseTime,
    next: Option<String>,
}

impl KubernetesBackend {
    /// Reads the Lease with this name, and the server's time.
    pub(super) fn get(
        &self,
        connection: &mut Connection,
        name: &str,
        until: BootInstant,
    ) -> Result<(Lease, CoarseTime), RequestError> {
        let answer = self.api.send(connection, "get", &self.api.leases(&format!("/{name}")), &[], until)?;
        if answer.is_missing_lease() {
            return Ok((Lease::default(), answer.time()?));
        }
        let answer = answer.of_kind("Lease")?;
        let time = answer.time()?;
        let lease = Lease(answer.body);
        // An update without a version would have no condition.
        if lease.name() == Some(name) && lease.version().is_some() {
            Ok((lease, time))
        } else {
            Err(RequestError::Protocol)
        }
    }

    /// Reads a record that the caller will not change. That also works while the server takes no writes, and so no dry run.
    pub(super) fn look(&self, connection: &mut Connection, key: &Key, until: BootInstant) -> Read<Self> {
        let (lease, time) = self.get(connection, &self.api.address.lease_name(key), until)?;
        match self.check_doubtful_date(connection, time, &lease, until) {
            Ok(()) | Err(RequestError::Server(ServerError::Status { .. })) => self.snapshot(key, lease, time),
            Err(failure) => Err(failure),
        }
    }

    pub(super) fn snapshot(&self, key: &Key, lease: Lease, time: CoarseTime) -> Read<Self> {
        Ok(Some(self.client.clock.snapshot(key, lease.record(key)?, time, lease)))
    }

    /// Returns a page of the keys with their records.
    pub(super) fn list_records(
        &self,
        cx: Cx,
        connection: &mut Connection,
        from: Option<&str>,
    ) -> Result<Page, RequestError> {
        let Leases { items, time, next } = self.list_leases(cx, connection, from)?;
        let mut page = Page::new(Vec::new(), next);
        for (key, lease) in items {
            let read = self.snapshot(&key, lease, time);
            if from.is_some() && may_be_outdated(&read) {
                page.keys.push(key);
            } else {
                let record = read.map(|snapshot| snapshot?.into_record());
                page.records.push((key, record.map_err(|failure| self.error(failure))));
            }
        }
        Ok(page)
    }

    /// Reads the records of these keys. It looks for them in the list, until that has cost as much as a request for each.
    pub(super) fn read_named(
        &self,
        cx: Cx,
        connection: &mut Connection,
        keys: &[Key],
        until: BootInstant,
    ) -> Result<Vec<Read<Self>>, RequestError> {
        let max_pages = keys.len() / COST_OF_PAGE;
        if max_pages == 0 {
            return Ok(keys.iter().map(|key| self.look(connection, key, until)).collect());
        }
        let wanted: BTreeSet<&Key> = keys.iter().collect();
        let mut page = self.list_leases(cx, connection, None)?;
        let (mut leases, mut pages) = (BTreeMap::new(), 1);
        loop {
            leases.extend(page.items.drain(..).filter(|(key, _)| wanted.contains(key)));
            let Some(from) = page.next.as_deref().filter(|_| pages < max_pages) else { break };
            page = self.list_leases(cx, connection, Some(from))?;
            pages += 1;
        }
        let mut reads = Vec::with_capacity(keys.len());
        for key in keys {
            let lease = leases.get(key).cloned().or_else(|| page.next.is_none().then(Lease::default));
            let listed = lease.map(|lease| self.snapshot(key, lease, page.time));
            reads.push(match listed.filter(|read| pages == 1 || !may_be_outdated(read)) {
                Some(read) => read,
                None => match self.look(connection, key, cx.end()) {
                    Err(failure) if !matches!(failure, RequestError::Invalid(_)) => return Err(failure),
                    read => read,
                },
            });
        }
        Ok(reads)
    }

    fn list_leases(&self, cx: Cx, connection: &mut Connection, from: Option<&str>) -> Result<Leases, RequestError> {
        let mut request = |from: &str| {
            let path = format!("{}&limit=200&continue={}", self.api.selection(None), encoded(from));
            self.api.send(connection, "list", &path, &[], cx.end())
        };
        let mut answer = request(from.unwrap_or_default())?;
        // After some minutes, the server has dropped the state in which the list began. It offers to go on in the present one.
        if let (410, Some(present)) = (answer.code, answer.body["metadata"]["continue"].as_str()) {
            answer = request(present)?;
        }
        let mut answer = answer.of_kind("LeaseList")?;
        let time = answer.time()?;
        self.client.clock.note_coarse(time);
        let mut items = Vec::new();
        for lease in answer.body["items"].as_array_mut().map_or_default(std::mem::take).into_iter().map(Lease) {
            match lease.key(&self.api.address) {
                Some(key) => items.push((key, lease)),
                None => {
                    log_warn_if_new!(
                        ForeignEntry,
                        "the Lease '{}' belongs to no valid key",
                        lease.name().unwrap_or_default()
                    );
                }
            }
        }
        let next = answer.body["metadata"]["continue"].as_str().filter(|next| !next.is_empty());
        Ok(Leases { items, time, next: next.map(str::to_owned) })
    }
}

/// Returns whether a holder or a waiter seems to have expired. All pages show the Leases as they were at the time of the first
/// one, so it may have been renewed since.
fn may_be_outdated(read: &Read<KubernetesBackend>) -> bool {
    let Ok(Some(Snapshot { current, now, .. })) = read else { return false };
    participants(current) > 0 && participants(&current.clone().seen(now)) < participants(current)
}
