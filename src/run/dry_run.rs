//! `dlock run --dry-run`: checks a line and tells what it would do now. It starts, writes and creates nothing.

use std::ffi::OsString;
use std::time::Duration;

use super::all_keys::Requests;
use super::job_messages::JobMessages;
use super::lease::enclosing::OwnScript;
use super::lease::turn::Turn;
use super::lease::{acquire, stop};
use super::plan::Plan;
use super::program::{self, Search};
use super::report::{self, RunReport};
use crate::cli::args;
use crate::connect::{open, retry};
use crate::exit::{ExitError, ExitStatus, report_error};
use crate::holder::host_time;
use crate::holder::wait::TakenKey;
use crate::job::{Check, Memory, Rule, Stage, Verdict};
use crate::model::{AcquireRequest, Decision, Key, Obstacle, Record, Refusal, Timestamp};
use crate::output::{self, print};
use crate::store::{Cx, FileBackend, OpenMode, Store};
use crate::view::key_filter::KeyFilter;
use crate::view::messages;

/// How many scheduled times are shown.
const NEXT_TIMES: usize = 3;

/// Prints the store, the command, the verdict and the next times. Returns the code of the first fault that a run would meet.
pub(crate) fn dry_run(args: args::Run, global: &args::Global) -> Result<ExitStatus, ExitError> {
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
    let outlook = outlook(plan, store, &records)?;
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

// Predicts whether a run would get its keys.

/// What the store would answer, from the best to the worst.
pub(super) enum Outlook {
    /// The run would get this key.
    Free(Key),
    /// A wait may help. The text says who has the key.
    Taken(String),
    /// No wait would help, for this reason.
    Refused(String),
}

impl Outlook {
    const fn rank(&self) -> i8 {
        match self {
            Self::Free(_) => 0,
            Self::Taken(_) => 1,
            Self::Refused(_) => 2,
        }
    }

    pub(super) fn describe(&self, plan: &Plan) -> String {
        let request = &plan.options.request;
        let waits = request.limits.wait != Some(Duration::ZERO) && request.if_fence.is_none();
        match self {
            Self::Free(key) if plan.pool.is_some() => format!("would start, with '{key}'"),
            Self::Free(_) => "would start".into(),
            Self::Taken(why) if request.requester.terms.replace => {
                format!("would wait, and stop the holders that it may replace: {why}")
            }
            Self::Taken(why) if waits => format!("would wait: {why}"),
            Self::Taken(why) | Self::Refused(why) => format!("would not start: {why}"),
        }
    }
}

/// Returns the best outlook among the keys of a pool, and otherwise the worst.
pub(super) fn outlook(plan: &Plan, store: &dyn Store, records: &[Record]) -> Result<Outlook, ExitError> {
    let terms = &plan.options.request.requester.terms;
    // A pool offers no other key to an owner that has lost its lease.
    if plan.enclosing_leases(store).is_empty()
        && !records.iter().any(|record| record.is_held_for(terms))
        && let Some(ended) = records.iter().find(|record| record.has_ended_for(terms))
    {
        return of_key(plan, store, ended);
    }
    let all: Vec<Outlook> = records.iter().map(|record| of_key(plan, store, record)).collect::<Result<_, _>>()?;
    let order = |outlook: &Outlook| if plan.pool.is_some() { outlook.rank() } else { -outlook.rank() };
    Ok(all.into_iter().min_by_key(order).expect("a run has a key"))
}

fn of_key(plan: &Plan, store: &dyn Store, record: &Record) -> Result<Outlook, ExitError> {
    let requests = Requests { plan: &plan.options, enclosing: &plan.enclosing, store };
    let options = requests.options_for(&record.key);
    let request = requests.request(&options)?;
    let job_option = plan.job_option().filter(|_| record.key == plan.options.request.key);
    let decision = match record.dry_run(&request) {
        // A run enters the lease of its owner as soon as no other run is inside.
        Decision::Obstructed(Obstacle::Owned(holder)) if job_option.is_none() => {
            record.dry_run(&AcquireRequest { lease: holder.lease, max_reentry: 1, ..request.clone() })
        }
        Decision::Obstructed(Obstacle::Ended) => Decision::Refused(Refusal::Lost),
        decision => decision,
    };
    Ok(match decision {
        Decision::Granted { .. } => Outlook::Free(record.key.clone()),
        Decision::Queued { .. } => unreachable!("the request does not wait"),
        Decision::Busy { mut holders, waiting } => {
            holders.retain(|holder| holder.pause.is_none() || !options.requester.terms.ignore_pause);
            let taken = TakenKey { holders, ..TakenKey::of(record, store.now()) };
            let description = messages::taken(&record.key, &taken.holders, waiting, taken.now);
            match (Turn::find(&record.key, &taken.holders, &request), OwnScript::of_run(&taken, &options)) {
                (Some(turn), _) => Outlook::Taken(turn.refusal("")),
                (_, Some(script)) if script.shared_lease().is_some() => Outlook::Free(record.key.clone()),
                (_, Some(script)) => Outlook::Taken(description + &script.refusal()),
                _ => Outlook::Taken(description + &acquire::other_slots(options.mode, &taken.holders)),
            }
        }
        Decision::Refused(refusal) => Outlook::Refused(acquire::describe_refusal(&options, refusal)),
        Decision::Obstructed(obstacle) => match stop::skip_for_obstacle(&obstacle, &options) {
            Some(skip) => Outlook::Refused(skip.message),
            None => return Err(stop::job_inside_lease(&record.key, job_option.unwrap_or_default())),
        },
    })
}
