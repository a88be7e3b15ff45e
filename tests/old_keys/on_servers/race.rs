//! Runs of this version and of the last release race with the deletion of their keys, while replies are lost.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use std::{fs, thread};

use super::relayed;
use crate::old_keys::{allow_deletion, prune_args};
use crate::released::released;
use crate::support::http_proxy::{Fate, Proxy};
use crate::support::relay::Verdict;
use crate::support::{DLOCK, Running, Store, has};

const DURATION: Duration = Duration::from_secs(60);

/// The number of keys that each of three threads takes in turn.
const KEYS: usize = 40;

/// How much longer each request of a deletion takes. A run has so much time to come between its read and its write.
const DELAY: Duration = Duration::from_millis(40);

/// A command that notes its token and its end. It fails, because a success would keep the key for 30 days.
const COMMAND: &str = r#"echo "enter $DLOCK_FENCE" >>"$0"; sleep 0.2; echo leave >>"$0"; exit 3"#;

/// A way to the store that delays each request, and loses every 23rd reply.
struct Way {
    url: String,
    _proxy: Box<dyn Any>,
}

impl Way {
    fn to(store: &Store, delay: Duration) -> Self {
        let replies = Arc::new(AtomicU32::new(1));
        let is_lost = move || replies.fetch_add(1, Ordering::Relaxed).is_multiple_of(23);
        if ["file:", "nfs:"].iter().any(|start| store.url().starts_with(start)) {
            Self { url: store.url().into(), _proxy: Box::new(()) }
        } else if ["s3:", "kubernetes:"].iter().any(|start| store.url().starts_with(start)) {
            let proxy = Proxy::before(store, move |_| if is_lost() { Fate::LoseReply } else { Fate::Delay(delay) });
            Self { url: proxy.url.clone(), _proxy: Box::new(proxy) }
        } else {
            let (behind, relay) = relayed(store, move || {
                let is_lost = is_lost.clone();
                let requests = move |_: &mut [u8]| {
                    thread::sleep(delay);
                    Verdict::Forward
                };
                [Box::new(requests), Box::new(move |_| if is_lost() { Verdict::Close } else { Verdict::Forward })]
            });
            Self { url: behind.url().into(), _proxy: Box::new(relay) }
        }
    }
}

#[test(all(prunable, seaweedfs), alone)]
#[expect(clippy::print_stderr, reason = "the user wants to see how close the race was")]
fn no_commands_overlap_no_token_falls_and_no_run_fails(store: &Store) {
    let Some(old) = released().filter(|_| has("strace")) else { return };
    allow_deletion(store);
    // To set a store up takes more replies in a row than a `Way` passes.
    store.run(&["run", "--store-timeout", "60", "first", "--", "true"]).is(0, "", "");
    let (for_runs, for_deletions) = (Way::to(store, Duration::ZERO), Way::to(store, DELAY));
    let (for_runs, for_deletions) = (&*for_runs.url, &*for_deletions.url);
    let run = |binary: &str, key: &str| {
        let mut run = store.dlock_of(binary, &["run", "-S", for_runs, "-w", "60", key, "--", "sh", "-c", COMMAND]);
        Running::start(run.arg(store.path(key)))
    };
    let prune = |key: &str| {
        // A directory has no proxy.
        let slow = ["-f", "-o/dev/null", "--seccomp-bpf", "-etrace=/^rename,unlinkat"];
        let mut command =
            if for_deletions == store.url() { store.dlock_of("strace", &slow) } else { store.dlock_of("env", &[]) };
        command.args(
            (for_deletions == store.url())
                .then(|| format!("-einject=/^rename,unlinkat:delay_enter={}ms", DELAY.as_millis())),
        );
        Running::start(command.arg(DLOCK.path()).args(prune_args(key, &["--yes", "-S", for_deletions])))
    };
    let assert_ran = |run: Running| {
        let done = run.finish();
        assert_rule_eq!(done.status.code(), Some(3), "{done:#?}");
    };
    let lane = |lane: usize| {
        let keys: Vec<String> = (0..KEYS).map(|number| format!("k{lane}-{number}")).collect();
        for key in &keys {
            assert_ran(run(old, key));
        }
        // The first deletion waits until its key is old enough. The second one shows how long a deletion takes.
        assert!(prune(&keys[KEYS / 2]).finish().status.success());
        let started = Instant::now();
        assert!(prune(&keys[0]).finish().status.success());
        let (took, mut deleted, mut rounds) = (started.elapsed(), 0, 0);
        for key in keys.iter().cycle().take_while(|_| started.elapsed() < DURATION) {
            let pruning = prune(key);
            // The runs begin at all moments from the middle of the deletion to after its end.
            thread::sleep((took / 2 + took * (rounds * 7 % 20) / 25).saturating_sub(DELAY));
            let [first, second] = if rounds % 2 == 0 { [old, DLOCK.path()] } else { [DLOCK.path(), old] };
            let first = run(first, key);
            let done = pruning.finish();
            assert!(done.status.success(), "{done:#?}");
            deleted += u32::from(done.stdout.starts_with("deleted 1"));
            [run(second, key), first].into_iter().for_each(assert_ran);
            rounds += 1;
            harness::finish_round();
        }
        for key in &keys {
            let journal = fs::read_to_string(store.path(key)).expect("a journal");
            let lines: Vec<&str> = journal.lines().collect();
            assert_rule!(lines.chunks(2).all(|visit| visit[1..] == ["leave"]), "an overlap on {key}: {journal}");
            assert_rule!(
                lines.iter().step_by(2).is_sorted_by(|one, next| one < next),
                "a token of {key} falls: {journal}"
            );
        }
        (deleted, rounds)
    };
    let results = thread::scope(|scope| {
        [0, 1, 2].map(|number| scope.spawn(move || lane(number))).map(|lane| lane.join().expect("a lane"))
    });
    let (deleted, rounds) = results.iter().fold((0, 0), |sum, lane| (sum.0 + lane.0, sum.1 + lane.1));
    eprintln!("{deleted} of {rounds} deletions have won");
    assert!(0 < deleted && deleted < rounds, "{deleted} of {rounds} deletions have won, so there was no race");
}
