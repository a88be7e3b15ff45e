//! Implements the subcommands, one file or folder for each.

mod acquire;
mod check;
mod complete_keys;
mod cron;
mod dismiss;
mod doctor;
mod fence;
mod forget;
mod generate;
mod guard;
mod history;
mod hosts;
mod jobs;
mod metrics;
mod mix_ups;
mod overdue;
mod pause;
mod paused_keys;
mod prune;
mod release;
mod renew;
mod resume;
mod run;
mod setup;
mod status;
mod unlock;
mod wait;

use std::ffi::OsString;
use std::panic;

use crate::cli::args::{self, Subcommand};
use crate::cli::parser::{self, Parsed};
use crate::codes::MessageCode;
use crate::config;
use crate::config::settings::{self, Settings};
use crate::exit::{Code, ExitError, ExitStatus, catch_bugs, report_error};
use crate::job::Zone;
use crate::os::{forced_exit, progress, zone_files};
use crate::output::{self, Level, Stream, Verbosity, print};
use crate::run::lints;
use crate::scheduler::job_process;
#[cfg(feature = "nfs")]
use crate::store::nfs;

/// Runs the subcommand in `args` and returns the exit status of dlock.
#[must_use]
pub fn main(args: &[OsString]) -> ExitStatus {
    #[cfg(feature = "nfs")]
    if let Some(served) = nfs::serve_if_asked(args) {
        return served.map_or(Code::Os.into(), |()| ExitStatus::OK);
    }
    forced_exit::end_process_1_on_request();
    report_panics_as_bugs();
    let status = catch_bugs(|| if job_process::is_job_of_loop() { perform_job() } else { parse_and_perform(args) });
    #[cfg(feature = "nfs")]
    nfs::end_helper();
    status
}

/// Makes each panic of this process print one error message.
fn report_panics_as_bugs() {
    panic::set_hook(Box::new(|info| {
        let message = info.to_string().replace('\n', " ");
        output::print_always(Level::Error, MessageCode::Bug, &format!("this is a bug: {message}; please report it"));
    }));
}

/// Performs the run whose arguments come from the loop of `dlock cron`.
fn perform_job() -> ExitStatus {
    match job_process::receive_arguments() {
        Ok(args) => parse_and_perform(&args),
        Err(error) => {
            output::open(Verbosity::Normal, output::Format::Text);
            report_error(&ExitError::os("cannot hear the loop", &error))
        }
    }
}

/// Parses the arguments, sets up the output and runs the subcommand.
fn parse_and_perform(args: &[OsString]) -> ExitStatus {
    output::hide_arguments(args);
    let parsed = parser::parse(args).inspect_err(|_| output::hide_command(args));
    let (verbosity, log_format) = match &parsed {
        Ok(Parsed::Verb(cli)) => (settings::verbosity_of(&cli.global), cli.global.log_format.unwrap_or_default()),
        Ok(Parsed::Text(_)) | Err(_) => (Verbosity::Normal, parser::log_format(args)),
    };
    output::open(verbosity, settings::format_of(log_format));
    let is_for_loop = match &parsed {
        Ok(Parsed::Verb(cli)) => matches!(cli.verb, Subcommand::Cron(_)) || job_process::is_job_of_loop(),
        Ok(Parsed::Text(_)) | Err(_) => args.get(1).is_some_and(|verb| verb == "cron"),
    };
    if is_for_loop {
        output::use_journal_priorities();
    }
    let status = parsed.and_then(|parsed| match parsed {
        Parsed::Text(text) => print(&text).map(|()| ExitStatus::OK),
        Parsed::Verb(cli) => perform(*cli),
    });
    status.unwrap_or_else(|error| report_error(&error))
}

fn perform(cli: args::Cli) -> Result<ExitStatus, ExitError> {
    let reads_many_keys = match &cli.verb {
        Subcommand::Status(status) => !status.watch,
        verb => matches!(
            verb,
            Subcommand::Overdue(_)
                | Subcommand::Jobs(_)
                | Subcommand::Hosts(_)
                | Subcommand::History(_)
                | Subcommand::Metrics(_)
                | Subcommand::Pause(_)
                | Subcommand::Resume(_)
                | Subcommand::Dismiss(_)
                | Subcommand::Prune(_)
                | Subcommand::Doctor(_)
        ),
    };
    if reads_many_keys && !cli.global.quiet {
        progress::show_with(|text| {
            output::live::draw(Stream::Stderr, &Vec::from_iter(text.map(|text| text.to_owned().into())));
        });
    }
    Zone::check_files_with(|name| zone_files::check(name).is_ok());
    let is_check = matches!(cli.verb, Subcommand::Doctor(_));
    // These verbs acquire no key that could remember a warning.
    let settings = || {
        let settings = Settings::from_args(&cli.global)?;
        lints::show(config::lints::of_line(&cli.global, &settings), is_check);
        Ok::<_, ExitError>(settings)
    };
    let settings_for = |lease: &args::LeaseArgs| {
        let settings = settings()?;
        config::check_store_of_owner(lease.owner.as_deref(), &settings)?;
        Ok::<_, ExitError>(settings)
    };
    match cli.verb {
        Subcommand::Run(run) if job_process::is_job_of_loop() => job_process::run_job(run, &cli.global),
        Subcommand::Run(run) => run::run(run, &cli.global),
        Subcommand::Cron(cron) => cron::cron(&cron, &cli.global),
        Subcommand::Status(status) => status::status(&status, &settings()?),
        Subcommand::Unlock(unlock) => unlock::unlock(&unlock, &settings()?),
        Subcommand::Pause(pause) => pause::pause(pause, &settings()?),
        Subcommand::Resume(resume) => resume::resume(resume, &settings()?),
        Subcommand::Wait(wait) => wait::wait(&wait, &settings()?),
        Subcommand::Jobs(jobs) => jobs::jobs(&jobs, &settings()?),
        Subcommand::Hosts(hosts) => hosts::hosts(&hosts, &settings()?),
        Subcommand::Overdue(overdue) => overdue::overdue(&overdue, &settings()?),
        Subcommand::Dismiss(dismiss) => dismiss::dismiss(&dismiss, &settings()?),
        Subcommand::Forget(forget) => forget::forget(&forget, &settings()?),
        Subcommand::Prune(prune) => prune::prune(&prune, &settings()?),
        Subcommand::Fence(fence) => fence::fence(&fence, &settings()?),
        Subcommand::Acquire(acquire) => acquire::acquire(acquire, &cli.global),
        Subcommand::Renew(renew) => renew::renew(&renew, &settings_for(&renew.mine)?),
        Subcommand::Release(release) => release::release(&release, &settings_for(&release)?),
        Subcommand::Check(check) => check::check(&check, &settings_for(&check)?),
        Subcommand::Guard(guard) => guard::guard(guard, &cli.global),
        Subcommand::History(history) => history::history(&history, &settings()?),
        Subcommand::Metrics(metrics) => metrics::metrics(&metrics, &settings()?),
        Subcommand::Doctor(doctor) => doctor::doctor(&doctor, &settings()?),
        Subcommand::Setup(setup) => setup::setup(&setup, settings()?),
        Subcommand::Keys(keys) => complete_keys::keys(&keys),
        Subcommand::Completions(completions) => {
            print(&generate::completions(completions.shell)).map(|()| ExitStatus::OK)
        }
        Subcommand::Man(man) => print(&generate::man(man.verb.as_deref())?).map(|()| ExitStatus::OK),
    }
}
