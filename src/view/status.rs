//! `dlock status`: shows who holds each key, since when, and who waits for it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::AsFd;
use std::sync::mpsc;
use std::time::Duration;

use nix::poll::PollFlags;
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::follow::{Update, follow};
use super::json::{Item, SCHEMA, add, event_json, key_json, pause_json, report_with};
use super::key_filter::{KeyFilter, ReadResult};
use super::scan::{Reader, Scan};
use super::waiting_holders::WaitingHolders;
use super::{job_state, messages, similar_key};
use crate::cli::args;
use crate::codes::log_warn;
use crate::config;
use crate::config::settings::Settings;
use crate::connect;
use crate::events::event::Event;
use crate::events::event_loop::{EventLoop, Woken};
use crate::exit::{self, Code, ExitError, ExitStatus};
use crate::job::JobState;
use crate::model::{Key, OwnerInfo, Record, Timestamp};
use crate::os::clock::BootInstant;
use crate::os::sys;
use crate::output::{self, Column, Line, Narrowing, Stream, Table, Terminal, live};
use crate::store::{ErrorKind, OpenMode, Scope, Store, StoreError};

/// The columns of the table, which has a row for each holder and each waiter.
const COLUMNS: [Column; 9] = [
    Column::elastic("KEY"),
    Column::fixed("STATE"),
    Column::fixed("FOR"),
    Column::elastic("WHO"),
    Column::fixed("LEFT"),
    Column::elastic("PROGRAM"),
    Column::elastic("NOTE"),
    Column::fixed("LEASE"),
    Column::fixed("FENCE"),
];

/// The steps that fit the table to a narrow terminal. The key and its state stay.
const NARROWING: [Narrowing; 11] = [
    Narrowing::Cut { title: "NOTE", limit: 30 },
    Narrowing::Drop("FENCE"),
    Narrowing::Drop("LEASE"),
    Narrowing::Drop("PROGRAM"),
    Narrowing::Drop("LEFT"),
    Narrowing::Cut { title: "WHO", limit: 12 },
    Narrowing::Cut { title: "NOTE", limit: 12 },
    Narrowing::Drop("NOTE"),
    Narrowing::Cut { title: "WHO", limit: 8 },
    Narrowing::Drop("WHO"),
    Narrowing::Drop("FOR"),
];

/// The most columns of a key in the state of a holder, at a terminal.
const KEY_WIDTH: usize = 30;

/// How often `--watch` redraws the table, because it shows ages.
const TICK: Duration = Duration::from_secs(1);

/// Shows the selected keys. Returns code 0 if any of them is held, and 1 if none is.
pub(crate) fn status(status: &args::Status, settings: &Settings) -> Result<ExitStatus, ExitError> {
    let named = config::keys(&status.keys)?;
    let prefix = status.prefix.clone().unwrap_or_default();
    let filter = if named.is_empty() {
        KeyFilter::Every { prefix, free: status.all }
    } else if named.iter().any(Key::is_pattern) {
        KeyFilter::NamedOrMatching { names: named.clone(), free: status.all }
    } else {
        KeyFilter::Named(named.clone())
    };
    if status.watch {
        return watch(filter, status.json, settings);
    }
    let store = connect::open(settings, OpenMode::Look)?;
    let reader = Reader::new(settings, &*store);
    let terminal = Terminal::of(Stream::Stdout).filter(|_| !status.json);
    let mut late = BTreeSet::new();
    let mut note_if_overdue = |record: &Record| {
        if terminal.is_some() && JobState::of(record, store.now()).is_overdue() {
            late.insert(record.key.clone());
        }
    };
    let ReadResult { mut records, gaps } = filter.fold(reader, filter.scope(), |record| {
        note_if_overdue(&record);
        filter.shows(&record).then(|| {
            messages::report_ignored_success(&record, store.now());
            if record.schedule.is_some() { record } else { record.without_history() }
        })
    })?;
    filter.retain_shown(&mut records);
    // The wait of a holder is only a detail, so ignore errors.
    let waiting = WaitingHolders::find(&records, |key| store.inspect(key).ok().flatten());
    if status.json {
        let keys = records.iter().filter(|record| record.key != Key::pauses());
        let keys = keys.map(|record| Item::new(&state_json(record, &waiting, store.now())));
        output::print_parts(report_with(report(store.identity(), &records), "keys", keys))?;
    } else if records.is_empty() && gaps.unreadable.is_empty() {
        messages::report_nothing(&format!("no key is held in {}", store.describe()));
    } else if !records.is_empty() {
        output::print(&text(&records, &waiting, store.now(), Terminal::of(Stream::Stdout)))?;
    }
    similar_key::warn_of_typos(&*store, &named);
    let held = records.iter().flat_map(|record| &record.holders).any(|hold| hold.pause.is_none());
    // A newer dlock may hold these keys. Other unreadable records may be files of other programs.
    let may_be_held = gaps.unreadable.values().any(|kind| *kind == ErrorKind::Unfit);
    if let Some(terminal) = terminal {
        let searched = if gaps.lacks_jobs { visit_jobs(&*store, &filter, note_if_overdue) } else { Ok(()) };
        match searched {
            Ok(()) => output::print(&overdue_line(&late, terminal))?,
            Err(error) => log_warn!(Unreachable, "cannot look for overdue jobs: {error}"),
        }
    }
    gaps.missing().map_or(Ok(()), Err)?;
    Ok(match (held, may_be_held) {
        (true, _) => ExitStatus::OK,
        (false, true) => Code::Config.into(),
        (false, false) => ExitStatus::Code(1),
    })
}

/// Returns the line that names the overdue jobs at the end of `dlock status`. It is empty if there is none.
fn overdue_line(late: &BTreeSet<Key>, terminal: Terminal) -> String {
    const HINT: &str = "; see 'dlock overdue'";
    let late: Vec<&str> = late.iter().map(Key::as_str).collect();
    let jobs = match late[..] {
        [] => return String::new(),
        [key] => format!("1 job is overdue: {key}"),
        _ => format!("{} jobs are overdue: {}", late.len(), late.join(", ")),
    };
    format!("{}{HINT}\n", output::truncate(&output::escape(&jobs), terminal.room().saturating_sub(HINT.len())))
}

/// Passes the records of the filter's keys to `visit`, at least those with a schedule. Leaves out what cannot be read.
fn visit_jobs(store: &dyn Store, filter: &KeyFilter, mut visit: impl FnMut(&Record)) -> Result<(), StoreError> {
    let is_wanted = |key: &Key| filter.includes(key);
    let mut scan = Scan::new(Reader::without_retry(store), Scope::Jobs, &is_wanted);
    while let Some(batch) = scan.next_batch()? {
        batch.iter().flat_map(|(_, record)| record).flatten().for_each(&mut visit);
    }
    Ok(())
}

/// Shows the keys whenever they change, until a signal arrives or the reader of stdout is gone.
fn watch(filter: KeyFilter, json: bool, settings: &Settings) -> Result<ExitStatus, ExitError> {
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
                return Err(ExitError { code: error.kind().into(), error: error.into() });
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

/// Returns the state of a key as JSON, with the keys that its holders wait for.
fn state_json(record: &Record, waiting: &WaitingHolders, now: Timestamp) -> Value {
    let mut object = key_json(record, now);
    for (index, hold) in record.holders.iter().enumerate() {
        if let Some(key) = waiting.awaited_by(hold) {
            object["holders"][index]["waiting_for"] = key.as_str().into();
        }
    }
    object
}

/// Returns the report without its keys. The pauses are in one of the records.
fn report<'a>(store: &str, records: impl IntoIterator<Item = &'a Record>) -> Value {
    let list = records.into_iter().find(|record| record.key == Key::pauses());
    let pauses: Vec<Value> = list.iter().flat_map(|list| list.pauses()).map(pause_json).collect();
    let mut report = json!({ "schema": SCHEMA, "store": store });
    if !pauses.is_empty() {
        add(&mut report, &json!({ "pauses": pauses }));
    }
    report
}

/// Returns the table of the keys, and below it that of their jobs with a schedule.
fn text(records: &[Record], waiting: &WaitingHolders, now: Timestamp, terminal: Option<Terminal>) -> String {
    let jobs = job_state::table(records, now).map(|jobs| format!("\n{}", jobs.render(terminal)));
    table(records, waiting, now, terminal).render(terminal) + &jobs.unwrap_or_default()
}

fn table(records: &[Record], waiting: &WaitingHolders, now: Timestamp, terminal: Option<Terminal>) -> Table {
    let mut table = Table::new(&COLUMNS).narrowed_by(&NARROWING).with_keys();
    let awaited = awaited_keys(records, waiting, terminal);
    let is_paused = |record: &Record| record.holders.iter().any(|hold| hold.pause.is_some());
    for Record { key, holders, queue, fence, .. } in records {
        if holders.is_empty() {
            table.push(row(key.as_str(), "free".into(), None, [None, None, Some(fence.to_string())]));
        }
        for hold in holders {
            let age = messages::span(now.since(hold.granted_at));
            let left = hold.ends_at().map(|end| messages::span(end.since(now)));
            let (lease, fence) = (Some(hold.lease.short()), Some(hold.fence.to_string()));
            // The list of pauses has a row for each pattern.
            let pattern = hold.pause.as_deref().filter(|_| *key == Key::pauses());
            if let Some(pattern) = pattern {
                // A paused key for which a client waits has a row of its own.
                if records.iter().any(|record| record.key.as_str() == pattern && is_paused(record)) {
                    continue;
                }
                table.push(row(
                    pattern,
                    messages::hold_state(hold),
                    Some(Client { age, info: &hold.info }),
                    [left, None, None],
                ));
                continue;
            }
            let fence = fence.filter(|_| hold.pause.is_none());
            let wait = waiting.awaited_by(hold).map(|key| format!(", waits for {}", awaited[key.as_str()]));
            let state = messages::hold_state(hold) + &wait.unwrap_or_default();
            table.push(row(key.as_str(), state, Some(Client { age, info: &hold.info }), [left, lease, fence]));
        }
        for waiter in queue {
            let age = messages::span(now.since(waiter.asked_at));
            let lease = Some(waiter.lease.short());
            table.push(row(
                key.as_str(),
                "waiting".into(),
                Some(Client { age, info: &waiter.info }),
                [None, lease, None],
            ));
        }
    }
    table
}

/// Returns how the table shows each key that a holder waits for.
fn awaited_keys<'a>(
    records: &'a [Record],
    waiting: &'a WaitingHolders,
    terminal: Option<Terminal>,
) -> BTreeMap<&'a str, String> {
    let holders = records.iter().flat_map(|record| &record.holders);
    let awaited = holders.filter_map(|hold| waiting.awaited_by(hold));
    // A cut key must not look like that of another row either.
    let keys: Vec<&str> = awaited.chain(records.iter().map(|record| &record.key)).map(Key::as_str).collect();
    let short = terminal.and_then(|_| output::shorten_keys(&keys, KEY_WIDTH, output::ELLIPSIS));
    let shown = short.unwrap_or_else(|| keys.iter().map(|key| (*key).to_owned()).collect());
    keys.into_iter().zip(shown).collect()
}

/// The holder or the waiter of a row.
struct Client<'a> {
    /// For how long it has held the key, or waited for it.
    age: String,
    info: &'a OwnerInfo,
}

/// Returns the cells of a row in the order of the columns.
fn row(key: &str, state: String, client: Option<Client>, rest: [Option<String>; 3]) -> [String; 9] {
    let (age, info) = client.map(|client| (client.age, client.info)).unzip();
    let (program, note) = info.map_or_default(|info| (info.program.clone(), messages::note(info)));
    let [left, lease, fence] = rest;
    let cells =
        [Some(key.to_string()), Some(state), age, info.map(ToString::to_string), left, program, note, lease, fence];
    cells.map(|cell| cell.unwrap_or_else(|| "-".into()))
}
