//! The simulated process of a job: it takes the steps of a run, and keeps the lease while its command runs.

use std::time::Duration;

use super::scenario::SECOND;
use super::world::{Attempt, Child, skew};
use crate::job::simulation::run::{Step, Store, exit, request};
use crate::job::{Finding, Line, Memory, OnBusy, Stage, Start};
use crate::model::{
    AcquireRequest, CommandExit, Decision, Fence, JobNote, Key, LeaseId, Mode, OwnerInfo, Released, Renewed, RunsOn,
    Starts, WAITER_TTL, WaitMode,
};
use crate::scheduler::fault::Fault;
use crate::scheduler::job_process::{AttemptResult, News};
use crate::scheduler::jobs::Job;
use crate::scheduler::machine::Event;
use crate::scheduler::moment::Moment;

const TTL: Duration = Duration::from_secs(60);
const HEARTBEAT: Duration = Duration::from_secs(8);

/// How long a run with `--replace` waits.
const WAIT: Duration = Duration::from_secs(45);

/// The exit code after the loss of a lease.
const LOST: i32 = 76;

struct Run<'a> {
    child: &'a Child<'a>,
    index: usize,
    job: &'a Job,
    line: Line,
    look: Finding,
    start_by: Moment,
    memory: Memory,
    finding: Option<Finding>,
    lease: LeaseId,
}

impl<'a> Child<'a> {
    pub(super) async fn run(&'a self, index: usize, look: Finding, start_by: Moment) {
        let job = &self.jobs.all[index];
        let on_busy = if job.options.replaces { OnBusy::Replace } else { OnBusy::GiveUp };
        let mut line = Line { on_busy, ..job.line.clone() };
        line.info.is_scheduled = true;
        let lease = self.world.at(&job.key, Store::new_lease);
        let mut run =
            Run { child: self, index, job, line, look, start_by, memory: Memory::default(), finding: None, lease };
        let (attempt, fault) = match run.perform().await {
            Ok(attempt) => (attempt, None),
            Err(fault) => (None, Some(fault)),
        };
        self.step().await;
        run.tell(News::Ended { finding: run.finding, attempt, fault });
    }
}

impl Run<'_> {
    fn tell(&self, news: News) {
        self.child.send(Event::Run(self.child.id, news));
    }

    fn may_start(&self) -> bool {
        !self.child.channel.is_halted.get() && !self.child.world.moment(self.child.host).has_reached(self.start_by)
    }

    async fn check(&mut self, stage: Stage) -> Result<Step, Fault> {
        let Self { child, job, line, look, memory, .. } = self;
        let (step, outcome) =
            child.edit(&job.key, |store| store.check(line, skew(child.host), Some(*look), stage, memory)).await?;
        self.finding = outcome.finding;
        Ok(step)
    }

    async fn release(&self, key: &Key, lease: LeaseId, exit: Option<CommandExit>) -> bool {
        let released = self.child.edit(key, |store| store.record.release(&store.now, lease, exit)).await;
        released.is_ok_and(|released| released != Released::NotYours)
    }

    /// Returns the result of the command, if that has started.
    async fn perform(&mut self) -> Result<Option<AttemptResult>, Fault> {
        if !matches!(self.check(Stage::Early).await?, Step::Acquire) {
            return Ok(None);
        }
        let Some(fence) = self.acquire().await? else {
            self.check(Stage::Refused).await?;
            return Ok(None);
        };
        if let Step::Start(start) = self.check(Stage::Holding).await? {
            self.child.channel.is_starting.set(true);
            self.tell(News::Starting);
            if self.may_start() && self.note_starts(&start, fence, 0).await? {
                if self.may_start() {
                    return Ok(Some(self.supervise(fence).await));
                }
                self.note_starts(&start, fence, 1).await?;
            }
        }
        self.release(&self.job.key, self.lease, None).await;
        Ok(None)
    }

    async fn acquire(&self) -> Result<Option<Fence>, Fault> {
        let mut request = request(self.lease, &self.line.info, TTL);
        if self.job.options.replaces {
            request.wait_mode = WaitMode::SignOfLife(WAITER_TTL);
            let terms = &mut request.info.terms;
            (terms.replace, terms.first, terms.replaces_own_job) = (true, true, true);
            terms.spares_since = self.finding.map(|finding| finding.occurrence.time);
        }
        let deadline = self.child.now().after(WAIT);
        loop {
            match self.child.edit(&self.job.key, |store| store.record.acquire(&store.now, &request)).await? {
                Decision::Granted { grant, .. } => return Ok(Some(grant.fence)),
                Decision::Queued { .. } if self.child.now() < deadline && self.may_start() => {
                    self.child.sleep(SECOND).await;
                }
                Decision::Queued { .. } => {
                    self.release(&self.job.key, self.lease, None).await;
                    return Ok(None);
                }
                _ => return Ok(None),
            }
        }
    }

    /// Records the attempt, or takes it back if `less` is 1. Returns whether the run still has the key.
    async fn note_starts(&self, start: &Start, fence: Fence, less: u32) -> Result<bool, Fault> {
        let starts = Starts { fence, count: start.starts.count - less, ..start.starts.clone() };
        let note = JobNote::Start { level: self.lease, starts };
        self.child.edit(&self.job.key, |store| store.record.note_job(&store.now, &note)).await
    }

    /// Runs the command, and releases its lease.
    async fn supervise(&mut self, fence: Fence) -> AttemptResult {
        let Self { child, job, .. } = *self;
        let world = child.world;
        let finding = self.finding.expect("the clock is right").started(fence);
        let occurrence = finding.occurrence;
        self.tell(News::Started(finding, fence));
        let (end, succeeds) =
            world.scenario.jobs[self.index].draw(occurrence.next, child.now(), &mut world.dice.borrow_mut());
        let attempt = Attempt {
            key: job.key.clone(),
            time: occurrence.time,
            began: child.now(),
            ended: child.now().after(TTL),
            is_success: false,
            has_run_on: false,
        };
        let number = world.log.borrow().attempts.len();
        world.log.borrow_mut().attempts.push(attempt);
        let update = |change: &dyn Fn(&mut Attempt)| change(&mut world.log.borrow_mut().attempts[number]);

        let (mut key, mut lease) = (job.key.clone(), self.lease);
        let mut release_at = job.overlaps().then(|| occurrence.half_way().max(child.now().after(SECOND * 5)));
        let mut code = i32::from(!succeeds);
        while child.now() < end && code != LOST {
            child.sleep(end.since(child.now()).min(HEARTBEAT)).await;
            if child.now() < end
                && release_at.take_if(|at| *at <= child.now()).is_some()
                && let Some(side) = self
                    .run_on(RunsOn { job: key.clone(), attempt: fence, occurrence, unknown: serde_json::Map::new() })
                    .await
            {
                (key, lease) = (Key::of_side_leases(&key), side);
                update(&|attempt| attempt.has_run_on = true);
            }
            match child.edit(&key, |store| store.record.renew(&store.now, lease, TTL)).await {
                Ok(Renewed::Until(until)) => update(&|attempt| attempt.ended = until.expect("the lease has a ttl")),
                Ok(Renewed::Revoked) => {
                    world.note("replaced run");
                    code = LOST;
                }
                Ok(Renewed::NotYours) => code = LOST,
                Err(_) => {}
            }
        }
        let record = |store: &mut Store| {
            let is_recorded =
                store.record.release(&store.now, lease, Some(exit(code, occurrence))) != Released::NotYours;
            if is_recorded {
                update(&|attempt| (attempt.ended, attempt.is_success) = (store.now, code == 0));
            }
            is_recorded && code == 0
        };
        if child.edit(&key, record).await.unwrap_or_default() {
            self.finding = Some(finding);
            return AttemptResult::Succeeded;
        }
        self.finding = Some(finding.failed(world.moment(child.host).wall));
        AttemptResult::Failed(String::new())
    }

    /// Takes a side lease, and releases the key of the job. Returns that lease if both have succeeded.
    async fn run_on(&self, run: RunsOn) -> Option<LeaseId> {
        let ending = CommandExit { has_run_on: true, ..exit(0, run.occurrence) };
        let side = Key::of_side_leases(&run.job);
        let info = OwnerInfo { is_scheduled: false, runs_on: Some(Box::new(run)), ..self.line.info.clone() };
        let acquire = |store: &mut Store| {
            let request = AcquireRequest { mode: Mode::Shared, ..request(store.new_lease(), &info, TTL) };
            store.record.acquire(&store.now, &request);
            request.lease
        };
        let lease = self.child.edit(&side, acquire).await.ok()?;
        if !self.release(&self.job.key, self.lease, Some(ending)).await {
            return None;
        }
        self.child.world.note("command that runs on");
        self.tell(News::RanOn(AttemptResult::Succeeded));
        Some(lease)
    }
}
