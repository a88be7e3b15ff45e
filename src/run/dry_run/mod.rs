//! `dlock run --dry-run`: checks a line and tells what it would do now. It starts, writes and creates nothing.

mod keys;
pub(super) mod program;

use std::ffi::OsString;

use self::keys::Outlook;
use self::program::Search;
use super::job_messages::JobMessages;
use super::lease::acquire;
use super::{Plan, RunReport, report};
use crate::cli::args;
use crate::connect::{open, retry};
use crate::exit::{ExitError, ExitStatus, report_error};
use crate::holder::host_time;
use crate::job::{Check, Memory, Rule, Stage, Verdict};
use crate::model::{Record, Timestamp};
use crate::output::{self, print};
use crate::store::{Cx, FileBackend, OpenMode, Store};
use crate::view::key_filter::KeyFilter;

/// How many scheduled times are shown.
const NEXT_TIMES: usize = 3;

/// Prints the store, the command, the verdict and the next times. Returns the code of the first fault that a run would meet.
pub(super) fn dry_run(args: args::Run, global: &args::Global) -> Result<ExitStatus, ExitError> {
    let report_file: Option<OsString> = args.report.clone();
    let mut plan = Plan::read(args, global, &mut RunReport::default())?;
    let report = report_file.map_or(Ok(()), |file| report::check_file(&file));
    let verdict = ask_store(&mut plan);
    let program = program::check(&plan.options.program, &Search::with(|_| None));
    let faults: Vec<_> =
        [report.as_ref().err(), verdict.as_ref().err(), program.as_ref().err()].into_iter().flatten().collect();

    let mut lines = vec![("store:", plan.settings.store.value.identity())];
    lines.extend(program.as_ref().map(|file| ("command:", file.clone())));
    let verdict = verdict.as_ref().ok().filter(|_| faults.is_empty());
    lines.push(("now:", verdict.cloned().unwrap_or_else(|| "would not start, because of an error".into())));
    if let Some(Rule::Scheduled(timetable)) = plan.job.as_ref().map(|job| &job.line.rule) {
        let calendar = &timetable.calendar;
        lines.push(("schedule:", format!("'{}' in {}", calendar.expression(), calendar.zone())));
        let times = calendar.times_in(host_time().reading()..Timestamp::from_micros(u64::MAX)).take(NEXT_TIMES);
        lines.extend(
            times.enumerate().map(|(place, time)| (if place == 0 { "next:" } else { "" }, calendar.format(time))),
        );
    }
    for (name, text) in lines {
        print(&format!("{name:9} {}\n", output::escape(&output::redact(&text))))?;
    }
    let codes: Vec<ExitStatus> = faults.into_iter().map(report_error).collect();
    Ok(codes.first().copied().unwrap_or(ExitStatus::OK))
}

/// Reads the keys of the run, and returns what it would do.
fn ask_store(plan: &mut Plan) -> Result<String, ExitError> {
    let store = &*open(&plan.settings, OpenMode::Look)?;
    if let Some(directory) = plan.settings.store.value.directory() {
        FileBackend::check_rights(directory)?;
    }
    plan.resolve_nesting_for_dry_run(store)?;
    acquire::check_mode(&plan.options.request, store)?;
    let filter = KeyFilter::Named(plan.keys());
    let records = retry(&plan.settings, store, || filter.read(store, Cx::default())?.complete())?;
    let main =
        records.iter().find(|record| record.key == plan.options.request.key).expect("each named key has a record");
    plan.find_job(Some(main))?;
    let outlook = keys::outlook(plan, store, &records)?;
    let verdict = ask_job(plan, store, main, &outlook)?.unwrap_or_else(|| outlook.describe(plan));
    Ok(match retry(&plan.settings, store, || store.admin().missing_setup())? {
        Some(missing) => format!("{verdict}; there is no {missing} yet, and dlock may create it"),
        None => verdict,
    })
}

/// Returns what the run would do, or `None` if its job leaves that to its keys. Prints the warnings of the job.
fn ask_job(plan: &Plan, store: &dyn Store, record: &Record, outlook: &Outlook) -> Result<Option<String>, ExitError> {
    let Some(job) = &plan.job else { return Ok(None) };
    let clocks = retry(&plan.settings, store, || job.clocks(store, Cx::default(), !record.fence.is_none()))?;
    let check =
        Check { line: &job.line, record, clocks, stage: Stage::Early, is_first: true, memory: Memory::default() };
    let decision = check.predict(matches!(outlook, Outlook::Free(_)));
    let messages = JobMessages { key: &record.key, line: &job.line, occurrence: decision.occurrence };
    for warning in decision.warnings {
        messages.warn(warning.problem, check);
    }
    Ok(match decision.verdict {
        Verdict::Due => None,
        Verdict::Start(start) => decision.occurrence.map(|occurrence| {
            format!("would start, as attempt {} for {}", start.starts.count, messages.format(occurrence.time))
        }),
        Verdict::Skipped(cause) => Some(format!("would not start: {}", messages.describe(cause))),
        Verdict::WrongClock => return Err(messages.wrong_clock(clocks)),
    })
}
