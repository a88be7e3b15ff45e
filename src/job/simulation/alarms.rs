//! The rules of the alarm, as tables. Each row has the steps of a [`Script`], and the messages that its loop has sent.

use std::time::Duration;

use super::script::{Script, at, show};
use crate::job::{AlarmRule, GRACE, Message, Polled, Poller, Sequel};
use crate::model::{JobNote, MarkName, Timestamp};

/// A job of each five minutes, with the default window of ten minutes.
const OFTEN: &str = "edit */5 * * * *; look";

const REPETITIONS: &[(&str, &str)] = &[
    ("watch 01T03:00; start; fail; watch 01T23:00", "01T03:00 Attempts"),
    ("watch 01T04:00", "01T03:10:30 Window"),
    ("attempts 3; look; watch 01T05:00", "01T04:00:30 Grace"),
    // The loop starts nothing by itself, so nothing happens after the first alarm.
    ("watch 17T00:00", "01T03:10:30 Window, 02T03:10:30 reminder, 09T03:10:30 reminder, 16T03:10:30 reminder"),
    ("watch 01T03:00; start; watch 01T04:10; fail; watch 01T06:00", "01T04:00:30 Running, 01T05:00:30 Attempts"),
    (
        "attempts 3; watch 01T03:00; start; watch 01T08:00; fail; watch 01T08:02; look; 01T08:02:05; start; watch 03T00:00",
        "01T04:00:30 Running, 01T08:00 Grace, 02T08:00 reminder",
    ),
    // A reminder waits for the result of the next night.
    (
        "watch 01T03:00; start; fail; watch 02T03:00; look; 02T03:00:05; start; watch 02T03:05; fail; watch 02T05:00",
        "01T03:00 Attempts, 02T03:05 Attempts",
    ),
    (
        "watch 01T03:00; start; fail; watch 02T03:00; look; 02T03:00:05; start; watch 02T05:00",
        "01T03:00 Attempts, 02T04:00:30 reminder",
    ),
    // The host of another failure has the output, and gets 30 s.
    ("watch 01T03:00; other fails; watch 01T03:05", "01T03:00:30 Attempts"),
    ("watch 01T03:00; start; fail; watch 01T03:05; restart; watch 01T23:00", "01T03:00 Attempts"),
    ("edit * * * * *; look; watch 01T00:01; other fails; watch 02T01:00", "01T00:01:30 Attempts, 02T00:01:30 reminder"),
    // Version 0.6.0 has sent an alarm after the failure, and before it.
    ("01T03:00; start; fail; old alarm; restart; watch 01T23:00", ""),
    ("01T03:00; start; 01T04:00; old alarm; 01T04:10; fail; watch 01T23:00", "01T05:00 Attempts"),
    // Marks that the record has dropped stay in the memory of the loop.
    ("watch 01T04:00; restart; watch 01T04:01; drop marks; watch 01T23:00", "01T03:10:30 Window"),
];

/// A success follows the failure before the next poll.
const UNTOLD: &[(&str, &str)] = &[
    ("01T00:05; other fails; 01T00:10; other succeeds; watch 01T00:13", "01T00:10 Attempts, 01T00:12:30 recovery"),
    ("01T00:05; other fails; 01T00:10; other succeeds; pause 4m; watch 01T00:15:30", "01T00:15:30 Attempts"),
    ("01T00:05; other fails; 01T00:10; other succeeds; 01T00:12; restart; watch 01T00:12", "01T00:12 Attempts"),
    ("01T00:05; other fails; 01T00:10; other succeeds; 01T01:11; restart; watch 01T01:12", ""),
    ("01T00:05; other fails; dismiss; 01T00:10; other succeeds; watch 01T00:11", ""),
    ("alarm-after 6m; 01T00:05; other fails; 01T00:10; other succeeds; watch 01T00:14", ""),
    ("alarm-after 5m; 01T00:05; other fails; 01T00:10; other succeeds; watch 01T00:10", "01T00:10 Attempts"),
    // The job had an attempt left.
    ("attempts 2; look; 01T00:05; other fails; 01T00:10; other succeeds; watch 01T00:14", ""),
    // The second failure ends within an hour of the first alarm.
    (
        "01T00:05; start; fail; watch 01T00:05; 01T00:10; other succeeds; watch 01T00:10; 01T00:15; other fails; 01T00:20; \
         other succeeds; 01T01:10; other succeeds; watch 01T01:11",
        "01T00:05 Attempts, 01T00:10 recovery",
    ),
];

const RECOVERIES: &[(&str, &str)] = &[
    ("watch 02T03:00; start; succeed; watch 02T23:00", "01T03:10:30 Window, 02T03:00:30 recovery"),
    ("watch 01T04:00; dismiss; watch 02T03:00", "01T03:10:30 Window, 01T04:00:30 recovery"),
    ("watch 01T04:00; dismiss; watch 02T04:00", "01T03:10:30 Window, 01T04:00:30 recovery, 02T03:10:30 Window"),
    ("watch 01T04:00; dismiss; 20T00:00; dismiss; restart; watch 20T01:00", "01T03:10:30 Window, 20T00:00 recovery"),
    // A rarer schedule ends the alarm, but only a success is a recovery.
    ("watch 01T03:00; start; succeed; watch 02T04:00; edit 0 3 * * MON; look; watch 07T00:00", "02T03:10:30 Window"),
    // Version 0.6.0 has sent the alarm.
    ("01T04:00; old alarm; restart; watch 01T04:30; dismiss; watch 01T05:00", "01T04:30:30 recovery"),
    ("01T04:00; old alarm; dismiss; restart; watch 01T05:00", ""),
    ("01T04:00; old alarm; dismiss; 02T04:00; pause 1h; restart; watch 02T04:30; dismiss; watch 02T06:00", ""),
];

const HOLDS: &[(&str, &str)] = &[
    ("watch 01T02:55; pause 20m; watch 01T04:00", "01T03:15 Window"),
    ("watch 01T02:55; pause 15m 10s; watch 01T04:00", "01T03:10:30 Window"),
    ("watch 01T03:00; start; fail; pause 2h; watch 01T06:00", "01T05:00 Attempts"),
    ("alarm-after 3h; watch 01T03:00; start; fail; watch 01T07:00", "01T06:00 Attempts"),
    ("max-run 3h; watch 01T03:00; start; watch 01T07:00", "01T06:01 Running"),
    (
        "max-run 3h; attempts 2; watch 01T03:00; start; fail; watch 01T03:02; look; 01T03:02:05; start; watch 01T07:00",
        "01T06:03 Running",
    ),
    // The job was overdue when its second attempt started.
    (
        "max-run 3h; alarm-after 2h; attempts 2; watch 01T03:00; start; fail; watch 01T04:30; look; 01T04:30:05; start; watch 01T06:00",
        "01T05:00 Running",
    ),
    // The calendar allows no start within a grace after these breaks.
    ("01T04:00; watch 01T04:01", "01T04:00 Window"),
    ("01T04:00; restart; watch 01T04:01", "01T04:00 Window"),
    // A break is no excuse for an attempt that was running.
    ("attempts 3; watch 01T03:00; start; 01T04:30; restart; watch 01T04:31", "01T04:30 Running"),
];

const BREAKS: &[(&str, &str)] = &[
    ("watch 01T02:00", "01T00:15:30 Window"),
    ("01T00:30; watch 01T02:00", "01T01:30:30 Window"),
    ("01T00:30; restart; watch 01T02:00", "01T01:30:30 Window"),
    ("pause 30m; watch 01T02:00", "01T01:30 Window"),
    ("watch 01T00:06; 01T00:06:30; down; watch 01T02:00", "01T01:06 Window"),
    // The grace goes on after a failed poll, and does not begin anew.
    (
        "01T00:30; watch 01T01:00; 01T01:00:30; down; watch 01T01:20; 01T01:20:30; down; watch 01T02:00",
        "01T01:31:30 Window",
    ),
    // These breaks are too short, or come before the job is due.
    ("watch 01T00:06; 01T00:08:30; watch 01T02:00", "01T00:15:30 Window"),
    ("01T00:02:30; down; watch 01T02:00", "01T00:15:30 Window"),
    ("01T00:30; start; watch 01T01:00; succeed; watch 01T01:10", ""),
    ("pause 30m; watch 01T01:25; start; watch 01T01:45; succeed; watch 01T01:46", ""),
    ("pause 30m; watch 01T01:25; start; watch 01T03:00", "01T02:25:30 Running"),
    // Another loop has started the job just before this one came back.
    ("01T00:30; start; 01T00:31; restart; watch 01T01:00", ""),
    ("01T00:30; start; fail; watch 01T01:00", "01T00:30 Attempts"),
    ("watch 01T00:05; start; fail; dismiss; 01T00:30; watch 01T01:00", ""),
];

/// A loop that polls, and sends its messages at once.
struct Watching {
    script: Script,
    rule: AlarmRule,
    poller: Poller,
    messages: Vec<String>,
}

impl Watching {
    fn play(steps: &str) -> String {
        let rule = AlarmRule { grace: GRACE, after: Duration::ZERO, has_recovery: true };
        let mut watching = Self { script: Script::play("look"), rule, poller: Poller::default(), messages: Vec::new() };
        watching.poll();
        steps.split("; ").for_each(|step| watching.step(step));
        watching.messages.join(", ")
    }

    fn step(&mut self, step: &str) {
        let span = |text| humantime::parse_duration(text).expect("a duration");
        let script = &mut self.script;
        match step.split_once(' ').unwrap_or((step, "")) {
            ("watch", end) => self.watch(at(end)),
            ("down", _) => drop(self.poller.begin(true, script.now())),
            ("pause", text) => script.store.pause(span(text)),
            ("alarm-after", text) => self.rule.after = span(text),
            ("max-run", text) => script.max_run = Some(span(text)),
            ("drop", "marks") => {
                (0..16).for_each(|host| assert!(script.store.record.raise(&MarkName::Lint(host).at(1))));
            }
            ("old", "alarm") => {
                script.step("alarm 01T03:00");
                script.store.record.raise(&MarkName::AlarmAt.at(script.store.now.micros()));
            }
            (word, _) => {
                script.step(step);
                match word {
                    "restart" => self.poller = Poller::default(),
                    "fail" => self.poller.failed(script.job().last_failure().expect("it has failed").fence),
                    "look" | "start" => self.poll(),
                    _ => {}
                }
            }
        }
    }

    fn watch(&mut self, end: Timestamp) {
        loop {
            let next = self.poller.next_poll(self.script.now()).reading().max(self.script.store.now);
            self.script.store.advance(next.min(end));
            if next > end {
                return;
            }
            self.poll();
        }
    }

    fn poll(&mut self) {
        let line = &self.script.line("own");
        let store = &mut self.script.store;
        let clocks = store.clocks(0);
        let polled =
            Polled { line, rule: Some(self.rule), clocks, look: None, has_paused_key: false, is_ending: false };
        let (poll, _) = self.poller.begin(true, clocks.host).poll(polled, &mut store.record);
        let Some(message) = self.poller.learn(poll) else { return };
        let word = match message {
            Message::Alarm(alarm) if alarm.is_reminder => "reminder".into(),
            Message::Alarm(alarm) => format!("{:?}", alarm.reason),
            Message::Recovery(_) => "recovery".into(),
        };
        self.messages.push(format!("{} {word}", show(store.now)));
        for mark in message.sent(store.now, Sequel::Promised).marks() {
            store.record.note_job(&store.now, &JobNote::Mark(mark));
        }
    }
}

#[track_caller]
fn check(first_steps: &str, rows: &[(&str, &str)]) {
    let played =
        rows.iter().map(|(steps, expected)| (steps, Watching::play(&format!("{first_steps}; {steps}")), expected));
    let wrong: Vec<_> = played.filter(|(_, messages, expected)| messages != *expected).collect();
    assert!(wrong.is_empty(), "steps, messages and expected messages: {wrong:#?}");
}

#[test]
fn an_overdue_job_gets_an_alarm_after_each_failure_but_at_most_once_an_hour_and_else_reminders() {
    check("look", REPETITIONS);
}

#[test]
fn a_later_success_drops_no_alarm_that_was_due() {
    check(OFTEN, UNTOLD);
}

#[test]
fn a_success_or_a_dismissal_gets_one_recovery() {
    check("look", RECOVERIES);
}

#[test]
fn a_pause_a_delay_and_a_limited_attempt_hold_an_alarm_back() {
    check("look", HOLDS);
}

#[test]
fn a_loop_that_has_not_been_watching_gives_a_job_one_grace() {
    check(OFTEN, BREAKS);
}
