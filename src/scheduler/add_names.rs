//! `dlock cron --add-names`: prints a crontab with names, and warns of each line that needs an edit.

use std::collections::BTreeSet;

use super::file::CrontabFile;
use super::user_column::{self, Evidence};
use super::{advice, reader};
use crate::cli::args;
use crate::codes::log_warn;
use crate::crontab::conversion::{self, Conversion, DISPATCHER_OPTIONS, Users, is_dispatcher};
use crate::crontab::{Crontab, Remark};
use crate::exit::{ExitError, ExitStatus};
use crate::output::{self, Level};
use crate::view::messages;

/// Prints the file with a name above each job. With `only_user`, the file has a column with users.
pub(crate) fn run(file: &CrontabFile, only_user: Option<&str>, global: &args::Global) -> Result<ExitStatus, ExitError> {
    let text = file.read_any()?;
    let original = Crontab::parse(&text);
    let (users, mut remarks) = match only_user {
        Some(user) => {
            let users = user_column::possible_users(&original, only_user);
            let left_out = left_out(&original, &users, user, file)?;
            (users, left_out)
        }
        // Hosts that convert the same file have to agree on its names.
        None => (user_column::likely_users(&original, Evidence::Text), Vec::new()),
    };
    let Conversion { text, crontab, named } = conversion::convert(&text, &original, &users, only_user);
    output::print_bytes(&text)?;

    for entry in crontab.entries.iter().filter(|entry| named.contains(&entry.line) && is_dispatcher(&crontab, entry)) {
        let message = format!(
            "added '{DISPATCHER_OPTIONS}' for 'schedule:run', so that a slow task drops no minute; a command that runs on \
             gives no alarm, and withoutOverlapping() needs a cache that all hosts share"
        );
        remarks.push(Remark::new(entry.line, message));
    }
    let reading = reader::read_without_store(&crontab, global);
    remarks.extend(advice::find(&crontab, &reading.jobs, &reading.errors));
    remarks.extend(reading.warnings.into_iter().chain(reading.errors));
    file.report(&Remark::join(remarks), Level::Warn);
    if !named.is_empty() {
        log_warn!(
            Advice,
            "named {}; each will run on only one host, so add '@%H' to the name of a job that must run on each host, and \
             rename a job if another crontab has its name in the same store",
            messages::count(named.len() as u64, "job")
        );
    }
    Ok(ExitStatus::OK)
}

/// Returns a warning for each job that is not one of `user`. Fails if that holds for all jobs.
fn left_out(crontab: &Crontab, users: &Users, user: &str, file: &CrontabFile) -> Result<Vec<Remark>, ExitError> {
    if users.values().all(|other| other != user) {
        let likely: BTreeSet<_> =
            user_column::likely_users(crontab, Evidence::Host).into_values().map(|it| format!("'{it}'")).collect();
        let remedy = match Vec::from_iter(likely).join(", ") {
            list if list.is_empty() => "if it has no column with users, leave '--user' out".into(),
            list => format!("it has jobs of {list}"),
        };
        return Err(ExitError::usage(format!("'{}' has no job of the user '{user}'; {remedy}", file.path().display())));
    }
    let remark = |line| match users.get(&line) {
        Some(other) if other == user => None,
        Some(other) => Some(format!(
            "left out a job of the user '{other}'; convert it with '--user {other}', or leave it with cron"
        )),
        None => Some("left out a job without a user and a command after its schedule; correct the line".into()),
    };
    Ok(crontab.entries.iter().filter_map(|entry| Some(Remark::new(entry.line, remark(entry.line)?))).collect())
}
