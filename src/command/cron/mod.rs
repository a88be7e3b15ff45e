//! `dlock cron`: runs the jobs of a crontab, each on one of the hosts that have the file.
//!
//! The loop in [`scheduler`] has one thread and never uses the store, so nothing can block it. It has four kinds of children:
//!
//! - A [`probe`] reads the records of the jobs that need a look or a poll, over one connection, and stores new schedules.
//! - A [`job_process`] is a `dlock run --schedule` for one job that the probe has found due. It needs no loop once its command runs.
//! - An [`alarm_process`] runs the command of `DLOCK_ALARM` or `DLOCK_RECOVERY` once.
//! - A [`report_process`] tells the store that the loop is alive, and counts the hosts of `DLOCK_HOSTS`.

mod add_names;
mod advice;
mod alarm_command;
mod alarm_process;
mod alarm_text;
mod alarms;
mod by_hand;
mod competitors;
mod dry_run;
mod ending;
mod file;
mod fork;
mod hosts_line;
mod hosts_text;
mod job_arguments;
mod job_options;
mod job_output;
mod job_process;
mod jobs;
mod login;
mod look_log;
mod notification;
mod outage;
mod outbox;
mod pace;
mod probe;
mod probes;
mod reader;
mod records;
mod release_link;
mod reload;
mod report_process;
mod reporter;
mod runs;
mod scheduler;
mod shell_syntax;
mod slips;
mod state;
mod tell;
mod test_alarm;
mod user_column;
mod variables;

use self::file::CrontabFile;
pub(super) use self::job_arguments::{is_job_of_loop, receive_arguments};
pub(super) use self::job_process::run_job;
use crate::cli::args;
use crate::exit::{ExitError, ExitStatus};

/// Does what the options ask for with a crontab.
pub(super) fn cron(args: &args::Cron, global: &args::Global) -> Result<ExitStatus, ExitError> {
    let options = scheduler::Options::read(args)?;
    let file = CrontabFile::new(&args.file)?;
    if args.add_names {
        return add_names::run(&file, args.user.as_deref(), global);
    }
    if args.dry_run {
        return dry_run::dry_run(&file, global);
    }
    if args.test_alarm {
        return test_alarm::run(&file, !args.no_prefix, global);
    }
    match &args.run {
        Some(name) => by_hand::run(&file, name, args.again, global),
        None => scheduler::run(file, options, global),
    }
}
