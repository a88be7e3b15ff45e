//! `dlock cron`: runs the jobs of a crontab, each on one of the hosts that have the file.

use crate::cli::args;
use crate::exit::{ExitError, ExitStatus};
use crate::scheduler::file::CrontabFile;
use crate::scheduler::{add_names, by_hand, dry_run, main_loop, test_alarm};

/// Does what the options ask for with a crontab.
pub(super) fn cron(args: &args::Cron, global: &args::Global) -> Result<ExitStatus, ExitError> {
    let options = main_loop::Options::read(args)?;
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
        None => main_loop::run(file, options, global),
    }
}
