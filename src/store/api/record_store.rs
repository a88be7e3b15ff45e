//! Makes a [`Store`] of any [`RecordBackend`], so that the same lock rules apply to all of them.

use std::os::fd::OwnedFd;
use std::time::Duration;

use super::listing::{Page, Reach};
use crate::model::{
    AcquireRequest, AcquireResult, Clock, CommandExit, Decision, Fence, FenceCheck, Forgotten, JobNote, Key, LeaseId,
    LevelId, OwnerInfo, Pause, Record, RefusedRun, Released, Renewed, Schedule, Timestamp, Unlocked, WAITER_TTL,
    WaitMode,
};
use crate::store::diagnosis::Diagnosis;
use crate::store::{
    Capabilities, Connections, Inspected, Listing, Observer, RecordBackend, Scope, SetupOutcome, Store, StoreError,
    StoreUrl, WaitFor, examination,
};

/// A store that applies the lock rules in the transactions of a backend.
#[derive(Debug)]
pub struct RecordStore<R>(R);

impl<R: RecordBackend> RecordStore<R> {
    /// Creates a store on top of a backend.
    pub const fn new(backend: R) -> Self {
        Self(backend)
    }

    /// Checks whether a command with this fence may use the resource `key`, which `level` holds; see [`Record::pass`].
    ///
    /// # Errors
    /// [`StoreError`]: it is unknown whether the fence was remembered.
    pub fn pass(&self, key: &Key, level: LevelId, fence: Fence) -> Result<FenceCheck, StoreError> {
        self.0.transact(key, Some(level), None, |record, _| record.pass(level, fence))
    }

    /// Returns the backend.
    pub const fn backend(&self) -> &R {
        &self.0
    }

    /// Returns the backend, like [`Self::backend`].
    pub const fn register(&self) -> &R {
        &self.0
    }

    /// Requests a key. `conclude` gets the result with the record that has given it.
    fn request<T>(
        &self,
        key: &Key,
        request: &AcquireRequest,
        within: Duration,
        conclude: impl Fn(&Record, AcquireResult) -> T,
    ) -> Result<T, StoreError> {
        let request = self.adapt(request);
        let acquire = |record: &mut Record, clock: &dyn Clock| {
            let result = record.acquire(clock, &request);
            conclude(record, result)
        };
        // A request that expects a fence never waits.
        if request.level != request.lease || request.if_fence.is_some() {
            self.0.transact(key, Some(request.level), Some(within), acquire)
        } else {
            self.0.transact_for_request(key, &request, within, acquire)
        }
    }

    /// Adapts a request to the backend.
    ///
    /// If the backend itself notices when a process dies, neither a place in the queue nor the lease of a `dlock run`
    /// expires. Otherwise both do.
    fn adapt(&self, request: &AcquireRequest) -> AcquireRequest {
        let mut request = request.clone();
        if self.0.capabilities().needs_heartbeat {
            if request.wait_mode == WaitMode::Attended {
                request.wait_mode = WaitMode::SignOfLife(WAITER_TTL);
            }
            return request;
        }
        request.ttl = request.ttl.filter(|_| !request.attended);
        if request.wait_mode != WaitMode::None {
            request.wait_mode = WaitMode::Attended;
        }
        request
    }
}

#[deny(clippy::missing_trait_methods)]
impl<R: RecordBackend> Store for RecordStore<R> {
    fn identity(&self) -> &str {
        self.0.identity()
    }

    fn describe(&self) -> String {
        self.0.describe()
    }

    fn use_credentials(&self, url: &StoreUrl) {
        self.0.use_credentials(url);
    }

    fn capabilities(&self) -> Capabilities {
        self.0.capabilities()
    }

    fn acquire(&self, key: &Key, request: &AcquireRequest, within: Duration) -> Result<AcquireResult, StoreError> {
        self.request(key, request, within, |_, result| result)
    }

    fn decide(&self, key: &Key, request: &AcquireRequest, within: Duration) -> Result<Decision, StoreError> {
        self.request(key, request, within, |record, result| record.explain(request, result))
    }

    fn connections(&self) -> &dyn Connections {
        self.0.connections()
    }

    fn has_spare_connections(&self) -> Result<bool, StoreError> {
        self.0.has_spare_connections()
    }

    fn renew(&self, key: &Key, level: LevelId, ttl: Duration, within: Duration) -> Result<Renewed, StoreError> {
        self.0.transact(key, Some(level), Some(within), |record, clock| record.renew(clock, level, ttl))
    }

    fn release(
        &self,
        key: &Key,
        level: LevelId,
        ending: Option<CommandExit>,
        within: Duration,
    ) -> Result<Released, StoreError> {
        self.0.prepare_release(level);
        self.0.transact(key, Some(level), Some(within), |record, clock| record.release(clock, level, ending.clone()))
    }

    fn revoke(&self, key: &Key, leases: &[LeaseId], force: bool, by: &OwnerInfo) -> Result<Unlocked, StoreError> {
        self.0.transact(key, None, None, |record, clock| record.unlock(clock, leases, force, by))
    }

    fn remove_waiter(&self, key: &Key, waiter: LeaseId, by: &OwnerInfo) -> Result<bool, StoreError> {
        self.0.transact(key, None, None, |record, clock| record.remove_waiter(clock, waiter, by))
    }

    fn pause(&self, key: &Key, pause: &Pause, instead_of: Option<LevelId>) -> Result<(), StoreError> {
        // The pause takes part like a level, so that backends with liveness signals store its end.
        self.0.transact(key, Some(pause.lease), None, |record, clock| record.pause(clock, pause, instead_of))
    }

    fn note_refusal(&self, key: &Key, run: &RefusedRun, within: Duration) -> Result<(), StoreError> {
        let interval = self.0.refusal_interval();
        let is_recent = |record: &Record, now: Timestamp| {
            record
                .refused_runs()
                .last()
                .is_some_and(|last| now.since(last.at) < interval && last.at.since(now) < interval)
        };
        // A read delays no other client.
        let is_needless = |record: Option<Record>| match record {
            Some(record) => is_recent(&record, self.0.now()),
            None => !run.is_at_further_key(),
        };
        if !interval.is_zero() && is_needless(self.0.read_head(key)?) {
            return Ok(());
        }
        let mut is_first = true;
        self.0.transact(key, None, Some(within), |record, clock| {
            // Another client was faster. Its change is more important than this one. A directory calls again to create a record.
            if std::mem::take(&mut is_first) || record.fence.is_none() {
                record.note_refusal(clock, run);
            }
        })
    }

    fn set_schedule(&self, key: &Key, schedule: &Schedule) -> Result<(), StoreError> {
        self.0.transact(key, None, None, |record, _| record.set_schedule(schedule))
    }

    fn note_job(&self, key: &Key, note: &JobNote, within: Duration) -> Result<bool, StoreError> {
        let level = match note {
            JobNote::Start { level, .. } => Some(*level),
            JobNote::Mark(_) | JobNote::Dismiss(_) => None,
        };
        self.0.transact(key, level, Some(within), |record, clock| record.note_job(clock, note))
    }

    fn forget(&self, key: &Key, state: Forgotten) -> Result<bool, StoreError> {
        self.0.transact(key, None, None, |record, clock| record.forget(clock, state))
    }

    fn check_deletion(&self, trial_timeout: Option<Duration>) -> Result<Duration, StoreError> {
        self.0.check_deletion(trial_timeout)
    }

    fn delete_if(&self, key: &Key, is_unused: &dyn Fn(&Record) -> bool) -> Result<bool, StoreError> {
        self.0.delete_if(key, is_unused)
    }

    fn inspect_head(&self, key: &Key) -> Result<Option<Record>, StoreError> {
        self.0.read_head(key)
    }

    fn inspect(&self, key: &Key) -> Result<Option<Record>, StoreError> {
        self.0.read(key)
    }

    fn inspect_pauses(&self, _: &Key) -> Result<Option<Record>, StoreError> {
        self.0.read(&Key::pauses())
    }

    fn inspect_all_pauses(&self) -> Result<Vec<Record>, StoreError> {
        Ok(self.0.read(&Key::pauses())?.into_iter().collect())
    }

    fn inspect_copies(&self, key: &Key, _: Option<&Key>) -> Result<Vec<Option<Record>>, StoreError> {
        Ok(vec![self.0.read_head(key)?])
    }

    fn inspect_all(&self, keys: &[Key]) -> Result<Vec<Inspected>, StoreError> {
        self.0.read_all(keys)
    }

    fn now(&self) -> Timestamp {
        self.0.now()
    }

    fn ask_clock(&self) -> Result<Timestamp, StoreError> {
        self.0.ask_clock()
    }

    fn clock_grain(&self) -> Duration {
        self.0.clock_grain()
    }

    fn examine(&self, silence: Duration) -> Result<examination::Diagnosis, StoreError> {
        self.run_doctor(silence).map(examination::Diagnosis::of)
    }

    fn run_doctor(&self, silence: Duration) -> Result<Diagnosis, StoreError> {
        self.0.run_doctor(silence)
    }

    fn set_up(&self, _: &dyn Fn() -> bool) -> Result<SetupOutcome, StoreError> {
        self.0.set_up()
    }

    fn set_up_script(&self) -> Option<String> {
        self.0.set_up_script()
    }

    fn missing_setup(&self) -> Result<Option<String>, StoreError> {
        self.0.missing_setup()
    }

    fn list(&self, scope: Scope) -> Result<Listing, StoreError> {
        Ok(Listing { keys: self.0.keys(scope)?, unseen: Vec::new() })
    }

    fn list_page(&self, reach: Reach, from: Option<&str>) -> Result<Page, StoreError> {
        self.0.list_page(reach, from)
    }

    fn observe(&self, key: Option<&Key>) -> Result<Box<dyn Observer>, StoreError> {
        self.0.observe(key)
    }

    fn await_change(&self, key: &Key, watch: &WaitFor, timeout: Option<Duration>) -> Result<(), StoreError> {
        self.0.await_change(key, watch, timeout)
    }

    fn close(&self) {
        self.0.close();
    }

    fn sign_of_life(&self, level: LevelId) -> Result<Option<OwnedFd>, StoreError> {
        self.0.sign_of_life(level)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use crate::damaged_input::check;
    use crate::model::{
        AcquireRequest, Clock, Key, LeaseId, Mode, OwnerInfo, Record, Role, Ticket, Timestamp, WaitMode,
    };

    /// A clock that stands still. All owners are alive.
    struct Still;

    impl Clock for Still {
        fn now(&self) -> Timestamp {
            Timestamp::from_micros(1_700_000_000_000_000)
        }

        fn attends(&self, _: Ticket, _: Role) -> bool {
            true
        }
    }

    #[test]
    fn a_number_of_a_newer_version_keeps_its_value() {
        let key = Key::parse("k").expect("a key");
        let text = String::from_utf8(Record::new(key.clone()).encode()).expect("JSON");
        let text = text.replacen('{', r#"{"newer":17000000240000400004000040000400004000000,"#, 1);
        let record = Record::decode(&key, text.as_bytes()).expect("a record");
        assert_eq!(Record::decode(&key, &record.encode()), Ok(record));
    }

    #[test]
    fn a_damaged_record_is_refused_or_can_be_used() {
        let key = Key::parse("k").expect("a key");
        let request = |number: u8| AcquireRequest {
            lease: LeaseId::new([number; 16]),
            level: LeaseId::new([number; 16]),
            mode: Mode::Exclusive,
            ttl: Some(Duration::from_secs(30)),
            wait_mode: WaitMode::SignOfLife(Duration::from_secs(24)),
            if_fence: None,
            proposal: None,
            min_hold: Duration::ZERO,
            max_reentry: 0,
            attended: false,
            info: OwnerInfo::default(),
        };
        let mut record = Record::new(key.clone());
        (1..=3).for_each(|number| drop(record.acquire(&Still, &request(number))));
        record.release(&Still, LeaseId::new([1; 16]), None);
        check(&[&record.encode()], |input| {
            let Ok(mut found) = Record::decode(&key, input) else { return };
            assert_eq!(Record::decode(&key, &found.encode()).expect("its own text"), found);
            found.acquire(&Still, &request(9));
            found.release(&Still, LeaseId::new([2; 16]), None);
            Record::decode(&key, &found.encode()).expect("a record that was changed");
        });
    }
}
