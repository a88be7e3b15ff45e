//! The jobs of `dlock cron` in the dumps since 0.6.0: with the marks of an alarm, and with changed schedules.
//!
//! | key | its past |
//! |---|---|
//! | `cron/alarmed` | It has used up its attempts, and has had its alarm two hours before the dump. |
//! | `cron/done` | It has succeeded at its second attempt. |
//! | `cron/missed` | It has missed a week of daily times. Then a loop has changed its schedule. |
//! | `cron/moved` | It has succeeded for the last minute of a year. Then a line has moved it to the new year. |
//! | `cron/new` | A loop has only stored its schedule. |
//! | `cron/shifted` | It has succeeded. Then a loop has moved it to a later hour, which was still to come. |
//! | `cron/unalarmed` | It has used up its attempts in a crontab without an alarm. |
//!
//! Since 0.7.0, a user has given up the failed job `cron/dismissed`, and two loops have reported for the group `shop`.

use std::fs;

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use super::dump::{items, text};
use super::write::Release;
use super::{Restored, YEARLY, contains_all};
use crate::jobs::crontab::{Loop, write};
use crate::support::{DLOCK, Store, wait_for};

const KEYS: [&str; 7] =
    ["cron/alarmed", "cron/done", "cron/missed", "cron/moved", "cron/new", "cron/shifted", "cron/unalarmed"];

/// The ages of two days of the month: that of the last success of `cron/missed`, and that of the change of the daily jobs.
const SUCCESS_AGE: u64 = 11;
const CHANGE_AGE: u64 = 4;

/// The number of hours by which the change moves the daily jobs.
const SHIFT: i8 = 3;

/// The line that notes the keys of alarms in the file `alarms`.
const ALARM: &str = "DLOCK_ALARM=echo $DLOCK_KEY >>alarms\n";

/// The schedules of the daily jobs. A time of the old schedule has just passed, and a time of the new schedule comes soon.
pub(super) struct Change {
    old: String,
    new: String,
}

impl Change {
    pub(super) fn around_now() -> Self {
        let last_hour = TimeZone::UTC.to_datetime(Timestamp::now()).hour() + 23;
        let daily = |hour: i8| format!("7 {} * * *", hour % 24);
        Self { old: daily(last_hour), new: daily(last_hour + SHIFT) }
    }
}

/// Returns the lines of a yearly job with two attempts.
fn yearly_job(key: &str, command: &str) -> String {
    format!("# dlock: {key} --attempts 2 --retry-after 0\n@yearly {command}\n")
}

fn start_loop<'a>(store: &'a Store, binary: &str, lines: &[String]) -> Loop<'a> {
    write(store, &format!("CRON_TZ=UTC\n{}", lines.concat()));
    Loop::of(store, "loop", store.dlock_of(binary, &["cron", "crontab"]).current_dir(store.dir.path()))
}

impl Release<'_> {
    /// Writes what happens to the daily jobs `age` days before the dump.
    pub(super) fn write_daily_jobs(&self, age: u64, change: &Change) {
        if age == SUCCESS_AGE {
            self.run_line(0, "cron/missed", &change.old, "true");
        } else if age == CHANGE_AGE {
            self.run_line(0, "cron/shifted", &change.old, "true");
            let keys = ["cron/missed", "cron/shifted"];
            let lines = keys.map(|key| format!("# dlock: {key} --start-within 1h\n{} true\n", change.new));
            let running = start_loop(self.store, self.binary, &lines);
            for key in keys {
                self.await_schedule(key, &change.new);
            }
            running.stop();
        }
    }

    /// Writes the yearly jobs, and lets a loop send one alarm.
    pub(super) fn write_yearly_jobs(&self) {
        self.run_line(0, "cron/moved", "59 23 31 12 *", "true");
        self.run_line(75, "cron/moved", "@yearly", "true");
        // A loop starts a job for a past time only if the store shows that the job was due.
        for key in ["cron/alarmed", "cron/done", "cron/unalarmed"] {
            self.run_line(1, key, "@yearly", "false");
        }
        let lines = [
            yearly_job("cron/unalarmed", "false"),
            ALARM.into(),
            yearly_job("cron/alarmed", "false"),
            yearly_job("cron/done", "true"),
            yearly_job("cron/new", "true"),
        ];
        let running = start_loop(self.store, self.binary, &lines);
        running.await_log("'cron/unalarmed' has failed");
        running.await_log("the alarm for 'cron/alarmed' is sent");
        running.await_log("'cron/done' has succeeded");
        self.await_schedule("cron/new", "@yearly");
        running.stop();
    }

    /// Dismisses a failed job. Returns what `dlock history --json` prints for that dismissal.
    pub(super) fn write_dismissal(&self) -> Value {
        self.run_line(1, "cron/dismissed", "@yearly", "false");
        self.run(0, &["dismiss", "cron/dismissed", "--yes", "--note", "INC-4"]);
        self.json(&["history", "--json", "cron/dismissed"])["dismissals"].take()
    }

    /// Lets one loop report and end, and kills a second loop after its report. Returns what `dlock hosts --json` prints.
    pub(super) fn write_hosts(&self) -> Value {
        let group = || self.json(&["hosts", "--json"])["groups"][0].take();
        let start = || {
            let lines = ["DLOCK_HOSTS=shop 2\n".into(), yearly_job("cron/reported", "true")];
            let running = start_loop(self.store, self.binary, &lines);
            self.await_schedule("cron/reported", "@yearly");
            wait_for("the report", || group()["hosts"] == 1);
            running
        };
        start().stop();
        drop(start());
        let mut group = group();
        // This field follows from the end of the lease, which is later in a restored store.
        group["loops"][0].as_object_mut().expect("a loop").remove("last_report");
        group
    }

    /// Returns what `dlock status --json` prints for the jobs.
    pub(super) fn status_of_crontab(&self) -> Value {
        let status = self.run(1, &[&["status", "--json"], &KEYS[..]].concat());
        serde_json::from_str::<Value>(&status).expect("JSON")["keys"].take()
    }

    fn run_line(&self, code: i32, key: &str, schedule: &str, program: &str) {
        self.run(code, &["run", key, "--schedule", schedule, "--time-zone", "UTC", "--", program]);
    }

    fn await_schedule(&self, key: &str, expression: &str) {
        wait_for("the stored schedule", || self.store.status(key)["schedule"]["expression"] == expression);
    }
}

impl Restored {
    /// Checks that the report of the killed loop counts, and that a loop of this version joins its group.
    pub(super) fn check_hosts(&self) {
        let group = || self.json(&["hosts", "--json"])["groups"][0].take();
        let (before, now) = (&self.told["hosts"], group());
        assert!(items(&before["loops"]).len() == 1 && contains_all(&now, before), "{before:#} {now:#}");
        let lines = ["DLOCK_HOSTS=shop 2\n".into(), yearly_job("cron/reported", "true")];
        let running = start_loop(&self.store, DLOCK.path(), &lines);
        wait_for("the report of this version", || items(&group()["loops"]).len() == 2);
        let now = group();
        assert!(items(&now["loops"]).iter().all(|running| running["differs"] == false), "{now:#}");
        running.stop();
    }

    /// Checks that the dismissed job is not due, and that its history names the user.
    pub(super) fn check_dismissal(&self) {
        let before = &self.told["dismissed"];
        let now = self.json(&["history", "--json", "cron/dismissed"]);
        assert!(items(before).len() == 1 && contains_all(&now["dismissals"], before), "{before:#} {now:#}");
        assert_eq!(self.json(&["jobs", "--json", "cron/dismissed"])["jobs"][0]["state"], "dismissed");
        let line = [&["run", "cron/dismissed"], &YEARLY[..], &["--", "true"]].concat();
        self.store.run(&line).says(75, &["'cron/dismissed' was dismissed by ", "INC-4"]);
    }

    /// Checks when the jobs are due, and that no run and no alarm comes twice. Afterwards, the jobs are forgotten.
    pub(super) fn check_crontab(&self) {
        let before = &self.told["crontab"];
        let now = self.json(&[&["status", "--json"], &KEYS[..]].concat());
        assert!(contains_all(&now["keys"], before), "{before:#} {now:#}");
        assert_eq!(self.overdue_jobs(), json!(["cron/alarmed", "cron/missed", "cron/shifted", "cron/unalarmed"]));
        self.check_changed_schedules();
        self.check_loop();
        assert_eq!(self.overdue_jobs(), json!(["cron/alarmed", "cron/unalarmed"]));
        for key in KEYS {
            self.store.run(&["forget", key, "--yes"]).is(0, "", "");
        }
    }

    fn overdue_jobs(&self) -> Value {
        let report = self.json(&[&["overdue", "--json"], &KEYS[..]].concat());
        items(&report["jobs"]).iter().map(|job| text(job, "key")).collect()
    }

    /// Checks that a missed time of an old schedule stays due, and that the first time after a small move stays left out.
    fn check_changed_schedules(&self) {
        for (key, hours_after_success) in [("cron/missed", 24), ("cron/shifted", 24 + SHIFT)] {
            let schedule = &self.store.status(key)["schedule"];
            let due: Timestamp = text(schedule, "next").parse().expect("a time");
            let success: Timestamp = text(&schedule["last_success"], "scheduled").parse().expect("a time");
            assert_eq!(due, success + SignedDuration::from_hours(hours_after_success.into()), "{schedule:#}");
            let done = self.store.run(&["run", "--catch-up", key, "--", "echo", "ran"]);
            assert_eq!(done.stdout, "ran\n", "{done:#?}");
        }
        let line = [&["run", "cron/moved"], &YEARLY[..], &["--", "true"]].concat();
        self.store.run(&line).says(75, &["'cron/moved' has succeeded"]);
    }

    /// Checks that a loop starts no yearly job, and sends only the alarm that no host has sent.
    fn check_loop(&self) {
        let keys = ["cron/alarmed", "cron/done", "cron/moved", "cron/new", "cron/unalarmed"];
        let jobs = keys.map(|key| yearly_job(key, "true")).concat();
        let running = start_loop(&self.store, DLOCK.path(), &[ALARM.into(), jobs]);
        running.await_log("the alarm for 'cron/unalarmed' is sent");
        let log = running.stop();
        assert_rule!(!log.contains("has started"), "{log}");
        assert_eq!(fs::read_to_string(self.store.path("alarms")).expect("a file"), "cron/unalarmed\n", "{log}");
    }
}
