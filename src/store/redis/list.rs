//! Lists the keys and reads their records, from a single server or from all nodes of a cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use redis::{Value, cmd};

use super::RedisStore;
use super::address::Endpoint;
use super::cluster::Range;
use super::error::RequestError;
use super::fan_out::fan_out;
use super::reply::{self, Reply};
use super::request::Request;
use crate::model::{Key, Timestamp};
use crate::os::clock::BootInstant;
use crate::store::{Cx, ErrorKind, Inspected, Page, Scope, StoreError};

/// The maximum number of records in one request.
const RECORDS_PER_REQUEST: usize = 100;

/// The maximum number of indexes in one request.
const INDEXES_PER_REQUEST: usize = 4096;

/// How long after its last lease a key may still have waiters.
const WAITERS_MAY_REMAIN: Duration = Duration::from_secs(60);

impl RedisStore {
    /// Reads the records of keys.
    ///
    /// If a node of a cluster does not answer, only the records of that node are errors.
    pub(super) fn inspect_keys(&self, cx: Cx, keys: &[Key]) -> Result<Vec<Inspected>, StoreError> {
        self.check_role(cx)?;
        let mut inspected = Vec::with_capacity(keys.len());
        for batch in keys.chunks(RECORDS_PER_REQUEST) {
            inspected.extend(self.inspect_batch(cx, batch)?);
        }
        Ok(inspected)
    }

    fn inspect_batch(&self, cx: Cx, keys: &[Key]) -> Result<Vec<Inspected>, StoreError> {
        let requests: Vec<Request> = keys.iter().map(|key| self.script_request("EVALSHA", key, "look", &[])).collect();
        let mut inspected: Vec<Option<Inspected>> = keys.iter().map(|_| None).collect();
        for (indexes, answers) in self.router.ask_all(&requests, BootInstant::now().after(self.time_left(cx))) {
            match answers {
                Ok((replies, server)) => {
                    for (index, reply) in indexes.into_iter().zip(replies) {
                        inspected[index] = Some(self.read_answer(cx, &server, &keys[index], reply)?);
                    }
                }
                Err(failure) => {
                    let error = self.store_error(failure);
                    if self.router.cluster().is_none() {
                        return Err(error);
                    }
                    for index in indexes {
                        inspected[index] = Some(Err(error.clone()));
                    }
                }
            }
        }
        let all = inspected
            .into_iter()
            .zip(keys)
            .map(|(inspected, key)| inspected.map_or_else(|| of_one_key(self.inspect(cx, key)), Ok));
        all.collect()
    }

    fn read_answer(&self, cx: Cx, server: &Endpoint, key: &Key, reply: Value) -> Result<Inspected, StoreError> {
        // The server was restarted, or has never seen the script.
        if matches!(&reply, Value::ServerError(error) if error.code() == "NOSCRIPT") {
            return of_one_key(self.inspect(cx, key));
        }
        let record = Reply::read(reply).and_then(|reply| reply.record(key)).map(|record| self.current(record));
        of_one_key(record.map_err(|failure| self.store_error(failure.at_server(server))))
    }

    /// Returns the keys in the indexes of all slots.
    pub(super) fn list_keys(&self, scope: Scope) -> Result<Page, StoreError> {
        let until = BootInstant::now().after(self.timeout);
        let slots = self.router.slots(until).map_err(|failure| self.store_error(failure))?;
        let mut page = Page::only(scope);
        if self.router.cluster().is_none() {
            let clock = (scope == Scope::Live).then(|| self.slot_clock(0, until)).transpose();
            let since = clock.map_err(|failure| self.store_error(failure))?.map(|clock| self.live_since(clock));
            self.read_indexes(None, &self.indexes(&[0]), since, until, &mut page);
            page.unseen.pop().map_or(Ok(()), Err)?;
        }
        let mut by_owner: BTreeMap<&Endpoint, Vec<u16>> = BTreeMap::new();
        for Range { from, to, owner, .. } in &slots {
            by_owner.entry(owner).or_default().extend(*from..=*to);
        }
        let by_owner: Vec<_> = by_owner.into_iter().collect();
        let listings =
            fan_out(&by_owner, |(owner, slots)| self.list_slots(owner, slots, scope, until)).map_err(RequestError::Io);
        for part in listings.map_err(|failure| self.store_error(failure))? {
            page.merge(part);
        }
        page.keys.sort_unstable();
        page.keys.dedup();
        Ok(page)
    }

    /// Returns the keys in the slots that `owner` is expected to have.
    fn list_slots(&self, owner: &Endpoint, slots: &[u16], scope: Scope, until: BootInstant) -> Page {
        let mut page = Page::only(scope);
        let clock = (scope == Scope::Live)
            .then(|| self.server_clock(slots[0], owner, BootInstant::now().after(until.left() / 2)));
        // If another node has taken over, use its clock. Otherwise report the error of this node.
        let ask_successor = |failure: RequestError| match failure.is_unsent().then(|| self.slot_clock(slots[0], until))
        {
            Some(Ok(clock)) => Ok(clock),
            _ => Err(failure),
        };
        match clock.map(|clock| clock.or_else(ask_successor)).transpose() {
            Ok(clock) => {
                let since = clock.map(|clock| self.live_since(clock));
                for batch in self.indexes(slots).chunks(INDEXES_PER_REQUEST) {
                    self.read_indexes(Some(owner), batch, since, until, &mut page);
                }
            }
            Err(failure) => page.miss(self.store_error(failure)),
        }
        page
    }

    /// Returns the slots and names of both indexes of each slot.
    ///
    /// A server may have evicted the index of all keys. The other one lacks the free keys.
    fn indexes(&self, slots: &[u16]) -> Vec<(u16, String)> {
        slots.iter().flat_map(|slot| [(*slot, self.index_name(*slot)), (*slot, self.in_use_name(*slot))]).collect()
    }

    /// Returns the earliest end of a last lease with which a key may still be held or waited for, in microseconds.
    fn live_since(&self, now: Timestamp) -> u64 {
        self.store_clock(Some(now));
        now.micros().saturating_sub(u64::try_from(WAITERS_MAY_REMAIN.as_micros()).unwrap_or(u64::MAX))
    }

    fn read_indexes(
        &self,
        owner: Option<&Endpoint>,
        indexes: &[(u16, String)],
        since: Option<u64>,
        until: BootInstant,
        page: &mut Page,
    ) {
        let request = |(slot, index): &(u16, String)| {
            let command = match since {
                // Scores are the ends of leases, so keys that are held have one in the future.
                Some(since) => cmd("ZRANGEBYSCORE").arg(index).arg(since).arg("+inf").take(),
                None => cmd("ZRANGE").arg(index).arg(0).arg(-1).take(),
            };
            Request { slot: *slot, command, record_only: None }
        };
        let requests: Vec<Request> = indexes.iter().map(request).collect();
        let answered = match owner {
            Some(owner) => self.router.ask_all_at(owner, &requests, (0..requests.len()).collect(), until),
            None => self.router.ask_all(&requests, until),
        };
        for (_, answers) in answered {
            let found = answers.and_then(|(replies, server)| {
                let keys: Result<Vec<_>, _> = replies.into_iter().map(keys_in).collect();
                keys.map_err(|failure| failure.at_server(&server))
            });
            match found {
                Ok(keys) => page.keys.extend(keys.into_iter().flatten()),
                Err(failure) => page.miss(self.store_error(failure)),
            }
        }
    }
}

/// Tells a record that cannot be used, which must not hide the other keys, from a failure of the server.
fn of_one_key(read: Inspected) -> Result<Inspected, StoreError> {
    match read {
        Err(error) if error.kind() != ErrorKind::Unfit => Err(error),
        read => Ok(read),
    }
}

fn keys_in(index: Value) -> Result<Vec<Key>, RequestError> {
    match index {
        Value::Array(keys) => Ok(keys.iter().filter_map(|key| Key::parse(reply::text(key)?).ok()).collect()),
        Value::ServerError(error) => Err(RequestError::from(error)),
        _ => Err(RequestError::Protocol),
    }
}
