//! A loop whose file changes.

use std::fs;

use nix::sys::signal::Signal::SIGHUP;

use super::alarm::{ALARM, assert_has, await_alarm};
use super::alarm_state::RECOVERY;
use super::{HOLD, Hosts, Loop, NOTE, cron, due_job, starts, write};
use crate::support::Store;

#[test]
fn a_changed_file_counts_while_a_removed_job_still_runs() {
    let store = Store::new();
    write(&store, &due_job(&store, "old", HOLD));
    let mut running = Loop::start(&store, &[]);
    running.await_output("ready");
    write(&store, &due_job(&store, "new", "true"));
    running.await_log("'new' has succeeded");
    running.await_log("'old' is no longer in the crontab; once no host has it, run 'dlock forget'");
    running.signal(nix::sys::signal::Signal::SIGTERM);
    running.await_log("waiting for 'old'");
    assert!(!running.has_ended());
    fs::remove_file(store.path("hold")).expect("the job runs");
    assert!(running.ends().contains("'old' has succeeded"));
}

#[test]
fn a_broken_file_keeps_the_old_jobs_with_one_error() {
    let store = Store::new();
    let hosts = Hosts::at(&store, "02:50");
    let job = format!("MAILTO=ops\n# dlock: k\n0 3 * * * {NOTE}\n");
    hosts.write(&job);
    let running = hosts.start("web1");
    let other_store = format!("DLOCK_STORE=file:{}\n{job}", store.path("other").display());
    for (text, error) in [
        (Some("0 3 * * * a\n0 3 * * * b\n"), "crontab:1: the job has no name"),
        (Some(&*other_store), "crontab:1: the file names another store now"),
        (Some(""), "the file has no jobs"),
        (None, "cannot read the crontab"),
    ] {
        text.map_or_else(|| fs::remove_file(store.path("crontab")).expect("it is there"), |text| write(&store, text));
        running.signal(SIGHUP);
        running.await_log(error);
    }
    hosts.pass("03:00", &[&running]);
    running.await_log("'k' has succeeded");
    hosts.write(&format!("\n{job}"));
    running.await_count("loaded 2 jobs", 2);
    assert_eq!((running.count("; the jobs stay as they were\n"), running.count("MAILTO")), (4, 1));
    assert_eq!(starts(&store), ["k 03:00 1"]);
}

#[test]
fn a_new_command_repeats_nothing_and_more_attempts_count_at_once() {
    let store = Store::new();
    let hosts = Hosts::at(&store, "02:59");
    let jobs = |options, end| {
        format!("# dlock: done\n0 3 * * * {NOTE}; : {end}\n# dlock: k {options}\n1 3 * * * {NOTE}; {end}\n")
    };
    hosts.write(&jobs("", "false"));
    let running = hosts.start("web1");
    hosts.set("03:00");
    running.await_log("'done' has succeeded");
    hosts.set("03:01");
    running.await_log("'k' has failed");
    hosts.pass("03:05", &[&running]);
    hosts.write(&jobs("--attempts 2", "true"));
    running.signal(SIGHUP);
    running.await_log("'k' has succeeded");
    assert_eq!(starts(&store), ["done 03:00 1", "k 03:01 1", "k 03:01 2"]);
}

#[test]
fn a_small_move_is_logged_with_the_time_that_it_leaves_out_and_the_next_run() {
    let store = Store::new();
    let hosts = Hosts::at(&store, "02:59");
    hosts.write(&format!("# dlock: k\n0 3 * * * {NOTE}\n"));
    let running = hosts.start("web1");
    hosts.pass("03:00", &[&running]);
    running.await_log("'k' has succeeded");
    hosts.write(&format!("# dlock: k\n2 10 * * * {NOTE}\n"));
    running.signal(SIGHUP);
    running.await_log(
        "'k' leaves out 2025-03-01T10:02:00+00:00, because its run for 2025-03-01T03:00:00+00:00 counts for that time; \
         its next run is at 2025-03-02T10:02:00+00:00\n",
    );
    hosts.pass("10:02", &[&running]);
    assert_eq!((starts(&store).len(), running.count("leaves out")), (1, 1));
}

#[test]
fn a_job_that_was_commented_out_counts_from_its_return() {
    let store = Store::new();
    let hosts = Hosts::at(&store, "02:00");
    let job = |comment| {
        format!("DLOCK_ALARM=cat >>alarms\n# dlock: k --attempts 3\n{comment}0 3 * * * {NOTE}\nDLOCK_ALARM=\n")
    };
    hosts.write(&job(""));
    let running = hosts.start("web1");
    hosts.await_due("k", "2025-03-01T03:00");
    hosts.write(&job("#"));
    running.signal(SIGHUP);
    running.await_log("'k' is no longer in the crontab");
    hosts.pass("12:00", &[&running]);
    hosts.write(&job(""));
    running.signal(SIGHUP);
    running.await_log("'k' leaves out 2025-03-01T03:00");
    let second = hosts.start("web2");
    hosts.pass("12:01", &[&running, &second]);
    hosts.run(&["overdue", "k"]).is(0, "", "");
    assert!(starts(&store).is_empty() && !store.path("alarms").exists());
}

#[test]
fn the_last_job_stops_when_it_is_commented_out_even_with_the_line_of_the_store() {
    let store = Store::new();
    let hosts = Hosts::at(&store, "02:50");
    let text = format!("DLOCK_STORE={}\n# dlock: k\n0 3 * * * {NOTE}\n", store.url());
    write(&store, &text);
    let mut command = cron(&store, &[]);
    let running = Loop::of(&store, "loop", hosts.clock.attach(&store, command.env_remove("DLOCK_STORE")));
    hosts.await_due("k", "2025");
    write(&store, &text.lines().flat_map(|line| ["# ", line, "\n"]).collect::<String>());
    running.signal(SIGHUP);
    running.await_log("loaded 0 jobs");
    running.await_log("crontab: all jobs are commented out");
    assert!(hosts.run(&["cron", "crontab", "--dry-run"]).status.success());
    hosts.set("03:00");
    write(&store, &format!("{text}# dlock: later\n1 3 * * * {NOTE}\n"));
    running.await_log("loaded 2 jobs");
    hosts.set("03:01");
    running.await_log("'later' has succeeded");
    assert_eq!(starts(&store), ["later 03:01 1"]);
}

#[test]
fn a_typo_gives_an_alarm_and_a_recovery_while_all_jobs_are_commented_out() {
    let store = Store::new();
    let text = |options, sign| format!("{ALARM}{RECOVERY}# dlock: k {options}\n{sign}0 3 1 1 * true\n");
    write(&store, &text("", ""));
    let running = Loop::start(&store, &[]);
    running.await_log("loaded 1 job");
    let edit = |text: String| {
        write(&store, &text);
        running.signal(SIGHUP);
    };
    edit(text("", "#"));
    running.await_log("loaded 0 jobs");
    edit(text("--max-run 5", ""));
    assert_has(&await_alarm(&store, 1), &["file dlock@", "needs a unit"]);
    edit(text("", "#"));
    running.await_count("is sent", 2);
}

#[test]
fn a_file_that_is_cut_off_after_an_old_job_stops_no_job() {
    let store = Store::new();
    let header = "# dlock: old\n#@daily true\n";
    write(&store, &format!("{header}# dlock: k\n0 3 1 1 * true\n"));
    let running = Loop::start(&store, &[]);
    running.await_log("loaded 1 job");
    write(&store, header);
    running.signal(SIGHUP);
    running.await_log("the file has no jobs");
    write(&store, "# until Monday: 0 3 1 1 * true\n");
    running.signal(SIGHUP);
    running.await_log("loaded 0 jobs");
}
