//! Runs, keepers and owners meet each other and each disturbance, also in containers. No two commands may overlap.

use std::{fs, thread};

use nix::sys::signal::Signal;
use proptest::prelude::Rng as _;
use proptest::test_runner::{RngAlgorithm, TestRng};

use crate::stores::file::directory::with_mounts;
use crate::stores::file::users::is_root;
use crate::support::{DLOCK, Running, Store, command, wait_for};

/// Writes its name to the log until a while after the disturbance. It is slow to stop.
const WORK: &str = r#"trap '' TERM; tick() { echo "$1" >>"$KEY.log"; sleep 0.02; }
    until [ -e "$KEY.disturbed" ]; do tick "$1" || exit; done; for _ in $(seq 20); do tick "$1"; done"#;

/// The ways in which a script holds the key for [`WORK`].
const HOLDERS: [&str; 4] = [
    r#"exec "$DLOCK" run "$KEY" --ttl 4s -- sh work "$NAME""#,
    r#""$DLOCK" acquire "$KEY" --ttl 4s --while $$ || exit; sh work "$NAME"; :"#,
    r#""$DLOCK" acquire "$KEY" --ttl 4s --owner kept --while $$ || exit; sh work "$NAME"; :"#,
    r#""$DLOCK" acquire "$KEY" --ttl 4s --owner steps || exit; exec "$DLOCK" run "$KEY" --ttl 4s --owner steps -- sh work "$NAME""#,
];

#[derive(Clone, Copy, Debug)]
enum Disturbance {
    Signal(Signal),
    /// Another script calls `dlock release` for each owner.
    Release,
    Unlock,
}

const DISTURBANCES: [Disturbance; 5] = [
    Disturbance::Signal(Signal::SIGTERM),
    Disturbance::Signal(Signal::SIGKILL),
    Disturbance::Signal(Signal::SIGSTOP),
    Disturbance::Release,
    Disturbance::Unlock,
];

#[derive(Clone, Copy, Debug)]
struct Script {
    lines: &'static str,
    is_in_container: bool,
}

/// A script holds a key and is disturbed, while another one waits for it.
#[derive(Debug)]
struct Round {
    key: String,
    first: Script,
    second: Script,
    disturbance: Disturbance,
}

impl Round {
    fn start(&self, store: &Store, script: Script, name: &str) -> Running {
        let mut shell = command(if script.is_in_container { "unshare" } else { "sh" });
        if script.is_in_container {
            // All containers have the same host name and process ids.
            shell.args(["--pid", "--kill-child", "--mount-proc", "sh", "-c", "sh \"$@\"; :", "init"]);
        }
        shell.args(["-c", script.lines]).current_dir(store.dir.path());
        shell.envs([("DLOCK", DLOCK.path()), ("DLOCK_STORE", store.url())]);
        Running::start(shell.envs([("KEY", &*self.key), ("NAME", name)]))
    }

    /// Returns the names of the commands in the order in which they have written, without repeats.
    fn play(&self, store: &Store) -> Vec<String> {
        let (key, log) = (&*self.key, store.path(&format!("{}.log", self.key)));
        let first = self.start(store, self.first, "first");
        wait_for("the first command", || log.exists());
        let second = self.start(store, self.second, "second");
        // This takes the time that the second script needs to begin its wait.
        store.run(&["wait", key, "-w", "0.3"]);
        match self.disturbance {
            Disturbance::Signal(signal) => first.signal(signal),
            Disturbance::Release => drop(["kept", "steps"].map(|owner| store.run(&["release", key, "--owner", owner]))),
            Disturbance::Unlock => drop(store.run(&["unlock", key, "--yes", "-w", "0"])),
        }
        fs::write(store.path(&format!("{key}.disturbed")), "").expect("a file");
        if let Disturbance::Signal(Signal::SIGSTOP) = self.disturbance {
            store.run(&["wait", key, "-w", "0.5"]);
            first.signal(Signal::SIGCONT);
        }
        drop([first, second].map(Running::finish));
        let mut names: Vec<String> = fs::read_to_string(log).expect("a log").lines().map(Into::into).collect();
        names.dedup();
        names
    }
}

#[test(quick(file, redis), ci(file, redis), calm)]
fn no_two_commands_overlap(store: &Store) {
    fs::write(store.path("work"), WORK).expect("a file");
    let mut random = TestRng::from_seed(RngAlgorithm::ChaCha, &harness::seed().to_le_bytes().repeat(4));
    let mut below = |count: usize| random.next_u32() as usize % count;
    // In a container, even root may lack the right to create namespaces.
    let has_containers = is_root() && with_mounts(store, ":").is_some();
    let mut rounds = Vec::new();
    for (number, (lines, disturbance)) in
        HOLDERS.iter().flat_map(|lines| DISTURBANCES.map(|it| (*lines, it))).enumerate()
    {
        let first = Script { lines, is_in_container: below(3) == 0 && has_containers };
        let second = Script { lines: HOLDERS[below(HOLDERS.len())], is_in_container: below(3) == 0 && has_containers };
        rounds.push(Round { key: format!("k{number}"), first, second, disturbance });
    }
    let play = |rounds: &[Round]| rounds.iter().map(|round| round.play(store)).collect::<Vec<_>>();
    let logs: Vec<Vec<String>> = thread::scope(|scope| {
        let players: Vec<_> = rounds.chunks(DISTURBANCES.len()).map(|rounds| scope.spawn(|| play(rounds))).collect();
        players.into_iter().flat_map(|player| player.join().expect("its rounds end")).collect()
    });
    let overlaps: Vec<_> =
        rounds.iter().zip(&logs).filter(|(_, names)| names.len() > 2).map(|(round, _)| round).collect();
    assert_rule!(overlaps.is_empty(), "{overlaps:#?}");
    // A second script fails only if it relies on a lease of its owner that the disturbance has ended.
    assert!(logs.iter().filter(|names| names.len() == 2).count() >= rounds.len() - DISTURBANCES.len(), "{logs:?}");
}
