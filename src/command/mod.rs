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
mod lease;
mod metrics;
mod overdue;
mod pause;
mod prune;
mod release;
mod renew;
mod resume;
mod run;
mod setup;
mod slips;
mod status;
mod store_id;
mod unlock;
mod view;
mod wait;

use std::ffi::OsString;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Arc;

use crate::cli::args::{self, Subcommand};
use crate::cli::parser::{self, Parsed};
use crate::codes::MessageCode;
use crate::config;
use crate::config::settings::Settings;
use crate::events::event_loop::EventLoop;
use crate::exit::{Code, ExitError, ExitStatus};
use crate::holder;
use crate::job::Zone;
use crate::os::signal::PendingSignal;
use crate::os::{forced_exit, progress, zone_files};
use crate::output::{self, Level, Stream, Verbosity};
#[cfg(feature = "nfs")]
use crate::store::nfs;
use crate::store::{ErrorKind, OpenMode, RefreshingStore, Store, StoreError};

/// Runs the subcommand in `args` and returns the exit status of dlock.
#[must_use]
pub fn main(args: &[OsString]) -> ExitStatus {
    #[cfg(feature = "nfs")]
    if let Some(served) = nfs::serve_if_asked(args) {
        return served.map_or(Code::Os.into(), |()| ExitStatus::OK);
    }
    forced_exit::end_process_1_on_request();
    report_panics_as_bugs();
    let status = catch_bugs(|| if cron::is_job_of_loop() { perform_job() } else { parse_and_perform(args) });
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

/// Runs `work` and turns a panic into exit code 70.
///
/// Unwinding stops a running command. The kernel releases the file locks.
fn catch_bugs(work: impl FnOnce() -> ExitStatus) -> ExitStatus {
    panic::catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| Code::Bug.into())
}

/// Performs the run whose arguments come from the loop of `dlock cron`.
fn perform_job() -> ExitStatus {
    match cron::receive_arguments() {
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
        Ok(Parsed::Verb(cli)) => (config::verbosity_of(&cli.global), cli.global.log_format.unwrap_or_default()),
        Ok(Parsed::Text(_)) | Err(_) => (Verbosity::Normal, parser::log_format(args)),
    };
    output::open(verbosity, config::format_of(log_format));
    let is_for_loop = match &parsed {
        Ok(Parsed::Verb(cli)) => matches!(cli.verb, Subcommand::Cron(_)) || cron::is_job_of_loop(),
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
        slips::show(config::slips::of_line(&cli.global, &settings), is_check);
        Ok::<_, ExitError>(settings)
    };
    let settings_for = |lease: &args::LeaseArgs| {
        let settings = settings()?;
        config::check_store_of_owner(lease.owner.as_deref(), &settings)?;
        Ok::<_, ExitError>(settings)
    };
    match cli.verb {
        Subcommand::Run(run) if cron::is_job_of_loop() => cron::run_job(run, &cli.global),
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

fn report_error(error: &ExitError) -> ExitStatus {
    log::error!(code = MessageCode::from(error.code); "{:#}", error.error);
    error.code.into()
}

fn print(text: &str) -> Result<(), ExitError> {
    output::print(text).map_err(|error| ExitError::os("cannot write to stdout", &error))
}

/// Prints a long text without joining its parts.
fn print_parts(parts: impl IntoIterator<Item = impl AsRef<str>>) -> Result<(), ExitError> {
    const BUFFER: usize = 64 << 10;
    let mut text = String::new();
    for part in parts {
        text += part.as_ref();
        if text.len() >= BUFFER {
            print(&std::mem::take(&mut text))?;
        }
    }
    print(&text)
}

/// Starts to receive signals. Returns the loop that waits for them, and the pending signal that ends dlock, if any.
fn listen_to_signals() -> Result<(EventLoop, PendingSignal), ExitError> {
    let listening = EventLoop::new().and_then(|mut events| {
        let signals = events.listen_to_signals()?;
        Ok((events, signals))
    });
    listening.map_err(|error| ExitError::os("cannot listen to signals", &error))
}

/// Opens the configured store, and checks its id if the user demands one.
fn open(settings: &Settings, mode: OpenMode) -> Result<Arc<dyn Store>, ExitError> {
    let first_mode = store_id::mode_to_check(settings, mode);
    let store = open_store(settings, first_mode)?;
    store.connections().log_in()?;
    store_id::check(settings, &*store, None)?;
    Ok(if first_mode == mode { store } else { open_store(settings, mode)? })
}

/// Opens the configured store. On a server, it reads its credentials again when they are refused.
fn open_store(settings: &Settings, mode: OpenMode) -> Result<Arc<dyn Store>, StoreError> {
    let timeout = settings.store_timeout.value.min(holder::REQUEST_TIMEOUT);
    // A store with an id exists. If its tables or its bucket are gone, a restore may be about to bring them back.
    let must_exist = settings.store_id.is_some() && settings.store.value.has_tables();
    let store = settings.store.value.open(if must_exist { OpenMode::Look } else { mode }, timeout)?;
    if settings.store.value.directory().is_some() {
        return Ok(store);
    }
    let url = settings.store.value.url().cloned();
    let settings = settings.clone();
    let identity = settings.store.value.identity();
    // A lock never moves to another store.
    let read_url = move || settings.read_store_again().ok()?.url().filter(|url| url.identity() == identity).cloned();
    Ok(Arc::new(RefreshingStore::opened_with(url, store, Box::new(read_url))))
}

/// Runs a request to the store. Retries it for `--store-timeout` while the store is unreachable.
fn retry<T>(
    settings: &Settings,
    store: &dyn Store,
    work: impl FnMut() -> Result<T, StoreError>,
) -> Result<T, StoreError> {
    holder::retry_on(store, settings.store_timeout.value, work)
}

impl From<ErrorKind> for Code {
    fn from(kind: ErrorKind) -> Self {
        match kind {
            ErrorKind::Unreachable | ErrorKind::Contended | ErrorKind::Crowded | ErrorKind::Stuck => Self::Unreachable,
            ErrorKind::Refused => Self::Refused,
            ErrorKind::Unprepared | ErrorKind::Unfit => Self::Config,
            ErrorKind::Untrusted => Self::CannotCreate,
            ErrorKind::Os => Self::Os,
        }
    }
}

impl From<StoreError> for ExitError {
    fn from(mut error: StoreError) -> Self {
        if error.kind() == ErrorKind::Unreachable {
            error.words.push_str("; check the store with 'dlock doctor'");
        }
        Self { code: error.kind().into(), error: error.into() }
    }
}

#[cfg(test)]
mod tests {
    use super::catch_bugs;
    use crate::exit::{ExitError, ExitStatus};

    #[test]
    fn a_bug_ends_dlock_with_70() {
        assert_eq!(catch_bugs(|| panic!("a bug made for this test")), ExitStatus::Code(70));
        assert_eq!(catch_bugs(|| ExitStatus::Code(7)), ExitStatus::Code(7));
    }

    #[test]
    fn a_refusal_of_the_operating_system_ends_dlock_with_71_and_its_cause_comes_last() {
        let error = ExitError::os("cannot fork", &std::io::Error::from_raw_os_error(11));
        assert_eq!(error.code.number(), 71);
        assert_eq!(format!("{:#}", error.error), "cannot fork: try again");
    }
}
