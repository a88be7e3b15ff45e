//! Calls to a store with the results that the model gives, so that tests can compare both.

use std::time::Duration;

use dlock::model::{
    AcquireRequest, Decision, Forgotten, JobNote, Key, LeaseId, LevelId, OwnerInfo, Pause, Renewed, Schedule, Unlocked,
};
use dlock::store::{Cx, Edit, Inspected, Query, Store, StoreError};

pub(crate) trait Calls: Store {
    fn request(&self, key: &Key, request: &AcquireRequest, within: Duration) -> Result<Decision, StoreError> {
        self.acquire(Cx::within(within), key, request)
    }

    fn extend(&self, key: &Key, level: LevelId, ttl: Duration, within: Duration) -> Result<Renewed, StoreError> {
        Ok(self.renew(Cx::within(within), key, level, ttl)?.result)
    }

    fn revoke(&self, key: &Key, leases: &[LeaseId], force: bool, by: &OwnerInfo) -> Result<Unlocked, StoreError> {
        Ok(self.edit(Cx::default(), key, &Edit::Revoke { leases: leases.into(), force, by: by.clone() })?.unlocked)
    }

    fn remove_waiter(&self, key: &Key, waiter: LeaseId, by: &OwnerInfo) -> Result<bool, StoreError> {
        Ok(self.edit(Cx::default(), key, &Edit::RemoveWaiter { waiter, by: by.clone() })?.has_effect)
    }

    fn pause(&self, key: &Key, pause: &Pause, instead_of: Option<LevelId>) -> Result<(), StoreError> {
        self.edit(Cx::default(), key, &Edit::Pause { pause: pause.clone(), instead_of }).map(drop)
    }

    fn set_schedule(&self, key: &Key, schedule: &Schedule) -> Result<(), StoreError> {
        self.edit(Cx::default(), key, &Edit::SetSchedule(schedule.clone())).map(drop)
    }

    fn note_job(&self, key: &Key, note: &JobNote, within: Duration) -> Result<bool, StoreError> {
        Ok(self.edit(Cx::within(within), key, &Edit::NoteJob(note.clone()))?.has_effect)
    }

    fn forget(&self, key: &Key, state: Forgotten) -> Result<bool, StoreError> {
        Ok(self.edit(Cx::default(), key, &Edit::Forget(state))?.has_effect)
    }

    fn record(&self, key: &Key) -> Inspected {
        self.read(Cx::default(), Query::Record(key))?.remove(0)
    }
}

impl<S: Store + ?Sized> Calls for S {}
