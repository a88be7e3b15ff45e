//! The function from events to actions.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::rc::Rc;
use std::time::Duration;

use nix::sys::signal::Signal;

use super::alarms::Alarms;
use super::ending::{Business, Ending};
use super::outages::Outages;
use super::pace::Pace;
use super::probes::{self, Login, Probes, Read};
use super::progress::{self, Allowed, JobProgress, JobTable};
use super::protocol::{Action, ChildId, Effects, End, Event, Task};
use super::reports::{Condition, Reports};
use super::runs::{Phase, Run, Runs};
use super::stage::{Duty, Stage, Trigger};
use crate::codes::MessageCode;
use crate::exit::Code;
use crate::job::{Agenda, Finding, Zone};
use crate::model::{Fence, Key};
use crate::os::clock::BootInstant;
use crate::output::Level;
use crate::scheduler::alarm_process::{Delivery, Receipt};
use crate::scheduler::alarm_text::Sender;
use crate::scheduler::fault::Fault;
use crate::scheduler::inspection::{Answer, Found, Health};
use crate::scheduler::job_process::{AttemptResult, News};
use crate::scheduler::jobs::{Job, Jobs};
use crate::scheduler::moment::Moment;
use crate::scheduler::reload::Reloaded;

/// The longest sleep. The wall clock may be set, and the machine may be suspended.
const MAX_SLEEP: Duration = Duration::from_secs(1);

/// All that the loop remembers.
pub(in crate::scheduler) struct Machine {
    jobs: Rc<Jobs>,
    states: JobTable,
    probes: Probes,
    /// Whether the store has answered any probe, and whether it has answered the last one.
    was_connected: bool,
    is_connected: bool,
    login: Login,
    pace: Pace,
    runs: Runs,
    outages: Outages,
    alarms: Alarms,
    reports: Reports,
    stop_after: Option<Duration>,
    ending: Option<Ending>,
    effects: Effects,
}

impl Machine {
    /// Returns a loop that starts `now`. Its random delays follow from the `seed`.
    pub(in crate::scheduler) fn new(
        jobs: Jobs,
        sender: Sender,
        stop_after: Option<Duration>,
        seed: u64,
        now: Moment,
    ) -> Self {
        let mut effects = Effects::new(now, seed);
        let state = |(index, job): (usize, &Job)| {
            (job.key.clone(), JobProgress::new(index, job, Agenda::new(now.wall), now.wall))
        };
        Self {
            states: jobs.all.iter().enumerate().map(state).collect(),
            probes: Probes::default(),
            was_connected: false,
            is_connected: false,
            login: Login::default(),
            pace: Pace::default(),
            runs: Runs::new(),
            outages: Outages::default(),
            alarms: Alarms::new(sender),
            reports: Reports::new(&jobs, &mut effects),
            stop_after,
            ending: None,
            effects,
            jobs: Rc::new(jobs),
        }
    }

    pub(in crate::scheduler) const fn jobs(&self) -> &Rc<Jobs> {
        &self.jobs
    }

    #[cfg(test)]
    pub(in crate::scheduler) const fn is_ending(&self) -> bool {
        self.ending.is_some()
    }

    /// Returns whether the store has refused the last login.
    pub(in crate::scheduler) const fn was_refused(&self) -> bool {
        self.login.was_refused()
    }

    /// Takes an `event` that has happened by `now`, and returns what the caller has to do, in that order.
    pub(in crate::scheduler) fn step(&mut self, event: Event, now: Moment) -> Vec<Action> {
        self.effects.now = now;
        match event {
            Event::Tick => {
                let next = self.tick();
                self.effects.push(next.map_or(Action::Exit, Action::Sleep));
            }
            Event::EndRequest(signal) => self.end_by(signal),
            Event::Reload(result) => match *result {
                Ok(reloaded) => self.reload(reloaded),
                Err(refusal) => {
                    self.effects.log(
                        Level::Error,
                        MessageCode::Config,
                        format!("{}; the jobs stay as they were", refusal.why),
                    );
                    self.alarms.note_broken_file(&self.jobs, &refusal);
                }
            },
            Event::NewLogin => self.try_login_again(),
            Event::Probe(probe, answer) => self.hear_probe(probe, answer),
            Event::Run(run, news) => self.hear_run(run, news),
            Event::Alarm(child, receipt) => self.hear_alarm(child, &receipt),
            Event::Report(child, answer) => {
                self.alarms.note_hosts(self.reports.hear(child, answer, &self.jobs, &mut self.effects));
            }
            Event::Gone(child, end) => self.bury(child, end),
        }
        mem::take(&mut self.effects.actions)
    }

    /// Changes the stage of a job, and does what follows from that.
    fn trigger(&mut self, key: &Key, trigger: Trigger) {
        let Some(state) = self.states.get_mut(key) else { return };
        let duty = state.stage.on(trigger, state.index, &self.jobs.all[state.index], &mut self.effects);
        if let Stage::Starting { run, .. } = state.stage {
            self.runs.entry(run).or_insert_with(|| Run { key: key.clone(), phase: Phase::Asking });
        }
        match duty {
            Some(Duty::LookAgain) => state.is_hurried = true,
            Some(Duty::GiveUpProbe(probe)) => self.probes.get(probe).into_iter().for_each(|probe| probe.is_slow = true),
            Some(Duty::GiveUpRun(run)) => {
                state.agenda.look_at(self.effects.now.wall);
                self.runs.entry(run).and_modify(Run::halt);
            }
            None => {}
        }
    }
}

/// What is due as time passes.
impl Machine {
    /// Returns when the next tick is due, or `None` if the loop has ended.
    fn tick(&mut self) -> Option<BootInstant> {
        if self.reports.is_leaving() {
            return self.leave();
        }
        let now = self.effects.now.boot;
        let stop_at = self.ending.as_mut().and_then(|ending| ending.advance(&self.runs, &mut self.effects));
        self.give_up_children();
        self.advance_jobs();
        self.end_outages();
        let mut next_look = None;
        if self.ending.as_ref().is_none_or(|ending| ending.may_speak(now)) {
            self.raise_alarms();
            if !self.is_over() {
                next_look = self.start_probe();
            }
        }
        if self.is_over() {
            return self.leave();
        }
        self.report();
        let of_jobs = self.states.values().flat_map(|state| {
            let earliest = if let Stage::Waiting { earliest, .. } = state.stage { Some(earliest) } else { None };
            [earliest, state.stage.place_until(), state.stage.deadline()]
        });
        of_jobs.flatten().filter(|at| *at > now).chain(stop_at).chain(next_look).chain([now.after(MAX_SLEEP)]).min()
    }

    /// Kills the processes of alarms and reports that are stuck.
    fn give_up_children(&mut self) {
        self.reports.expire(&mut self.effects);
        for child in self.alarms.outbox.stuck(self.effects.now.boot) {
            self.effects.push(Action::Kill(child));
            self.hear_alarm(
                child,
                &Receipt { delivery: Delivery::Failed("its process was stuck".into()), has_store_failed: true },
            );
        }
    }

    /// Applies the deadlines of the jobs, gives places to those that wait, and ends the probes that no job needs.
    fn advance_jobs(&mut self) {
        let busy = self.states.iter().filter(|(_, state)| !state.stage.is_resting());
        let busy: Vec<Key> = busy.map(|(key, _)| key.clone()).collect();
        let reading = self.probes.reading().map(|(id, probe)| (id, probe.until));
        for key in &busy {
            if let Some((probe, until)) = reading
                && matches!(self.states[key].stage, Stage::Looking { probe: own, .. } if own == probe)
            {
                self.trigger(key, Trigger::Asked { probe, until });
            }
            self.trigger(key, Trigger::Time);
        }
        self.give_places(&busy);
        let needed: BTreeSet<ChildId> = busy.iter().filter_map(|key| self.states[key].stage.needed_probe()).collect();
        for key in &busy {
            if let Stage::Overtaken { probe, .. } = self.states[key].stage
                && !needed.contains(&probe)
            {
                self.trigger(key, Trigger::ProbeDone { probe });
            }
        }
        for probe in self.probes.tidy(&needed, &self.jobs, &mut self.effects) {
            let unanswered = self.probes.remove(probe).unwrap_or_default();
            let fault = Fault::new(Code::Unreachable, format!("{} does not answer", self.jobs.settings.store.value));
            self.fail_probe(probe, &unanswered, &fault);
        }
    }

    /// Gives the free places to those of the `busy` jobs whose random delays are over.
    fn give_places(&mut self, busy: &[Key]) {
        let now = self.effects.now.boot;
        let mut waiting = Vec::new();
        let mut taken = 0;
        for key in busy {
            match self.states[key].stage {
                Stage::Waiting { earliest, probe, .. } => waiting.push((earliest, probe, key)),
                stage => taken += usize::from(stage.place_until() > Some(now)),
            }
        }
        waiting.sort_unstable();
        let free = self.pace.places(!waiting.is_empty(), now).saturating_sub(taken);
        let mut to_read: BTreeMap<ChildId, Vec<Key>> = BTreeMap::new();
        for (_, probe, key) in waiting.into_iter().take(free).take_while(|(earliest, ..)| *earliest <= now) {
            let can_confirm = self.probes.can_confirm(probe);
            self.trigger(key, Trigger::Placed { can_confirm });
            if can_confirm {
                to_read.entry(probe).or_default().push(key.clone());
            }
        }
        for (probe, keys) in to_read {
            probes::read_again(probe, &keys, &mut self.effects);
        }
    }

    /// Logs the end of an outage once no look and no run can show that it goes on.
    fn end_outages(&mut self) {
        if self.is_connected && self.probes.is_empty() && self.states.values().all(|state| state.stage.is_resting()) {
            let has = |kind: &_| self.states.values().any(|state| state.fault.as_ref() == Some(kind));
            self.outages.end_unless(has, &mut self.effects);
        }
    }

    /// Collects the notifications about the loop's own errors, and sends all that are due.
    fn raise_alarms(&mut self) {
        self.alarms.check_outages(&self.jobs, &mut self.outages, &self.states, self.effects.now.wall);
        self.alarms.check_recoveries(&self.jobs, &self.outages, &self.states);
        self.alarms.end_search(&self.jobs, self.probes.reading().is_some(), &mut self.effects);
        self.alarms.send(&self.jobs, !self.login.all.has_begun(), &mut self.effects);
    }

    /// Starts a probe for the jobs that need a look or a poll. Returns when the next one is due.
    fn start_probe(&mut self) -> Option<BootInstant> {
        let Moment { wall: now, boot } = self.effects.now;
        if self.probes.reading().is_some() || !self.login.all.is_over(now) {
            return None;
        }
        progress::plan_early_looks(&mut self.states, &self.jobs, now);
        let allowed = Allowed { looks: self.ending.is_none(), idle_polls: self.login.idle.is_over(now) };
        let mut questions = Vec::new();
        let mut reads = BTreeMap::new();
        let mut sleep = MAX_SLEEP;
        for (key, state) in &mut self.states {
            let job = &self.jobs.all[state.index];
            match state.question(job, allowed, now) {
                Ok(question) => {
                    let is_idle = question.agenda.is_none() && !state.needs_poll(job, now);
                    reads.insert(key.clone(), Read { is_idle, ends_fault: question.had_fault });
                    questions.push(question);
                }
                Err(next) => sleep = next.map_or(sleep, |next| sleep.min(next.since(now))),
            }
        }
        if !questions.is_empty() {
            let looks = questions.iter().filter(|question| question.agenda.is_some());
            let looks: Vec<Key> = looks.map(|question| self.jobs.all[question.index].key.clone()).collect();
            let health = Health {
                is_first: !self.was_connected,
                is_outage: self.outages.has_any(),
                was_refused: self.login.was_refused(),
                is_ending: self.ending.is_some(),
            };
            self.is_connected = false;
            let probe = self.effects.start(Task::Probe(questions, health));
            self.probes.add(probe, reads, &self.jobs, boot);
            let until = probes::deadline(&self.jobs, boot);
            for key in &looks {
                self.trigger(key, Trigger::Asked { probe, until });
            }
        }
        Some(boot.after(sleep))
    }

    /// Tells the store that this host is alive. Only the probes try a login that may be refused.
    fn report(&mut self) {
        if self.login.was_refused() {
            self.reports.note_refused_login(&mut self.effects);
        } else if self.was_connected || self.probes.reading().is_none() {
            let condition = Condition { is_broken: self.alarms.is_file_broken(), is_ending: self.ending.is_some() };
            self.reports.report(&self.jobs, condition, &mut self.effects);
        }
    }
}

/// The messages of the probes.
impl Machine {
    fn hear_probe(&mut self, id: ChildId, answer: Answer) {
        let Some(probe) = self.probes.get(id) else { return };
        probe.until = probes::deadline(&self.jobs, self.effects.now.boot);
        let began = probe.began;
        match answer {
            Answer::Connected => {
                (self.was_connected, self.is_connected) = (true, true);
                self.login = Login::default();
            }
            Answer::Found(found) => {
                if let Some(read) = probe.unanswered.remove(&found.key) {
                    self.take(*found, id, began, read);
                }
            }
            Answer::OtherZone { key, zone, host } => {
                if probe.unanswered.remove(&key).is_some() {
                    self.change_zone(&key, zone, &host);
                }
            }
            Answer::Failed { key, fault } => {
                if let Some(read) = probe.unanswered.remove(&key) {
                    self.fail_read(id, &key, read, &fault);
                }
            }
            Answer::StillDue { key, asks } => self.trigger(&key, Trigger::Confirmed { probe: id, is_due: asks }),
            Answer::Finished(fault) => {
                probe.has_finished = true;
                let unanswered = mem::take(&mut probe.unanswered);
                fault.inspect(|fault| self.fail_probe(id, &unanswered, fault));
            }
        }
    }

    /// Takes the answer for a job from the `probe` that `began` then.
    fn take(&mut self, found: Found, probe: ChildId, began: BootInstant, read: Read) {
        let Found { key, finding, ask_by, poll, text, has_own_zone } = found;
        let now = self.effects.now;
        let trigger = match finding.zip(ask_by) {
            Some((look, ask_by)) => Trigger::FoundDue { probe, look, began, left: ask_by.since(now.wall) },
            None => Trigger::FoundIdle { probe },
        };
        self.trigger(&key, trigger);
        finding.inspect(|finding| self.learn(&key, *finding));
        let Some(state) = self.states.get_mut(&key) else { return };
        state.fault.take_if(|_| read.ends_fault);
        state.has_new_zone &= !has_own_zone;
        if state.stage.is_resting() && state.fault.is_none() {
            state.worked_at = Some(now.boot);
        }
        self.alarms.learn(&self.jobs.all[state.index], &poll, text, &mut self.states, now);
    }

    fn learn(&mut self, key: &Key, finding: Finding) {
        if let Some(state) = self.states.get_mut(key) {
            state.agenda.learn(finding, self.jobs.all[state.index].timetable(), self.effects.now.wall);
        }
    }

    /// Moves a job to the `zone` that a `host` has stored, or with `None` back to the zone of this host.
    fn change_zone(&mut self, key: &Key, zone: Option<Zone>, host: &str) {
        self.trigger(key, Trigger::Cancelled);
        let Some(state) = self.states.get_mut(key) else { return };
        let job = &mut Rc::make_mut(&mut self.jobs).all[state.index];
        let old = job.timetable().calendar.zone().to_owned();
        let origin = if zone.is_some() { format!("as stored by {host}") } else { "that of this host".into() };
        job.follow(zone);
        state.begin_anew(self.effects.now.wall);
        state.poller.hurry();
        let new = job.timetable().calendar.zone();
        if new != old {
            let message = format!(
                "'{key}' follows the zone {new}, {origin}, in place of {old}; to choose the zone for all hosts, set CRON_TZ in the crontab"
            );
            self.effects.log(Level::Warn, MessageCode::OtherZone, message);
        }
    }

    /// Notes that a `probe` has failed for these jobs.
    fn fail_probe(&mut self, probe: ChildId, unanswered: &BTreeMap<Key, Read>, fault: &Fault) {
        if fault.kind.is(Code::Refused) {
            self.login.refuse(unanswered.values().all(|read| read.is_idle), &self.jobs, self.effects.now.wall);
        }
        for (key, read) in unanswered {
            self.fail_read(probe, key, *read, fault);
        }
    }

    /// Notes that a read has failed. An idle poll begins no outage, because the store may be back before the job needs it.
    fn fail_read(&mut self, probe: ChildId, key: &Key, read: Read, fault: &Fault) {
        self.trigger(key, Trigger::FoundIdle { probe });
        if !read.is_idle {
            self.fail(key, fault);
        }
    }

    /// Notes that a look or a run of a job has failed, and plans the next look.
    fn fail(&mut self, key: &Key, fault: &Fault) {
        let now = self.effects.now.wall;
        self.outages.note(fault, self.states.get(key).and_then(|state| state.worked_at), &mut self.effects);
        if let Some(state) = self.states.get_mut(key) {
            state.fault = Some(fault.kind.clone());
            if fault.kind.is_passing() { state.agenda.retry(now) } else { state.agenda.postpone(now) }
        }
    }
}

/// The messages and the ends of the other children.
impl Machine {
    fn hear_run(&mut self, id: ChildId, news: News) {
        let Some(run) = self.runs.get_mut(&id) else { return };
        let (key, phase) = (run.key.clone(), run.phase);
        match (news, phase) {
            (News::Starting, _) => {
                run.phase = Phase::Starting;
                self.states.entry(key).and_modify(|state| state.worked_at = Some(self.effects.now.boot));
            }
            (News::Started(finding, fence), _) => {
                run.phase = Phase::Holding(finding, fence);
                self.trigger(&key, Trigger::CommandStarted { run: id });
                self.learn(&key, finding);
            }
            (News::RanOn(result), Phase::Holding(finding, fence)) => {
                run.phase = Phase::RunningOn(fence);
                if matches!(result, AttemptResult::Failed(_)) {
                    self.learn(&key, finding.failed(self.effects.now.wall));
                }
                self.end_attempt(&key, fence, result);
            }
            (News::RanOn(_), _) => {}
            (News::Ended { attempt, .. }, Phase::RunningOn(fence)) => {
                self.runs.remove(&id);
                if let Some(AttemptResult::Failed(output)) = attempt {
                    self.note_failure(&key, fence, output);
                }
            }
            (News::Ended { finding, attempt, fault }, _) => {
                // The finding comes first, because a run that has missed its deadline gets a look at once.
                finding.filter(|_| !matches!(phase, Phase::Halted)).inspect(|finding| self.learn(&key, *finding));
                self.trigger(&key, Trigger::RunEnded { run: id });
                self.runs.remove(&id);
                fault.inspect(|fault| self.fail(&key, fault));
                if let (Some(result), Phase::Holding(_, fence)) = (attempt, phase) {
                    self.end_attempt(&key, fence, result);
                }
            }
        }
    }

    /// Lets the jobs try again that need a key which this attempt has released. Otherwise only one would start in a minute.
    fn end_attempt(&mut self, key: &Key, fence: Fence, result: AttemptResult) {
        let Some(state) = self.states.get_mut(key) else { return };
        let jobs = Rc::clone(&self.jobs);
        let ended = &jobs.all[state.index];
        state.note_result(ended, matches!(result, AttemptResult::Succeeded));
        state.has_just_ended = true;
        match result {
            AttemptResult::Succeeded => state.poller.succeeded(&ended.timetable().calendar, self.effects.now.wall),
            AttemptResult::Failed(output) => self.note_failure(key, fence, output),
        }
        for state in self.states.values_mut().filter(|state| jobs.all[state.index].competes_with(ended)) {
            state.is_hurried = true;
        }
    }

    /// Plans the poll that finds the alarm for a failed command, and keeps its output for that.
    fn note_failure(&mut self, key: &Key, fence: Fence, output: String) {
        if let Some(state) = self.states.get_mut(key) {
            state.poller.failed(fence);
            self.alarms.note_failure(key, fence, output);
        }
    }

    fn hear_alarm(&mut self, child: ChildId, receipt: &Receipt) {
        self.alarms.hear(child, receipt, &self.jobs, &mut self.states, &mut self.reports, &mut self.effects);
    }

    /// Handles the `end` of a child. That is news only if the child still owed a message.
    fn bury(&mut self, child: ChildId, end: End) {
        let fault = |text: &dyn Fn(&str) -> String| match &end {
            End::Exited(how) => Fault::new(Code::Unreachable, text(how)),
            End::NotStarted(fault) => fault.clone(),
        };
        if let Some(unanswered) = self.probes.remove(child) {
            return self.fail_probe(
                child,
                &unanswered,
                &fault(&|how| format!("the look at the store has ended with {how}")),
            );
        }
        if let Some(run) = self.runs.get(&child) {
            let (key, phase) = (run.key.clone(), run.phase);
            self.trigger(&key, Trigger::RunEnded { run: child });
            self.runs.remove(&child);
            return self.bury_run(&key, phase, end);
        }
        let death = fault(&|_| "its process has died".into());
        self.hear_alarm(child, &Receipt { delivery: Delivery::Failed(death.message.clone()), has_store_failed: false });
        self.reports.hear(child, Err(death), &self.jobs, &mut self.effects);
    }

    fn bury_run(&mut self, key: &Key, phase: Phase, end: End) {
        let how = match end {
            End::NotStarted(fault) => return self.fail(key, &fault),
            End::Exited(_) if matches!(phase, Phase::Halted) => return,
            End::Exited(how) => how,
        };
        self.effects.log(
            Level::Error,
            MessageCode::JobFailed,
            format!("'{key}' has failed: its process has ended with {how}"),
        );
        let Some(state) = self.states.get_mut(key) else { return };
        if let Phase::RunningOn(fence) = phase {
            return state.poller.failed(fence);
        }
        state.agenda.retry(self.effects.now.wall);
        if !matches!(phase, Phase::Asking) {
            state.note_result(&self.jobs.all[state.index], false);
        }
    }
}

/// What the user changes.
impl Machine {
    /// Takes the jobs of a changed file. A job keeps its state.
    fn reload(&mut self, Reloaded { mut jobs, is_expected }: Reloaded) {
        let now = self.effects.now.wall;
        let mut old = mem::take(&mut self.states);
        let mut changed = Vec::new();
        for (index, job) in jobs.all.iter_mut().enumerate() {
            let mut state = old.remove(&job.key);
            if state.as_mut().is_some_and(|state| state.reload(&self.jobs.all[state.index], job, now)) {
                changed.push(job.key.clone());
            }
            let state = state.unwrap_or_else(|| JobProgress::of_added_line(index, job, &self.jobs, now));
            self.states.insert(job.key.clone(), JobProgress { index, ..state });
        }
        Rc::make_mut(&mut self.jobs).replace(jobs);
        for key in changed.iter().chain(old.keys()) {
            self.probes.forget(key);
            self.trigger(key, Trigger::Cancelled);
        }
        for key in old.keys() {
            let message = format!(
                "'{key}' is no longer in the crontab; once no host has it, run 'dlock forget' for it, or it will be overdue"
            );
            self.effects.tell(Level::Warn, MessageCode::JobRemoved, message);
        }
        self.alarms.reload(&self.states, is_expected);
        self.reports.load(&self.jobs);
        if is_expected {
            self.try_login_again();
        }
    }

    /// Ends the delays after errors, because the user may have corrected the login.
    fn try_login_again(&mut self) {
        self.login = Login::default();
        for state in self.states.values_mut().filter(|state| state.fault.is_some()) {
            state.is_hurried = true;
        }
    }

    /// Starts no further command after the first request to end.
    fn end_by(&mut self, signal: Signal) {
        let now = self.effects.now.boot;
        if let Some(ending) = &mut self.ending {
            return ending.repeat(signal, now);
        }
        self.ending = Some(Ending::begin(signal, self.stop_after, now));
        for key in Vec::from_iter(self.states.keys().cloned()) {
            self.trigger(&key, Trigger::Cancelled);
        }
        for (id, run) in &mut self.runs {
            run.halt();
            self.effects.push(Action::Halt(*id));
        }
    }

    /// Returns whether an ending loop has nothing left to wait for.
    fn is_over(&self) -> bool {
        let Some(ending) = &self.ending else { return false };
        let now = self.effects.now;
        let awaits_poll =
            |state: &JobProgress| self.jobs.all[state.index].alarm.is_some() && state.poller.has_unread_failure();
        let is_preparing =
            self.alarms.is_searching() || self.alarms.outbox.has_ready(now) || self.states.values().any(awaits_poll);
        ending.is_over(Business { is_preparing, is_sending: self.alarms.outbox.is_sending() }, now.boot)
    }

    /// Takes the last steps of the loop. Returns until when it has to wait for them.
    fn leave(&mut self) -> Option<BootInstant> {
        self.probes.kill(&mut self.effects);
        let until = self.reports.leave(&self.jobs, !self.login.was_refused(), &mut self.effects);
        for notification in self.alarms.outbox.unsent().filter(|_| until.is_none()) {
            let message = format!("{} was not sent before the end", notification.name());
            self.effects.log(Level::Error, MessageCode::AlarmFailed, message);
        }
        until
    }
}
