//! Commands that start a tree of processes, and checks that all of these processes are gone.

#[cfg(feature = "remote")]
use std::fs::File;
#[cfg(feature = "remote")]
use std::time::SystemTime;

#[cfg(feature = "remote")]
use nix::fcntl::{Flock, FlockArg};

use super::{Running, Store, is_alive, stat};
#[cfg(feature = "remote")]
use super::{child_of, wait_for};

/// A dlock that runs a tree of processes, or waits to run it.
pub(crate) struct Tree {
    pub(crate) dlock: Running,
    pids: Vec<i32>,
}

impl Store {
    /// Returns the beginning of a script that prints `overlap` if a process of an earlier such script is still alive.
    ///
    /// Each process that the script starts inherits a kernel lock. The kernel frees the lock when the last of them has
    /// ended, even if it was killed.
    pub(crate) fn alone(&self) -> String {
        format!("cd '{}' || exit 9; exec 9>>alone; flock -n 9 || echo overlap", self.dir.path().display())
    }

    /// Starts a dlock that runs a tree of processes while it holds `k`.
    ///
    /// One process has its own session and ignores SIGTERM, SIGHUP and SIGINT.
    pub(crate) fn tree(&self, options: &[&str]) -> Tree {
        let script = format!(
            r#"echo started; {}; rm -f grandchild
            setsid sh -c 'trap "" TERM HUP INT; echo $$ >grandchild; sleep 60; :' >/dev/null 2>&1 &
            until [ -s grandchild ]; do sleep 0.005; done
            echo $$ $(cat grandchild); wait"#,
            self.alone()
        );
        let mut args = vec!["run", "k"];
        args.extend(options);
        args.extend(["--", "sh", "-c", &script]);
        Tree { dlock: Running::start(&mut self.dlock(&args)), pids: Vec::new() }
    }

    /// Waits until all processes of a complete tree have ended, and returns the time.
    #[cfg(any(feature = "nats", feature = "redis"))]
    pub(crate) fn await_end_of_tree(&self) -> SystemTime {
        let file = File::open(self.path("alone")).expect("the tree has opened the file");
        let alone = Flock::lock(file, FlockArg::LockExclusive);
        let now = SystemTime::now();
        drop(alone.map_err(|(_, error)| error).expect("the lock becomes free"));
        now
    }

    /// Starts a tree that holds `k`, and waits until it is complete.
    pub(crate) fn holding_tree(&self, options: &[&str]) -> Tree {
        let mut tree = self.tree(options);
        tree.await_start();
        tree.await_all();
        tree
    }
}

impl Tree {
    /// Waits until the command runs.
    #[track_caller]
    pub(crate) fn await_start(&mut self) {
        self.dlock.await_line("started");
    }

    /// Waits until the tree is complete. Fails if a process of another tree was alive when it began.
    #[track_caller]
    pub(crate) fn await_all(&mut self) {
        let line = self.dlock.read_line().expect("the tree writes its process ids");
        self.pids = line.split(' ').map(|pid| pid.parse().unwrap_or_else(|_| panic!("{line}"))).collect();
        // The first process is the command, whose parent is the guardian.
        if let Some(parent) = stat(self.pids[0]).get(1) {
            harness::observe::guardian(parent.parse().expect("a process id"));
        }
    }

    /// Waits until all processes of a complete tree have ended. Returns the time for which the guardian had scheduled
    /// the kill.
    ///
    /// The actual end would depend on the machine, which may stall for longer than a lease.
    #[cfg(feature = "remote")]
    pub(crate) fn await_set_end(&self, store: &Store) -> SystemTime {
        let guardian = child_of(self.dlock.pid().as_raw());
        let file = File::open(store.path("alone")).expect("the tree has opened the file");
        let mut end = None;
        let mut alone = Some(file);
        wait_for("the end of the tree", || {
            let now = SystemTime::now();
            end = harness::timer_of(guardian).map(|left| now + left).or(end);
            match Flock::lock(alone.take().expect("it is not ours yet"), FlockArg::LockExclusiveNonblock) {
                Ok(_) => true,
                Err((file, _)) => {
                    alone = Some(file);
                    false
                }
            }
        });
        end.expect("the guardian had set a timer")
    }

    /// Fails if a process of the tree is still alive.
    #[track_caller]
    pub(crate) fn is_gone(&self) {
        let left: Vec<_> = self.pids.iter().filter(|pid| is_alive(**pid)).collect();
        assert_rule!(!self.pids.is_empty() && left.is_empty(), "{left:?} of {:?} live", self.pids);
    }
}
