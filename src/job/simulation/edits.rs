//! A property test with one loop, and a user who edits, restarts, comments out and dismisses its job again and again.

use super::dice::Dice;
use super::script::{Script, show};
use super::times::{MINUTE, SECOND, calendars, next_minute};
use crate::model::Timestamp;

struct Life {
    script: Script,
    steps: Vec<String>,
    /// The job may start only for later times: it has succeeded, or a user has dismissed it.
    settled_until: Timestamp,
    /// Whether a time has failed or passed unseen since then.
    has_setback: bool,
}

impl Life {
    fn step(&mut self, step: &str) {
        self.steps.push(format!("{} {step}", show(self.script.store.now)));
        self.script.step(step);
    }

    /// Lets the loop work into the next minute, beyond any head start.
    fn work(&mut self) {
        let now = self.script.store.now;
        let minute = next_minute(now);
        for moment in [now, minute, minute.after(SECOND * 5)] {
            self.script.store.advance(moment);
            if self.script.try_to_start() {
                let time = self.script.attempt.expect("the job runs").1.time;
                self.steps.push(format!("starts for {}", show(time)));
                assert!(time > self.settled_until, "a settled time starts: {:#?}", self.steps);
            }
        }
    }

    fn go_on(&mut self, dice: &mut Dice) {
        let now = self.script.store.now;
        let next = self.script.calendar.next_after(now).expect("it occurs again");
        match (dice.below(10), self.script.attempt) {
            (0 | 1, _) => self.step(&format!("edit {}", calendars(dice).0.expression())),
            (2, _) => self.step(dice.pick(&["restart", "add", "attempts 1", "attempts 3"])),
            (3, _) => {
                self.step("dismiss");
                self.settled_until = self.settled_until.max(self.script.job().dismissed_until().unwrap_or_default());
                self.has_setback = false;
            }
            (4, _) => self.script.store.advance(now.after(dice.up_to(next.since(now)))),
            (5 | 6, Some((_, run, _))) => {
                self.step("succeed");
                self.settled_until = self.settled_until.max(run.time);
                self.has_setback &= run.next <= now || !self.script.calendar.has(run);
            }
            (7, Some((_, run, _))) => {
                self.step("fail");
                self.has_setback |= run.time > self.settled_until;
            }
            (8, None) => {
                self.script.store.advance(next.after(MINUTE * 11));
                self.step("restart");
                self.has_setback = true;
            }
            _ => self.script.store.advance(next),
        }
        self.work();
        if let Some((_, run, _)) = self.script.attempt {
            // The attempt has kept a later time out.
            self.has_setback |= self.script.calendar.next_after(now.max(run.time)) <= Some(self.script.store.now);
        }
    }
}

#[test]
fn a_settled_time_neither_starts_nor_is_due_through_many_edits() {
    for number in 0..25 {
        let mut dice = Dice::new(harness::seed(), number);
        let mut life = Life {
            script: Script::play("look"),
            steps: Vec::new(),
            settled_until: Timestamp::default(),
            has_setback: false,
        };
        for _ in 0..40 {
            life.go_on(&mut dice);
            let job = life.script.job();
            assert!(job.due() > Some(life.settled_until), "a settled time is due: {:#?}", life.steps);
            let has_reason = life.has_setback || life.script.attempt.is_some();
            assert!(has_reason || !job.with_grace(MINUTE).is_overdue(), "the job is overdue: {:#?}", life.steps);
        }
    }
}
