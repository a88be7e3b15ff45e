//! Lists the past of keys, as a table or as JSON.

use serde_json::{Value, json};

use super::holds::Past;
use crate::model::{Event, Key, OwnerInfo, Timestamp};
use crate::output::{Column, Narrowing, Table};
use crate::view::json::{SCHEMA, add, dismissal_json, event_json, refusal_json};
use crate::view::messages;

/// The columns of the table, which has a row for each hold. The table of a single key lacks the first one.
static COLUMNS: [Column; 10] = [
    Column::elastic("KEY"),
    Column::fixed("SINCE"),
    Column::fixed("HELD"),
    Column::elastic("HOW"),
    Column::elastic("WHO"),
    Column::fixed("WAITED"),
    Column::elastic("PROGRAM"),
    Column::elastic("NOTE"),
    Column::fixed("LEASE"),
    Column::fixed("FENCE"),
];

/// The steps that fit the table to a narrow terminal. The start of a hold and the way it ended stay.
const NARROWING: [Narrowing; 10] = [
    Narrowing::Cut { title: "NOTE", limit: 30 },
    Narrowing::Drop("LEASE"),
    Narrowing::Drop("FENCE"),
    Narrowing::Drop("WAITED"),
    Narrowing::Drop("PROGRAM"),
    Narrowing::Cut { title: "WHO", limit: 12 },
    Narrowing::Cut { title: "NOTE", limit: 12 },
    Narrowing::Drop("NOTE"),
    Narrowing::Drop("WHO"),
    Narrowing::Drop("HELD"),
];

/// The same for several keys. The host stays longer.
const NARROWING_OF_ALL: [Narrowing; 10] = [
    Narrowing::Cut { title: "NOTE", limit: 30 },
    Narrowing::Drop("LEASE"),
    Narrowing::Drop("FENCE"),
    Narrowing::Drop("PROGRAM"),
    Narrowing::Drop("NOTE"),
    Narrowing::Cut { title: "WHO", limit: 12 },
    Narrowing::Cut { title: "HOW", limit: 16 },
    Narrowing::Drop("WAITED"),
    Narrowing::Drop("HELD"),
    Narrowing::Drop("WHO"),
];

/// The cells of a row without its key, and the time by which it is ordered.
pub(super) struct Row {
    at: Timestamp,
    cells: [Option<String>; 9],
}

impl Row {
    fn into_cells(self) -> impl Iterator<Item = String> {
        self.cells.into_iter().map(|cell| cell.unwrap_or_else(|| "-".into()))
    }
}

/// Returns the table of a single key.
pub(super) fn table_of_one(keys: Vec<(Key, Vec<Row>)>) -> Table {
    let mut table = Table::new(&COLUMNS[1..]).narrowed_by(&NARROWING);
    for row in keys.into_iter().flat_map(|(_, rows)| rows) {
        table.push(row.into_cells());
    }
    table
}

/// Returns the table of several keys, in the order of time.
pub(super) fn table_of_all(keys: Vec<(Key, Vec<Row>)>) -> Table {
    let mut all = Vec::new();
    for (key, rows) in keys {
        all.extend(rows.into_iter().map(|row| (key.to_string(), row)));
    }
    all.sort_by_cached_key(|(_, row)| row.at);
    let mut table = Table::new(&COLUMNS).narrowed_by(&NARROWING_OF_ALL).with_keys();
    for (key, row) in all {
        table.push([key].into_iter().chain(row.into_cells()));
    }
    table
}

/// Returns the holds of a key in the order of their grants, and its refused runs and dismissals between them.
pub(super) fn rows(past: &Past) -> Vec<Row> {
    let now = past.job.now;
    let mut rows = Vec::new();
    let refused = past.refused.iter().map(|run| row_without_hold(run.at, messages::refusal(run), &run.info));
    let dismissals = past.dismissals.iter().map(|it| row_without_hold(it.at, "dismissed".into(), &it.by));
    let mut others: Vec<Row> = refused.chain(dismissals).collect();
    others.sort_by_key(|row| row.at);
    let mut others = others.into_iter().peekable();
    for ((fence, lease), hold) in &past.holds {
        let Some(info) = hold.info() else { continue };
        while let Some(row) = others.next_if(|row| hold.since() > Some(row.at)) {
            rows.push(row);
        }
        let cells = [
            hold.since().map(messages::local_time),
            hold.held(now).map(messages::span),
            Some(hold.outcome()),
            Some(info.to_string()),
            hold.waited().map(messages::span),
            info.program.clone(),
            messages::note(info),
            Some(lease.clone()),
            Some(fence.to_string()),
        ];
        rows.push(Row { at: hold.since().unwrap_or_else(|| hold.until(now)), cells });
    }
    rows.extend(others);
    rows.shrink_to_fit();
    rows
}

fn row_without_hold(at: Timestamp, how: String, info: &OwnerInfo) -> Row {
    let since = Some(messages::local_time(at));
    let who = Some(info.to_string());
    Row { at, cells: [since, None, Some(how), who, None, info.program.clone(), messages::note(info), None, None] }
}

/// Returns the object of a key, with the events of its holds.
pub(super) fn json(past: &Past, store: &str) -> Value {
    let record = past.record;
    let is_shown = |event: &&Event| past.holds.contains_key(&(event.fence, event.lease.clone()));
    let events: Vec<Value> = record.known_events().into_iter().filter(is_shown).map(event_json).collect();
    let key = record.key.as_str();
    let mut object = json!({ "schema": SCHEMA, "store": store, "key": key, "fence": record.fence, "events": events });
    if past.cut_at.is_some() {
        object["cut"] = true.into();
    }
    if !past.refused.is_empty() {
        let refused: Vec<Value> = past.refused.iter().copied().map(refusal_json).collect();
        add(&mut object, &json!({ "refused": refused, "refusals": record.refusals() }));
    }
    if !past.dismissals.is_empty() {
        object["dismissals"] = past.dismissals.iter().copied().map(dismissal_json).collect();
    }
    object
}
