//! Generates a crontab, its hosts, and what goes wrong.

use std::fmt::Write as _;
use std::ops::Range;
use std::time::Duration;

use crate::job::simulation::dice::Dice;
use crate::model::Timestamp;

pub(super) const SECOND: Duration = Duration::from_secs(1);
pub(super) const MINUTE: Duration = Duration::from_secs(60);

/// The start of 2027.
pub(super) const START: Timestamp = Timestamp::from_micros(1_798_761_600_000_000);

/// For how long there are faults, and for how long the loops run.
pub(super) const STORM: Duration = Duration::from_mins(150);
pub(super) const LENGTH: Duration = Duration::from_mins(225);

pub(super) struct Scenario {
    pub(super) crontab: String,
    pub(super) jobs: Vec<JobPlan>,
    pub(super) hosts: usize,
    /// The usual time of a request.
    pub(super) latency: Duration,
    /// Before each of its steps, a child is frozen or killed once in so many times.
    pub(super) rarity: u32,
    pub(super) outages: Vec<Range<Timestamp>>,
    /// What happens to the hosts, in order.
    pub(super) incidents: Vec<(Timestamp, usize, Incident)>,
}

/// A job, in the order of the file.
pub(super) struct JobPlan {
    /// Its name, with `%H` if each host has its own.
    pub(super) name: String,
    pub(super) interval: Duration,
    pub(super) grace: Duration,
    pub(super) alarm_after: Duration,
    pub(super) attempts: usize,
    /// Its command fails once in so many times.
    pub(super) reliability: u32,
    /// Whether its command mostly ends within a second of its next time.
    pub(super) is_slow: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Incident {
    /// The loop gets SIGTERM. The next one starts after its end.
    Restart,
    Reload,
    /// The loop gets SIGKILL, and its runs go on. The next one starts after this time.
    Kill(Duration),
    /// The same, but the host dies with all its processes.
    Crash(Duration),
}

impl Scenario {
    pub(super) fn generate(dice: &mut Dice) -> Self {
        let hosts = dice.pick(&[1, 1, 2, 3]);
        let mut crontab = "CRON_TZ=UTC\nDLOCK_ALARM=alarm\nDLOCK_RECOVERY=recovery\n".to_owned();
        let mut jobs = Vec::new();
        for number in 0..4 {
            let minutes = dice.pick(&[1, 1, 2, 5, 15]);
            let job = JobPlan {
                name: if number == 0 { "own@%H".into() } else { format!("job{number}") },
                interval: MINUTE * minutes,
                grace: MINUTE * dice.pick(&[2, 10]),
                alarm_after: MINUTE * dice.pick(&[0, 0, 0, 5]),
                attempts: dice.pick(&[1, 1, 2]),
                reliability: dice.pick(&[3, 60, 60, 1000]),
                is_slow: dice.one_in(2),
            };
            let JobPlan { name, grace, alarm_after, attempts, .. } = &job;
            let mode = dice.pick(&["", "", "--replace", "--overlap"]);
            let [grace, after] = [grace, alarm_after].map(Duration::as_secs);
            let options = format!("--grace {grace}s --alarm-after {after}s --attempts {attempts} {mode}");
            write!(crontab, "# dlock: {name} {options}\n*/{minutes} * * * * true\n").expect("a string takes all");
            jobs.push(job);
        }
        let mut outages = Vec::new();
        for third in 0..3 {
            if dice.one_in(3) {
                let start = START.after(STORM / 3 * third + dice.up_to(MINUTE * 15));
                let longest = dice.pick(&[SECOND * 20, MINUTE * 4, MINUTE * 15]);
                outages.push(start..start.after(dice.up_to(longest)));
            }
        }
        let mut incidents = Vec::new();
        for _ in 0..dice.below(5) {
            let longest = dice.pick(&[SECOND * 10, MINUTE * 3, MINUTE * 50]);
            let down = dice.up_to(longest);
            let incident = dice.pick(&[
                Incident::Restart,
                Incident::Restart,
                Incident::Reload,
                Incident::Kill(down),
                Incident::Crash(down),
            ]);
            incidents.push((
                START.after(dice.up_to(STORM.saturating_sub(down))),
                dice.pick(&[0, 1, 2]) % hosts,
                incident,
            ));
        }
        incidents.sort_by_key(|(at, ..)| *at);
        let latency = Duration::from_millis(dice.pick(&[1, 50, 50, 200, 200, 900]));
        Self { crontab, jobs, hosts, latency, rarity: dice.pick(&[100, 400, 400, 100_000]), outages, incidents }
    }

    pub(super) fn is_down(&self, now: Timestamp) -> bool {
        self.outages.iter().any(|outage| outage.contains(&now))
    }
}

impl JobPlan {
    /// Returns when a command ends that starts `now`, and whether it succeeds. After the storm, all are quick and succeed.
    pub(super) fn draw(&self, next_time: Timestamp, now: Timestamp, dice: &mut Dice) -> (Timestamp, bool) {
        if now.since(START) > STORM {
            return (now.after(SECOND), true);
        }
        let end = if dice.one_in(150) {
            now.after(dice.up_to(MINUTE * 30))
        } else if self.is_slow && !dice.one_in(4) {
            next_time.before(SECOND / 2).after(dice.up_to(SECOND * 3)).max(now)
        } else {
            now.after(dice.up_to(SECOND * 2))
        };
        (end, !dice.one_in(self.reliability))
    }
}
