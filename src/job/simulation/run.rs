//! Takes the steps of `dlock run -n --schedule` on one record, and carries out each decision.

use std::mem;
use std::time::Duration;

use super::times::MINUTE;
use crate::job::{
    Calendar, Cause, Check, Clocks, Finding, Line, Memory, OnBusy, Rule, Source, Stage, Start, Timetable, Verdict,
};
use crate::model::{
    AcquireRequest, CommandExit, Decision, Fence, HostTime, JobNote, Key, LeaseId, Limits, Mode, Occurrence, OwnerInfo,
    Pause, Record, RefusedRun, SkipReason, Starts, Timestamp, WaitMode,
};

/// A store with the record of one job.
pub(crate) struct Store {
    pub(crate) record: Record,
    pub(crate) now: Timestamp,
    last_lease: u128,
}

/// What the last check of a run has found.
pub(crate) struct Outcome {
    /// The scheduled time. It is `None` if the clock of the host is far ahead.
    pub(crate) occurrence: Option<Occurrence>,
    pub(crate) finding: Option<Finding>,
    pub(crate) result: Ending,
}

/// How the steps of a run have ended.
#[derive(Clone, Copy)]
pub(crate) enum Ending {
    /// The attempt is recorded, and the run holds the key.
    Started {
        lease: LeaseId,
        fence: Fence,
        passes_over: Option<Timestamp>,
    },
    Done,
    /// The attempts of other runs allow no start.
    Exhausted,
    Late,
    /// The host has passed its turn.
    Passed,
    /// The run is skipped, and a later run may start.
    Deferred,
}

/// What a check tells its run to do.
pub(crate) enum Step {
    Acquire,
    Start(Box<Start>),
    Stop,
}

impl Store {
    pub(crate) fn new(now: Timestamp) -> Self {
        Self::of(Key::parse("job").expect("a key"), now)
    }

    pub(crate) fn of(key: Key, now: Timestamp) -> Self {
        Self { record: Record::new(key), now, last_lease: 0 }
    }

    /// Lets the time pass, so that leases expire.
    pub(crate) fn advance(&mut self, moment: Timestamp) {
        self.now = moment;
        let empty = Record::new(self.record.key.clone());
        self.record = mem::replace(&mut self.record, empty).seen(&moment);
    }

    /// Returns the clocks of a host that is this many microseconds `ahead`.
    pub(crate) const fn clocks(&self, ahead: i64) -> Clocks {
        Clocks { host: HostTime::showing(self.now.moved(ahead)), store: self.now, grain: Duration::ZERO }
    }

    pub(crate) fn new_lease(&mut self) -> LeaseId {
        self.last_lease += 1;
        LeaseId::new(self.last_lease.to_le_bytes())
    }

    pub(super) fn pause(&mut self, left: Duration) {
        let lease = self.new_lease();
        let pause = Pause { lease, since: self.now, pattern: "job".into(), left, info: OwnerInfo::default() };
        self.record.pause(&self.now, &pause, None);
    }

    /// Lets a run without a schedule hold the key. Returns `false` if the key is busy.
    pub(super) fn hold(&mut self, ttl: Duration) -> bool {
        let request = request(self.new_lease(), &OwnerInfo::default(), ttl);
        matches!(self.record.acquire(&self.now, &request), Decision::Granted { .. })
    }

    /// Returns the scheduled time and the number of the attempt that `--dry-run` announces, if it announces an attempt.
    pub(super) fn dry_run(&mut self, line: &Line, ahead: i64) -> Option<(Timestamp, u32)> {
        let request = request(self.new_lease(), &line.info, MINUTE);
        let gets_key = matches!(self.record.dry_run(&request), Decision::Granted { .. });
        let clocks = self.clocks(ahead);
        let check = Check {
            line,
            record: &self.record,
            clocks,
            stage: Stage::Early,
            is_first: true,
            memory: Memory::default(),
        };
        let decision = check.predict(gets_key);
        let Verdict::Start(start) = decision.verdict else { return None };
        Some((decision.occurrence?.time, start.starts.count))
    }

    /// Takes the steps of a run until its command starts. The lease of its attempt expires after `ttl`.
    ///
    /// The run of a loop has the finding of its `look`.
    pub(super) fn run(&mut self, line: &Line, ahead: i64, ttl: Duration, look: Option<Finding>) -> Outcome {
        let mut memory = Memory::default();
        let (step, early) = self.check(line, ahead, look, Stage::Early, &mut memory);
        if !matches!(step, Step::Acquire) {
            return early;
        }
        let lease = self.new_lease();
        let Decision::Granted { grant, .. } = self.record.acquire(&self.now, &request(lease, &line.info, ttl)) else {
            let (_, refused) = self.check(line, ahead, look, Stage::Refused, &mut memory);
            self.record.note_refusal(&self.now, &RefusedRun::new(SkipReason::Held.name(), &line.info, None));
            return refused;
        };
        let (step, holding) = self.check(line, ahead, look, Stage::Holding, &mut memory);
        let Step::Start(start) = step else {
            self.record.release(&self.now, lease, None);
            return holding;
        };
        let starts = Starts { fence: grant.fence, ..start.starts };
        assert!(self.record.note_job(&self.now, &JobNote::Start { level: lease, starts }));
        Outcome { result: Ending::Started { lease, fence: grant.fence, passes_over: start.passes_over }, ..holding }
    }

    /// Decides, and carries out the writes. The outcome holds if the run takes no further step.
    pub(crate) fn check(
        &mut self,
        line: &Line,
        ahead: i64,
        look: Option<Finding>,
        stage: Stage,
        memory: &mut Memory,
    ) -> (Step, Outcome) {
        let clocks = self.clocks(ahead);
        let is_first = stage == Stage::Early;
        let check = Check { line, record: &self.record, clocks, stage, is_first, memory: *memory };
        let decision = check.decide();
        *memory = decision.memory;
        let finding = Finding::of(check, &decision);
        if let finding @ Some(_) = finding.and_then(|own| own.behind(look?, clocks.host)) {
            return (Step::Stop, Outcome { occurrence: decision.occurrence, finding, result: Ending::Deferred });
        }
        let (step, result) = match decision.verdict {
            Verdict::Due => (Step::Acquire, Ending::Deferred),
            Verdict::Start(start) => (Step::Start(start), Ending::Deferred),
            Verdict::Skipped(Cause::Done { .. }) => (Step::Stop, Ending::Done),
            Verdict::Skipped(Cause::Exhausted { .. } | Cause::LaterAttempt) => (Step::Stop, Ending::Exhausted),
            Verdict::Skipped(Cause::Late(_)) => (Step::Stop, Ending::Late),
            Verdict::Skipped(_) | Verdict::WrongClock => (Step::Stop, Ending::Deferred),
        };
        let outcome = Outcome { occurrence: decision.occurrence, finding, result };
        let passed = finding.filter(|_| decision.writes.pass.is_some()).map(|finding| finding.passed(look, check));
        let marks: Vec<_> = decision.warnings.into_iter().filter_map(|warning| warning.once).collect();
        let writes = decision.writes;
        if let Some(schedule) = &writes.schedule {
            self.record.set_schedule(schedule);
        }
        let mut raise = |mark| self.record.note_job(&self.now, &JobNote::Mark(mark));
        for mark in marks.into_iter().chain(writes.late).chain(writes.ask) {
            raise(mark);
        }
        if writes.pass.is_some_and(raise) {
            return (Step::Stop, Outcome { finding: passed, result: Ending::Passed, ..outcome });
        }
        (step, outcome)
    }
}

/// Returns the line `dlock run -n --schedule` on a `host`.
pub(super) fn line(host: String, calendar: &Calendar, limits: Limits) -> Line {
    let info = OwnerInfo { host, is_scheduled: true, ..OwnerInfo::default() };
    Line {
        rule: Rule::Scheduled(Box::new(Timetable { calendar: calendar.clone(), limits })),
        info,
        on_busy: OnBusy::GiveUp,
        is_catch_up: false,
        is_watched: false,
        is_typed: false,
        max_run: None,
        retry_after: None,
        programs: None,
        emptied_file: None,
        source: Source::Run,
    }
}

/// Returns the end of a command that has run for this `occurrence`.
pub(crate) fn exit(code: i32, occurrence: Occurrence) -> CommandExit {
    CommandExit { exit: Some(code), once_per: true, scheduled: Some(occurrence.into()), ..CommandExit::default() }
}

pub(crate) fn request(lease: LeaseId, info: &OwnerInfo, ttl: Duration) -> AcquireRequest {
    AcquireRequest {
        lease,
        level: lease,
        mode: Mode::Exclusive,
        ttl: Some(ttl),
        wait_mode: WaitMode::None,
        if_fence: None,
        proposal: None,
        min_hold: Duration::ZERO,
        max_reentry: 0,
        attended: true,
        info: info.clone(),
    }
}
