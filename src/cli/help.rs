//! Lays out the help: the groups of the verbs, and the examples.

use clap::Command;

/// The headings above the verbs, each with the first verb of its group.
const GROUPS: [(&str, &str); 4] = [
    ("Verbs for every day", "run"),
    ("Verbs for maintenance", "unlock"),
    ("Verbs for scripts", "acquire"),
    ("Verbs for the store", "setup"),
];

/// The end of `dlock --help`. The lines of all examples fit into 80 columns.
pub(super) const EXAMPLES: &str = "\
Examples:
  dlock run backup -- ./backup       Wait for the lock 'backup', then run
  dlock run -n backup -- ./backup    Skip the run if the lock is held
  dlock history backup               See how the last runs ended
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
    dlock run --catch-up report -- report";

/// The end of `dlock cron --help`.
pub(super) const CRON_EXAMPLES: &str = "\
Start it with the same file on any number of hosts. A crontab:
  DLOCK_STORE=redis://redis.example
  DLOCK_OPTIONS=--max-run 2h
  # dlock: nightly --attempts 3 --start-within 3h
  0 3 * * * cd /srv/app && ./import
  # dlock: rotate@%H
  @daily logrotate /etc/app/logrotate.conf

%H is the name of the host, for a job that runs on each host.
A job gets one attempt, and starts within ten minutes after its time.
It takes these options of 'dlock run':
  --attempts --start-within --retry-after --time-zone --max-run --kill-after
  --also --replace --ignore-pause --ttl --min-hold --note --on-lost --report
  --max-reentry --store-timeout --wait-for-background";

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
