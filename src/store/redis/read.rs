//! Reads records, lists of keys and the clock, from a single server or from all nodes of a cluster.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use redis::{Value, cmd};

use super::address::Endpoint;
use super::cluster::{Range, RoutedCommand};
use super::error::RequestError;
use super::fan_out::fan_out;
use super::pool::RequestOptions;
use super::record::StoredRecord;
use super::reply::{self, Reply, lacks_script};
use super::{RedisStore, sentinel};
use crate::model::{Key, Record, Timestamp};
use crate::os::clock::BootInstant;
use crate::store::{Cx, ErrorKind, Inspected, Page, Scope, StoreError};

/// The maximum number of records in one request.
const RECORDS_PER_REQUEST: usize = 100;

/// The maximum number of indexes in one request.
const INDEXES_PER_REQUEST: usize = 4096;

/// How long after its last lease a key may still have waiters.
const WAITERS_MAY_REMAIN: Duration = Duration::from_secs(60);

impl RedisStore {
    /// Lets the reads of this store fail on a replica, which may lag behind. Sentinels and clusters lead to a master anyway.
    pub(in crate::store) fn for_reading(self) -> Self {
        Self { must_ask_role: AtomicBool::new(!self.router.has_failover()), ..self }
    }

    /// Fails if the server says that it is a replica. Each user may send `HELLO`, but a proxy may not know it.
    pub(super) fn check_role(&self, cx: Cx) -> Result<(), StoreError> {
        if !self.must_ask_role.load(Ordering::Relaxed) {
            return Ok(());
        }
        let hello = RoutedCommand::new(0, redis::cmd("HELLO"));
        match self.router.ask(&hello, self.options(cx)) {
            Ok((reply, server)) if sentinel::field(&reply, "role") == Some("replica") => {
                self.router.pool.distrust(cx, &server);
                let message = format!("{}: it is a replica, which may not know all locks", self.info.name);
                return Err(StoreError::new(ErrorKind::Unreachable, message).before_anything());
            }
            Err(failure) if failure.is_timeout() || failure.is_unsent() => return Err(self.store_error(failure)),
            _ => self.must_ask_role.store(false, Ordering::Relaxed),
        }
        Ok(())
    }

    /// Reads the record of a key.
    pub(super) fn inspect(&self, cx: Cx, key: &Key) -> Inspected {
        self.check_role(cx)?;
        let reply = self.run_script(cx, key, "look", &[]);
        let record = reply.and_then(|reply| reply.read(|reply| reply.record(key)));
        Ok(self.current(record.map_err(|failure| self.store_error(failure))?))
    }

    /// Returns a record as an operation would find it now, without expired leases.
    pub(super) fn current(&self, record: Option<StoredRecord>) -> Option<Record> {
        self.store_clock(record.as_ref().map(|stored| stored.now));
        record.map(|StoredRecord { record, now }| record.seen(&now))
    }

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
        let requests: Vec<RoutedCommand> =
            keys.iter().map(|key| self.script_request("EVALSHA", key, "look", &[])).collect();
        let mut inspected: Vec<Option<Inspected>> = keys.iter().map(|_| None).collect();
        for (indexes, answers) in self.router.ask_all(&requests, self.options(cx)) {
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
        if lacks_script(&reply) {
            return of_one_key(self.inspect(cx, key));
        }
        let record = Reply::read(reply).and_then(|reply| reply.record(key)).map(|record| self.current(record));
        of_one_key(record.map_err(|failure| self.store_error(failure.at_server(server))))
    }

    /// Returns the keys that have the same pauses as this one. It is the first of them.
    ///
    /// A cluster keeps its id on each master, so that a key depends on its own master alone, which may have lost its data.
    /// Slots move between masters. So the id has copies in many slots, of which each master has some.
    pub(super) fn with_copies(&self, key: &Key) -> Vec<Key> {
        let mut keys = vec![key.clone()];
        if self.router.cluster().is_some() {
            keys.extend(key.copies_in_cluster());
        }
        keys
    }

    /// Reads one copy from the master that has the key `beside`, or else from each master that answers.
    pub(super) fn read_copies(&self, cx: Cx, key: &Key, beside: Option<&Key>) -> Result<Vec<Inspected>, StoreError> {
        let own = beside.map(|beside| self.master_of(cx, beside)).transpose()?;
        if own.is_none() {
            // Without this, each copy would wait for a cluster that does not answer.
            self.master_of(cx, key)?;
        }
        let mut by_master = BTreeMap::new();
        for copy in self.with_copies(key) {
            // The master of a slot may be unknown.
            if let Ok(master) = self.master_of(cx, &copy) {
                by_master.entry(master).or_insert(copy);
            }
        }
        if let Some(own) = own {
            return Ok(vec![Ok(self.inspect(cx, by_master.get(&own).unwrap_or(key))?)]);
        }
        let copies = of_nodes_that_answer(self.inspect_keys(cx, &by_master.into_values().collect::<Vec<_>>())?)?;
        if copies.is_empty() { Ok(vec![Ok(self.inspect(cx, key)?)]) } else { Ok(copies) }
    }

    fn master_of(&self, cx: Cx, key: &Key) -> Result<Endpoint, StoreError> {
        self.router.server_of(self.slot(key), self.deadline(cx)).map_err(|failure| self.store_error(failure))
    }

    /// Reads the clock of the server that has a slot.
    fn slot_clock(&self, slot: u16, until: BootInstant) -> Result<Timestamp, RequestError> {
        let server = self.router.server_of(slot, until)?;
        self.server_clock(slot, &server, until)
    }

    /// Reads the clock of `server`, which is expected to have the slot.
    fn server_clock(&self, slot: u16, server: &Endpoint, until: BootInstant) -> Result<Timestamp, RequestError> {
        let reply = self.router.ask_many_at(server, &[cmd("TIME")], RequestOptions::until(until));
        if reply.is_err() {
            self.router.update_route(Cx::default(), slot, server, None);
        }
        match &reply?.0[..] {
            [Value::ServerError(error)] => Err(RequestError::from(error.clone()).at_server(server)),
            [reply] => reply::clock(reply).ok_or(RequestError::Protocol.at_server(server)),
            _ => Err(RequestError::Protocol.at_server(server)),
        }
    }

    /// Reads the clock of the store.
    ///
    /// In a cluster that is the clock of the first master that answers, not of any node.
    pub(super) fn read_clock(&self, until: BootInstant) -> Result<Timestamp, RequestError> {
        if let Some(map) = self.router.cluster() {
            if map.first_master().is_none() {
                // Ignore errors: the user may not be allowed to read the slots. Then any node will do.
                let _ = self.router.slots(BootInstant::now().after(until.left() / 2));
            }
            while let Some(master) = map.first_master() {
                match self.server_clock(0, &master, BootInstant::now().after(until.left() / 2)) {
                    Err(failure) if !until.left().is_zero() && !failure.is_refused_command() => {}
                    reply => return reply,
                }
            }
        }
        self.slot_clock(0, until)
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
            RoutedCommand::new(*slot, command)
        };
        let requests: Vec<RoutedCommand> = indexes.iter().map(request).collect();
        let answered = match owner {
            Some(owner) => {
                self.router.ask_all_at(owner, &requests, (0..requests.len()).collect(), RequestOptions::until(until))
            }
            None => self.router.ask_all(&requests, RequestOptions::until(until)),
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

/// Returns the copies of a record from the nodes that answer. Fails if none does, or if one has a lasting error.
pub(super) fn of_nodes_that_answer(mut copies: Vec<Inspected>) -> Result<Vec<Inspected>, StoreError> {
    if copies.iter().any(Result::is_ok) {
        copies.retain(|copy| !copy.as_ref().is_err_and(StoreError::is_temporary));
    }
    copies.into_iter().map(|copy| copy.map(Ok)).collect()
}

/// Tells a record that cannot be used, which must not hide the other keys, from a failure of the server.
fn of_one_key(read: Inspected) -> Result<Inspected, StoreError> {
    match read {
        Err(error) if error.kind != ErrorKind::Unfit => Err(error),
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
