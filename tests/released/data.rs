//! The new version reads all data that the released versions have stored.
//!
//! `tests/released/data/VERSION/` contains a dump of one store of each kind. When it was taken, some keys were held, some
//! had waiters, and one was in its minimum hold time. Since 0.2.0 there are also pauses, successes, refusals and a long
//! queue, and since 0.3.0 schedules, build numbers, owners and a keeper. Since 0.4.0 there are attempts, replacements and
//! the id of the store, and since 0.5.0 a month of counts. Since 0.6.0 there are the jobs of a crontab, with an alarm and
//! changed schedules, and since 0.7.0 a dismissal and the reports of hosts.
//! Each dump also contains what the released binary printed then.

mod crontab;
mod dump;
mod file;
mod month;
#[cfg(feature = "nfs")]
mod nfs;
mod time;
pub(super) mod write;

use std::fs;
use std::path::PathBuf;

use dlock::model::{Key, Record};
use serde_json::{Value, json};

use self::dump::{Clients, Dump, items, text};
use crate::support::{Store, finish};

/// The latest released version.
const LATEST: &str = "0.7.0";

/// The dumps of all kinds of store.
const DUMPS: &[&Dump] = &[
    &file::FILE,
    #[cfg(feature = "redis")]
    &dump::REDIS,
    #[cfg(feature = "postgres")]
    &dump::POSTGRES,
    #[cfg(feature = "mysql")]
    &dump::MYSQL,
    #[cfg(feature = "nats")]
    &dump::NATS,
    #[cfg(feature = "etcd")]
    &dump::ETCD,
    #[cfg(feature = "s3")]
    &dump::S3,
    #[cfg(feature = "kubernetes")]
    &dump::KUBERNETES,
    #[cfg(feature = "nfs")]
    &nfs::NFS,
];

/// The keys whose histories are in the dumps of that version.
const HISTORIES: [&str; 14] = [
    "past",
    "held",
    "readers",
    "cooling",
    "also",
    "night/used",
    "job",
    "deployed",
    "step",
    "tried",
    "spent",
    "closed",
    "replaced",
    "stopping",
];

/// The free keys that have a schedule or a build number in those dumps.
const JOBS: [&str; 3] = ["job", "late", "deployed"];

/// The jobs with `--attempts` or `--start-within` in those dumps.
const LIMITED_JOBS: [&str; 3] = ["tried", "spent", "closed"];

/// The options of the schedule of all jobs.
const YEARLY: [&str; 4] = ["--schedule", "@yearly", "--time-zone", "UTC"];

/// The fields of holders, waiters and pauses that change as time passes. In etcd, ends come from the remaining time.
const CHANGING: [&str; 4] = ["held_ms", "waiting_ms", "hold_until", "until"];

fn path(version: &str, dump: &Dump) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(format!("tests/released/data/{version}/{}.json", dump.kind))
}

fn read(version: &str, dump: &Dump) -> Value {
    let text = fs::read_to_string(path(version, dump)).expect("the dump is there");
    serde_json::from_str(&text).expect("a dump is JSON")
}

/// Returns whether `new` contains all of `old`. It may have additional fields and list items.
fn contains_all(new: &Value, old: &Value) -> bool {
    match (new, old) {
        (Value::Object(new), Value::Object(old)) => {
            old.iter().all(|(name, value)| new.get(name).is_some_and(|new| contains_all(new, value)))
        }
        (Value::Array(new), Value::Array(old)) => {
            old.len() <= new.len() && old.iter().zip(new).all(|(old, new)| contains_all(new, old))
        }
        _ => new == old,
    }
}

/// A store with the content of a dump.
struct Restored {
    /// What the released binary has printed.
    told: Value,
    _clients: Clients,
    store: Store,
}

impl Restored {
    /// Restores a dump, and checks that its records can be written again without a loss.
    ///
    /// Returns `None` if the server is not installed.
    fn new(version: &str, dump: &Dump) -> Option<Self> {
        Self::from_data(read(version, dump), dump)
    }

    /// Restores the content of a dump's file, as [`Self::new`] does.
    fn from_data(mut data: Value, dump: &Dump) -> Option<Self> {
        let store = (dump.start)()?;
        time::move_to_present(&mut data);
        let clients = (dump.restore)(&store, &data["kept"]);
        for record in (dump.records)(&store, &data["kept"]) {
            let written: Value = serde_json::from_str(&record).expect("a record is JSON");
            let key = serde_json::from_value::<Key>(written["key"].clone()).expect("a record contains its key");
            let read = Record::decode(&key, record.as_bytes()).expect("the record is valid");
            let written_again = serde_json::from_slice(&read.encode()).expect("a record is JSON");
            assert!(contains_all(&written_again, &written), "{written:#} {written_again:#}");
        }
        Some(Self { told: data["told"].take(), _clients: clients, store })
    }

    fn json(&self, args: &[&str]) -> Value {
        let done = self.store.run(args);
        serde_json::from_str(&done.stdout).unwrap_or_else(|error| panic!("{error}: {done:#?}"))
    }

    fn check_what_0_1_0_has(&self) {
        self.check_histories();
        self.check_status();
        self.check_leases();
    }

    fn check_what_0_2_0_has(&self, dump: &Dump) {
        self.check_what_0_1_0_has();
        self.check_success_and_unlock();
        self.check_pauses();
        self.check_long_queue(dump);
    }

    fn check_what_0_4_0_has(&self, dump: &Dump) {
        self.check_what_0_2_0_has(dump);
        self.check_attempts();
        self.check_schedules();
        self.check_warnings();
        self.check_pipelines();
        self.check_replacements();
        self.check_store_id();
    }

    fn check_what_0_5_0_has(&self, dump: &Dump) {
        self.check_table_of_jobs();
        self.check_month();
        self.check_what_0_4_0_has(dump);
    }

    /// Checks the state and the last run of each job in `dlock jobs`.
    fn check_table_of_jobs(&self) {
        let before = &self.told["table_of_jobs"];
        let now = self.json(&["jobs", "--json", "--grace", "0", "job", "late", "spent"]);
        assert!(items(before).len() == 3 && contains_all(&now["jobs"], before), "{before:#} {now:#}");
    }

    fn check_histories(&self) {
        for (key, before) in self.told["history"].as_object().expect("the history is an object") {
            // The dumps of 0.1.0 contain only the events.
            let before = if before.is_array() { json!({ "events": before }) } else { before.clone() };
            let now = self.json(&["history", "--json", key]);
            assert!(contains_all(&now, &before), "{key}: {before:#} {now:#}");
        }
    }

    /// Checks the holders and waiters of all keys, and the pauses.
    fn check_status(&self) {
        let mut before = self.told["status"].clone();
        before.as_object_mut().expect("an object").remove("store");
        remove_changing_fields(&mut before);
        let now = self.json(&["status", "--json"]);
        assert!(contains_all(&now, &before), "{before:#} {now:#}");
    }

    /// Checks that the leases keep others out, and that a script can go on with its lease.
    fn check_leases(&self) {
        let store = &self.store;
        for key in ["held", "readers", "slots", "cooling", "running", "deploy/prod é%"] {
            store.run(&["run", "-n", key, "--", "true"]).says(75, &[key]);
        }
        let (lease, fence) = (text(&self.told, "lease"), store.run(&["fence", "held"]).stdout);
        store.run(&["renew", "held", lease]).is(0, "", "");
        store.run(&["release", "held", lease]).is(0, "", "");
        let next = store.run(&["run", "-n", "held", "--", "sh", "-c", "echo $DLOCK_FENCE"]);
        let number = |text: &str| text.trim().parse::<u64>().ok();
        assert_rule!(number(&next.stdout) > number(&fence), "{fence} {next:#?}");
    }

    /// Checks the facts that are no longer among the events of the key `done`.
    fn check_success_and_unlock(&self) {
        let history = self.json(&["history", "--json", "done"]);
        let unlock = json!({ "event": "evicted", "by": { "note": "INC-3", "sudo_user": "alice" } });
        assert!(
            contains_all(&history, &json!({ "events": [unlock], "refused": [{ "reason": "done" }] })),
            "{history:#}"
        );
        let once = |key| self.store.run(&["run", "-n", "--once-per", "30d", key, "--", "echo", "again"]);
        once("done").says(75, &["'done' has succeeded "]);
        // The success of a run does not count for a key of `--also`.
        once("also").is(0, "again\n", "");
    }

    fn check_pauses(&self) {
        let run = |key| self.store.run(&["run", "-n", key, "--", "echo", "free"]);
        for (key, note) in [("paused", "'exact'"), ("night/used", "'pattern'"), ("night/new", "'pattern'")] {
            run(key).says(75, &["is paused for 29days ", note]);
        }
        self.store.run(&["resume", "night/*", "paused"]).is(0, "", "");
        for key in ["paused", "night/used", "night/new"] {
            run(key).is(0, "free\n", "");
        }
    }

    /// Checks that a job that is done is left out, and that one that has failed is overdue until it succeeds.
    fn check_schedules(&self) {
        let (before, now) = (&self.told["jobs"], self.json(&[&["status", "--json"], &JOBS[..]].concat()));
        assert!(contains_all(&now["keys"], before), "{before:#} {now:#}");
        let overdue = || {
            let report = self.json(&["overdue", "--json", "--grace", "0"]);
            items(&report["jobs"]).iter().map(|job| job["key"].clone()).collect::<Vec<_>>()
        };
        let job = |key| self.store.run(&[&["run", key], &YEARLY[..], &["--", "echo", "ran"]].concat());
        assert_eq!(overdue(), ["late"]);
        job("job").says(75, &["'job' has succeeded"]);
        job("late").is(0, "ran\n", "");
        assert_eq!(overdue(), [""; 0]);
    }

    /// Checks that older builds are left out, and that an owner can go on with its lease.
    fn check_pipelines(&self) {
        let run = |words: &[&str]| self.store.run(&[&["run", "-n"], words, &["--", "echo", "ran"]].concat());
        run(&["deployed", "--sequence", "11"]).says(75, &["superseded by build 12"]);
        run(&["step", "--sequence", "8"]).says(75, &["superseded by build 9, which waits"]);
        run(&["step", "--owner", "pr"]).says(75, &["'step'"]);
        run(&["kept"]).says(75, &["'kept' is held by"]);
        run(&["owned", "--owner", "other"]).says(75, &["'owned' is held by"]);
        run(&["owned", "--owner", "pr é"]).is(0, "ran\n", "");
        self.store.run(&["release", "owned", "--owner", "pr é"]).is(0, "", "");
        run(&["owned", "--sequence", "6"]).says(75, &["superseded by build 7"]);
        run(&["owned", "--sequence", "7"]).is(0, "ran\n", "");
    }

    /// Checks that the stored attempts and limits count. Afterwards, none of these jobs is due.
    fn check_attempts(&self) {
        let before = &self.told["limited_jobs"];
        let now = self.json(&[&["status", "--json"], &LIMITED_JOBS[..]].concat());
        assert!(contains_all(&now["keys"], before), "{before:#} {now:#}");
        // Within the grace, a job is only overdue if its limits allow no further start.
        let report = self.json(&["overdue", "--json", "--grace", "366d"]);
        let overdue: Vec<&str> = items(&report["jobs"]).iter().map(|job| text(job, "key")).collect();
        assert_eq!(overdue, ["spent"]);
        let job = |key, limit| {
            self.store.run(&[&["run", key, limit], &YEARLY[..], &["--", "printenv", "DLOCK_ATTEMPT"]].concat())
        };
        job("tried", "--attempts=2").is(0, "2\n", "");
        job("spent", "--attempts=2").says(75, &["'spent' has had 2 attempts", "(exit 1 on "]);
        job("spent", "--attempts=3").is(0, "3\n", "");
        job("closed", "--start-within=1ms").says(75, &["'closed' had to start within"]);
    }

    /// Checks that the warning about a second job on a key is printed once, by either version.
    fn check_warnings(&self) {
        let job = |key| self.store.run(&[&["run", "-q", key], &YEARLY[..], &["-c", "date"]].concat());
        job("warned").is(75, "", "");
        job("unwarned").says(75, &["with another command"]);
    }

    /// Checks a finished replacement, and a replacement whose holder still stops its command.
    fn check_replacements(&self) {
        for (key, words) in [("replaced", "replaced by"), ("stopping", "being replaced")] {
            let history = self.store.run(&["history", key]);
            assert!(history.stdout.contains(words), "{history:#?}");
            self.store
                .run(&["run", key, "--replace", "--sequence", "1", "--", "true"])
                .says(75, &["superseded by build 2"]);
        }
        self.store.run(&["check", "stopping", text(&self.told, "stopping_lease")]).says(76, &["'stopping'"]);
        self.store.run(&["run", "-n", "stopping", "--first", "--", "true"]).says(75, &["'stopping' is held by"]);
    }

    /// Checks that the store has its id, and that `dlock setup` keeps the id.
    fn check_store_id(&self) {
        let id = text(&self.told, "store_id");
        let run = |id| finish(self.store.dlock(&["run", "new", "--", "echo", "ran"]).env("DLOCK_STORE_ID", id));
        run(id).is(0, "ran\n", "");
        run("other").says(78, &[&format!("has the id '{id}', not 'other'")]);
        assert_eq!(self.store.run(&["setup"]).store_id(), id);
    }

    /// Checks that a change of the record keeps all waiters, and that no newcomer passes them.
    fn check_long_queue(&self, dump: &Dump) {
        let leases = || {
            let status = self.store.status("queue");
            items(&status["queue"]).iter().map(|waiter| waiter["lease"].clone()).collect::<Vec<_>>()
        };
        let (lease, before) = (text(&self.told, "queue_lease"), leases());
        assert_eq!(before.len(), dump.queue.0);
        self.store.run(&["renew", "--ttl", "60years", "queue", lease]).is(0, "", "");
        assert_eq!(leases(), before);
        self.store.run(&["release", "queue", lease]).is(0, "", "");
        self.store.run(&["run", "-n", "queue", "--", "true"]).says(75, &["'queue'"]);
    }
}

fn remove_changing_fields(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(remove_changing_fields),
        Value::Object(fields) => {
            fields.retain(|name, _| !CHANGING.contains(&&**name));
            fields.values_mut().for_each(remove_changing_fields);
        }
        _ => {}
    }
}

fn dump_of(kind: &str) -> &'static Dump {
    DUMPS.iter().find(|dump| dump.kind == kind).expect("each kind of store has a dump")
}

fn reads_all_of_0_1_0(dump: &Dump) {
    let Some(restored) = Restored::new("0.1.0", dump) else { return };
    restored.check_what_0_1_0_has();
}

fn reads_all_of_0_2_0(dump: &Dump) {
    let Some(restored) = Restored::new("0.2.0", dump) else { return };
    restored.check_what_0_2_0_has(dump);
}

fn reads_all_of_0_3_0(dump: &Dump) {
    let Some(restored) = Restored::new("0.3.0", dump) else { return };
    restored.check_what_0_2_0_has(dump);
    restored.check_schedules();
    restored.check_pipelines();
}

fn reads_all_of_0_4_0(dump: &Dump) {
    let Some(restored) = Restored::new("0.4.0", dump) else { return };
    restored.check_what_0_4_0_has(dump);
}

fn reads_all_of_0_5_0(dump: &Dump) {
    let Some(restored) = Restored::new("0.5.0", dump) else { return };
    restored.check_what_0_5_0_has(dump);
}

fn reads_all_of_0_6_0(dump: &Dump) {
    let Some(restored) = Restored::new("0.6.0", dump) else { return };
    restored.check_crontab();
    restored.check_what_0_5_0_has(dump);
}

fn reads_all_of_0_7_0(dump: &Dump) {
    let Some(restored) = Restored::new("0.7.0", dump) else { return };
    restored.check_hosts();
    restored.check_dismissal();
    restored.check_crontab();
    restored.check_what_0_5_0_has(dump);
}

#[test(quick(file, redis), ci(file, redis, postgres, nats, etcd))]
fn what_version_0_1_0_stored_opens_whole(kind: &str) {
    reads_all_of_0_1_0(dump_of(kind));
}

#[test]
fn what_version_0_1_0_stored_opens_whole_in_another_boot() {
    reads_all_of_0_1_0(&file::FILE_OF_ANOTHER_BOOT);
}

#[test(quick(file, redis), ci(file, redis, postgres, mysql, nats, etcd))]
fn what_version_0_2_0_stored_opens_whole(kind: &str) {
    reads_all_of_0_2_0(dump_of(kind));
}

#[test]
fn what_version_0_2_0_stored_opens_whole_in_another_boot() {
    reads_all_of_0_2_0(&file::FILE_OF_ANOTHER_BOOT);
}

#[test(quick(file, redis), ci(file, redis, postgres, mysql, nats, etcd, kubernetes, s3))]
fn what_version_0_3_0_stored_opens_whole(kind: &str) {
    reads_all_of_0_3_0(dump_of(kind));
}

#[test]
fn what_version_0_3_0_stored_opens_whole_in_another_boot() {
    reads_all_of_0_3_0(&file::FILE_OF_ANOTHER_BOOT);
}

#[test(quick(file, redis), ci(file, redis, postgres, mysql, nats, etcd, kubernetes, s3))]
fn what_version_0_4_0_stored_opens_whole(kind: &str) {
    reads_all_of_0_4_0(dump_of(kind));
}

#[test]
fn what_version_0_4_0_stored_opens_whole_in_another_boot() {
    reads_all_of_0_4_0(&file::FILE_OF_ANOTHER_BOOT);
}

#[test(quick(file, redis), ci(each_kind))]
fn what_version_0_5_0_stored_opens_whole(kind: &str) {
    reads_all_of_0_5_0(dump_of(kind));
}

#[test]
fn what_version_0_5_0_stored_opens_whole_in_another_boot() {
    reads_all_of_0_5_0(&file::FILE_OF_ANOTHER_BOOT);
}

#[test(quick(file, redis), ci(each_kind))]
fn what_version_0_6_0_stored_opens_whole(kind: &str) {
    reads_all_of_0_6_0(dump_of(kind));
}

#[test]
fn what_version_0_6_0_stored_opens_whole_in_another_boot() {
    reads_all_of_0_6_0(&file::FILE_OF_ANOTHER_BOOT);
}

#[test(quick(file, redis), ci(each_kind))]
fn what_version_0_7_0_stored_opens_whole(kind: &str) {
    reads_all_of_0_7_0(dump_of(kind));
}

#[test]
fn what_version_0_7_0_stored_opens_whole_in_another_boot() {
    reads_all_of_0_7_0(&file::FILE_OF_ANOTHER_BOOT);
}

/// Checks that records of a newer version are reported. They must not be shown as free keys or as a sound store.
#[cfg(feature = "remote")]
#[test(quick(redis), ci(redis, postgres, mysql, nats, etcd, kubernetes, s3, nfs))]
fn what_a_later_version_stored_is_not_taken_for_nothing(kind: &str) {
    let dump = dump_of(kind);
    let Some(store) = (dump.start)() else { return };
    let mut data = read(LATEST, dump);
    time::move_to_present(&mut data);
    raise_layout(&mut data["kept"]);
    let _clients = (dump.restore)(&store, &data["kept"]);
    for args in [&["status"][..], &["status", "--json"], &["status", "held"], &["metrics"], &["doctor"]] {
        let done = store.run(args);
        let words = done.stdout.clone() + &done.stderr;
        assert!(words.contains("newer"), "{args:?}: {done:#?}");
        assert!(!words.contains("no key is held") && !words.contains("sound"), "{args:?}: {done:#?}");
    }
    store.run(&["run", "-n", "held", "--", "true"]).says(78, &["newer"]);
}

/// Changes the layout version of each record in a dump to an unknown one.
#[cfg(feature = "remote")]
fn raise_layout(kept: &mut Value) {
    match kept {
        Value::String(text) => *text = text.replace("\"layout\":1,", "\"layout\":99,"),
        Value::Array(items) => {
            // In the dump of a Redis hash, each value follows the name of its field.
            if let Some(at) = items.iter().position(|item| item == "layout") {
                items[at + 1] = "99".into();
            }
            items.iter_mut().for_each(raise_layout);
        }
        Value::Object(fields) => fields.values_mut().for_each(raise_layout),
        _ => {}
    }
}
