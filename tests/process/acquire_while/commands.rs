//! The key stays taken for the command that a killed script has waited for, but not for its background work.

use std::fs;

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;

use super::{ACQUIRE, keepers, script};
use crate::support::{Running, Store, await_number, has, is_alive, skipped, state, wait_for};

const RELEASE: &str = r#""$DLOCK" release k"#;

/// Writes the program `work`, which runs until the file `end` exists. Its id is in the file `pid`.
fn install_work(store: &Store) {
    for file in ["pid", "end"].map(|name| store.path(name)).iter().filter(|file| file.exists()) {
        fs::remove_file(file).expect("it is ours");
    }
    fs::write(store.path("work"), "echo $$ >pid; until [ -e end ] || [ ! -e work ]; do sleep 0.05; done")
        .expect("a file");
}

/// Returns whether this machine has the programs for a line of a script.
fn can_run(line: &str) -> bool {
    !line.contains("python3") || has("python3")
}

fn kill_script(script: &mut Running, signal: Signal) {
    script.signal(signal);
    wait_for("the end of the script", || script.has_ended());
}

/// Checks that the key is taken until the test lets `work` end.
#[track_caller]
fn assert_taken_until_the_end(store: &Store, line: &str) {
    let done = store.run(&["run", "-w", "0.5", "k", "--", "true"]);
    assert_rule_eq!(done.status.code(), Some(75), "{line}");
    fs::write(store.path("end"), "").expect("a file");
    store.run(&["run", "-w", "30", "k", "--", "true"]).is(0, "", "");
    wait_for("the end of the keeper", || keepers(store).is_empty());
}

#[test(quick(file, redis), ci(file, redis), calm)]
fn the_key_stays_taken_until_the_command_of_a_killed_script_has_ended(store: &Store) {
    for (line, signal) in [
        ("sh work", Signal::SIGTERM),
        ("sh work", Signal::SIGKILL),
        ("sleep 0.3; sh work | cat", Signal::SIGTERM),
        ("sh work 2>&1 >/dev/null | (while kill -0 $$ 2>/dev/null; do sleep 0.05; done)", Signal::SIGTERM),
        ("output=$(sh work)", Signal::SIGHUP),
        ("errors=$(sh work 2>&1 >/dev/null)", Signal::SIGTERM),
        ("while read -r _; do :; done < <(sh work)", Signal::SIGTERM),
        (
            r#"exec python3 -c 'import subprocess; subprocess.run(["sh", "work"], capture_output=True)'"#,
            Signal::SIGTERM,
        ),
        ("sh work & wait $!", Signal::SIGTERM),
        ("exec > >(cat); nohup sh work & wait $!", Signal::SIGTERM),
        (&format!("trap '{RELEASE}' EXIT; echo | (trap '' INT QUIT; sh work)"), Signal::SIGTERM),
        ("exec </dev/null; (trap '' INT QUIT; exec sh work)", Signal::SIGTERM),
        (
            &format!("exec </dev/null; trap '{RELEASE}' EXIT; python3 -c 'import os; os.system(\"sh work\")'"),
            Signal::SIGTERM,
        ),
        (&format!("trap 'exec {RELEASE}' EXIT; sh work"), Signal::SIGTERM),
        (&format!("trap '{RELEASE}' EXIT; while read -r _; do :; done < <(sh work)"), Signal::SIGTERM),
        ("trap 'sleep 0.3' EXIT; sh work", Signal::SIGTERM),
        (&format!("trap '{RELEASE}' EXIT; sh work"), Signal::SIGTERM),
        (&format!("trap '{RELEASE} 2>&1 | cat' EXIT; sh work | cat"), Signal::SIGHUP),
        (&format!("trap '{RELEASE}' EXIT; output=$(sh work)"), Signal::SIGTERM),
        ("sleep 100 >/dev/null 2>&1 & timeout 100 sh work", Signal::SIGTERM),
    ] {
        if !can_run(line) {
            continue;
        }
        install_work(store);
        let mut script = script(store, &format!("{ACQUIRE}; echo ready; {line}; :"));
        await_number(&store.path("pid"));
        // This takes some time, in which the keeper looks at the script.
        store.run(&["run", "-w", "0.3", "k", "--", "true"]).says(75, &["'k' is held by"]);
        kill_script(&mut script, signal);
        assert_taken_until_the_end(store, line);
        // Only the script with `sleep 100` has a process left.
        let _ = killpg(script.pid(), Signal::SIGKILL);
    }
}

#[test(calm)]
fn a_release_in_a_trap_waits_for_the_command_of_a_sub_script() {
    let store = Store::new();
    let on_exit = format!("trap '{RELEASE}' EXIT");
    for (trap, step) in [
        (&*on_exit, "sh work; :".to_owned()),
        (&format!("trap 'sleep 0.3; {RELEASE}' EXIT"), "sh -c 'sh work; :'; :".to_owned()),
        (&on_exit, "trap 'sleep 0.3' EXIT; sh work; :".to_owned()),
        (":", format!("trap 'sleep 0.3; {RELEASE}' EXIT; sh work; :")),
        ("trap 'sleep 0.3' EXIT", "sh work; :".to_owned()),
        (&format!("{on_exit}; trap 'exit 143' TERM"), "sh work; :".to_owned()),
        (&on_exit, "sh work & wait".to_owned()),
        (&on_exit, "trap 'exit 1' TERM; sh work <work & wait; :".to_owned()),
    ] {
        // Only the kernel can tell whether the sub-script has left its job behind on purpose.
        if step.ends_with("& wait") && !tells_ending() {
            continue;
        }
        install_work(&store);
        let work = fs::read_to_string(store.path("work")).expect("a file");
        fs::write(store.path("work"), format!("trap : TERM; {work}")).expect("a file");
        fs::write(store.path("step"), &step).expect("a file");
        let mut script = script(&store, &format!("{ACQUIRE}; {trap}; echo ready; bash step; :"));
        await_number(&store.path("pid"));
        store.run(&["run", "-w", "0.3", "k", "--", "true"]).says(75, &["'k' is held by"]);
        killpg(script.pid(), Signal::SIGTERM).expect("it runs");
        wait_for("the end of the script", || script.has_ended());
        assert_taken_until_the_end(&store, &format!("{trap}, {step}"));
    }
}

/// Returns whether the kernel tells a keeper what has ended a process.
fn tells_ending() -> bool {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").expect("/proc is there");
    let version: Vec<u32> = release.split(['.', '-']).map_while(|part| part.parse().ok()).collect();
    version[..] >= [6, 15][..]
}

/// Starts a script that runs `line` while its keeper is stopped, and waits until `work` runs. Returns both processes.
///
/// Without [`tells_ending`], the script has to stay a zombie until the keeper has seen its end.
fn start_unseen(store: &Store, line: &str) -> (Running, Pid) {
    install_work(store);
    let mut script = script(store, &format!("{ACQUIRE}; echo ready; read -r; {line}"));
    let [keeper] = keepers(store)[..] else { panic!("one keeper") };
    kill(Pid::from_raw(keeper), Signal::SIGSTOP).expect("it runs");
    wait_for("the keeper to stop", || state(keeper) == Some('T'));
    script.write_line("");
    await_number(&store.path("pid"));
    (script, Pid::from_raw(keeper))
}

fn await_zombie(script: &Running) {
    wait_for("the end of the script", || state(script.pid().as_raw()) == Some('Z'));
}

#[test]
fn a_command_counts_that_has_begun_since_the_keeper_last_looked() {
    let store = Store::new();
    for (is_reaped, work) in [(false, "timeout 100 sh work"), (tells_ending(), "sh work")] {
        let (mut script, keeper) = start_unseen(&store, &format!("sleep 100 >/dev/null 2>&1 & {work}; :"));
        script.signal(Signal::SIGKILL);
        await_zombie(&script);
        assert!(!is_reaped || script.has_ended());
        kill(keeper, Signal::SIGCONT).expect("it runs");
        assert_taken_until_the_end(&store, "sh work");
        killpg(script.pid(), Signal::SIGKILL).expect("sleep is left");
    }
}

#[test(calm)]
fn a_trap_does_not_release_the_key_beside_a_command_that_has_only_just_begun() {
    let store = Store::new();
    install_work(&store);
    // The keeper hardly ever looks between the start of this command and the release. bash misses a signal just before it sleeps.
    let work = "sh -c 'until read -r _ _ s _ </proc/$PPID/stat && [ $s = S ]; do :; done; kill $PPID; exec sh work'";
    let mut script = script(&store, &format!("{ACQUIRE}; trap '{RELEASE}' EXIT; echo ready; read -r; {work}; :"));
    store.run(&["run", "-w", "0.3", "k", "--", "true"]).says(75, &["'k' is held by"]);
    script.write_line("");
    script.await_message("of this script still runs; 'k' stays held");
    await_zombie(&script);
    assert_taken_until_the_end(&store, work);
}

#[test(calm)]
fn a_job_that_looks_like_a_command_only_delays_a_release_and_is_not_stopped() {
    let store = Store::new();
    let line = format!(
        "trap : EXIT; trap '' INT QUIT; sleep 0.5 & first=$!; sh work & wait $first; {RELEASE}; echo released; read -r"
    );
    for unlocks in [false, true] {
        install_work(&store);
        let mut script = script(&store, &format!("{ACQUIRE}; echo ready; {line}"));
        script.await_line("released");
        if unlocks {
            store.run(&["unlock", "k", "--yes", "-w", "50s"]);
        }
        assert_free_beside_the_work(&store, &line);
    }
}

#[test(quick, ci, calm)]
fn a_command_counts_that_a_killed_program_has_only_polled() {
    if !has("python3") {
        return;
    }
    let store = Store::new();
    install_work(&store);
    let python =
        r#"from subprocess import *; Popen(["sleep", "100"], start_new_session=True); run(["sh", "work"], timeout=99)"#;
    let script = script(&store, &format!("{ACQUIRE}; echo ready; exec python3 -c '{python}' >/dev/null 2>&1"));
    await_number(&store.path("pid"));
    store.run(&["run", "-w", "0.3", "k", "--", "true"]).says(75, &["'k' is held by"]);
    let children = fs::read_to_string(format!("/proc/{0}/task/{0}/children", script.pid())).expect("/proc is there");
    let daemon = children.split(' ').next().and_then(|pid| pid.parse().ok()).expect("the first child");
    script.signal(Signal::SIGTERM);
    await_zombie(&script);
    assert_taken_until_the_end(&store, "timeout=99");
    kill(Pid::from_raw(daemon), Signal::SIGKILL).expect("it is left");
}

#[test]
fn what_a_script_leaves_behind_at_its_own_end_holds_no_key() {
    let store = Store::new();
    let daemon = r#"python3 -c 'import subprocess; subprocess.Popen(["sh", "work"])'"#;
    for line in ["f() { sh work; :; }; f &", daemon, &format!("{daemon}; exit 1")] {
        if !can_run(line) {
            continue;
        }
        let (script, keeper) = start_unseen(&store, line);
        await_zombie(&script);
        kill(keeper, Signal::SIGCONT).expect("it runs");
        assert_free_beside_the_work(&store, line);
    }
}

/// Checks that the key becomes free while `work` runs, and lets that end.
#[track_caller]
fn assert_free_beside_the_work(store: &Store, line: &str) {
    let work = await_number(&store.path("pid"));
    wait_for(&format!("a free key after '{line}'"), || store.status("k")["held"] == false);
    assert!(is_alive(work));
    fs::write(store.path("end"), "").expect("a file");
    wait_for("the end of the work and of the keeper", || !is_alive(work) && keepers(store).is_empty());
}

#[test(calm)]
fn a_release_takes_effect_at_once_beside_other_commands_of_the_script() {
    let store = Store::new();
    for line in [
        format!("sh work & sleep 0.3; {RELEASE}"),
        format!("(sleep 0.3; {RELEASE}) & sh work"),
        format!("sh work | (sleep 0.3; {RELEASE})"),
        format!("read -r -t 0.3 < <(sh work); {RELEASE}"),
        format!("sleep 0.5 & first=$!; echo | sh work & wait $first; {RELEASE}"),
        format!("trap : EXIT; sh -c 'sleep 0.5 & first=$!; sh work & wait $first'; {RELEASE}"),
        format!("timeout 0.5 sh -c 'setsid sh work & wait'; {RELEASE}"),
        format!("trap : EXIT; sh -c 'sh work; :' | (sleep 0.3; {RELEASE})"),
    ] {
        install_work(&store);
        let _script = script(&store, &format!("{ACQUIRE}; exec 2>messages; echo ready; {line}; read -r"));
        assert_free_beside_the_work(&store, &line);
        assert_eq!(fs::read_to_string(store.path("messages")).expect("a file"), "", "{line}");
    }
}

#[test(calm)]
fn a_server_that_a_sub_script_has_left_behind_holds_no_key_and_is_not_stopped() {
    if !tells_ending() {
        skipped("this kernel does not tell how a process has ended");
        return;
    }
    let store = Store::new();
    fs::write(store.path("step"), "read -r _ < <(sleep 0.4; echo; exec sh work)").expect("a file");
    for end in [format!("exec {RELEASE}"), "kill -9 $$".into(), r#""$DLOCK" unlock k --yes"#.into()] {
        install_work(&store);
        let line = format!("trap : EXIT; bash step; sleep 0.3; {end}; read -r");
        let _script = script(&store, &format!("{ACQUIRE}; exec 2>/dev/null; echo ready; {line}"));
        assert_free_beside_the_work(&store, &line);
    }
}

#[test(quick(file, redis), ci(file, redis), calm)]
fn unlock_stops_the_command_of_a_killed_script(store: &Store) {
    install_work(store);
    let mut script = script(store, &format!("{ACQUIRE}; echo ready; sh work; :"));
    let work = await_number(&store.path("pid"));
    store.run(&["run", "-w", "0.3", "k", "--", "true"]).says(75, &["'k' is held by"]);
    kill_script(&mut script, Signal::SIGKILL);
    store.run(&["unlock", "k", "--yes", "-w", "50s"]).is(0, "", "");
    assert!(!is_alive(work));
}

#[test(quick, ci, calm)]
fn the_command_of_a_killed_script_is_replaced_while_its_trap_goes_on_after_a_release() {
    let store = Store::new();
    install_work(&store);
    let line = format!("trap '{RELEASE}; echo released; read -r' EXIT; echo ready; sh work; :");
    let mut script = script(&store, &format!("{ACQUIRE}; {line}"));
    let work = await_number(&store.path("pid"));
    store.run(&["run", "-w", "0.3", "k", "--", "true"]).says(75, &["'k' is held by"]);
    script.signal(Signal::SIGTERM);
    script.await_line("released");
    assert_rule_eq!(store.run(&["run", "--replace", "-w", "1", "k", "--", "true"]).status.code(), Some(75));
    script.close_stdin();
    await_zombie(&script);
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    assert_rule!(!is_alive(work));
}

#[test(quick(redis), ci(redis), calm)]
#[cfg(feature = "redis")]
fn the_command_of_a_killed_script_is_stopped_if_its_trap_outlasts_a_revoked_lease(store: &Store) {
    install_work(store);
    let line = format!("trap '{RELEASE}; echo released; read -r' EXIT; echo ready; sh work; :");
    let mut script = script(store, &format!("{}; {line}", super::ACQUIRE_SHORT));
    let work = await_number(&store.path("pid"));
    store.run(&["run", "-w", "0.3", "k", "--", "true"]).says(75, &["'k' is held by"]);
    script.signal(Signal::SIGTERM);
    script.await_line("released");
    store.run(&["run", "--replace", "k", "--", "true"]).is(0, "", "");
    assert_rule!(!is_alive(work));
}

#[test(quick, ci, calm)]
fn background_work_of_a_killed_script_holds_no_key() {
    let store = Store::new();
    let line = "sh work | cat & while :; do :; done";
    install_work(&store);
    let script = script(&store, &format!("{ACQUIRE}; echo ready; {line}"));
    await_number(&store.path("pid"));
    store.run(&["run", "-w", "0.3", "k", "--", "true"]).says(75, &["'k' is held by"]);
    script.signal(Signal::SIGTERM);
    assert_free_beside_the_work(&store, line);
}

#[test(calm)]
fn a_job_holds_no_key_once_its_script_has_gone_on_after_a_wait() {
    let store = Store::new();
    for job in ["echo | sh work", "timeout 100 sh work", "sh work <work"] {
        install_work(&store);
        let line = format!("sleep 0.5 & first=$!; {job} & wait $first; sh -c 'echo ready; cat'; :");
        let mut script = script(&store, &format!("{ACQUIRE}; {line}"));
        store.run(&["run", "-w", "0.3", "k", "--", "true"]).says(75, &["'k' is held by"]);
        kill_script(&mut script, Signal::SIGTERM);
        script.close_stdin();
        assert_free_beside_the_work(&store, job);
    }
}

#[test(calm)]
fn background_work_holds_no_key() {
    let store = Store::new();
    for line in [
        "sh work &",
        "nohup sh work >/dev/null 2>&1 & sleep 0.3",
        "(sh work &)",
        "sh work & read -r",
        "f() { sh work; :; }; f &",
        // Without these signals, a job of `&` looks like any other command.
        "trap '' INT QUIT; sleep 0.3 & first=$!; sh work & wait $first; exit 1",
        r#"exec python3 -c 'from subprocess import *; Popen("sleep 0.3; echo; sh work", shell=True, stdout=PIPE, start_new_session=True).stdout.readline()'"#,
    ] {
        if !can_run(line) {
            continue;
        }
        install_work(&store);
        let mut script = script(&store, &format!("{ACQUIRE}; echo ready; {line}"));
        await_number(&store.path("pid"));
        script.close_stdin();
        assert_free_beside_the_work(&store, line);
    }
}
