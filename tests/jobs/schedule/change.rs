//! A change of the schedule neither skips a run nor repeats one.

use std::fs;

use super::run_at;
use crate::support::wall_clock::{WallClock, shift_to};
use crate::support::{Done, Running, Store, finish};

/// A job whose line changes, in March 2025.
struct Job {
    store: Store,
    clock: WallClock,
}

impl Job {
    fn new() -> Self {
        let store = Store::new();
        Self { clock: WallClock::new(&store), store }
    }

    fn at(&self, time: &str, line: &str) -> Done {
        run_at(&self.store, &self.clock, &format!("2025-03-{time}Z"), line)
    }

    /// Tries the job with one attempt. Its command prints `ran` and exits with `code`.
    fn run(&self, time: &str, schedule: &str, code: u8) -> Done {
        self.at(time, &format!("run -nq -E 0 --attempts 1 k --schedule {schedule} -c echo_ran;exit_{code}"))
    }

    fn starts(&self, time: &str, schedule: &str, code: u8) -> bool {
        self.run(time, schedule, code).stdout == "ran\n"
    }

    /// Lets a run with the `old` options succeed, after one with the `new` options has found it at work.
    fn change_during_run(&self, time: &str, old: &[&str], new: &[&str]) {
        let shift = shift_to(format!("2025-03-{time}Z").parse().expect("a time"));
        let start = |options| {
            let mut dlock = self.store.dlock(&["run", "-n", "k", "-c", "echo ready; cat"]);
            Running::start(self.clock.shift(dlock.args(options), shift))
        };
        let mut old = start(old);
        old.await_line("ready");
        assert_eq!(start(new).finish().status.code(), Some(75));
        assert!(old.finish().status.success());
    }
}

#[test]
fn a_time_that_both_schedules_have_gets_its_run() {
    for (old, last, new, next) in [
        ("0_6,18_*_*_*", "04T18:00", "0_6_*_*_*", "05T06:00"),
        ("0_*_*_*_*", "04T02:00", "0_3_*_*_*", "04T03:00"),
        ("0_3_*_*_*", "02T03:00", "0_3_*_*_MON-FRI", "03T03:00"),
    ] {
        for code in [0, 1] {
            let job = Job::new();
            assert!(job.starts(last, old, code) && job.starts(next, new, 0), "{old} with {code}");
        }
    }
}

#[test]
fn a_run_that_outlasts_a_change_makes_the_job_due_at_a_time_of_the_new_schedule() {
    let job = Job::new();
    job.change_during_run("04T03:01", &["--schedule", "0 3 * * *"], &["--schedule", "0 3 * * SUN"]);
    assert_eq!(job.at("05T06:00", "overdue k").status.code(), Some(0));
    assert_eq!(job.at("09T06:00", "overdue k").status.code(), Some(1));
}

#[test]
fn a_host_without_the_zone_trusts_the_next_time_of_a_run_that_outlasts_a_change() {
    let job = Job::new();
    let line = ["--schedule", "0 3 * * *", "--time-zone", "Europe/Berlin", "--attempts", "3"];
    job.change_during_run("29T02:01", &line[..4], &line);
    let zones = job.store.path("zones");
    fs::create_dir(&zones).expect("it can be made");
    fs::copy("/usr/share/zoneinfo/UTC", zones.join("UTC")).expect("tzdata is installed");
    // Summer time begins in that night.
    let mut overdue = job.store.dlock(&["overdue", "k"]);
    let shift = shift_to("2025-03-30T02:30Z".parse().expect("a time"));
    assert_eq!(finish(job.clock.shift(overdue.env("TZDIR", zones), shift)).status.code(), Some(1));
}

#[test]
fn a_monthly_job_that_moves_by_days_runs_once_and_names_its_next_run() {
    for code in [0, 1] {
        let job = Job::new();
        assert!(job.starts("01T03:00", "0_3_1_*_*", code));
        let next = "give all hosts the same schedule and zone; the next attempt is for 2025-04-02T03:00:00+00:00";
        job.run("20T14:00", "0_3_2_*_*", 0).says(0, &[next]);
        assert_eq!(job.at("20T16:00", "overdue k").status.code(), Some(code.into()));
    }
}

#[test]
fn a_changed_schedule_that_is_due_names_the_time_of_this_attempt() {
    let job = Job::new();
    assert!(job.starts("04T03:00", "0_3_*_*_*", 0));
    let done = job.run("04T06:35", "0_*_*_*_*", 0);
    assert!(done.stdout == "ran\n" && done.stderr.contains("the next attempt is for 2025-03-04T06:00"), "{done:#?}");
}

#[test]
fn a_rarer_schedule_does_not_end_the_alarm_for_a_failure() {
    let job = Job::new();
    assert!(job.starts("04T06:00", "0_6,18_*_*_*", 0) && job.starts("04T18:00", "0_6,18_*_*_*", 1));
    job.run("04T19:00", "0_6_*_*_*", 0).says(0, &["the next attempt is for 2025-03-05T06:00"]);
    assert_eq!(job.at("04T20:00", "overdue k").status.code(), Some(1));
    assert!(job.run("05T06:00", "0_6_*_*_*", 0).stderr.contains("has missed 1 scheduled time"));
    job.at("05T08:00", "overdue k").is(0, "", "");
}

#[test]
fn a_monthly_time_that_is_moved_into_the_past_is_missed() {
    let job = Job::new();
    let line = |day: u8| format!("run -q k --schedule 0_3_{day}_*_* --start-within 3h -- true");
    run_at(&job.store, &job.clock, "2025-02-20T03:00Z", &line(20)).is(0, "", "");
    job.at("15T12:00", &line(10)).says(75, &["the next attempt is for 2025-04-10T03:00"]);
    assert_eq!(job.at("15T12:05", "overdue k").status.code(), Some(1));
}

#[test]
fn a_rarer_schedule_gets_its_first_time_if_that_is_half_an_old_interval_away() {
    for (old, last, new, next) in [
        ("0_3_1_*_*", "01T03:00", "0_3_31_3_*", "31T03:00"),
        ("0_3_*_*_SUN", "02T03:00", "0_3_6_*_*", "06T03:00"),
        ("0_3_*_*_*", "09T03:00", "0_15_9_*_*", "09T15:00"),
    ] {
        for code in [0, 1] {
            let job = Job::new();
            assert!(job.starts(last, old, code) && job.starts(next, new, 0), "{old} with {code}");
        }
    }
}

#[test]
fn a_missed_time_is_not_replaced_by_a_time_that_the_new_schedule_had_before_the_change() {
    let job = Job::new();
    assert!(job.starts("01T18:00", "0_18_1,3_*_*", 0));
    job.at("14T23:00", "run -nq -E 0 --start-within 3h k --schedule 7_6_7,8_*_* -c true");
    let overdue = job.at("14T23:30", "overdue k --json").stdout;
    assert!(overdue.contains("2025-03-03T18:00") && !overdue.contains("2025-03-07"), "{overdue}");
}
