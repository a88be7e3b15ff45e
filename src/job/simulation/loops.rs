//! Plays the loops of a month. Each loop follows its [`Agenda`], and starts runs on the shared record.

use std::collections::BTreeMap;
use std::mem;
use std::ops::Range;
use std::time::Duration;

use super::dice::Dice;
use super::loop_alarms::Watcher;
use super::loop_fate::{self, Fate};
use super::loop_journal::{Attempt, Log, Overdue, Stint};
use super::loop_month::{Change, Incident, Month};
use super::run::{self, Ending, Outcome, Store};
use super::times::{MINUTE, SECOND, next_minute};
use crate::job::{Agenda, Finding, JobState, Line, Look, Polled, Timetable};
use crate::model::{Fence, HostTime, JobNote, LeaseId, Occurrence, Record, Timestamp};

/// How long a lease outlasts its last heartbeat.
const TTL: Duration = Duration::from_secs(30);

/// The most looks and runs in a month. A loop that exceeds this number spins.
const MAX_CONTACTS: usize = 100_000;

/// What happens at a moment.
enum Event {
    Incident(Incident),
    Loss,
    Pause(Range<Timestamp>),
    Hold(Range<Timestamp>),
    /// The loop or the cron of this host wakes up, unless a later plan has replaced this one.
    Wake(usize),
    /// A run with the line of this stint begins, after a look with this finding.
    Run(usize, Finding),
    End(Running),
}

/// An attempt whose command runs.
struct Running {
    attempt: usize,
    lease: LeaseId,
    fence: Fence,
    occurrence: Occurrence,
    finding: Finding,
    fate: Fate,
}

#[derive(Default)]
struct Host {
    /// The present stint. It is `None` while the loop is down.
    stint: Option<usize>,
    agenda: Option<Agenda>,
    watcher: Option<Watcher>,
    /// When the present loop has started.
    started: Timestamp,
    has_just_ended: bool,
    renames: usize,
    schedule: usize,
    limits: usize,
    ahead: i64,
    /// The key of the next [`Event::Wake`].
    wake: Option<(Timestamp, u64)>,
    /// The key of the next [`Event::Run`].
    run: Option<(Timestamp, u64)>,
}

/// The hosts and their record.
pub(super) struct Loops<'a> {
    month: &'a Month,
    dice: Dice,
    store: Store,
    hosts: Vec<Host>,
    /// The line of each stint.
    lines: Vec<Line>,
    /// The events by their moments and their numbers.
    events: BTreeMap<(Timestamp, u64), Event>,
    last_number: u64,
    log: Log,
}

impl<'a> Loops<'a> {
    /// Plays all events of a month.
    pub(super) fn live_through(month: &'a Month, dice: Dice) -> Log {
        let mut loops = Self {
            month,
            dice,
            store: Store::new(month.span.start),
            hosts: month.is_broken.iter().map(|_| Host::default()).collect(),
            lines: Vec::new(),
            events: BTreeMap::new(),
            last_number: 0,
            log: Log::default(),
        };
        let losses = month.losses.iter().map(|loss| (*loss, Event::Loss));
        let incidents = month.incidents.iter().map(|incident| (incident.at, Event::Incident(*incident)));
        let pauses = month.pauses.iter().map(|pause| (pause.start, Event::Pause(pause.clone())));
        let holds = month.holds.iter().map(|hold| (hold.start, Event::Hold(hold.clone())));
        for (moment, event) in losses.chain(incidents).chain(pauses).chain(holds) {
            loops.plan(moment, event);
        }
        while let Some(((moment, _), event)) = loops.events.pop_first() {
            // A job counts as overdue if that lasts beyond the events of one moment.
            if moment > loops.store.now {
                loops.watch_until(moment);
                loops.store.advance(moment);
            }
            loops.handle(event);
            assert!(
                loops.log.contacts.len() < MAX_CONTACTS,
                "a loop spins\n{month}{}",
                loops.log.describe(month, moment)
            );
        }
        loops.log
    }

    fn plan(&mut self, moment: Timestamp, event: Event) -> (Timestamp, u64) {
        self.last_number += 1;
        let key = (moment.max(self.store.now), self.last_number);
        self.events.insert(key, event);
        key
    }

    /// Notes for how long `dlock overdue` lists the job from now until the next event, which is at `end`.
    fn watch_until(&mut self, end: Timestamp) {
        let overdue_for = |record: &Record, moment| {
            let job = JobState::of(record, moment).with_grace(self.month.alarm.grace);
            job.is_overdue().then(|| job.due().expect("the store's clock is right"))
        };
        let start = self.store.now;
        let held = (!self.store.record.holders.is_empty()).then(|| self.store.record.clone());
        self.store.advance(end.just_before());
        let Some(due) = overdue_for(&self.store.record, end.just_before()) else { return };
        if let Some(last) = self.log.overdue.last_mut().filter(|last| last.span.end == start && last.due == due) {
            last.span.end = end;
            return;
        }
        // A lease may expire meanwhile.
        let record = held.as_ref().unwrap_or(&self.store.record);
        let mut span = start..end.just_before();
        while span.start < span.end {
            let middle = span.start.after(span.end.since(span.start) / 2);
            if overdue_for(&record.clone().seen(&middle), middle) == Some(due) {
                span.end = middle;
            } else {
                span.start = middle.just_after();
            }
        }
        self.log.overdue.push(Overdue { span: span.start..end, due });
    }

    fn is_down(&self) -> bool {
        self.month.is_down(&(self.store.now..self.store.now))
    }

    fn timetable(&self, host: usize) -> Timetable {
        let Host { schedule, limits, .. } = self.hosts[host];
        Timetable { calendar: self.month.schedules[schedule].calendar.clone(), limits: self.month.limits[limits] }
    }

    fn own_time(&self, host: usize) -> HostTime {
        self.store.clocks(self.hosts[host].ahead).host
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Incident(incident) => self.change(incident),
            Event::Loss => {
                self.log.kinds.insert(if self.is_down() { "loss in an outage" } else { "loss without an outage" });
                self.store.record = Record::new(self.store.record.key.clone());
            }
            Event::Pause(span) => {
                self.store.pause(span.end.since(span.start));
                self.log.kinds.insert("pause");
                self.log.pauses.push(span.clone());
                self.log.blocked.push(span);
            }
            Event::Hold(span) => {
                if self.store.hold(span.end.since(span.start)) {
                    self.log.kinds.insert("plain holder");
                    self.log.blocked.push(span);
                }
            }
            Event::Wake(host) if self.month.ordinary == Some(host) => self.tick(host),
            Event::Wake(host) => self.wake(host),
            Event::Run(stint, look) => self.run(stint, Some(look)),
            Event::End(running) => self.end(&running),
        }
    }

    /// Applies an incident. It ends the stint of its host, and begins the next stint if the loop is up.
    fn change(&mut self, Incident { at, host: number, change }: Incident) {
        let host = &mut self.hosts[number];
        // The real loop has read its clock within the last second.
        if let Some(agenda) = &mut host.agenda {
            agenda.next_look(&self.month.schedules[host.schedule].calendar, HostTime::showing(at.moved(host.ahead)));
        }
        let last = host.stint.take();
        if let Some(last) = last {
            self.log.stints[last].span.end = at;
        }
        match change {
            Change::Start { has_new_name } => {
                host.renames += usize::from(has_new_name);
                host.started = at;
            }
            Change::Stop | Change::Die => {
                // The run in its random delay is a part of the loop.
                for key in [host.wake.take(), host.run.take()].into_iter().flatten() {
                    self.events.remove(&key);
                }
                (host.agenda, host.watcher) = (None, None);
                return;
            }
            Change::NewSchedule => host.schedule += 1,
            Change::NewLimits => host.limits = 1,
            Change::Clock(ahead) => host.ahead = ahead,
        }
        if last.is_some() || matches!(change, Change::Start { .. }) {
            self.begin_stint(number, last, change);
        }
    }

    fn begin_stint(&mut self, number: usize, last: Option<usize>, change: Change) {
        let now = self.own_time(number);
        let host = &mut self.hosts[number];
        let index = self.log.stints.len();
        let mut stint = Stint {
            span: self.store.now..self.store.now,
            host: number,
            name: format!("host{number}-{}", host.renames),
            is_first: last.is_none(),
            load: Some(index),
            loaded_at: now.reading(),
            schedule: host.schedule,
            limits: self.month.limits[host.limits],
            ahead: host.ahead,
        };
        let mut line = run::line(stint.name.clone(), &self.month.schedules[host.schedule].calendar, stint.limits);
        line.max_run = self.month.max_run;
        if self.month.ordinary == Some(number) {
            stint.load = None;
        } else {
            line.retry_after = Some(self.month.retry_after);
            match (last, &mut host.agenda) {
                (Some(last), Some(agenda)) if change != Change::NewSchedule => {
                    stint.load = self.log.stints[last].load;
                    stint.loaded_at = self.log.stints[last].loaded_at.min(now.reading());
                    if change == Change::NewLimits {
                        agenda.look_at(now);
                    }
                }
                (Some(_), Some(agenda)) => *agenda = agenda.with_new_schedule(now),
                _ => host.agenda = Some(Agenda::new(now)),
            }
            host.watcher.get_or_insert_with(|| Watcher::new(number, &line, self.month, now));
        }
        host.stint = Some(index);
        self.log.stints.push(stint);
        self.lines.push(line);
        self.plan_wake(number, now);
    }

    /// Plans the next wake of a host for a `moment` of its own clock.
    fn plan_wake(&mut self, host: usize, moment: HostTime) {
        if let Some(key) = self.hosts[host].wake {
            self.events.remove(&key);
        }
        self.hosts[host].wake = Some(self.plan(moment.reading().moved(-self.hosts[host].ahead), Event::Wake(host)));
    }

    /// Lets cron start the ordinary line. Most ticks would find the job done, so the host sleeps through many.
    fn tick(&mut self, host: usize) {
        let now = self.own_time(host).reading();
        self.run(self.hosts[host].stint.expect("the host is up"), None);
        let next = self.month.schedules[self.hosts[host].schedule].next(now);
        let tick = if self.dice.one_in(3) { next } else { next_minute(now.after(self.dice.up_to(MINUTE * 10))) };
        let delay = self.dice.up_to(SECOND * 2);
        self.plan_wake(host, HostTime::showing(tick.min(next)).after(delay));
    }

    /// Lets a loop look at the record if its agenda says so, and plans its next wake.
    fn wake(&mut self, number: usize) {
        let now = self.own_time(number);
        let host = &mut self.hosts[number];
        let (Some(stint), Some(agenda)) = (host.stint, &mut host.agenda) else { return };
        let calendar = &self.month.schedules[host.schedule].calendar;
        if host.run.is_none() && mem::take(&mut host.has_just_ended) {
            agenda.ask_again(calendar, now);
        }
        let for_job = agenda.next_look(calendar, now).expect("the schedule has times");
        let next = host.watcher.as_ref().expect("a loop has one").poller.next_poll(now).min(for_job);
        if next > now {
            self.plan_wake(number, next);
        } else if host.run.is_none() {
            let mut agenda = *agenda;
            self.poll(stint, &mut agenda, for_job <= now);
            self.hosts[number].agenda = Some(agenda);
            self.plan_wake(number, now);
        }
    }

    /// Polls the record, and lets the `agenda` look at it if that is due.
    fn poll(&mut self, stint: usize, agenda: &mut Agenda, is_agenda_due: bool) {
        let Stint { host, ahead, .. } = self.log.stints[stint];
        let now = self.own_time(host);
        let mut watcher = self.hosts[host].watcher.take().expect("a loop has one");
        if is_agenda_due {
            agenda.postpone(now);
        }
        if self.is_down() {
            self.log.kinds.insert("look in an outage");
            if is_agenda_due || watcher.poller.awaits_result(now) {
                self.log.repeated_looks.push((self.store.now, host));
                agenda.retry(now);
            }
            watcher.poller.begin(true, now);
        } else {
            let look = is_agenda_due.then(|| self.look(stint, agenda));
            let polled = Polled {
                line: &self.lines[stint],
                rule: Some(self.month.alarm),
                clocks: self.store.clocks(ahead),
                look: look.as_ref(),
                has_paused_key: false,
                is_ending: false,
            };
            let (has_stored, is_lost) = watcher.poll(polled, self.month, &mut self.store, &mut self.log);
            if has_stored {
                self.log.kinds.insert("schedule of a poll");
                self.log.note_poll(self.month, &self.store, stint, now.reading());
            }
            if let Some(mark) = look.and_then(|look| look.mark) {
                self.store.record.note_job(&self.store.now, &JobNote::Mark(mark));
            }
            if is_lost {
                self.log.kinds.insert("noticed loss");
                self.log.noticed_losses.push(self.store.now);
            }
        }
        self.hosts[host].watcher = Some(watcher);
    }

    /// Lets an agenda look at the record, and plans its run. The caller makes the writes.
    fn look(&mut self, stint: usize, agenda: &mut Agenda) -> Look {
        let Stint { host, ahead, .. } = self.log.stints[stint];
        let now = self.own_time(host);
        self.log.note_contact(self.month, &self.store, stint, now.reading(), true);
        let look = agenda.look(&self.lines[stint], &self.store.record, self.store.clocks(ahead)).expect("it has times");
        agenda.learn(look.finding, &self.timetable(host), now);
        if look.asks {
            self.log.contacts.last_mut().expect("the look is noted").asks = true;
            let begin = self.store.now.after(self.dice.up_to(SECOND));
            self.hosts[host].run = Some(self.plan(begin, Event::Run(stint, look.finding)));
        }
        look
    }

    /// Takes the steps of a run with the line of a stint, and tells the loop what the run has found.
    fn run(&mut self, stint: usize, look: Option<Finding>) {
        let host = self.log.stints[stint].host;
        self.hosts[host].run = None;
        if self.is_down() {
            self.report_error(stint);
            return;
        }
        let start = self.store.now;
        let own_start = self.own_time(host).reading();
        self.log.note_contact(self.month, &self.store, stint, own_start, false);
        let (end, fate) = loop_fate::draw(self.month, &mut self.dice, &self.log.stints[stint], start);
        let Outcome { occurrence, finding, result } =
            self.store.run(&self.lines[stint], self.hosts[host].ahead, end.since(start) + TTL, look);
        let finding = match (result, occurrence.zip(finding)) {
            (Ending::Started { lease, fence, .. }, Some((occurrence, finding))) => {
                let held = start..if fate == Fate::Error { end.after(TTL) } else { end };
                let attempt = self.log.attempts.len();
                self.log.attempts.push(Attempt { stint, time: occurrence.time, held, own_start, is_success: false });
                let finding = finding.started(fence);
                self.plan(end, Event::End(Running { attempt, lease, fence, occurrence, finding, fate }));
                Some(finding)
            }
            (Ending::Passed, _) => {
                self.log.kinds.insert("passed turn");
                finding
            }
            // A run whose clock is far ahead ends with an error.
            (_, None) => {
                assert!(own_start.since(start) > MINUTE * 5, "a run with a usable clock has found nothing");
                return self.report_error(stint);
            }
            _ => finding,
        };
        self.report(stint, finding);
    }

    fn end(&mut self, running: &Running) {
        let attempt = &mut self.log.attempts[running.attempt];
        let stint = attempt.stint;
        let Fate::Exit(code) = running.fate else {
            self.note_result(stint, false);
            self.report_error(stint);
            return;
        };
        attempt.is_success = code == 0 && self.store.record.hold(running.lease).is_some();
        self.store.record.release(&self.store.now, running.lease, Some(run::exit(code, running.occurrence)));
        let host = self.log.stints[stint].host;
        let now = self.own_time(host);
        if self.agenda(stint).is_some()
            && let Some(watcher) = self.hosts[host].watcher.as_mut().filter(|_| code != 0)
        {
            watcher.poller.failed(running.fence);
        }
        self.report(stint, Some(if code == 0 { running.finding } else { running.finding.failed(now) }));
        self.note_result(stint, code == 0);
        self.hosts[host].has_just_ended |= self.agenda(stint).is_some();
    }

    fn note_result(&mut self, stint: usize, has_succeeded: bool) {
        if let Some(agenda) = self.agenda(stint) {
            agenda.note_result(has_succeeded);
        }
    }

    /// Returns the agenda of the loop that has started the runs of a stint, unless that loop has ended.
    fn agenda(&mut self, stint: usize) -> Option<&mut Agenda> {
        let stint = &self.log.stints[stint];
        let host = &mut self.hosts[stint.host];
        host.agenda.as_mut().filter(|_| host.started <= stint.span.start)
    }

    fn report(&mut self, stint: usize, finding: Option<Finding>) {
        let host = self.log.stints[stint].host;
        let now = self.own_time(host);
        let timetable = self.timetable(host);
        let Some(agenda) = self.agenda(stint) else { return };
        if let Some(finding) = finding {
            agenda.learn(finding, &timetable, now);
        }
        self.plan_wake(host, now);
    }

    fn report_error(&mut self, stint: usize) {
        let host = self.log.stints[stint].host;
        let now = self.own_time(host);
        self.log.errors.push((self.store.now, host));
        let Some(agenda) = self.agenda(stint) else { return };
        agenda.postpone(now);
        self.plan_wake(host, now);
    }
}
