//! All views tell what has really happened, in generated nights of two jobs that share a resource.

use nix::sys::signal::Signal;
use proptest::prelude::Rng as _;
use proptest::test_runner::{RngAlgorithm, TestRng};
use serde_json::Value;

use crate::support::night::{Night, end};
use crate::support::schema::assert_schema;
use crate::support::{Running, wait_for};

/// What becomes of a job in one night.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Succeeds,
    Fails,
    /// dlock gets TERM, and the command exits with 0.
    IsStopped,
    IsKilled,
    /// A script holds the further key.
    IsSkipped,
    /// No host starts dlock.
    IsLeftOut,
}

const FATES: [Fate; 6] =
    [Fate::Succeeds, Fate::Fails, Fate::IsStopped, Fate::IsKilled, Fate::IsSkipped, Fate::IsLeftOut];

/// The keys that are only resources. A run takes `db` after the key `backup`, and before `report`.
const RESOURCES: [&str; 2] = ["db", "staging"];

/// A job that cron starts once a night, and its fates from 1 March on.
struct Job {
    key: &'static str,
    hour: u8,
    is_scheduled: bool,
    fates: Vec<Fate>,
}

/// What the views show in the morning of a day.
struct Morning<'a> {
    night: &'a Night,
    day: usize,
    grace_hours: u8,
}

impl Job {
    fn play(&self, night: &Night, day: usize) {
        night.at(&format!("03-{:02} {:02}:00", day + 1, self.hour));
        let schedule = if self.is_scheduled { format!(" --schedule 0_{}_*_*_*", self.hour) } else { String::new() };
        let line = format!("run --cron --also db {}{schedule} -c", self.key);
        let start = || {
            let mut run = Running::start(
                night.dlock("web1", &line).arg("trap 'exit 0' TERM; echo ready; read -r code; exit $code"),
            );
            run.await_line("ready");
            run
        };
        match self.fates[day] {
            Fate::Succeeds => end(start(), 0),
            Fate::Fails => end(start(), 3),
            Fate::IsStopped | Fate::IsKilled => {
                let mut run = start();
                run.signal(if self.fates[day] == Fate::IsKilled { Signal::SIGKILL } else { Signal::SIGTERM });
                wait_for("the end of the run", || run.has_ended() && !night.run("admin", "status db").status.success());
            }
            Fate::IsSkipped => {
                assert!(night.run("admin", "acquire db --ttl 1h --owner dump").status.success());
                night.run("web1", &format!("{line} false")).is(0, "", "");
                night.run("admin", "release db --owner dump").is(0, "", "");
            }
            Fate::IsLeftOut => {}
        }
    }
}

impl Morning<'_> {
    fn text(&self, line: &str) -> String {
        self.night.run("admin", &format!("{line} --grace {}h", self.grace_hours)).stdout
    }

    fn json(&self, schema: &str, line: &str) -> Value {
        assert_schema(schema, &self.text(&format!("{line} --json")))
    }

    /// Returns whether the time of a day counts as missed. The morning is five hours after the scheduled time.
    fn is_missed(&self, job: &Job, day: usize) -> bool {
        job.is_scheduled && job.fates[day] != Fate::Succeeds && (day < self.day || self.grace_hours < 5)
    }

    fn is_overdue(&self, job: &Job) -> bool {
        self.is_missed(job, self.day) || job.fates[self.day] != Fate::Succeeds && self.is_missed(job, self.day - 1)
    }

    fn state(&self, job: &Job) -> &'static str {
        let mut fates = job.fates[..=self.day].iter().rev().filter(|fate| **fate != Fate::IsLeftOut);
        match fates.clone().find(|fate| **fate != Fate::IsSkipped) {
            _ if self.is_overdue(job) => "overdue",
            Some(Fate::Fails | Fate::IsStopped | Fate::IsKilled) => "failed",
            _ if job.is_scheduled && job.fates[self.day] != Fate::Succeeds => "due",
            _ if fates.next() == Some(&Fate::IsSkipped) => "skipped",
            _ => "ok",
        }
    }

    /// Returns the symbols that may stand for a day. The store keeps only the last skipped run of a host.
    fn symbols(&self, job: &Job, day: usize) -> &'static str {
        match job.fates[day] {
            _ if self.is_missed(job, day) => "!",
            Fate::Succeeds => "#",
            Fate::Fails | Fate::IsStopped => "x",
            Fate::IsKilled => "/",
            Fate::IsSkipped if job.fates[day + 1..=self.day].contains(&Fate::IsSkipped) => ".",
            Fate::IsSkipped => "o",
            Fate::IsLeftOut => ".",
        }
    }

    /// Returns what each view shows of a job, and what it should show.
    fn compare(&self, job: &Job) -> [Vec<(&'static str, String)>; 2] {
        let key = job.key;
        let days = 0..=self.day;
        let symbols = |text: String| {
            let row = text.lines().find(|line| line.starts_with(key)).expect("a row");
            let is_picture =
                |word: &&str| word.len() > 1 && word.chars().all(|c| c.is_ascii_punctuation() || "xo".contains(c));
            row.split(' ').find(is_picture).expect("a picture").to_owned()
        };
        let metrics = self.text("metrics");
        let metric = |name: &str| {
            metrics
                .lines()
                .find_map(|line| line.strip_prefix(&format!("{name}{{key=\"{key}\"}} ")))
                .unwrap_or("0")
                .to_owned()
        };
        let daily = self.json("history-daily", &format!("history {key} --daily"));
        let counts = |day: &Value| format!("{}{}{}{} ", day["ok"], day["failed"], day["lost"], day["missed"]);
        let true_counts = |day: usize| {
            let count = |fates: &[Fate]| u8::from(fates.contains(&job.fates[day]));
            let [ok, failed, lost] =
                [&[Fate::Succeeds][..], &[Fate::Fails, Fate::IsStopped], &[Fate::IsKilled]].map(count);
            format!("{ok}{failed}{lost}{} ", u8::from(self.is_missed(job, day)))
        };
        let history = self.text(&format!("history {key} --since 8h"));
        let how = history.lines().nth(1).and_then(|row| row.split("  ").filter(|cell| !cell.is_empty()).nth(2));
        let true_how = match job.fates[self.day] {
            Fate::Succeeds => "exit 0",
            Fate::Fails => "exit 3",
            Fate::IsStopped => "stopped by a signal",
            Fate::IsKilled => "expired",
            Fate::IsSkipped => "skipped",
            Fate::IsLeftOut => "",
        };
        let failures = job.fates[days.clone()].iter().filter(|fate| FATES[1..4].contains(fate)).count();
        let timeline = symbols(self.text(&format!("history {key} --timeline --since 8h")));
        let views = [
            (
                "state",
                self.json("jobs", &format!("jobs {key}"))["jobs"][0]["state"].to_string().replace('"', ""),
                self.state(job).into(),
            ),
            (
                "days",
                symbols(self.text(&format!("jobs {key}"))).split_off(13 - self.day),
                days.clone().map(|day| self.symbols(job, day)).collect(),
            ),
            (
                "daily",
                daily["days"].as_array().expect("a list").iter().map(counts).collect(),
                days.map(true_counts).collect(),
            ),
            ("history", how.unwrap_or_default().split(':').next().unwrap_or_default().trim().into(), true_how.into()),
            (
                "timeline",
                timeline.trim_start_matches('?').replace('.', ""),
                self.symbols(job, self.day).replace('.', ""),
            ),
            ("overdue", self.text("overdue").contains(key).to_string(), self.is_overdue(job).to_string()),
            ("dlock_overdue", metric("dlock_overdue"), u8::from(self.is_overdue(job)).to_string()),
            ("dlock_failures_total", metric("dlock_failures_total"), failures.to_string()),
        ];
        let (shown, real) = views.into_iter().map(|(view, shown, real)| ((view, shown), (view, real))).unzip();
        [shown, real]
    }

    fn check_resources(&self) {
        assert_eq!(self.json("jobs", "jobs")["jobs"].as_array().map(Vec::len), Some(2), "{}", self.text("jobs"));
        let metrics = self.text("metrics");
        for key in RESOURCES {
            assert!(metrics.contains(&format!("dlock_failures_total{{key=\"{key}\"}} 0\n")), "{metrics}");
            let (columns, _) = self.night.line(&format!(" --since 12d {key}"));
            assert!(!columns.contains(['#', 'x', '/']), "{key} {columns}");
        }
    }
}

#[test]
fn each_view_tells_what_has_happened_to_each_job() {
    let mut random = TestRng::from_seed(RngAlgorithm::ChaCha, &harness::seed().to_le_bytes().repeat(4));
    let mut below = move |limit: usize| random.next_u32() as usize % limit;
    let jobs = [("backup", 1, false), ("report", 3, true)].map(|(key, hour, is_scheduled)| {
        // Each fate occurs, and the job begins and ends with a success and a skipped run.
        let mut fates = [&FATES[..], &[FATES[below(6)], FATES[below(6)]]].concat();
        (1..fates.len()).for_each(|place| fates.swap(place, below(place + 1)));
        Job {
            key,
            hour,
            is_scheduled,
            fates: [&[Fate::Succeeds][..], &fates, &[Fate::Succeeds, Fate::IsSkipped]].concat(),
        }
    });
    let night = Night::new();
    assert!(night.at("03-01 00:30").run("ci", "acquire staging --ttl 500ms").status.success());
    night.run("ci", "wait -q staging").is(0, "", "");
    for day in 0..jobs[0].fates.len() {
        for job in &jobs {
            job.play(&night, day);
        }
        night.at(&format!("03-{:02} 08:00", day + 1));
        let morning = Morning { night: &night, day, grace_hours: [1, 12][below(2)] };
        for job in &jobs {
            let [shown, real] = morning.compare(job);
            assert_eq!(shown, real, "'{}' on day {day} of {:?}", job.key, job.fates);
        }
        morning.check_resources();
    }
}
