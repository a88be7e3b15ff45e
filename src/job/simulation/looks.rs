//! The cases of `Agenda::look`, as tables. Each row has the steps of a [`Script`], and the result of the look after them.

use super::script::{Script, at, show};
use crate::job::Notice;
use crate::model::HostTime;

const CASES: &[(&str, &str)] = &[
    // no special case
    ("01T03:00", "asks; due 01T03:00"),
    ("01T03:09; restart", "asks; due 01T03:00"),
    // clock_is_far_ahead
    ("lose; clock 02T03:00", "asks; due 01T03:00"),
    // attempt_is_lost
    ("attempts 3; 01T03:00; start; fail; 01T03:05; lose", "settled; lost 01T03:00; due 02T03:00"),
    ("attempts 3; 01T03:00; start; fail; 01T03:05; lose; look", "settled; due 02T03:00"),
    // line_was_added
    ("attempts 3; 04T12:00; add", "looks at 04T12:00; no line from 01T03:00 to 04T03:00; due 05T03:00"),
    ("attempts 3; 04T12:00; add; look; restart", "settled; due 05T03:00"),
    ("attempts 3; 01T03:00; start; fail; 01T12:00; add; look", "asks; due 01T03:00"),
    ("attempts 3; 01T03:00; start; fail; 04T12:00; add; look", "settled; due 01T03:00"),
    ("attempts 3; 01T03:00; start; fail; dismiss; 04T12:00; add; look", "settled; due 05T03:00"),
    ("01T03:00; other held; 01T12:00; add", "looks at 01T12:00; due 01T03:00"),
    ("01T12:00; alarm 01T03:00; add", "looks at 01T12:00; due 01T03:00"),
    // time_is_older_than_line
    ("01T03:05; lose; restart", "settled; due 02T03:00"),
    ("01T03:00; start; succeed; 01T09:05; edit 0 3,9 * * *", "settled; before the edit 01T09:00; due 02T03:00"),
    ("02T03:05; edit 0 3,9 * * *", "asks; due 01T03:00"),
    ("01T03:00; start; succeed; 02T03:05; edit 0 3 * * MON", "settled; removed 02T03:00; due 08T03:00"),
    ("attempts 3; 01T03:00; start; fail; edit 0 4 * * *; look; 01T04:05; restart", "asks; due 01T03:00"),
    ("01T02:00; edit 0 1 * * *; look; clock 01T00:30", "settled; due 02T01:00"),
    ("01T04:00; lose; restart; look; clock 01T02:00", "settled; due 02T03:00"),
    ("01T04:00; lose; restart; look; clock 01T02:00; look; 01T05:00; start; fail", "settled; due 01T03:00"),
    ("01T02:59; clock 01T03:01; edit 0 20 * * *", "settled; before the edit 28T20:00; due 01T20:00"),
    // time_is_settled
    ("01T03:00; start; succeed", "settled; due 02T03:00"),
    ("01T03:00; start; fail", "settled; due 01T03:00"),
    ("01T03:11", "settled; missed 01T03:00; due 01T03:00"),
    ("01T03:01; dismiss", "settled; due 02T03:00"),
    // retry_has_to_wait
    ("attempts 3; 01T03:00; start", "looks at 01T03:01; due 01T03:00"),
    ("attempts 3; 01T03:00:20; start; fail; 01T03:01", "looks at 01T03:01:20; due 01T03:00"),
    // own_failure_has_kept_others_out
    ("01T03:00; start; 02T03:00; look; other asks; 02T03:00:10; fail", "looks at 02T03:01; due 01T03:00"),
    ("01T03:00; start; 02T03:00; look; 02T03:00:10; fail", "looks at 02T03:00:15; due 01T03:00"),
    // job_has_failed_here
    ("01T03:00; start; fail; 02T03:09:53", "looks at 02T03:09:56; due 01T03:00"),
    ("01T03:00; start; fail; 02T03:00", "looks at 02T03:00:05; due 01T03:00"),
    ("01T03:00; start; fail; 02T03:00; look; 02T03:00:05", "asks; due 01T03:00"),
    ("01T03:00; start; fail; 02T03:00; look; 02T03:01", "asks; due 01T03:00"),
    ("01T03:00; start; fail; 02T03:00; look; other held; 02T03:01", "looks at 02T03:01:05; due 01T03:00"),
    ("01T03:00; start; fail; 02T03:00; look; other held; 03T03:00", "looks at 03T03:00:05; due 01T03:00"),
    ("01T03:00; start; fail; 02T03:00; other fails; 03T03:00; look; other held; 04T03:00", "asks; due 01T03:00"),
    ("01T03:00; start; fail; 02T03:00; look; 02T03:00:05; start; fail; 03T03:00", "looks at 03T03:00:05; due 01T03:00"),
    (
        "attempts 2; 01T03:00; start; fail; 02T02:58; clock 02T03:00; look; clock 02T02:58",
        "looks at 02T02:58:05; due 01T03:00",
    ),
    ("01T03:00; start; fail; 02T03:09:56", "asks; due 01T03:00"),
    ("01T03:00; start; fail; edit 0 20 * * *; look; 01T20:00", "looks at 01T20:00:05; due 01T03:00"),
    ("01T03:00; start; fail; 02T03:09:56; start; succeed; 03T03:00", "asks; due 03T03:00"),
];

/// The steps of these rows follow the start for `01T03:00`.
const EDITS: &[(&str, &str)] = &[
    ("succeed; 01T10:00; edit 2 10 * * *", "settled; 01T03:00 counts for 01T10:02; due 02T10:02"),
    ("succeed; 01T10:00; edit 2 10 * * *; look; 01T10:02", "settled; due 02T10:02"),
    ("succeed; 01T10:00; edit 2 10 * * *; look; edit 0 3 * * *", "settled; due 02T03:00"),
    (
        "succeed; edit 2 16 * * *; 01T16:02; start; succeed; edit 0 3 * * *",
        "settled; 01T16:02 counts for 02T03:00; due 03T03:00",
    ),
    ("fail; edit 0 4 * * *", "settled; 01T03:00 counts for 01T04:00; due 01T03:00"),
    ("fail; attempts 2; edit 0 4 * * *", "settled; due 01T03:00"),
    ("fail; attempts 2; dismiss; edit 0 4 * * *", "settled; 01T03:00 counts for 01T04:00; due 02T04:00"),
    ("succeed; 02T03:00; start; fail; edit 0 3 1,20 * *", "settled; due 20T03:00"),
    (
        "fail; attempts 2; edit 0,30 * * * *; 01T03:02; look; 01T03:02:05; start; succeed; edit 0 6 * * *; look; 01T06:00",
        "asks; due 01T06:00",
    ),
];

fn look_after(steps: &str) -> String {
    let mut script = Script::play(steps);
    let look = script.look();
    let mut words = vec![match look.finding.next_look {
        _ if look.asks => "asks".into(),
        Some(moment) => format!("looks at {}", show(moment.reading())),
        None => "settled".into(),
    }];
    words.extend(look.notices.iter().map(|notice| match *notice {
        Notice::Lost(time) => format!("lost {}", show(time)),
        Notice::Missed(time) => format!("missed {}", show(time)),
        Notice::BeforeEdit(time) => format!("before the edit {}", show(time)),
        Notice::Removed(time) => format!("removed {}", show(time)),
        Notice::WithoutLine { first, last } => format!("no line from {} to {}", show(first), show(last)),
        Notice::Moved(run) => format!("{} counts for {}", show(run.from), show(run.to)),
    }));
    words.extend(script.job().due().map(|due| format!("due {}", show(due))));
    words.join("; ")
}

#[test]
fn each_case_of_a_look_has_its_result() {
    for (steps, result) in CASES {
        assert_eq!(look_after(steps), *result, "{steps}");
    }
}

#[test]
fn a_look_tells_once_which_time_an_edit_leaves_out() {
    for (steps, result) in EDITS {
        assert_eq!(look_after(&format!("01T03:00; start; {steps}")), *result, "{steps}");
    }
}

#[test]
fn after_any_number_of_edits_during_a_run_the_job_is_due_by_the_last_one() {
    let mut steps = "edit */5 * * * *; 01T00:05; start; 01T00:06".to_owned();
    for (edit, due) in [("*/15", "01T00:15"), ("*/20", "01T00:20"), ("*", "01T00:13"), ("*/30", "01T00:30")] {
        steps = format!("{steps}; edit {edit} * * * *; look; 01T00:12");
        assert_eq!(Script::play(&format!("{steps}; succeed")).job().due(), Some(at(due)), "{steps}");
    }
}

#[test]
fn a_schedule_that_was_decided_just_before_a_start_of_another_host_repeats_no_run() {
    let late_write = Script::play("01T03:00; edit 0 4 * * *").look().schedule.expect("it is new");
    let mut script = Script::play("01T03:00; start; succeed; edit 0 4 * * *; 01T04:00");
    script.store.record.set_schedule(&late_write);
    assert!(!script.try_to_start());
    assert_eq!(script.job().due(), Some(at("02T04:00")));
}

#[test]
fn a_job_asks_again_when_its_run_ends_unless_it_is_half_way_to_its_next_time() {
    for (end, next_look) in
        [("01T00:02:01", "01T00:02:01"), ("01T00:02:29", "01T00:02:29"), ("01T00:02:30", "01T00:03")]
    {
        let mut script = Script::play(&format!("edit * * * * *; 01T00:01; start; 01T00:02; look; {end}; succeed"));
        let planned = script.agenda.next_look(&script.calendar, script.now());
        assert_eq!(planned.map(|moment| show(moment.reading())).as_deref(), Some(next_look));
    }
}

#[test]
fn an_early_look_that_gives_way_keeps_the_planned_look() {
    let mut script = Script::play("01T03:00; start; 02T03:00; look");
    script.agenda.look_at(HostTime::showing(at("02T03:00:10")));
    for step in ["02T03:00:04", "succeed"] {
        script.step(step);
    }
    let mut look = script.look();
    look.give_way_if(|| true);
    assert_eq!((look.asks, look.finding.next_look.map(HostTime::reading)), (false, Some(at("02T03:00:10"))));
    script.step("02T03:00:10");
    let mut look = script.look();
    look.give_way_if(|| true);
    assert!(look.asks);
}

#[test]
fn the_error_of_an_earlier_run_does_not_prolong_a_head_start() {
    let mut script = Script::play("01T03:00; start; fail; 02T03:00; look; 02T03:00:02");
    let now = script.now();
    script.agenda.postpone(now);
    script.agenda.retry(now);
    assert_eq!(script.agenda.next_look(&script.calendar, now).map(HostTime::reading), Some(at("02T03:00:05")));
}

#[test]
fn dismissed_times_stay_missed_after_an_edit() {
    let script = Script::play("03T12:00; dismiss; edit 0 2 * * *; look; 04T02:00; start; succeed");
    assert_eq!(script.job().starts().map(|starts| starts.missed), Some(3));
}

#[test]
fn a_run_that_gives_up_by_the_limits_before_an_edit_settles_nothing() {
    let mut script = Script::play("01T03:00; start; fail");
    let late_news = script.look().finding;
    script.step("attempts 2");
    script.learn(late_news);
    assert!(script.agenda.is_about_to_look(script.now()));
}

#[test]
fn the_views_and_the_log_name_the_same_next_run_after_a_move() {
    for (steps, next) in [("attempts 1", "02T04:00"), ("attempts 2", "01T04:00"), ("attempts 2; dismiss", "02T04:00")] {
        let mut script = Script::play(&format!("01T03:00; start; fail; {steps}; edit 0 4 * * *"));
        assert_eq!([script.look().next_run, script.job().next_time()], [Some(at(next)); 2], "{steps}");
    }
}
