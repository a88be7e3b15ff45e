//! Lays out the help: the groups of the verbs, the short help of `run`, and the examples.

use clap::{Arg, Command};

/// The headings above the verbs, each with the first verb of its group.
const GROUPS: [(&str, &str); 4] = [
    ("Verbs for every day", "run"),
    ("Verbs for maintenance", "unlock"),
    ("Verbs for scripts", "acquire"),
    ("Verbs for the store", "setup"),
];

/// The long names of the options that `dlock run -h` lists.
const COMMON_RUN_OPTIONS: &str = "help nonblock wait conflict-exit-code cron shared slots sequence also max-run dry-run \
    command schedule attempts start-within catch-up store";

/// The end of `dlock --help`. The lines of all examples fit into 80 columns.
pub(super) const EXAMPLES: &str = "\
Examples:
  dlock run backup -- ./backup       Wait for the lock 'backup', then run
  dlock run -n backup -- ./backup    Skip the run if the lock is held
  dlock history backup               See how the last runs ended
  dlock cron app.crontab             Run the scheduled jobs of a file
  dlock run --help                   See the options of a verb";

/// The end of `dlock run --help`.
pub(super) const RUN_EXAMPLES: &str = "\
DUR is a duration, such as 30s, 5m or 2h.

Examples:
  Wait up to five minutes for the lock, and stop the command after an hour:
    dlock run -w 5m --max-run 1h deploy -- ./deploy
  In a crontab, skip the run if the last one has not ended:
    0 3 * * * dlock run --cron nightly -- nightly-report
  In the crontabs of hosts with a common store, succeed once each night:
    */10 * * * * dlock run --cron --schedule '0 3 * * *' report -- report
  Run that job by hand after a failure:
    dlock run --catch-up report -- report

For scheduled jobs, prefer 'dlock cron': see 'dlock cron --help'.";

/// The end of `dlock cron --help`.
pub(super) const CRON_EXAMPLES: &str = "\
Start it with the same file on any number of hosts. A crontab:
  DLOCK_STORE=redis://redis.example
  DLOCK_ALARM=mail -s \"$DLOCK_SUMMARY\" ops@example.org
  # dlock: nightly --attempts 3 --start-within 3h
  0 3 * * * cd /srv/app && ./import
  # dlock: rotate@%H
  @daily logrotate /etc/app/logrotate.conf

%H is the name of the host, for a job that runs on each host.
DLOCK_ALARM runs if a job has failed or is late, and gets a text on stdin.

Common options of a job, after its name:
  --attempts N        Start it up to N times, until it succeeds [default: 1]
  --start-within DUR  Start it at most DUR after its time [default: 10m, or
                      until its next time if it has several attempts]
  --max-run DUR       Stop it after DUR
  --grace DUR         Send the alarm if it is late by DUR [default: 1h]
  --also KEY          Take turns with the other jobs that name KEY

'man dlock-cron' has all options of a job, and the other variables of the file.";

/// Lets the help list the verbs in groups. clap itself has only one heading for all of them.
pub(super) fn group_verbs(dlock: Command) -> Command {
    let mut lines = Vec::new();
    for verb in dlock.get_subcommands().filter(|verb| !verb.is_hide_set()) {
        if let Some((heading, _)) = GROUPS.iter().find(|(_, first)| *first == verb.get_name()) {
            lines.push(format!("\n{heading}:"));
        }
        lines.push(format!("  {:7}  {}", verb.get_name(), verb.get_about().unwrap_or_default()));
    }
    let verbs = lines.join("\n");
    dlock.help_template(format!("{{about}}\n\nUsage: {{usage}}\n{verbs}\n\nGlobal options:\n{{options}}{{after-help}}"))
}

/// Hides the rare options from the help of `run`, and ends that help with a pointer to `--help`.
///
/// clap's `hide_short_help` would also drop their texts from the man page, and give `--help` three lines for each option.
pub(super) fn shorten_run(mut dlock: Command) -> Command {
    // Building copies the global options into each verb.
    dlock.build();
    let is_rare = |name: &str| !COMMON_RUN_OPTIONS.split(' ').any(|common| common == name);
    let hide_if_rare = |option: Arg| if option.get_long().is_some_and(is_rare) { option.hide(true) } else { option };
    let end = format!("{RUN_EXAMPLES}\n'dlock run --help' lists all options.");
    dlock.mut_subcommand("run", |run| run.mut_args(hide_if_rare).after_help(end))
}
