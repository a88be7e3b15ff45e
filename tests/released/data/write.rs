//! Fills a store of each kind with the released binary, and writes the dumps.

use std::fs;
use std::process::Stdio;

use serde_json::{Value, json};

use super::crontab::Change;
use super::dump::Dump;
use super::month::{self, DAILY, DAYS};
use super::{HISTORIES, JOBS, LATEST, LIMITED_JOBS, YEARLY, items, path, time};
use crate::support::{Running, Store, command, finish};

/// The length of the leases in the dumps.
const LONG: &str = "50years";

/// The number of runs whose events fill a history.
const RUNS_IN_HISTORY: usize = 16;

/// The length from which on a list or an object in a dump has a line for each entry.
const LONG_LINE: usize = 600;

/// The released binary on a store.
pub(super) struct Release<'a> {
    pub(super) store: &'a Store,
    pub(super) binary: &'a str,
}

/// Overwrites the dumps of the latest release. `binary` is the binary of that release.
pub(in crate::released) fn write_all(binary: &str) {
    for dump in super::DUMPS {
        let store = store_with_past(binary, dump);
        let release = Release { store: &store, binary };
        assert_eq!(release.run(0, &["--version"]), format!("dlock {LATEST}\n"));
        let data = release.fill_and_save(dump);
        fs::write(path(LATEST, dump), format(&data, "") + "\n").expect("the dump can be written");
        harness::finish_round();
    }
}

/// Returns a store in which the key `month` has had the runs of [`DAYS`], and the jobs of a crontab have had theirs.
///
/// The clock of a server cannot be set. So the runs of each day go to a new store, which gets the aged content of the last store.
fn store_with_past(binary: &str, dump: &Dump) -> Store {
    let start = || (dump.start)().expect("its server is installed");
    let restore = |kept: &Value| {
        let store = start();
        (dump.restore)(&store, kept);
        store
    };
    let change = Change::around_now();
    let mut store = start();
    for (index, day) in DAYS.iter().enumerate() {
        let release = Release { store: &store, binary };
        release.write_day(day);
        release.write_daily_jobs(day.age, &change);
        let mut kept = (dump.save)(&store);
        let next_age = DAYS.get(index + 1).map_or(0, |next| next.age);
        time::make_older(&mut kept, day.age - next_age);
        store = restore(&kept);
    }
    Release { store: &store, binary }.write_yearly_jobs();
    let mut kept = (dump.save)(&store);
    // Within an hour after an alarm, a job gets no second alarm, whichever time its mark names.
    time::make_last_hour_older(&mut kept, 2);
    restore(&kept)
}

impl Release<'_> {
    /// Returns what the binary prints for a full store (`told`), and the content of that store (`kept`).
    fn fill_and_save(&self, dump: &Dump) -> Value {
        let store_id = self.run(0, &["setup"]);
        self.write_histories();
        let lease = self.write_leases();
        self.write_pauses();
        self.write_jobs();
        self.write_attempts();
        let dismissed = self.write_dismissal();
        let hosts = self.write_hosts();
        let queue_lease = self.run(0, &["acquire", "--ttl", LONG, "queue"]);
        let _steps = self.start_pipelines();
        let (stopping_lease, _builds) = self.start_replacements();
        let _clients = self.start_clients(dump.queue);
        let json = |args: &[&str]| self.json(args);
        let mut status = json(&["status", "--json"]);
        let keys = status["keys"].as_array_mut().expect("the status lists keys");
        let long = keys.iter_mut().find(|key| key["key"] == "queue").expect("the key is held");
        // These fields tell the waiters apart. The key `running` has a waiter with all fields.
        for waiter in long["queue"].as_array_mut().expect("a queue") {
            waiter.as_object_mut().expect("a waiter").retain(|name, _| ["lease", "since"].contains(&&**name));
        }
        let histories = HISTORIES.map(|key| {
            let mut history = json(&["history", "--json", key]);
            history.as_object_mut().expect("an object").remove("store");
            (key, history)
        });
        let history: Value = histories.into_iter().collect();
        let [jobs, limited_jobs] = [JOBS, LIMITED_JOBS].map(|keys| {
            let status = self.run(1, &[&["status", "--json"], &keys[..]].concat());
            serde_json::from_str::<Value>(&status).expect("JSON")["keys"].take()
        });
        let mut month = json(&["history", "month", "--daily", "--json"]);
        // The days after the last run depend on the time of day.
        month["days"] = items(&month["days"])[..month::LENGTH].into();
        month.as_object_mut().expect("an object").remove("store");
        let table_of_jobs = json(&["jobs", "--json", "--grace", "0", "job", "late", "spent"])["jobs"].take();
        let told = json!({
            "lease": lease.trim(), "queue_lease": queue_lease.trim(), "status": status, "history": history, "jobs": jobs,
            "limited_jobs": limited_jobs, "stopping_lease": stopping_lease, "store_id": store_id.trim(),
            "month": month, "table_of_jobs": table_of_jobs, "crontab": self.status_of_crontab(),
            "dismissed": dismissed, "hosts": hosts,
        });
        let kept = (dump.save)(self.store);
        assert!(
            dump.has_overflow.is_none_or(|has_overflow| has_overflow(&kept)),
            "the queue in {} is too short",
            dump.kind
        );
        json!({ "told": told, "kept": kept })
    }

    /// Writes the runs of one day of the key `month`. The last run is the success of its job.
    fn write_day(&self, day: &month::Day) {
        let job = |code, script| self.run(code, &[&["run", "month"], &DAILY[..], &["-c", script]].concat());
        for _ in 0..day.lost {
            // The lost lease of a script would not count.
            let args = ["run", "month", "-c", "echo ready; exec sleep 600"];
            let mut holder = Running::start(&mut self.store.dlock_of(self.binary, &args));
            holder.await_line("ready");
            self.run(0, &["unlock", "--yes", "--force", "month"]);
            holder.finish().says(76, &["'month'"]);
        }
        for _ in 0..day.failed {
            job(3, "exit 3");
        }
        job(0, "true");
    }

    fn write_histories(&self) {
        self.run(3, &["run", "past", "--", "sh", "-c", "exit 3"]);
        let killed = ["run", "--note", "déjà \"vu\"", "past", "--", "sh", "-c", "kill $$"];
        finish(self.store.dlock_of(self.binary, &killed).stdin(Stdio::null()));
        self.run(0, &["acquire", "--ttl", LONG, "past"]);
        self.run(0, &["unlock", "--yes", "--note", "INC-1", "past"]);
        self.run(0, &["pause", "past", "--for", "1h"]);
        self.run(0, &["resume", "past", "--note", "INC-2"]);
        // Failed runs push the unlock and the success out of the events, so that they are only in their own fields.
        self.run(0, &["acquire", "--ttl", LONG, "done"]);
        self.run(0, &["unlock", "--yes", "--note", "INC-3", "done"]);
        self.run(0, &["run", "--once-per", "30d", "done", "--also", "also", "--", "true"]);
        for _ in 0..RUNS_IN_HISTORY {
            self.run(1, &["run", "done", "--", "false"]);
        }
        self.run(75, &["run", "--once-per", "30d", "done", "--", "true"]);
    }

    /// Returns the id of the lease of the key `held`.
    fn write_leases(&self) -> String {
        let lease = self.run(0, &["acquire", "--ttl", LONG, "--note", "held", "held"]);
        self.run(75, &["run", "-n", "--note", "refused", "held", "--", "true"]);
        for options in [["-s", "readers"], ["-s", "readers"], ["--slots=3", "slots"], ["-q", "deploy/prod é%"]] {
            self.run(0, &[&["acquire", "--ttl", LONG], &options[..]].concat());
        }
        self.run(0, &["run", "--min-hold", LONG, "cooling", "--", "true"]);
        lease
    }

    fn write_pauses(&self) {
        self.run(0, &["run", "night/used", "--", "true"]);
        self.run(0, &["pause", "night/*", "--for", "30d", "--note", "pattern"]);
        self.run(0, &["pause", "paused", "--for", "30d", "--note", "exact"]);
        self.run(75, &["run", "-n", "night/used", "--", "true"]);
    }

    /// Writes a job that is done, one that has failed, and the numbers of builds.
    fn write_jobs(&self) {
        let job = |code, key, program| self.run(code, &[&["run", key], &YEARLY[..], &["--", program]].concat());
        job(0, "job", "true");
        job(75, "job", "true");
        job(1, "late", "false");
        self.run(0, &["run", "deployed", "--sequence", "12", "--", "true"]);
        self.run(75, &["run", "deployed", "--sequence", "3", "--", "true"]);
        self.run(0, &["acquire", "--ttl", LONG, "owned", "--owner", "pr é", "--sequence", "7"]);
    }

    /// Writes jobs with an attempt left, without attempts, after their window, and with and without a printed warning.
    fn write_attempts(&self) {
        let job = |code, key, words: &[&str]| self.run(code, &[&["run", key], &YEARLY[..], words].concat());
        job(1, "tried", &["--attempts=2", "--start-within=400d", "--max-run=1h", "--", "false"]);
        for code in [1, 1, 75] {
            job(code, "spent", &["--attempts=2", "--", "false"]);
        }
        job(75, "closed", &["--start-within=1ms", "--", "true"]);
        job(0, "unwarned", &["-c", "uname"]);
        job(0, "warned", &["-c", "uname"]);
        job(75, "warned", &["-c", "date"]);
    }

    /// Replaces one holder, and starts to replace a second holder. Returns the id of the second lease, and both of its builds.
    fn start_replacements(&self) -> (String, [Running; 2]) {
        let start = |args: &[&str]| Running::start(&mut self.store.dlock_of(self.binary, args));
        let newer = |key| ["run", key, "--replace", "--sequence=2", "--note", "push 2", "--", "true"];
        self.run(0, &["acquire", "--ttl", LONG, "replaced", "--sequence=1"]);
        self.run(0, &newer("replaced"));
        let script = "trap 'echo stopping; read line; exit' TERM; echo $DLOCK_LEASE; sleep 600 & wait";
        let mut holder = start(&["run", "stopping", "--sequence=1", "--ttl=10m", "--kill-after=5m", "-c", script]);
        let lease = holder.read_line().expect("the command starts");
        let waiter = start(&newer("stopping"));
        holder.await_line("stopping");
        (lease, [holder, waiter])
    }

    /// Starts a run inside the lease of an owner, two waiters with terms behind it, and a script with a keeper.
    fn start_pipelines(&self) -> Vec<Running> {
        let start = |args: &[&str]| Running::start(&mut self.store.dlock_of(self.binary, args));
        self.run(0, &["acquire", "--ttl", LONG, "step", "--owner", "pr"]);
        let mut step = start(&["run", "step", "--owner", "pr", "--", "sh", "-c", "echo ready; cat >/dev/null"]);
        step.await_line("ready");
        let build = start(&["run", "step", "--sequence", "9", "--", "true"]);
        self.store.await_waiting("step", 1);
        let fix = start(&["run", "step", "--first", "--ignore-pause", "--", "true"]);
        self.store.await_waiting("step", 2);
        let script = Running::start(&mut command("cat"));
        self.run(0, &["acquire", "kept", "--while", &script.pid().to_string()]);
        vec![step, build, fix, script]
    }

    /// Starts a holder with one waiter, and the waiters of the long queue.
    fn start_clients(&self, (waiters, note_length): (usize, usize)) -> Vec<Running> {
        let start = |args: &[&str]| Running::start(&mut self.store.dlock_of(self.binary, args));
        let mut holder = start(&["run", "running", "--", "sh", "-c", "echo ready; cat >/dev/null"]);
        holder.await_line("ready");
        let mut clients = vec![holder, start(&["run", "running", "--", "true"])];
        self.store.await_waiting("running", 1);
        let note = "n".repeat(note_length);
        for count in 1..=waiters {
            clients.push(start(&["run", "queue", "--note", &note, "--", "true"]));
            self.store.await_waiting("queue", count);
        }
        clients
    }

    pub(super) fn json(&self, args: &[&str]) -> Value {
        serde_json::from_str(&self.run(0, args)).expect("JSON")
    }

    /// Runs the binary as a user behind sudo, checks its exit code, and returns its stdout.
    #[track_caller]
    pub(super) fn run(&self, code: i32, args: &[&str]) -> String {
        let done = finish(self.store.dlock_of(self.binary, args).env("SUDO_USER", "alice").stdin(Stdio::null()));
        assert_eq!(done.status.code(), Some(code), "{args:?}: {done:#?}");
        done.stdout
    }
}

/// Returns a value as JSON, with about one entry in each line.
fn format(value: &Value, indent: &str) -> String {
    let (compact, inner) = (value.to_string(), format!("{indent} "));
    let (entries, [open, close]): (Vec<String>, _) = match value {
        _ if compact.len() < LONG_LINE => return compact,
        Value::Array(items) => (items.iter().map(|item| format(item, &inner)).collect(), ['[', ']']),
        Value::Object(fields) => {
            let field = |(name, field): (&String, _)| format!("{}:{}", json!(name), format(field, &inner));
            (fields.iter().map(field).collect(), ['{', '}'])
        }
        _ => return compact,
    };
    format!("{open}\n{inner}{}\n{indent}{close}", entries.join(&format!(",\n{inner}")))
}
