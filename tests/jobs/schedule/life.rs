//! A year of a nightly job with attempts and a window, on three hosts of which one is broken.

use std::ops::Range;
use std::process::Command;

use jiff::civil::{Date, date};
use jiff::{SignedDuration, Span, Timestamp};
use nix::sys::signal::Signal;
use proptest::prelude::Rng as _;
use proptest::test_runner::{RngAlgorithm, TestRng};

use super::has_zones;
use crate::support::wall_clock::{WallClock, shift_to};
use crate::support::{Running, Store, finish, wait_for};

/// The hosts in the order of their attempts, each with the night from which it has the new schedule.
const HOSTS: [(&str, usize); 3] = [("broken", 204), ("web2", 200), ("web3", 209)];

/// The hour, the minute and the zone of the old schedule, and those of the new one.
const SCHEDULES: [(i8, i8, &str); 2] = [(3, 0, "Europe/Berlin"), (3, 30, "Europe/London")];

const ATTEMPTS: usize = 3;
const WINDOW: SignedDuration = SignedDuration::from_hours(3);
const GAP: SignedDuration = SignedDuration::from_mins(10);

/// The nights in which the job fails on each host.
const FAILING: Range<usize> = 100..107;

/// The nights in which all hosts are down. They are back at noon.
const OUTAGE: Range<usize> = 150..153;

struct Year {
    store: Store,
    clock: WallClock,
    random: TestRng,
}

/// What has happened since the last scheduled time.
#[derive(Default)]
struct Night {
    number: usize,
    day: Date,
    starts: usize,
    successes: usize,
    kills: usize,
    messages: String,
}

fn time_of(day: Date, (hour, minute, zone): (i8, i8, &str)) -> Timestamp {
    day.at(hour, minute, 0, 0).in_tz(zone).expect("tzdata is installed").timestamp()
}

impl Year {
    fn dlock(&self, now: Timestamp, args: &[&str]) -> Command {
        let mut command = self.store.dlock(args);
        self.clock.shift(&mut command, shift_to(now));
        command
    }

    /// Lets each host make an attempt. A job that starts goes on until all have done so.
    fn round(&mut self, night: &mut Night, now: Timestamp) {
        let mut started = None;
        for (host, change) in HOSTS {
            let schedule @ (hour, minute, zone) = SCHEDULES[usize::from(night.number >= change)];
            let line = format!("run -n -q -E 0 --start-within 3h --attempts {ATTEMPTS} --time-zone {zone} nightly");
            let mut command = self.dlock(now, &line.split(' ').collect::<Vec<_>>());
            command.args(["--schedule", &format!("{minute} {hour} * * *")]).env(WallClock::HOST_NAME, host);
            let mut run = Running::start(command.args(["-c", "echo $DLOCK_ATTEMPT; read -r code; exit $code"]));
            let Some(attempt) = run.read_line() else {
                let done = run.finish();
                assert_rule_eq!(done.status.code(), Some(0), "{done:#?}");
                night.messages.push_str(&done.stderr);
                continue;
            };
            night.starts += 1;
            assert_rule_eq!(attempt, night.starts.to_string(), "{host} at {now}");
            let due = time_of(night.day, schedule);
            assert_rule!((due..=due + WINDOW).contains(&now), "{host} starts at {now}");
            assert_rule!(started.replace((host, run)).is_none(), "two jobs at {now}");
        }
        if let Some((host, run)) = started {
            self.end(night, host, run);
        }
    }

    fn end(&mut self, night: &mut Night, host: &str, mut run: Running) {
        if self.random.next_u32().is_multiple_of(8) {
            run.signal(Signal::SIGKILL);
            wait_for("the guardian to stop the job", || self.store.status("nightly")["held"] == false);
            night.kills += 1;
        } else if host == "broken" || FAILING.contains(&night.number) {
            run.write_line("3");
        } else {
            run.write_line("0");
            night.successes += 1;
        }
        night.messages.push_str(&run.finish().stderr);
    }

    /// Lets the hosts try the job after each time of their schedules, and once at noon.
    fn night(&mut self, number: usize, day: Date) -> Night {
        let mut night = Night { number, day, ..Night::default() };
        let is_used = |index: &usize| HOSTS.iter().any(|(_, change)| usize::from(number >= *change) == *index);
        for index in (0..SCHEDULES.len()).filter(is_used).filter(|_| !OUTAGE.contains(&number)) {
            for round in 0..5 {
                self.round(&mut night, time_of(day, SCHEDULES[index]) + GAP * round);
                if night.successes > 0 {
                    break;
                }
            }
        }
        self.round(&mut night, time_of(day, (12, 0, "UTC")));
        night
    }
}

#[test(all, crowd)]
fn a_job_keeps_its_limits_and_the_alarm_tells_the_truth_in_a_simulated_year() {
    if !has_zones() {
        return;
    }
    let store = Store::new();
    let random = TestRng::from_seed(RngAlgorithm::ChaCha, &harness::seed().to_le_bytes().repeat(4));
    let mut year = Year { clock: WallClock::new(&store), store, random };
    let mut installation = Night { day: date(2024, 12, 31), ..Night::default() };
    year.round(&mut installation, time_of(date(2024, 12, 31), (15, 0, "UTC")));
    assert_rule_eq!((installation.starts, &*installation.messages), (0, ""));
    let (mut since_success, mut missed) = (0, 0);
    for (number, day) in date(2025, 1, 1).series(Span::new().days(1)).take(365).enumerate() {
        let Night { starts, successes, kills, messages, .. } = year.night(number, day);
        assert_rule!(successes <= 1 && starts <= ATTEMPTS, "{day}: {successes} successes of {starts} starts");
        let is_changing = (200..=209).contains(&number);
        let has_excuse = kills > 0 || is_changing || FAILING.contains(&number) || OUTAGE.contains(&number);
        assert_rule!(successes == 1 || has_excuse, "{day}: the broken host has kept the others out");
        let count = |words: &str| messages.matches(words).count();
        // Each of the two schedules has one time a night. The first attempt with the new one is for the night before.
        let times = 2 * usize::from(is_changing) + usize::from(number == 200);
        assert_rule!(count("give all hosts the same schedule and zone") <= times, "{day}: {messages}");
        let is_passed_over = since_success > 0 && starts > 0;
        let reports = [count("has missed"), count(&format!("has missed {since_success} scheduled time"))];
        assert_rule_eq!(reports, [usize::from(is_passed_over); 2], "{day}: {messages}");
        let alarm = finish(&mut year.dlock(time_of(day, (12, 5, "UTC")), &["overdue", "nightly"]));
        assert_rule_eq!(alarm.status.code(), Some((successes == 0).into()), "{day}: {alarm:#?}");
        harness::finish_round();
        missed += usize::from(successes == 0 && number < 364);
        since_success = if successes == 0 { since_success + 1 } else { 0 };
    }
    let metrics = finish(&mut year.dlock(time_of(date(2025, 12, 31), (13, 0, "UTC")), &["metrics"])).stdout;
    assert_rule!(metrics.contains(&format!("dlock_missed_times_total{{key=\"nightly\"}} {missed}\n")), "{metrics}");
}
