//! Shows keys whenever they change, for `dlock status --watch`.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd;
use std::sync::mpsc;
use std::time::Duration;

use nix::poll::PollFlags;
use nix::sys::signal::Signal;
use serde_json::json;

use super::follow::{Update, follow};
use super::json::{add, event_json};
use super::key_filter::KeyFilter;
use super::status::{WaitingHolders, report, state_json, table, text};
use super::{job_state, messages};
use crate::codes::log_warn;
use crate::config::settings::Settings;
use crate::connect;
use crate::events::event::Event;
use crate::events::event_loop::{EventLoop, Woken};
use crate::exit::{self, ExitError, ExitStatus};
use crate::model::{Key, Record, Timestamp};
use crate::os::clock::BootInstant;
use crate::os::sys;
use crate::output::{self, Line, Stream, Terminal, live};
use crate::store::OpenMode;

/// How often `--watch` redraws the table, because it shows ages.
const TICK: Duration = Duration::from_secs(1);

/// Shows the keys whenever they change, until a signal arrives or the reader of stdout is gone.
pub(crate) fn watch(filter: KeyFilter, json: bool, settings: &Settings) -> Result<ExitStatus, ExitError> {
    let has_live_table = !json && Terminal::of(Stream::Stdout).is_some();
    let mut events = if has_live_table {
        exit::listen_to_signals()?.0
    } else {
        EventLoop::new().map_err(|error| ExitError::os("cannot wait for changes", &error))?
    };
    // Without a live table, signals keep their default action. They end dlock even while it waits for a slow reader.
    // The channel holds one update, so that updates do not pile up during that wait.
    let (sender, updates) = mpsc::sync_channel(1);
    let waker = events.sender();
    let mut view = WatchView {
        filter: filter.clone(),
        json,
        identity: connect::open(settings, OpenMode::Look)?.identity().to_owned(),
        store_timeout: settings.store_timeout.value,
        records: BTreeMap::new(),
        waiting: WaitingHolders::default(),
        has_unreadable: false,
        clock: None,
        since: Timestamp::default(),
        outage: None,
    };
    let on_update = move |update| {
        let is_wanted = sender.send(update).is_ok();
        waker.send(Event::Waited);
        is_wanted
    };
    follow(settings, filter, on_update).map_err(|error| ExitError::os("cannot start a thread", &error))?;
    let stdout = io::stdout();
    // Without a request, `poll` reports only that the reader is gone.
    let reader = [(stdout.as_fd(), PollFlags::empty())];
    loop {
        match events.wait(&reader, Some(BootInstant::now().after(TICK))) {
            Woken::Ready(_) => return Ok(ExitStatus::OK),
            Woken::Event(Event::Signal(Signal::SIGTSTP)) => {
                sys::stop();
            }
            Woken::Event(Event::Signal(Signal::SIGCONT)) => live::forget(),
            Woken::Event(Event::Signal(Signal::SIGWINCH)) => live::resized(),
            Woken::Event(Event::Signal(signal)) => return Ok(ExitStatus::Signal(signal as i32)),
            Woken::Event(_) | Woken::Due => {}
        }
        for update in updates.try_iter() {
            if let Update::Failed(error) = update {
                // This omits the hint about `dlock doctor`: the end of the line tells a program that the watch is over.
                return Err(ExitError { code: error.kind.into(), error: error.into() });
            }
            if !view.apply(update)? {
                return Ok(ExitStatus::OK);
            }
        }
        view.draw();
    }
}

/// The state of `--watch`.
struct WatchView {
    filter: KeyFilter,
    json: bool,
    identity: String,
    store_timeout: Duration,
    records: BTreeMap<Key, Record>,
    /// The holders that wait for one of the watched keys.
    waiting: WaitingHolders,
    has_unreadable: bool,
    clock: Option<(Timestamp, BootInstant)>,
    /// The time of the store at the first update.
    since: Timestamp,
    /// When the store became unreachable, and the error.
    outage: Option<(BootInstant, String)>,
}

impl WatchView {
    /// Applies an update. Prints it unless there is a live table.
    ///
    /// Returns `false` if the reader of stdout is gone.
    fn apply(&mut self, update: Update) -> Result<bool, ExitError> {
        let (records, clock) = match update {
            Update::Records { records, has_unreadable, clock } => {
                self.has_unreadable = has_unreadable;
                (records, clock)
            }
            Update::Unreachable(error) => {
                let (_, message) = self.outage.get_or_insert_with(|| (BootInstant::now(), String::new()));
                if message.is_empty() && Terminal::of(Stream::Stdout).is_none() {
                    log_warn!(Retry, "{error}; trying again");
                }
                *message = error.to_string();
                return Ok(true);
            }
            Update::Unchanged | Update::Failed(_) => return Ok(true),
        };
        self.outage = None;
        let first = self.clock.replace(clock).is_none();
        if first {
            self.since = clock.0;
        }
        let read = records.into_iter().map(|record| (record.key.clone(), record)).collect();
        let before = std::mem::replace(&mut self.records, read);
        let waited = std::mem::replace(&mut self.waiting, WaitingHolders::find(self.records.values(), |_| None));
        let differs = |record: &&Record| {
            before.get(&record.key).is_none_or(|before| record.differs_visibly_from(before))
                || record.holders.iter().any(|hold| waited.awaited_by(hold) != self.waiting.awaited_by(hold))
        };
        let changed: Vec<Record> = self.records.values().filter(differs).cloned().collect();
        if changed.is_empty() && !first {
            return Ok(true);
        }
        let text = if self.json {
            // The events include holds that began and ended between two updates.
            let to_json = |record: &Record| {
                // With a coarse clock, a later event may have an earlier time.
                let since = if first { self.since } else { self.since.before(record.grace) };
                let events = record.events_after(before.get(&record.key), since).map(event_json);
                let mut key = state_json(record, &self.waiting, clock.0);
                add(&mut key, &json!({ "events": events.collect::<Vec<_>>() }));
                key
            };
            let keys = changed.iter().filter(|record| record.key != Key::pauses()).map(to_json).collect::<Vec<_>>();
            let mut report = report(&self.identity, self.records.values());
            report["keys"] = keys.into();
            format!("{}\n", output::escape_json(&report.to_string()))
        } else if Terminal::of(Stream::Stdout).is_none() {
            format!("{}\n", text(&self.visible_records(), &self.waiting, clock.0, None))
        } else {
            return Ok(true);
        };
        match output::write(&text) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
            written => written.map(|()| true).map_err(|error| ExitError::os("cannot write to stdout", &error)),
        }
    }

    /// Returns the records to show. Keys that were released meanwhile are hidden unless the user asked for free keys.
    fn visible_records(&self) -> Vec<Record> {
        let mut records = self.records.values().cloned().collect();
        self.filter.retain_shown(&mut records);
        records
    }

    /// Redraws the live table with current ages.
    fn draw(&self) {
        let Some((time, read_at)) = self.clock.filter(|_| !self.json) else { return };
        let Some(terminal) = Terminal::of(Stream::Stdout) else { return };
        let records = self.visible_records();
        let now = time.after(BootInstant::now().since(read_at));
        let mut lines = table(&records, &self.waiting, now, Some(terminal)).lines(Some(terminal));
        if let Some(jobs) = job_state::table(&records, now) {
            lines.push(Line::from(""));
            lines.extend(jobs.lines(Some(terminal)));
        }
        if records.is_empty() {
            lines = vec![Line::from(if self.has_unreadable { "no readable key is held" } else { "no key is held" })];
        }
        if let Some((since, message)) = &self.outage {
            let left = messages::span(since.after(self.store_timeout).left());
            lines.insert(0, Line::from(format!("{message}; trying for {left} more. Last known state:")));
        }
        live::draw(Stream::Stdout, &lines);
    }
}
