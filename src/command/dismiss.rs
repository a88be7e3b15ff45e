//! `dlock dismiss`: gives up the scheduled times of jobs that have passed without a success.
//!
//! It gives up only the times that it has shown, never a time that passes while it waits for the user.

use std::io::{self, IsTerminal};

use super::paused_keys;
use crate::cli::args;
use crate::codes::{MessageCode, log_error, log_warn};
use crate::config;
use crate::config::settings::Settings;
use crate::connect::{self, change_each};
use crate::exit::{Code, ExitError, ExitStatus};
use crate::holder::REQUEST_TIMEOUT;
use crate::job::{JobState, Standing};
use crate::model::{JobNote, Key, OwnerInfo, Record, matches};
use crate::output::{self, Level};
use crate::store::{Cx, Edit, OpenMode, Scope, Store, StoreError};
use crate::view::key_filter::{KeyFilter, ReadResult};
use crate::view::lease_end::LeaseEnd;
use crate::view::messages;
use crate::view::scan::Reader;

/// The exit status if a name or a pattern has nothing to dismiss.
const NOTHING: ExitStatus = ExitStatus::Code(1);

/// A job with times to give up.
struct Candidate {
    note: JobNote,
    /// What the user sees before the question, and after the write.
    state: String,
    outlook: String,
    is_running: bool,
}

/// Dismisses the named jobs, and the failed or overdue jobs that match a pattern.
pub(super) fn dismiss(args: &args::Dismiss, settings: &Settings) -> Result<ExitStatus, ExitError> {
    let patterns = config::patterns(&args.keys)?;
    if !args.yes && !io::stdin().is_terminal() {
        return Err(ExitError::usage("no terminal to confirm on; use '--yes' to dismiss without confirmation"));
    }
    let store = &*connect::open(settings, OpenMode::Look)?;
    let by = config::operator(args.note.clone());
    let select = |record: Record| {
        record.schedule.as_ref()?;
        let job = JobState::of(&record, store.now());
        let is_named = !record.key.is_pattern() && patterns.iter().any(|name| name == record.key.as_str());
        let is_selected =
            is_named || matches!(job.standing(job.last_run().as_ref()), Standing::Overdue | Standing::Failed);
        Some((record.key.clone(), if is_selected { Candidate::of(job, &by) } else { None }))
    };
    let ReadResult { records: jobs, gaps } = KeyFilter::Matching(patterns.clone()).fold(
        Reader::new(settings, store).with_side_leases(),
        Scope::Jobs,
        select,
    )?;

    let mut status = ExitStatus::OK;
    if let Some(kind) = gaps.unreadable.values().next() {
        log_error!(UnreadableRecord, "jobs whose records cannot be read are not dismissed; run 'dlock doctor'");
        status = Code::from(*kind).into();
    } else if gaps.unseen.is_none() {
        for why in patterns.iter().filter_map(|pattern| why_nothing(pattern, &jobs, store)) {
            log_warn!(NothingToShow, "{why}");
            status = NOTHING;
        }
    }
    let candidates: Vec<_> = jobs.into_iter().filter_map(|(key, candidate)| Some((key, candidate?))).collect();
    if !args.yes && !candidates.is_empty() && !confirm(&candidates)? {
        return Ok(Code::Busy.into());
    }
    let results = change_each(settings, store, &candidates, &|key, candidate| candidate.write(key, store));
    paused_keys::all(gaps.unseen.map(Err).into_iter().chain(results))?;
    Ok(status)
}

/// Returns why a name or a pattern selects none of the `jobs`, or `None` if it selects a job.
fn why_nothing(pattern: &str, jobs: &[(Key, Option<Candidate>)], store: &dyn Store) -> Option<String> {
    let mut matching = jobs.iter().filter(|(key, _)| matches(pattern, key)).peekable();
    if matching.peek().is_none() {
        return Some(format!("no key '{pattern}' has a schedule in {}; 'dlock jobs' lists the jobs", store.describe()));
    }
    if matching.any(|(_, candidate)| candidate.is_some()) {
        return None;
    }
    if pattern.contains('*') {
        return Some(format!("no job '{pattern}' has failed or is overdue; to dismiss another job, give its name"));
    }
    Some(format!("'{pattern}' is not due, so there is nothing to dismiss; 'dlock pause' keeps future runs out"))
}

fn confirm(candidates: &[(Key, Candidate)]) -> Result<bool, ExitError> {
    for (key, candidate) in candidates {
        output::print_always(Level::Info, MessageCode::Dismissed, &format!("'{key}' {}", candidate.state));
    }
    let question = format!("give up the past times of {}?", messages::count(candidates.len() as u64, "job"));
    output::confirm(&question)
}

impl Candidate {
    fn of(job: JobState, by: &OwnerInfo) -> Option<Self> {
        let note = JobNote::Dismiss(job.dismiss(by)?);
        let failure = job.last_failure().map(|end| format!(" ({} on {})", LeaseEnd::of(end).words(), end.info.host));
        let state = match job.first_undismissed().filter(|due| *due <= job.now) {
            Some(due) => format!("has had no success since it was due at {}", messages::local_time(due)),
            None => "has had no success in its last attempt".into(),
        };
        let mut afterwards = job.record.clone();
        afterwards.note_job(&job.now, &note);
        let next = JobState::of(&afterwards, job.now)
            .due()
            .map(|next| format!("; it is due again at {}", messages::local_time(next)));
        Some(Self {
            note,
            state: state + &failure.unwrap_or_default(),
            outlook: next.unwrap_or_default(),
            is_running: job.running_attempt().is_some(),
        })
    }

    fn write(&self, key: &Key, store: &dyn Store) -> Result<(), StoreError> {
        // The note has no effect only if another user has dismissed these times and more.
        store.edit(Cx::within(REQUEST_TIMEOUT), key, &Edit::NoteJob(self.note.clone()))?;
        messages::report(MessageCode::Dismissed, &format!("'{key}' is dismissed{}", self.outlook));
        if self.is_running {
            log_warn!(StillHeld, "'{key}' still runs, but gets no further attempt; 'dlock unlock' stops it");
        }
        Ok(())
    }
}
