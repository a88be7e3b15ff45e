//! Processes that share a directory, but whose clocks count from different boot times.

use crate::released::released;
use crate::support::{DLOCK, Done, Store, command, finish, skipped};

/// A binary, and the seconds by which its `CLOCK_BOOTTIME` is ahead of that of the machine.
#[derive(Clone, Copy, Debug)]
struct Client(&'static str, i32);

/// The offsets of the tests. No clock may become negative, and the machine may just have booted.
const OFFSETS: [i32; 3] = [0, 86_400, -20];

impl Client {
    fn run(self, store: &Store, args: &[&str]) -> Done {
        let mut unshare = command("unshare");
        unshare.args(["--time", &format!("--boottime={}", self.1), "--fork", self.0]).args(args);
        finish(unshare.env("DLOCK_STORE", store.url()))
    }
}

fn has_namespaces() -> bool {
    finish(command("unshare").args(["--time", "true"])).status.success()
        || skipped("time namespaces cannot be made here")
}

/// Checks that a lease and a pause of `first` keep their length for `second`, also after `second` has written the records.
fn check_ends(first: Client, second: Client) {
    let store = Store::new();
    let lease = first.run(&store, &["acquire", "--ttl", "10m", "held"]).stdout;
    first.run(&store, &["pause", "paused", "--for", "10m"]).is(0, "", "");
    for client in [second, first] {
        client.run(&store, &["run", "-n", "held", "--", "true"]).says(75, &["is held by"]);
        client.run(&store, &["run", "-n", "paused", "--", "true"]).says(75, &["is paused for 9m "]);
        let left: u64 = client.run(&store, &["check", "held", lease.trim()]).stdout.trim().parse().expect("seconds");
        // The margin for the drift of clocks is 6 s.
        assert!((580..=594).contains(&left), "{left} s after {first:?} and {second:?}");
    }
}

#[test(calm)]
fn leases_and_pauses_end_at_the_same_time_in_all_time_namespaces() {
    if !has_namespaces() {
        return;
    }
    for first in OFFSETS {
        for second in OFFSETS {
            check_ends(Client(DLOCK.path(), first), Client(DLOCK.path(), second));
        }
    }
}

#[test(ci, calm)]
fn the_released_version_agrees_on_the_ends_from_the_machine_or_the_same_time_namespace() {
    let Some(released) = released().filter(|_| has_namespaces()) else { return };
    for offset in OFFSETS {
        let new = Client(DLOCK.path(), offset);
        for old in [Client(released, 0), Client(released, offset)] {
            check_ends(old, new);
            check_ends(new, old);
        }
    }
}

#[test]
fn a_run_in_a_time_namespace_enters_the_lease_of_the_run_around_it() {
    if has_namespaces() {
        let inner =
            ["unshare", "--time", "--boottime=3600", "--fork", DLOCK.path(), "run", "-n", "k", "--", "echo", "in"];
        Store::new().run(&[&["run", "k", "--"], &inner[..]].concat()).is(0, "in\n", "");
    }
}
