//! When a job is overdue, as a table. Each row has the steps of a [`Script`], and the state of the job after them.

use super::script::{Script, show};

/// A job of each half hour whose first run takes 45 minutes.
const SLOW: &str = "edit */30 * * * *; look; 01T00:30; start; 01T01:15; succeed";

const AFTER_SLOW_RUN: &[(&str, &str)] = &[
    ("look", "due 01T01:30"),
    ("01T01:30; start; 01T02:15", "due 01T01:30"),
    ("01T01:30; start; 01T02:15; succeed", "due 01T02:30"),
    ("01T01:30; start; old flag", "due 01T01:30"),
    ("01T01:30; start; 01T02:31", "overdue 01T01:30"),
    ("01T01:30; start; fail", "overdue 01T01:30"),
    ("01T01:41", "overdue 01T01:30"),
    ("01T02:00; start", "overdue 01T01:30"),
    // Without a window, the job starts for the time that has passed.
    ("attempts 2; look; start; 01T02:01", "due 01T01:30"),
    ("attempts 2; look; start; fail", "due 01T01:00"),
    ("attempts 1; look; start; fail", "overdue 01T01:00"),
    ("attempts 1; look; start; fail; 01T01:30; look; 01T01:30:05; start", "overdue 01T01:30"),
];

const OTHERS: &[(&str, &str)] = &[
    // The next time comes more than an hour after the end.
    ("01T03:00; start; 02T04:00; succeed", "overdue 02T03:00"),
    ("edit 0 */2 * * *; look; 01T02:00; start; 01T04:59; succeed", "overdue 01T04:00"),
    ("edit 0 */2 * * *; look; 01T02:00; start; 01T05:00; succeed", "due 01T06:00"),
    ("edit */30 * * * *; look; 01T00:30; start; 01T01:15; fail", "overdue 01T00:30"),
];

#[test]
fn times_that_pass_during_a_success_do_not_count_if_a_further_time_comes_soon() {
    let slow = AFTER_SLOW_RUN.iter().map(|(steps, state)| (format!("{SLOW}; {steps}"), *state));
    for (steps, expected) in slow.chain(OTHERS.iter().map(|(steps, state)| ((*steps).into(), *state))) {
        let script = Script::play(&steps);
        let job = script.job();
        let word = if job.is_overdue() { "overdue" } else { "due" };
        assert_eq!(format!("{word} {}", show(job.due().expect("it has a schedule"))), expected, "{steps}");
    }
}
