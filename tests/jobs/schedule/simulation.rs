//! Crontabs of several hosts under a wall clock that the test sets.

use jiff::civil::date;
use jiff::{SignedDuration, Span, Timestamp};
use nix::sys::signal::Signal;
use proptest::prelude::Rng as _;
use proptest::test_runner::{RngAlgorithm, TestRng};

use super::has_zones;
use crate::support::wall_clock::{WallClock, shift_to};
use crate::support::{DLOCK, Done, Running, Store, finish, wait_for};

/// How many seconds the clock of each host is late.
const HOSTS: [i64; 3] = [0, 2, 40];

/// The time between two attempts of a host.
const GAP: SignedDuration = SignedDuration::from_mins(10);

/// A job that prints its scheduled time, and executes the line that it reads.
const JOB: &str = "echo $DLOCK_SCHEDULED; read -r line; eval $line";

/// What becomes of a job that has started.
#[derive(Clone, Copy)]
enum Fate {
    SucceedsAfter(SignedDuration),
    Fails,
    /// dlock is killed, or only the job if the lease would outlast the next attempts.
    IsKilled,
}

struct Fleet<'a> {
    store: &'a Store,
    clock: WallClock,
    /// The crontab line up to the command.
    line: String,
    /// The job that runs, its scheduled time, and when it succeeds.
    running: Option<(Running, Timestamp, Timestamp)>,
    successes: Vec<Timestamp>,
}

impl<'a> Fleet<'a> {
    fn new(store: &'a Store, line: &str) -> Self {
        let line = line.replacen("dlock", &format!("exec '{DLOCK}'"), 1);
        Self { store, clock: WallClock::new(store), line, running: None, successes: Vec::new() }
    }

    /// Runs the crontab line on a host at the true time `now`. `fate` is only asked if the job starts.
    fn attempt(&mut self, now: Timestamp, late: i64, fate: impl FnOnce() -> Fate) {
        self.end_job(now);
        let mut shell = self.store.dlock_of("sh", &["-c", &format!("{} -- sh -c '{JOB}'", self.line)]);
        let mut run = Running::start(self.clock.shift(&mut shell, shift_to(now) - late));
        let Some(line) = run.read_line() else { return run.finish().is(0, "", "") };
        let scheduled = line.trim().parse().expect("a time in RFC 3339");
        assert_rule!(self.running.is_none(), "the job for {scheduled} runs beside another one");
        match fate() {
            Fate::SucceedsAfter(span) => self.running = Some((run, scheduled, now + span)),
            Fate::IsKilled if !self.store.beats() => {
                run.signal(Signal::SIGKILL);
                wait_for("the guardian to stop the job", || self.store.status("nightly")["held"] == false);
            }
            Fate::IsKilled => {
                run.write_line("kill -9 $$");
                without_missed_times(run).died_of(Signal::SIGKILL);
            }
            Fate::Fails => {
                run.write_line("exit 3");
                without_missed_times(run).is(3, "", "");
            }
        }
        self.end_job(now);
    }

    fn end_job(&mut self, now: Timestamp) {
        if let Some((mut run, scheduled, _)) = self.running.take_if(|(.., end)| *end <= now) {
            run.write_line("exit 0");
            without_missed_times(run).is(0, "", "");
            self.successes.push(scheduled);
        }
    }

    /// Runs the job without its schedule, as an administrator or a script does.
    fn run_by_hand(&mut self, now: Timestamp) {
        self.end_job(now);
        let mut run = self.store.dlock(&["run", "-n", "-q", "-E", "0", "nightly", "--", "true"]);
        finish(self.clock.shift(&mut run, shift_to(now))).is(0, "", "");
    }
}

/// Waits for the end of a run, and removes its report of an outage. [`super::life`] checks those reports.
fn without_missed_times(run: Running) -> Done {
    let mut done = run.finish();
    done.stderr = done.stderr.split_inclusive('\n').filter(|line| !line.contains("has missed")).collect();
    done
}

/// Lets three hosts try a job around each of its `times`, but not during `outage`. Checks that each has one success.
fn simulate(store: &Store, options: &str, times: &[Timestamp], outage: &std::ops::Range<Timestamp>) {
    let mut fleet = Fleet::new(store, &format!("dlock run -n -q -E 0 {options} --time-zone Europe/Berlin nightly"));
    let mut random = TestRng::from_seed(RngAlgorithm::ChaCha, &harness::seed().to_le_bytes().repeat(4));
    let mut below = move |limit: u32| random.next_u32() % limit;
    for time in times.iter().filter(|time| !outage.contains(time)) {
        harness::finish_round();
        // The first attempts of two hosts come before the scheduled time, by their clocks.
        let mut rounds_since_success = 0;
        for round in i32::from(*time == times[0])..6 {
            let (now, first) = (*time + GAP * round, below(3) as usize);
            for late in HOSTS.into_iter().cycle().skip(first).take(HOSTS.len()) {
                fleet.attempt(now, late, || match below(if round < 3 { 8 } else { 1 }) {
                    5 => Fate::Fails,
                    6 => Fate::IsKilled,
                    7 => Fate::SucceedsAfter(GAP * 2),
                    _ => Fate::SucceedsAfter(SignedDuration::ZERO),
                });
            }
            if below(4) == 0 {
                fleet.run_by_hand(now);
            }
            rounds_since_success += u32::from(fleet.successes.last() == Some(time));
            if rounds_since_success == 2 {
                break;
            }
        }
    }
    // A late host may make up for the last time of the outage. All earlier ones are gone.
    let made_up = times.iter().rfind(|time| outage.contains(time)).filter(|time| fleet.successes.contains(time));
    let expected = times.iter().filter(|time| !outage.contains(time) || Some(*time) == made_up);
    assert_rule_eq!(fleet.successes, expected.copied().collect::<Vec<_>>());
}

fn time(text: &str) -> Timestamp {
    text.parse().expect("a time")
}

fn in_berlin(wall: jiff::civil::DateTime) -> Timestamp {
    wall.in_tz("Europe/Berlin").expect("tzdata is installed").timestamp()
}

#[test(all, crowd)]
fn a_daily_job_succeeds_once_a_night_in_a_simulated_year() {
    if !has_zones() {
        return;
    }
    let nights = date(2025, 1, 1).series(Span::new().days(1)).take(365);
    // On this day the clock jumps from two to three.
    let start = |day: jiff::civil::Date| {
        if day == date(2025, 3, 30) { time("2025-03-30T01:00Z") } else { in_berlin(day.at(2, 30, 0, 0)) }
    };
    let outage = time("2025-07-10T12:00Z")..time("2025-07-13T12:00Z");
    simulate(&Store::new(), "--schedule '30 2 * * *'", &nights.map(start).collect::<Vec<_>>(), &outage);
}

// S3 refuses the signature of a host whose clock is months wrong.
#[test(ci(file, redis), all(postgres, mysql, nats, etcd, kubernetes, quorum), crowd)]
fn a_monthly_job_succeeds_once_a_month(store: &Store) {
    if !has_zones() {
        return;
    }
    let months: Vec<Timestamp> = (1..=12).map(|month| in_berlin(date(2025, month, 1).into())).collect();
    simulate(store, "--once-per month", &months, &(time("2025-06-30T12:00Z")..time("2025-07-03T12:00Z")));
}

// S3 refuses the signature of a host whose clock is months wrong.
#[test(ci(file, redis), all(postgres, mysql, nats, etcd, kubernetes, quorum), crowd)]
fn an_hourly_job_succeeds_in_every_real_hour(store: &Store) {
    if !has_zones() {
        return;
    }
    let hours = |start| time(start).series(Span::new().hours(1)).take(6);
    // The hour before the second change is the last one that is missed.
    let times: Vec<Timestamp> = hours("2025-03-29T22:00Z").chain(hours("2025-10-25T22:00Z")).collect();
    simulate(store, "--once-per hour", &times, &(times[6]..times[7]));
}

#[test(ci, crowd)]
fn the_line_of_the_manual_runs_each_night_once() {
    if !has_zones() {
        return;
    }
    let page = crate::project::manual::page("system-cron");
    let line = page.lines().find_map(|line| line.strip_prefix("*/10 * * * * ")?.split_once(" -c "));
    let (line, _) = line.expect("the page has a line for many hosts");
    let nights: Vec<Timestamp> = (1..=5).map(|day| in_berlin(date(2025, 6, day).at(3, 0, 0, 0))).collect();
    // How many hours the job takes, and how many hours after three o'clock a run without the schedule succeeds.
    for (duration, by_hand) in [(5, None), (8, None), (1, Some(12)), (1, Some(0))] {
        let store = Store::new();
        let mut fleet = Fleet::new(&store, line);
        for (hour, now) in nights[0].series(Span::new().hours(1)).take(24 * nights.len()).enumerate() {
            if by_hand == Some(hour % 24) {
                fleet.run_by_hand(now);
            }
            fleet.attempt(now, 0, || Fate::SucceedsAfter(SignedDuration::from_hours(duration)));
        }
        assert_rule_eq!(fleet.successes, nights, "{duration} hours, {by_hand:?}");
    }
}
