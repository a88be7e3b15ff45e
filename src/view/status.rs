//! Shows the holders and the waiters of keys, as a table or as JSON.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::json::{SCHEMA, add, key_json, pause_json};
use super::{job_state, messages};
use crate::model::{Holder, Key, LeaseId, OwnerInfo, Record, Timestamp};
use crate::output::{self, Column, Narrowing, Table, Terminal};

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

/// Returns the line that names the overdue jobs at the end of `dlock status`. It is empty if there is none.
pub(crate) fn overdue_line(late: &BTreeSet<Key>, terminal: Terminal) -> String {
    const HINT: &str = "; see 'dlock overdue'";
    let late: Vec<&str> = late.iter().map(Key::as_str).collect();
    let jobs = match late[..] {
        [] => return String::new(),
        [key] => format!("1 job is overdue: {key}"),
        _ => format!("{} jobs are overdue: {}", late.len(), late.join(", ")),
    };
    format!("{}{HINT}\n", output::truncate(&output::escape(&jobs), terminal.room().saturating_sub(HINT.len())))
}

/// Returns the state of a key as JSON, with the keys that its holders wait for.
pub(crate) fn state_json(record: &Record, waiting: &WaitingHolders, now: Timestamp) -> Value {
    let mut object = key_json(record, now);
    for (index, hold) in record.holders.iter().enumerate() {
        if let Some(key) = waiting.awaited_by(hold) {
            object["holders"][index]["waiting_for"] = key.as_str().into();
        }
    }
    object
}

/// Returns the report without its keys. The pauses are in one of the records.
pub(crate) fn report<'a>(store: &str, records: impl IntoIterator<Item = &'a Record>) -> Value {
    let list = records.into_iter().find(|record| record.key == Key::pauses());
    let pauses: Vec<Value> = list.iter().flat_map(|list| list.pauses()).map(pause_json).collect();
    let mut report = json!({ "schema": SCHEMA, "store": store });
    if !pauses.is_empty() {
        add(&mut report, &json!({ "pauses": pauses }));
    }
    report
}

/// Returns the table of the keys, and below it that of their jobs with a schedule.
pub(crate) fn text(records: &[Record], waiting: &WaitingHolders, now: Timestamp, terminal: Option<Terminal>) -> String {
    let jobs = job_state::table(records, now).map(|jobs| format!("\n{}", jobs.render(terminal)));
    table(records, waiting, now, terminal).render(terminal) + &jobs.unwrap_or_default()
}

pub(super) fn table(records: &[Record], waiting: &WaitingHolders, now: Timestamp, terminal: Option<Terminal>) -> Table {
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

// Finds the holders that wait for another key of `--also`.
//
// Each lease of such a run names the key that the run requests next. The run waits if these names lead to a queue that
// it is in.

/// The key that each waiting holder waits for, by its lease.
#[derive(Debug, Default)]
pub(crate) struct WaitingHolders(BTreeMap<LeaseId, Key>);

impl WaitingHolders {
    /// Finds the waiting holders of `records`. Calls `read` once for each other key whose record it needs.
    pub(crate) fn find<'a>(
        records: impl IntoIterator<Item = &'a Record>,
        mut read: impl FnMut(&Key) -> Option<Record>,
    ) -> Self {
        let known: BTreeMap<&Key, &Record> = records.into_iter().map(|record| (&record.key, record)).collect();
        let mut others = BTreeMap::new();
        let mut awaited_key = |run: &OwnerInfo| {
            let is_run = |info: &OwnerInfo| (&info.host, info.pid, &info.process) == (&run.host, run.pid, &run.process);
            let mut key = run.next_key.clone()?;
            loop {
                let record: &Record = match (known.get(&key), others.entry(key.clone())) {
                    (Some(record), _) => record,
                    (None, Entry::Vacant(entry)) => entry.insert(read(&key)).as_ref()?,
                    (None, Entry::Occupied(entry)) => entry.into_mut().as_ref()?,
                };
                if record.queue.iter().any(|waiter| is_run(&waiter.info)) {
                    return Some(key);
                }
                let holder = record.holders.iter().find(|holder| is_run(&holder.info))?;
                // A run takes its keys in order. So even a damaged record leads to no endless loop.
                key = holder.info.next_key.clone().filter(|next| *next > key)?;
            }
        };
        let holders = known.values().flat_map(|record| &record.holders).filter(|holder| !holder.is_cooling());
        Self(holders.filter_map(|holder| Some((holder.lease, awaited_key(&holder.info)?))).collect())
    }

    /// Returns the key that a holder waits for, or `None` if it does not wait.
    pub(crate) fn awaited_by(&self, holder: &Holder) -> Option<&Key> {
        self.0.get(&holder.lease)
    }
}
