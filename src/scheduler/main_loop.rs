//! The loop of `dlock cron`. It carries out what the agenda of each job says, reloads the file, and reacts to signals.

use std::collections::BTreeSet;
use std::os::fd::AsFd as _;
use std::time::Duration;
use std::{io, mem};

use nix::poll::PollFlags;
use nix::sys::signal::Signal::{self, SIGCHLD, SIGHUP, SIGUSR1, SIGUSR2};
use nix::sys::wait::WaitPidFlag;

use super::alarm_text::Sender;
use super::alarms::Alarms;
use super::file::CrontabFile;
use super::fork::SIGNALS;
use super::job_process::{AttemptResult, News};
use super::jobs::{Job, Jobs};
use super::outage::{Fault, Outages};
use super::pace::{Admitted, Pace};
use super::probe::{Found, Health};
use super::probes::{Login, Outcome, Probes};
use super::reader;
use super::reload::{Reloaded, Watch};
use super::reporter::{Condition, Reporter};
use super::runs::{Ending, Runs, Stage};
use super::state::{self, Awaited, JobProgress, JobTable};
use crate::cli::args;
use crate::codes::{MessageCode, log_error};
use crate::config;
use crate::events::event_loop::EventLoop;
use crate::exit::{Code, ExitError, ExitStatus};
use crate::holder::host_time;
use crate::job::{Agenda, Finding};
use crate::model::Key;
use crate::os::clock::BootInstant;
use crate::os::handlers::{self, SignalReader};
use crate::os::sys::{self, Status, WaitStatus};
use crate::output::tell;
use crate::view::messages;

/// The longest sleep. The wall clock may be set, and the machine may be suspended.
const MAX_SLEEP: Duration = Duration::from_secs(1);

/// The options of the loop.
#[derive(Clone, Copy)]
pub(crate) struct Options {
    has_prefix: bool,
    stop_after: Option<Duration>,
}

struct Scheduler<'a> {
    options: Options,
    global: &'a args::Global,
    file: CrontabFile,
    watch: Watch,
    jobs: Jobs,
    states: JobTable,
    probes: Probes,
    /// Whether the store has answered any probe, and whether it has answered the last one.
    was_connected: bool,
    is_connected: bool,
    pace: Pace,
    runs: Runs,
    outages: Outages,
    alarms: Alarms,
    reporter: Reporter,
    login: Login,
    ending: Option<Ending>,
}

impl Options {
    pub(crate) fn read(args: &args::Cron) -> Result<Self, ExitError> {
        let stop_after = args.stop_after.as_deref().map(|text| config::parse_duration("--stop-after", text));
        Ok(Self { has_prefix: !args.no_prefix, stop_after: stop_after.transpose()? })
    }
}

/// Runs the jobs of a file until a signal asks for the end.
pub(crate) fn run(file: CrontabFile, options: Options, global: &args::Global) -> Result<ExitStatus, ExitError> {
    let began = host_time();
    let failure = |error: io::Error| ExitError::os("cannot listen to signals", &error);
    // A pipe may never end, and a signal has to end that read.
    let early_text = file.is_stream().then(|| file.read()).transpose()?;
    let mut signals = handlers::receive(&SIGNALS).map_err(failure)?;
    let mut events = EventLoop::new().map_err(failure)?;
    let text = early_text.map_or_else(|| file.read_settled(), Ok)?;
    let (jobs, warnings) = match reader::load(&file, &text, global) {
        Ok(loaded) => loaded,
        Err(status) => return Ok(status),
    };
    let state =
        |(index, job): (usize, &Job)| (job.key.clone(), JobProgress::new(index, job, Agenda::new(began), began));
    let mut scheduler = Scheduler {
        options,
        global,
        alarms: Alarms::new(Sender::new(&file, global)),
        watch: Watch::new(&file, text, warnings),
        file,
        states: jobs.all.iter().enumerate().map(state).collect(),
        jobs,
        probes: Probes::default(),
        was_connected: false,
        is_connected: false,
        pace: Pace::default(),
        runs: Runs::default(),
        outages: Outages::default(),
        reporter: Reporter::new(began),
        login: Login::default(),
        ending: None,
    };
    scheduler.tell_loaded();
    while let Some(until) = scheduler.step(&mut signals) {
        let children = scheduler.runs.channels().chain(scheduler.probes.channels()).chain(scheduler.reporter.channel());
        let channels = children.chain([signals.as_fd()]);
        events.wait(&channels.map(|channel| (channel, PollFlags::POLLIN)).collect::<Vec<_>>(), Some(until));
    }
    scheduler.alarms.log_unsent();
    Ok(ExitStatus::OK)
}

impl Scheduler<'_> {
    /// Does all that is due. Returns when the next step is, or `None` if the loop ends.
    fn step(&mut self, signals: &mut SignalReader) -> Option<BootInstant> {
        for signal in signals.take() {
            match signal {
                SIGCHLD | SIGUSR1 => {}
                SIGHUP | SIGUSR2 => self.watch.request(),
                _ => self.end_by(signal),
            }
        }
        self.listen();
        self.reap();
        let latest = BootInstant::now().after(MAX_SLEEP);
        if let Some(ending) = &mut self.ending {
            let stop_at = ending.stop_if_due(&self.runs);
            if self.runs.is_empty() && (!self.alarms.is_sending() || ending.has_stopped()) {
                return self.reporter.leave(&self.jobs, !self.login.was_refused());
            }
            self.report();
            return Some(stop_at.map_or(latest, |at| at.min(latest)));
        }
        self.reload();
        if self.login.has_new_text(&self.jobs.settings) {
            self.try_login_again();
        }
        let next_start = self.start_runs();
        self.end_outages();
        self.raise_alarms();
        let next_look = self.start_probe();
        self.report();
        [next_start, next_look, Some(self.watch.next_read()), Some(latest)].into_iter().flatten().min()
    }

    /// Tells the store that this host is alive. Only the probes try a login that may be refused.
    fn report(&mut self) {
        if self.login.was_refused() {
            self.reporter.note_refused_login(&self.jobs);
        } else if self.was_connected || !self.probes.is_reading() {
            let condition = Condition { is_broken: self.alarms.is_file_broken(), is_ending: self.ending.is_some() };
            self.reporter.report(&self.jobs, condition);
        }
    }

    /// Starts a probe for the jobs that need a look or a poll. Returns when the next look is due.
    fn start_probe(&mut self) -> Option<BootInstant> {
        let now = host_time();
        if self.probes.is_reading() || !self.login.all.is_over(now) {
            return None;
        }
        let asking: BTreeSet<&Key> = self.runs.keys(false).chain(self.probes.taken()).collect();
        state::plan_early_looks(&mut self.states, &self.jobs, &asking, now);
        let mut questions = Vec::new();
        let mut sleep = MAX_SLEEP;
        for (key, state) in &mut self.states {
            if state.asks || asking.contains(key) {
                continue;
            }
            match state.question(&self.jobs.all[state.index], self.login.idle.is_over(now), now) {
                Ok(question) => questions.push(question),
                Err(next) => sleep = next.map_or(sleep, |next| sleep.min(next.since(now))),
            }
        }
        if !questions.is_empty() {
            let health = Health {
                is_first: !self.was_connected,
                is_outage: self.outages.has_any(),
                was_refused: self.login.was_refused(),
            };
            self.is_connected = false;
            if let Err(error) = self.probes.start(&self.jobs, &questions, health) {
                let keys: Vec<Key> = questions.iter().map(|question| question.job.key.clone()).collect();
                self.fail_probe(&keys, &Fault::of(&ExitError::os("cannot start a process", &error)));
            }
        }
        Some(BootInstant::now().after(sleep))
    }

    /// Goes on with the due jobs that get a place. Returns when the next one may get its place.
    fn start_runs(&mut self) -> Option<BootInstant> {
        let now = BootInstant::now();
        let asks = |key: &Key| self.states.get(key).is_some_and(|state| state.asks);
        // The second read only saves runs, so no job waits for it without a place. Its place may have expired, or the end of
        // its previous run may have freed it.
        self.pace.expire(now);
        let mut unread: Vec<Key> = self.states.keys().filter(|key| asks(key) && !self.pace.has(key)).cloned().collect();
        for key in &unread {
            self.probes.give_up(key);
        }
        let mut to_read = Vec::new();
        while let Some(Admitted { key, is_urgent }) = self.pace.admit(now) {
            match (asks(&key), is_urgent) {
                (true, true) => unread.push(key),
                (true, false) => to_read.push(key),
                (false, _) => self.pace.leave(&key),
            }
        }
        unread.extend(self.probes.read_again(to_read));
        for key in &unread {
            self.start_run(key);
        }
        self.probes.end_unless(|key| self.states.get(key).is_some_and(|state| state.asks));
        self.pace.next_change(now)
    }

    /// Starts the run of a job, if its last look has asked for that.
    fn start_run(&mut self, key: &Key) {
        let Some(state) = self.states.get_mut(key).filter(|state| state.asks) else { return };
        state.asks = false;
        let job = &self.jobs.all[state.index];
        if let Err(error) = self.runs.start(&self.jobs, job, state.look, self.options.has_prefix, self.global) {
            self.fail(key, &Fault::of(&ExitError::os(&format!("cannot start a process for '{key}'"), &error)));
        }
    }

    /// Handles the messages of the children.
    fn listen(&mut self) {
        self.alarms.listen(&self.jobs, &mut self.states, &mut self.reporter);
        let about_hosts = self.reporter.listen(&self.jobs);
        if self.ending.is_none() {
            self.alarms.note_hosts(about_hosts);
        }
        for (key, news) in self.runs.news() {
            match news {
                News::Found(finding) => self.learn(&key, finding),
                News::Ended { finding, attempt, fault } => {
                    self.pace.leave(&key);
                    finding.inspect(|finding| self.learn(&key, *finding));
                    fault.inspect(|fault| self.fail(&key, fault));
                    if let Some(attempt) = attempt {
                        self.end_attempt(&key, attempt);
                    }
                }
                News::RanOn => self.end_attempt(&key, AttemptResult::Succeeded),
                News::Starting => {
                    self.pace.leave(&key);
                    self.states.entry(key).and_modify(|state| state.worked_at = Some(BootInstant::now()));
                }
            }
        }
        while let Some(outcome) = self.probes.next_outcome(&self.jobs.settings) {
            match outcome {
                Outcome::Connected => {
                    (self.was_connected, self.is_connected) = (true, true);
                    self.login = Login::default();
                }
                Outcome::Found { found, began } => self.take(*found, began),
                Outcome::StillDue { key, .. } if !self.pace.has_place(&key) => {}
                Outcome::StillDue { key, asks: true } => self.start_run(&key),
                Outcome::StillDue { key, asks: false } => {
                    self.pace.leave(&key);
                    self.states.entry(key).and_modify(JobProgress::look_again);
                }
                Outcome::Failed { key, fault } => self.fail_look(&key, &fault),
                Outcome::Aborted { keys, fault } => self.fail_probe(&keys, &fault),
            }
        }
    }

    /// Takes the answer for a job from the probe that `began` then.
    fn take(&mut self, Found { key, finding, ask_by, report }: Found, began: BootInstant) {
        // A reload may have changed the job.
        let Some(state) = self.states.get_mut(&key).filter(|state| state.awaited.is_some()) else { return };
        state.awaited = None;
        state.fault = None;
        state.asks = ask_by.is_some();
        state.worked_at = if state.asks { state.worked_at } else { Some(BootInstant::now()) };
        state.look = finding;
        finding.inspect(|finding| self.learn(&key, *finding));
        self.alarms.learn(&key, report, &mut self.states);
        if let Some(ask_by) = ask_by {
            self.pace.add(key, began, ask_by.since(host_time()), BootInstant::now());
        }
    }

    fn learn(&mut self, key: &Key, finding: Finding) {
        if let Some(state) = self.states.get_mut(key) {
            state.agenda.learn(finding, self.jobs.all[state.index].timetable(), host_time());
        }
    }

    /// Collects the notifications about the loop's own errors, and sends all that are due.
    fn raise_alarms(&mut self) {
        self.alarms.check_outages(&self.jobs, &mut self.outages, &self.states);
        self.alarms.check_recoveries(&self.jobs, &self.outages, &self.states);
        if self.probes.is_empty() {
            self.alarms.end_search(&self.jobs);
        }
        self.alarms.send(&self.jobs, self.options.has_prefix, !self.login.all.has_begun());
    }

    /// Lets the jobs try again that need a key which this attempt has released. Otherwise only one would start in a minute.
    fn end_attempt(&mut self, key: &Key, attempt: AttemptResult) {
        let Some(state) = self.states.get_mut(key) else { return };
        let ended = &self.jobs.all[state.index];
        state.note_result(ended, matches!(attempt, AttemptResult::Succeeded));
        state.has_just_ended = true;
        match attempt {
            AttemptResult::Succeeded => state.poller.succeeded(&ended.timetable().calendar, host_time()),
            AttemptResult::Failed { fence, .. } => state.poller.failed(fence),
        }
        self.alarms.note_end(ended, attempt);
        for state in self.states.values_mut().filter(|state| self.jobs.all[state.index].competes_with(ended)) {
            state.is_hurried = true;
        }
    }

    /// Notes that a look or a run of a job has failed, and plans the next look.
    fn fail(&mut self, key: &Key, fault: &Fault) {
        let now = host_time();
        self.outages.note(fault, self.states.get(key).and_then(|state| state.worked_at), now);
        if let Some(state) = self.states.get_mut(key) {
            state.awaited = None;
            state.fault = Some(fault.kind.clone());
            if fault.kind.is(Code::Unreachable) || fault.kind.is(Code::Os) {
                state.agenda.retry(now);
            } else {
                state.agenda.postpone(now);
            }
        }
    }

    /// Notes that a look has failed. An idle poll begins no outage, because the store may be back before the job needs it.
    fn fail_look(&mut self, key: &Key, fault: &Fault) {
        match self.states.get_mut(key).filter(|state| state.awaited == Some(Awaited::IdlePoll)) {
            Some(state) => state.awaited = None,
            None => self.fail(key, fault),
        }
    }

    /// Notes that a probe has failed for these jobs. A reload may have changed some of them.
    fn fail_probe(&mut self, keys: &[Key], fault: &Fault) {
        let awaited = |key: &Key| self.states.get(key)?.awaited;
        if fault.kind.is(Code::Refused) {
            let is_idle = keys.iter().all(|key| awaited(key) != Some(Awaited::Look));
            self.login.refuse(is_idle, &self.jobs, host_time());
        }
        for key in keys.iter().filter(|key| awaited(key).is_some()).collect::<Vec<_>>() {
            self.fail_look(key, fault);
        }
    }

    /// Logs the end of an outage once no look and no run can show that it goes on.
    fn end_outages(&mut self) {
        let is_trying = !self.probes.is_empty()
            || self.runs.keys(false).next().is_some()
            || self.states.values().any(|state| state.asks);
        if self.is_connected && !is_trying {
            self.outages
                .end_unless(|kind| self.states.values().any(|state| state.fault.as_ref() == Some(kind)), host_time());
        }
    }

    /// Waits for all children that have ended. As process 1, the loop also gets all orphans.
    fn reap(&mut self) {
        while let Ok(Some((pid, WaitStatus::Ended(status)))) = sys::wait(None, WaitPidFlag::WNOHANG) {
            let how = match status {
                Status::Exited(code) => format!("exit {code}"),
                Status::Killed(number) => format!("signal {number}"),
            };
            // Its last messages may have arrived only just now.
            self.listen();
            let unanswered = self.probes.remove(pid);
            self.fail_probe(
                &unanswered,
                &Fault::new(Code::Unreachable, format!("the look at the store has ended with {how}")),
            );
            let Some((key, stage)) = self.runs.remove(pid) else { continue };
            if stage != Stage::Asking || self.ending.is_none() {
                log_error!(JobFailed, "'{key}' has failed: its process has ended with {how}");
            }
            if let Some(state) = self.states.get_mut(&key).filter(|_| stage != Stage::RunningOn) {
                state.agenda.retry(host_time());
                if stage == Stage::Holding {
                    state.note_result(&self.jobs.all[state.index], false);
                }
            }
        }
    }

    /// Takes the jobs of a changed file.
    fn reload(&mut self) {
        let Reloaded { jobs, is_expected } = match self.watch.poll(&self.file, self.global, &self.jobs) {
            Some(Ok(reloaded)) => reloaded,
            Some(Err(refusal)) => {
                log_error!(Config, "{}; the jobs stay as they were", refusal.why);
                return self.alarms.note_broken_file(&self.jobs, &refusal);
            }
            None => return,
        };
        self.states = state::carry_over(mem::take(&mut self.states), &self.jobs, &jobs, host_time());
        self.jobs.replace(jobs);
        self.alarms.reload(&self.states, is_expected);
        if is_expected {
            self.try_login_again();
            self.tell_loaded();
        }
    }

    /// Ends the delays after errors, because the user may have corrected the login.
    fn try_login_again(&mut self) {
        self.login = Login::default();
        for state in self.states.values_mut().filter(|state| state.fault.is_some()) {
            state.is_hurried = true;
        }
    }

    fn tell_loaded(&self) {
        let count = messages::count(self.jobs.all.len() as u64, "job");
        let store = self.jobs.settings.store.value.identity();
        tell(
            MessageCode::Loaded,
            &format!("loaded {count} from '{}', with the store {store}", self.file.path().display()),
        );
    }

    /// Starts nothing more after the first request to end.
    fn end_by(&mut self, signal: Signal) {
        if let Some(ending) = &mut self.ending {
            return ending.repeat(signal);
        }
        self.probes.kill();
        self.ending = Some(Ending::begin(signal, self.options.stop_after, &mut self.runs));
    }
}
