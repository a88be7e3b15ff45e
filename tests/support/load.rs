//! Runs many commands under a lock while a test disrupts the servers.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use super::journal::Journal;
use super::{Store, wait_for};

/// Sets a flag on drop, so that the other threads also stop after a failure.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Increments a counter under a lock from many processes while `disrupt` runs.
///
/// Checks that no two commands overlapped, that no increment was lost, and that fencing tokens rose.
/// The processes are a crowd with short leases, so the test has to be declared as `alone`.
#[track_caller]
pub(crate) fn counts_exactly(mut store: Store, disrupt: &dyn Fn(&mut Store)) {
    const COUNTERS: usize = 6;
    let journal = Journal::new(&store);
    fs::write(store.path("counter"), "0\n").expect("a file");
    store.run(&["setup"]).store_id();
    let counter = store.path("counter").display().to_string();
    let body = format!("read n <'{counter}'; echo $((n + 1)) >'{counter}'");
    let over = AtomicBool::new(false);
    let (url, dir) = (store.url().to_owned(), store.dir.path().to_owned());
    let done: usize = thread::scope(|scope| {
        let count = |process: usize| {
            let (over, url, dir, journal, body) = (&over, &url, &dir, &journal, &body);
            move || {
                let mut done = 0;
                while !over.load(Ordering::Relaxed) {
                    let script = journal.visit(&format!("{process}.{done}"), body);
                    let args = ["run", "k", "--ttl", "6", "--store-timeout", "60", "--", "sh", "-c", &script];
                    let mut run = super::command(super::DLOCK.path());
                    // A failed release is no error: the lease then ends by itself.
                    let result = super::finish(run.args(args).env("DLOCK_STORE", url).current_dir(dir));
                    assert!(result.status.success(), "{result:#?}");
                    done += 1;
                }
                done
            }
        };
        let counters: Vec<_> = (0..COUNTERS).map(|process| scope.spawn(count(process))).collect();
        let stop = SetOnDrop(&over);
        let entered = || journal.lines().len();
        wait_for("the counters to work", || entered() > 20);
        disrupt(&mut store);
        let before = entered();
        wait_for("the counters to work again", || entered() > before + 20);
        drop(stop);
        counters.into_iter().map(|counter| counter.join().expect("a counter")).sum()
    });
    assert_rule_eq!(fs::read_to_string(&counter).expect("the counter"), format!("{done}\n"));
    assert_eq!(journal.most_at_once(), 1);
    let fences = journal.fences();
    assert!(fences.is_sorted_by(|one, next| one < next), "{fences:?}");
}
