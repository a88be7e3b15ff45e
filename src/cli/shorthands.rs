//! Expands the options of a run that stand for others.

use std::ffi::OsString;

use super::args::{Global, Run};
use crate::exit::ExitError;

/// The schedules of crontab(5) that have a name.
const NAMED_SCHEDULES: [&str; 8] =
    ["@reboot", "@yearly", "@annually", "@monthly", "@weekly", "@daily", "@midnight", "@hourly"];

/// Sets the options that `--cron` and `--catch-up` imply, unless the line has others in their place.
pub(crate) fn expand(run: &mut Run, global: &mut Global) {
    // The user adds `--catch-up` to the line of the job, and does not mean to stop a run with it.
    run.replace &= !run.catch_up;
    if (run.cron || run.catch_up) && run.terms.wait.is_none() && !run.replace {
        run.terms.nonblock = true;
    }
    if run.cron {
        run.terms.conflict_exit_code.get_or_insert(0);
        global.quiet |= !global.verbose;
        global.given.extend(["nonblock", "quiet", "conflict_exit_code"].map(String::from));
    }
}

/// Fails if `--cron` is followed by a schedule, which would otherwise be taken for the key.
pub(super) fn refuse_schedule_after_cron(args: &[OsString]) -> Result<(), ExitError> {
    let own = args.split(|word| word == "--").next().unwrap_or_default();
    let Some(at) = own.iter().position(|word| word.as_encoded_bytes().starts_with(b"--cron")) else { return Ok(()) };
    let words: Vec<_> = own[at..].iter().map(|word| word.to_string_lossy()).collect();
    // The user may have left out the quotes.
    let fields: Vec<&str> = words[1..].iter().flat_map(|word| word.split_whitespace()).take(2).collect();
    let is_time =
        |field: &&str| !field.starts_with('-') && field.chars().all(|c| c.is_ascii_digit() || "*/,-".contains(c));
    let is_name = fields.first().is_some_and(|word| NAMED_SCHEDULES.contains(word));
    if words[0].starts_with("--cron=") || is_name || fields.len() == 2 && fields.iter().all(is_time) {
        return Err(ExitError::usage(
            "'--cron' is short for '-n -q -E 0', and takes no schedule; write: --cron --schedule 'CRON'",
        ));
    }
    Ok(())
}
