//! The changes of a record besides the life of a lease.

use crate::model::{
    Clock, Forgotten, JobNote, LeaseId, LevelId, Mark, OwnerInfo, Pause, Record, RefusedRun, Schedule, Unlocked,
};

/// A change of a record. It is data, so that Redis can translate it, and a ring can route it.
#[derive(Clone, Debug)]
pub enum Edit {
    /// Unlocks exactly these leases, or ends these pauses; see [`Record::unlock`].
    Revoke {
        /// The leases or pauses.
        leases: Vec<LeaseId>,
        /// Whether a lease ends at once, although its command may still run.
        force: bool,
        /// The user.
        by: OwnerInfo,
    },
    /// Removes a waiter from the queue; see [`Record::remove_waiter`]. It has no effect if the waiter has got the key.
    RemoveWaiter {
        /// The lease that the waiter has requested.
        waiter: LeaseId,
        /// The user.
        by: OwnerInfo,
    },
    /// Keeps the key from being granted; see [`Record::pause`].
    Pause {
        /// The pause.
        pause: Pause,
        /// A level that holds the key, and gives it back.
        instead_of: Option<LevelId>,
    },
    /// Notes that a run did not get the key; see `Record::note_refusal`. A store may leave some of them out.
    NoteRefusal(RefusedRun),
    /// Stores the schedule of the key's job; see [`Record::set_schedule`].
    SetSchedule(Schedule),
    /// Applies a note about the key's job, as durably as a success.
    NoteJob(JobNote),
    /// Removes the past of the key; see [`Record::forget`]. It has no effect if the key is held.
    Forget(Forgotten),
}

/// The result of an [`Edit`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Edited {
    /// Whether [`Edit::RemoveWaiter`], [`Edit::NoteJob`] or [`Edit::Forget`] had an effect. The other edits do not tell.
    pub has_effect: bool,
    /// What [`Edit::Revoke`] has done.
    pub unlocked: Unlocked,
}

impl From<bool> for Edited {
    fn from(has_effect: bool) -> Self {
        Self { has_effect, ..Self::default() }
    }
}

impl From<Unlocked> for Edited {
    fn from(unlocked: Unlocked) -> Self {
        Self { unlocked, ..Self::default() }
    }
}

impl Edit {
    /// Returns the edit that begins or changes a pause.
    #[must_use]
    pub const fn pause(pause: Pause) -> Self {
        Self::Pause { pause, instead_of: None }
    }

    /// Returns the edit that ends these pauses on behalf of the user `by`.
    #[must_use]
    pub const fn resume(leases: Vec<LeaseId>, by: OwnerInfo) -> Self {
        Self::Revoke { leases, force: true, by }
    }

    /// Returns the edit that raises a mark of a job.
    #[must_use]
    pub const fn mark(mark: Mark) -> Self {
        Self::NoteJob(JobNote::Mark(mark))
    }

    /// Returns the level that makes the change.
    pub(in crate::store) const fn level(&self) -> Option<LevelId> {
        match self {
            // The pause takes part like a level, so that backends with liveness signals store its end.
            Self::Pause { pause, .. } => Some(pause.lease),
            Self::NoteJob(JobNote::Start { level, .. }) => Some(*level),
            _ => None,
        }
    }

    /// Returns the function that applies this edit. A store calls it again after it has lost a race.
    pub fn change(&self) -> impl FnMut(&mut Record, &dyn Clock) -> Edited {
        let mut is_first = true;
        move |record, clock| {
            match self {
                Self::Revoke { leases, force, by } => return record.unlock(clock, leases, *force, by).into(),
                Self::RemoveWaiter { waiter, by } => return record.remove_waiter(clock, *waiter, by).into(),
                Self::NoteJob(note) => return record.note_job(clock, note).into(),
                Self::Forget(state) => return record.forget(clock, *state).into(),
                Self::Pause { pause, instead_of } => record.pause(clock, pause, *instead_of),
                Self::SetSchedule(schedule) => record.set_schedule(schedule),
                // The change of a faster client is more important than this one. A directory calls again to create a record.
                Self::NoteRefusal(run) => {
                    if std::mem::take(&mut is_first) || record.fence.is_none() {
                        record.note_refusal(clock, run);
                    }
                }
            }
            Edited::default()
        }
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
