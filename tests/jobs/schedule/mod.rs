//! `--schedule`: one success for each scheduled time, and the verbs around it.

mod attempts;
mod catch_up;
mod change;
mod cron;
mod dismiss;
mod dry_run;
mod forget;
mod life;
mod overdue;
mod page;
mod replace;
mod simulation;
mod table;
mod turn;
mod views;
mod warnings;
mod zone_hints;

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

use serde_json::Value;

use crate::support::schema::assert_schema;
use crate::support::wall_clock::{WallClock, shift_to};
use crate::support::{DLOCK, Done, Running, Store, finish, install, skipped};

/// Returns the option of a job that is due once a year. Its last time is long past, and its next one is far away.
pub(crate) fn yearly() -> String {
    // The schedule must stay the same if a month ends during a test.
    static MONTH: LazyLock<i8> = LazyLock::new(|| jiff::tz::TimeZone::UTC.to_datetime(jiff::Timestamp::now()).month());
    format!("--schedule=0 0 1 {} *", (*MONTH + 5) % 12 + 1)
}

/// Returns whether the files of the time zones are installed. If they are not, the test is reported as skipped.
pub(crate) fn has_zones() -> bool {
    let is_there = || Path::new("/usr/share/zoneinfo/Europe/Berlin").exists();
    is_there() || (install("tzdata") && is_there()) || skipped("tzdata is not installed")
}

/// Returns a run of the yearly job with further options.
fn job(store: &Store, key: &str, options: &str, script: &str) -> Command {
    let mut command = store.dlock(&["run", key, &yearly()]);
    command.args(options.split_whitespace()).args(["--", "sh", "-c", script]);
    command
}

fn run_job(store: &Store, key: &str, options: &str, script: &str) -> Done {
    finish(&mut job(store, key, options, script))
}

/// Starts a command on a host whose clock shows `time`. [`set_clock`] changes that clock.
fn start_at(store: &Store, time: &str, command: &mut Command) -> Running {
    let clock = WallClock::new(store);
    set_clock(store, time);
    Running::start(clock.attach(store, command))
}

/// Sets the clock of the commands that [`start_at`] has started.
fn set_clock(store: &Store, time: &str) {
    WallClock::set(store, time.parse().expect("a time"));
}

/// Runs dlock on a host whose clock shows `time`. The words of `line` are separated by blanks, and '_' stands for one.
fn run_at(store: &Store, clock: &WallClock, time: &str, line: &str) -> Done {
    let mut command = store.dlock(&[]);
    command.args(
        line.split(' ').map(|word| if word.starts_with("DLOCK_") { word.into() } else { word.replace('_', " ") }),
    );
    finish(clock.shift(&mut command, shift_to(time.parse().expect("a time"))))
}

#[test(quick(file, redis), ci(each_kind, quorum), all(every_store))]
fn only_a_scheduled_success_keeps_later_runs_out(store: &Store) {
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    store.run(&["run", "k", "--once-per", "1ms", "-E", "0", "-q", "--", "true"]).is(0, "", "");
    run_job(store, "other", "--also k", "true").is(0, "", "");
    run_job(store, "k", "", "exit 3").is(3, "", "");
    run_job(store, "k", "", "echo done").is(0, "done\n", "");
    for _ in 0..17 {
        store.run(&["run", "k", "--", "true"]).is(0, "", "");
    }
    run_job(store, "k", "", "echo again")
        .says(75, &["'k' has succeeded for the scheduled time 20", "; the job is due again at 20"]);
    run_job(store, "k", "-q -E 0", "echo again").is(0, "", "");
    run_job(store, "k", "-q -E 0 --done-exit-code 9", "echo again").is(9, "", "");
}

// S3 refuses the signature of a host whose clock is months wrong.
#[test(quick(file, redis), all(postgres, mysql, nats, etcd, kubernetes, quorum))]
fn a_run_that_waits_is_for_the_time_at_which_it_gets_the_key(store: &Store) {
    let holder = store.hold("k");
    let mut run = store.dlock(&["run", "-q", "k", "--once-per", "hour", "--", "printenv", "DLOCK_SCHEDULED"]);
    let waiter = start_at(store, "2025-05-01T11:59:40Z", &mut run);
    store.await_waiting("k", 1);
    set_clock(store, "2025-05-01T12:00:00Z");
    holder.finish().is(0, "", "");
    let missed =
        "dlock: 'k' has missed 1 scheduled time: it has had no success since it was due at 2025-05-01T11:00:00+00:00\n";
    waiter.finish().is(0, "2025-05-01T12:00:00+00:00\n", missed);
}

#[test(quick(file, redis), all(each_kind, quorum), calm)]
fn replicas_tell_a_success_from_a_timeout_and_a_pause(store: &Store) {
    let options = |wait: &str| {
        let report = store.path("report");
        format!("-w {wait} --done-exit-code 0 --log-format json --report {}", report.display())
    };
    let check = |done: Done, code, reason: &str| {
        let report = assert_schema("report", &fs::read_to_string(store.path("report")).expect("a report"));
        let line = assert_schema("log", &done.stderr);
        let found = (done.status.code(), &*done.stdout, &report["outcome"], &report["reason"], &line["reason"]);
        assert_eq!(found, (Some(code), "", &Value::from("busy"), &Value::from(reason), &Value::from(reason)));
    };
    store.run(&["pause", "k", "--for", "1h"]).is(0, "", "");
    check(run_job(store, "k", &options("0"), "echo again"), 75, "paused");
    store.run(&["resume", "k"]).is(0, "", "");
    let migration = store.holding("k", &[&yearly(), "--min-hold", "1h"], "echo ready; cat >/dev/null");
    check(run_job(store, "k", &options("0.1"), "echo again"), 75, "timeout");
    // The key stays taken, so this replica learns of the success when its time is over.
    let replica = Running::start(&mut job(store, "k", &options("8"), "echo again"));
    store.await_waiting("k", 1);
    migration.finish().is(0, "", "");
    check(replica.finish(), 0, "done");
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn another_schedule_or_zone_is_reported_once(store: &Store) {
    if !has_zones() {
        return;
    }
    let run = |options: &[&str]| finish(store.dlock(&["run", "-q", "-E", "0", "k"]).args(options).args(["--", "true"]));
    run(&["--schedule", "@yearly"]).is(0, "", "");
    run(&["--once-per", "year", "--time-zone", "Etc/UTC"]).is(0, "", "");
    run(&["--schedule", "0 3 1 1 *"])
        .says(0, &["'k' has the schedule '0 3 1 1 *' in UTC0 here, but had '0 0 1 1 *' in UTC on "]);
    run(&["--schedule", "0 3 1 1 *"]).is(0, "", "");
    run(&["--schedule", "0 3 1 1 *", "--time-zone", "Europe/London"]).says(0, &["in Europe/London here"]);
}

#[test(quick(redis), all(postgres, mysql, nats, etcd, kubernetes, cluster, ring, quorum))]
#[cfg(feature = "remote")]
fn a_host_whose_clock_is_ahead_is_refused_and_one_that_is_behind_is_warned(store: &Store) {
    let clock = WallClock::new(store);
    let run = |shift| finish(clock.shift(&mut store.dlock(&["run", "k", "--once-per", "minute", "--", "true"]), shift));
    run(3 * 86_400).says(78, &["the clock of this host shows 20", ", but the store's clock shows 20"]);
    // By a clock of whole seconds, the job is not late in the first second of a minute.
    let alarm = || store.run(&["overdue", "--grace", "0"]).stdout;
    crate::support::wait_for("the alarm", || alarm().contains("skipped: its clock is wrong"));
    // The host's minute has just begun. If it ended during the request, the run would also report a missed time.
    let second = jiff::Timestamp::now().as_second() % 60;
    run(-3600 - second).says(0, &["'k' may run at the wrong time: the clock of this host shows"]);
    run(5).says(0, &["has missed"]);
}

#[test]
fn a_success_that_is_far_ahead_of_the_clock_of_a_directory_is_ignored_and_reported() {
    let store = Store::new();
    let clock = WallClock::new(&store);
    let nightly = "run -q -E 0 k --once-per day -- printenv DLOCK_SCHEDULED";
    run_at(&store, &clock, "2031-01-01T05:00Z", nightly).is(0, "2031-01-01T00:00:00+00:00\n", "");
    let ignored = "ignoring the success of 'k' for 2031-01-01";
    let alarm = run_at(&store, &clock, "2025-03-01T05:00Z", "overdue");
    assert!(alarm.status.code() == Some(1) && alarm.stderr.contains(ignored), "{alarm:#?}");
    let healed = run_at(&store, &clock, "2025-03-01T05:00Z", nightly);
    assert!(healed.stdout == "2025-03-01T00:00:00+00:00\n" && healed.stderr.contains(ignored), "{healed:#?}");
    run_at(&store, &clock, "2025-03-01T06:00Z", nightly).is(0, "", "");
    run_at(&store, &clock, "2025-03-01T06:00Z", "overdue").is(0, "", "");
}

#[test]
fn each_word_of_once_per_is_the_start_of_its_period_in_the_zone() {
    if !has_zones() {
        return;
    }
    let store = Store::new();
    let clock = WallClock::new(&store);
    for (word, start) in [
        ("minute", "2025-08-17T01:34:00+02:00"),
        ("hour", "2025-08-17T01:00:00+02:00"),
        ("day", "2025-08-17T00:00:00+02:00"),
        ("week", "2025-08-11T00:00:00+02:00"),
        ("month", "2025-08-01T00:00:00+02:00"),
        ("year", "2025-01-01T00:00:00+01:00"),
    ] {
        let line = format!("run {word} --once-per {word} --time-zone Europe/Berlin -- printenv DLOCK_SCHEDULED");
        run_at(&store, &clock, "2025-08-16T23:34:05Z", &line).is(0, &format!("{start}\n"), "");
    }
}

#[test]
fn the_zone_comes_from_the_flag_the_config_file_the_crontab_or_the_machine() {
    if !has_zones() {
        return;
    }
    let store = Store::new();
    let clock = WallClock::new(&store);
    let config = store.path("config.toml");
    let in_crontab = |key: &str, options: &[&str], cron_tz: &str| {
        let mut run = store.dlock(&["run", key, "--once-per", "day"]);
        run.args(options).args(["--", "sh", "-c", "echo ${DLOCK_SCHEDULED#*T}"]);
        // No day ends at this time in any of the zones.
        clock.shift(&mut run, shift_to("2025-05-01T10:00Z".parse().expect("a time")));
        finish(run.env("TZ", "Asia/Tokyo").env("CRON_TZ", cron_tz).env("DLOCK_CONFIG", &config))
    };
    let offset = |key: &str, options: &[&str]| in_crontab(key, options, "America/Lima");
    fs::write(&config, "ttl = '30s'").expect("a file");
    in_crontab("a", &[], "").is(0, "00:00:00+09:00\n", "");
    offset("cron", &[]).is(0, "00:00:00-05:00\n", "");
    in_crontab("rule", &[], "PET5").is(0, "00:00:00-05:00\n", "");
    in_crontab("typo", &[], "Lima").says(78, &["unknown time zone 'Lima' (CRON_TZ)"]);
    fs::write(&config, "time_zone = 'Asia/Kolkata'").expect("a file");
    offset("b", &[]).is(0, "00:00:00+05:30\n", "");
    offset("c", &["--time-zone", "asia/kathmandu"]).is(0, "00:00:00+05:45\n", "");
    fs::write(&config, "time_zone = 'Asia/Kolkatta'").expect("a file");
    offset("d", &[]).says(78, &["unknown time zone 'Asia/Kolkatta'", "config.toml", "did you mean 'Asia/Kolkata'?"]);
    finish(store.dlock(&["doctor"]).env("DLOCK_CONFIG", &config)).says(78, &["unknown time zone"]);
    let local = finish(store.dlock(&["run", "k", "--once-per", "day", "--", "true"]).env("TZ", "Mars/Olympus"));
    local.says(78, &["cannot load the local time zone from TZ='Mars/Olympus'"]);
}

#[test]
fn a_machine_without_zone_files_has_utc_unless_it_names_another_zone() {
    let store = Store::new();
    let with_link = |zone: &str, options: &str| {
        let script = format!(
            "mount -t tmpfs none /usr/share/zoneinfo && mount -t tmpfs none /etc && unset TZ && \
             if [ -n '{zone}' ]; then ln -s /usr/share/zoneinfo/{zone} /etc/localtime; fi && \
             exec '{DLOCK}' run -S {} \"k$$\" '{}' {options} -- sh -c 'echo $DLOCK_SCHEDULED | cut -c20-'",
            store.url(),
            yearly()
        );
        finish(crate::support::command("unshare").args(["-rm", "sh", "-c", &script]))
    };
    let without_zones = |options: &str| with_link("", options);
    let utc = without_zones("--time-zone UTC");
    if utc.stderr.contains("unshare:") || utc.stderr.contains("mount:") {
        skipped("this machine allows no mount namespace");
        return;
    }
    for done in [utc, without_zones(""), with_link("Etc/UTC", "")] {
        done.is(0, "+00:00\n", "");
    }
    with_link("Europe/Berlin", "").says(78, &["'/etc/localtime'", "tzdata", "CRON_TZ=UTC"]);
    without_zones("--time-zone Europe/Berlin").says(78, &["no zone files", "tzdata"]);
}

#[test]
fn a_bad_schedule_gets_one_line_that_names_the_field() {
    if !has_zones() {
        return;
    }
    let store = Store::new();
    for (options, words) in [
        (&["--schedule", "60 3 * * *"][..], "invalid minute '60'"),
        (&["--schedule", "0 24 * * *"], "invalid hour '24'"),
        (&["--schedule", "0 22-2 * * *"], "invalid hour '22-2'"),
        (&["--schedule", "0 3 0 * *"], "invalid day of the month '0'"),
        (&["--schedule", "0 3 * foo *"], "invalid month 'foo'"),
        (&["--schedule", "0 3 * * 8"], "invalid weekday '8'"),
        (&["--schedule", "*/0 * * * *"], "invalid minute '*/0'"),
        (&["--schedule", "*/90 * * * *"], "use a step of at most 60"),
        (&["--schedule", "0 3 * *"], "needs five fields, not 4"),
        (&["--schedule", "0 0 3 * * *"], "needs five fields, not 6"),
        (&["--schedule", ""], "needs five fields, not 0"),
        (&["--schedule", "@reboot"], "unknown schedule '@reboot'"),
        (&["--schedule", "0 0 30 2 *"], "never occurs"),
        (&["--schedule", "@daily", "--time-zone", "Berlin"], "did you mean 'Europe/Berlin'?"),
        (&["--schedule", "@daily", "--time-zone", "Etc/Unknown"], "unknown time zone"),
        (&["--schedule", "@daily", "--time-zone", "../../../etc/passwd"], "unknown time zone"),
        (&["--schedule", "@daily", "--shared"], "cannot be used with"),
        (&["--schedule", "@daily", "--once-per", "1h"], "cannot be used with"),
        (&["--once-per", "daily"], "did you mean 'day'?"),
        (&["--once-per", "@daily"], "write: --schedule '@daily'"),
        (&["--once-per", "1h", "--time-zone", "UTC"], "'--time-zone' needs"),
        (&["--once-per", "1h", "--attempts", "2"], "'--attempts' needs '--schedule'"),
        (&["--start-within", "1h"], "'--start-within' needs '--schedule'"),
        (&["--retry-after", "1m"], "'--retry-after' needs '--schedule'"),
        (&["--schedule", "@daily", "--retry-after", "soon"], "--retry-after 'soon' is not a span of time"),
        (&["--schedule", "@daily", "--attempts", "0"], "--attempts '0' is not a number of starts"),
        (&["--schedule", "@daily", "--attempts", "-1"], "--attempts '-1' is not a number of starts"),
        (&["--schedule", "@daily", "--start-within", "0"], "--start-within"),
        (&["--done-exit-code", "0"], "'--done-exit-code' needs"),
    ] {
        finish(store.dlock(&["run", "k"]).args(options).args(["--", "true"])).says(64, &[words]);
    }
    assert!(store.is_untouched());
    let inner = format!("'{DLOCK}' run k --schedule @daily -- true");
    store.run(&["run", "k", "--", "sh", "-c", &inner]).says(64, &["'--schedule' has no effect inside"]);
}
