//! The names of the variables that dlock reads from a crontab, besides those of the store.

/// The default options for the jobs below it.
pub(super) const OPTIONS: &str = "DLOCK_OPTIONS";

/// The alarm command for the jobs below it.
pub(super) const ALARM: &str = "DLOCK_ALARM";

/// The command for the end of their alarms.
pub(super) const RECOVERY: &str = "DLOCK_RECOVERY";

/// The group of the hosts that run the file, and their minimum number.
pub(super) const HOSTS: &str = "DLOCK_HOSTS";

/// The variables of `dlock run` that may differ from job to job.
pub(super) const OF_JOB: [&str; 2] = ["DLOCK_NOTE", "DLOCK_OWNER"];
