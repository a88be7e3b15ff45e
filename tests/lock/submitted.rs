//! Jobs that keep the variables of a run and start later on another host, like those of `sbatch`.

use std::process::Command;

use nix::sys::signal::Signal;

use crate::support::{Running, Store, finish};

/// The variables of a run as another host sees them: it cannot tell whether the process of that run has ended.
struct Submitted(String);

impl Submitted {
    /// Starts a run of `k` that submits a job, and then runs `script`.
    fn by(store: &Store, options: &[&str], script: &str) -> (Running, Self) {
        let mut run =
            store.holding("k", options, &format!("trap 'exit 0' TERM; echo ready; echo $DLOCK_HELD; {script}"));
        let held = run.read_line().expect("the script prints the variable");
        (run, Self(held))
    }

    /// Returns the job of a run of `k` that has exited with `code`.
    fn after_exit(store: &Store, options: &[&str], code: i32) -> Self {
        let (run, job) = Self::by(store, options, &format!("exit {code}"));
        run.finish().is(code, "", "");
        job
    }

    fn dlock(&self, store: &Store, args: &[&str]) -> Command {
        let mut dlock = store.dlock(args);
        dlock.env("DLOCK_HELD", &self.0);
        dlock
    }

    #[track_caller]
    fn is_refused(&self, store: &Store) {
        for args in [&["run", "k", "--", "echo", "in"][..], &["acquire", "--ttl=30s", "k"]] {
            finish(&mut self.dlock(store, args)).says(76, &["'k' is no longer held", "unset DLOCK_HELD"]);
        }
    }
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn a_job_gets_the_key_if_the_command_that_submitted_it_has_ended_by_itself(store: &Store) {
    for code in [0, 3] {
        let job = Submitted::after_exit(store, &["--also", "j"], code);
        for keys in [&["k"][..], &["j"], &["k", "--also", "j"], &["k", "--or", "j"]] {
            finish(&mut job.dlock(store, &[&["run", "-n"], keys, &["--", "echo", "in"]].concat())).is(0, "in\n", "");
        }
        let lease = finish(&mut job.dlock(store, &["acquire", "--ttl=30s", "-n", "k"]));
        store.run(&["release", "k", lease.stdout.trim()]).is(0, "", "");
    }
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn a_submitted_job_waits_for_another_holder(store: &Store) {
    let job = Submitted::after_exit(store, &[], 0);
    let holder = store.hold("k");
    finish(&mut job.dlock(store, &["run", "-n", "k", "--", "echo", "in"])).says(75, &["'k' is held by"]);
    finish(&mut job.dlock(store, &["acquire", "--ttl=30s", "-n", "k"])).says(75, &["'k' is held by"]);
    let waiter = Running::start(&mut job.dlock(store, &["run", "k", "--", "echo", "in"]));
    store.await_waiting("k", 1);
    holder.finish().is(0, "", "");
    waiter.finish().is(0, "in\n", "");
}

#[test]
fn a_submitted_job_may_have_a_schedule_or_be_a_dry_run() {
    let store = Store::new();
    let job = Submitted::after_exit(&store, &[], 3);
    let dry_run = finish(&mut job.dlock(&store, &["run", "--dry-run", "k", "--", "true"]));
    assert!(dry_run.stdout.contains("would start"), "{dry_run:#?}");
    finish(&mut job.dlock(&store, &["run", "--once-per", "1h", "k", "--", "echo", "in"])).is(0, "in\n", "");
}

#[test(quick(file, redis))]
fn a_submitted_job_gets_the_key_if_the_run_ends_during_its_wait_for_another_key(store: &Store) {
    let (run, job) = Submitted::by(store, &[], "cat");
    finish(&mut job.dlock(store, &["run", "-n", "k", "--", "echo", "nested"])).is(0, "nested\n", "");
    finish(&mut job.dlock(store, &["acquire", "--ttl=30s", "k"]))
        .says(75, &["already held by the enclosing dlock run"]);
    let holder = store.hold("a");
    let waiter = Running::start(&mut job.dlock(store, &["run", "k", "--also", "a", "--", "echo", "in"]));
    store.await_waiting("a", 1);
    run.finish().is(0, "", "");
    holder.finish().is(0, "", "");
    waiter.finish().is(0, "in\n", "");
}

#[test(quick(file, redis), all(each_kind, quorum), calm)]
fn a_job_is_refused_if_the_command_that_submitted_it_was_stopped(store: &Store) {
    let stay = "while :; do sleep 0.05; done 2>/dev/null";
    let causes: [fn(&Store, &Running); 4] = [
        |_, run| run.signal(Signal::SIGTERM),
        |_, run| run.signal(Signal::SIGUSR1),
        |store, _| store.run(&["unlock", "k", "--yes"]).is(0, "", ""),
        |store, _| store.run(&["unlock", "k", "--yes", "--force"]).is(0, "", ""),
    ];
    for cause in causes {
        let (run, job) = Submitted::by(store, &[], stay);
        cause(store, &run);
        run.finish();
        job.is_refused(store);
    }
    let (run, job) = Submitted::by(store, &["--max-run", "1s"], stay);
    run.finish().says(124, &["stopping it"]);
    job.is_refused(store);
}

#[test]
fn a_job_is_refused_if_the_end_of_the_command_that_submitted_it_is_unknown() {
    let store = Store::new();
    let (run, job) = Submitted::by(&store, &[], "read -r _");
    run.signal(Signal::SIGKILL);
    run.finish();
    job.is_refused(&store);

    let job = Submitted::after_exit(&store, &[], 0);
    for _ in 0..dlock::model::MAX_EVENTS {
        store.run(&["run", "k", "--", "true"]).is(0, "", "");
    }
    job.is_refused(&store);
}
