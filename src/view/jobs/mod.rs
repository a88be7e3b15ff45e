//! Shows how each job stands: as a table, as JSON or as a page.

mod page;
mod search;
mod table;

use serde_json::json;

pub(crate) use self::page::print as print_page;
use self::search::Found;
pub(crate) use self::search::Search;
use self::table::Layout;
use super::json::{Item, SCHEMA, report_with};
use super::key_filter::Gaps;
use super::messages;
use crate::exit::ExitError;
use crate::output::{self, Stream, Terminal};

/// Prints the jobs as JSON. Returns what could not be read.
pub(crate) fn print_json(search: &Search) -> Result<Gaps, ExitError> {
    let Found { rows, gaps, .. } = search.read(|job| Item::new(&job.json()), drop)?;
    let report = json!({ "schema": SCHEMA, "store": search.reader.store.identity() });
    output::print_parts(report_with(report, "jobs", rows.into_iter().map(|(_, item)| item)))?;
    Ok(gaps)
}

/// Prints the table of the jobs. Returns what could not be read.
pub(crate) fn print_table(search: &Search) -> Result<Gaps, ExitError> {
    let layout = Layout::of(Terminal::of(Stream::Stdout));
    let Found { rows, gaps, .. } = search.read(|job| layout.row(job, search.today()), drop)?;
    if !rows.is_empty() {
        output::print_parts(layout.draw(rows))?;
    } else if search.patterns.is_empty() {
        let store = search.reader.store.describe();
        messages::report_nothing(&format!("no key has a schedule or a finished run in {store}"));
    }
    Ok(gaps)
}
