//! The key `month` in the dumps since 0.5.0: a daily job with runs on some days, and missed times on all other days.

use serde_json::{Value, json};

use super::dump::items;
use super::{Restored, contains_all};

/// A day on which the job has succeeded once.
pub(super) struct Day {
    /// The number of days between this day and the dump.
    pub(super) age: u64,
    pub(super) failed: u64,
    pub(super) lost: u64,
}

/// The days with runs, oldest first. The events of the first days are gone, so only the counts tell of them.
pub(super) const DAYS: [Day; 7] = [
    Day { age: 33, failed: 1, lost: 1 },
    Day { age: 32, failed: 0, lost: 0 },
    Day { age: 25, failed: 2, lost: 0 },
    Day { age: 18, failed: 3, lost: 2 },
    Day { age: 11, failed: 0, lost: 1 },
    Day { age: 4, failed: 5, lost: 0 },
    Day { age: 3, failed: 4, lost: 1 },
];

/// The number of days from the first run to the last run.
pub(super) const LENGTH: usize = 31;

/// The options of the schedule. Its times differ from those of the yearly jobs, which move by other rules.
pub(super) const DAILY: [&str; 4] = ["--schedule", "1 0 * * *", "--time-zone", "UTC"];

/// Returns the numbers that `dlock history --daily --json` must show for the days from the first run to the last run.
fn expected_days() -> Value {
    let numbers = |age| match DAYS.iter().find(|day| day.age == age) {
        Some(day) => json!({ "ok": 1, "failed": day.failed, "lost": day.lost, "missed": 0, "partial": false }),
        None => json!({ "ok": 0, "failed": 0, "lost": 0, "missed": 1, "partial": false }),
    };
    (0..=DAYS[0].age).rev().take(LENGTH).map(numbers).collect()
}

impl Restored {
    /// Checks the counts of each day, and that a new run adds to them. Afterwards, the job is forgotten.
    pub(super) fn check_month(&self) {
        let check_past = || {
            let (before, now) = (&self.told["month"], self.json(&["history", "month", "--daily", "--json"]));
            assert!(contains_all(&now, before), "{before:#} {now:#}");
            assert!(contains_all(&now["days"], &expected_days()), "{now:#}");
            now
        };
        assert_eq!(items(&check_past()["failures"]).len(), 3);
        let failures: u64 = DAYS.iter().map(|day| day.failed + day.lost).sum();
        let metrics = self.store.run(&["metrics", "--prefix", "month"]).stdout;
        assert!(metrics.contains(&format!("dlock_failures_total{{key=\"month\"}} {failures}\n")), "{metrics}");

        self.store.run(&[&["run", "month"], &DAILY[..], &["--", "true"]].concat()).says(0, &["has missed"]);
        let now = check_past();
        let new_successes: u64 = items(&now["days"])[LENGTH..].iter().filter_map(|day| day["ok"].as_u64()).sum();
        assert_eq!(new_successes, 1, "{now:#}");
        self.store.run(&["forget", "month", "--yes"]).is(0, "", "");
    }
}

/// Versions before 0.5.0 keep the counts of a key, but add no runs to them.
#[test(quick(file, redis))]
fn a_day_with_runs_that_an_old_version_has_not_counted_is_not_drawn_as_ok(kind: &str) {
    let dump = super::dump_of(kind);
    let runs: u64 = DAYS.iter().map(|day| 1 + day.failed + day.lost).sum();
    // With this change, the counts lack one of the leases that have ended.
    let [counted, fewer] = [runs, runs - 1].map(|number| format!("\\\"ended\\\":{number}"));
    let text = super::read("0.5.0", dump).to_string();
    assert_eq!(text.matches(&counted).count(), 1);
    let data = serde_json::from_str(&text.replace(&counted, &fewer)).expect("a dump is JSON");
    let Some(restored) = Restored::from_data(data, dump) else { return };
    let days = || restored.json(&["history", "month", "--daily", "--json"])["days"].take();

    // These runs push the last day out of the events, which would otherwise complete its counts.
    for _ in 0..16 {
        restored.store.run(&["run", "month", "--", "true"]).is(0, "", "");
    }
    let days = days();
    assert_eq!([&days[0]["partial"], &days[LENGTH - 1]["partial"]], [false, true], "{days:#}");
}
