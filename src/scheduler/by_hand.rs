//! `dlock cron --run NAME`: runs one job of a crontab in this process, as `dlock run --catch-up` would.

use std::fs::File;
use std::io;

use nix::unistd::dup2_stdin;

use super::file::CrontabFile;
use super::job_process::{Order, tell_of_release};
use super::jobs::{Job, Jobs, Purpose};
use super::reader;
use crate::cli::args;
use crate::cli::parser::{self, JobParser};
use crate::codes::{MessageCode, log_warn};
use crate::config;
use crate::exit::{ExitError, ExitStatus};
use crate::job::Source;
use crate::model::SkipReason;
use crate::output::{self, Level};
use crate::run;
use crate::run::lease::stop::Stop;

/// Runs the job with this `name`. A job that has succeeded runs only `again`.
pub(crate) fn run(file: &CrontabFile, name: &str, again: bool, global: &args::Global) -> Result<ExitStatus, ExitError> {
    let jobs = match reader::load(file, &file.read()?, global) {
        Ok((jobs, _)) => jobs,
        Err(status) => return Ok(status),
    };
    let job = find(&jobs, name, file)?;
    let (mut args, mut own) = JobParser::new().parse(&job.arguments(Purpose::ByHand)).map_err(ExitError::usage)?;
    parser::expand(&mut args, &mut own);
    let variables = jobs.variables_of(job);
    args.terms.note = args.terms.note.or_else(|| Some(variables.get("DLOCK_NOTE")?.to_str()?.into()));
    args.terms.owner = variables.get("DLOCK_OWNER").filter(|owner| !owner.is_empty()).map(Into::into);
    let mut settings = jobs.settings.clone();
    if let Some(timeout) = &own.store_timeout {
        settings.store_timeout.value = config::parse_duration("--store-timeout", timeout)?;
    }
    // The command has no input in the loop either.
    let no_input = File::open("/dev/null").and_then(|null| dup2_stdin(null).map_err(io::Error::from));
    no_input.map_err(|error| ExitError::os("cannot open /dev/null", &error))?;

    let report_file = args.report.clone();
    run::with_report(report_file.as_deref(), job.key.as_str().as_ref(), |report| {
        let mut plan = Order { source: Source::ByHand, ..Order::new(&jobs, job) }.plan(args, settings, report)?;
        plan.repeats = again;
        if job.overlaps() {
            let name = job.key.to_string();
            plan.overlap = Some(Box::new(move |failure| tell_of_release(&name, failure)));
        }
        plan.has_store_of_crontab =
            jobs.overrides.names_store() && global.store.is_none() && global.store_file.is_none();
        let result = run::perform(plan, report);
        if let Err(Stop::Skip(skip)) = &result {
            // The user waits for the job, so `-q` does not hide why it does not run.
            if !log::log_enabled!(Level::Warn) {
                output::print_always(Level::Warn, MessageCode::Busy, &skip.message);
            }
            if skip.reason == SkipReason::Done {
                output::print_always(Level::Warn, MessageCode::Advice, "to repeat the job, add '--again'");
            }
        }
        // The command may have redirected all its output.
        if let Some(how) = result.as_ref().ok().and_then(|status| report.failure(*status)) {
            log_warn!(JobFailed, "'{}' has failed: {how}", job.key);
        }
        report.conclude(result)
    })
}

/// Returns the job with a name, in which `%H` may stand for this host.
fn find<'a>(jobs: &'a Jobs, name: &str, file: &CrontabFile) -> Result<&'a Job, ExitError> {
    let key = name.replace("%H", &config::info(None, None).host);
    jobs.all.iter().find(|job| job.key.as_str() == key).ok_or_else(|| {
        let names = || jobs.all.iter().map(|job| job.key.as_str());
        let on_this_host = names().find(|known| known.strip_prefix(name).is_some_and(|rest| rest.starts_with('@')));
        let stem = |key: &str| key.rsplit_once('@').map(|(stem, _)| stem.to_owned());
        let is_of_other_host = stem(&key).is_some() && names().any(|known| stem(known) == stem(&key));
        let hint = match on_this_host.or_else(|| config::nearest(&key, names())) {
            _ if is_of_other_host => "if that is the job of another host, run it there".into(),
            Some(known) => format!("did you mean '{known}'?"),
            None => "'--dry-run' lists its jobs".into(),
        };
        ExitError::usage(format!("'{}' has no job '{name}'; {hint}", file.path().display()))
    })
}
