//! `dlock run --catch-up`.

use super::run_job;
use crate::support::night::Night;
use crate::support::schema::assert_schema;
use crate::support::{Store, finish};

#[test(quick(file, redis), ci(each_kind, quorum), all(every_store))]
fn it_ignores_the_limits_but_no_holder_pause_or_success(store: &Store) {
    let catch_up = |script| finish(store.dlock(&["run", "-q", "--catch-up", "k", "-c", script]).env("TZ", "JST-9"));
    catch_up("true").says(64, &["'k' has no schedule"]);
    let limits = "--cron --attempts 1 --start-within 300d";
    run_job(store, "k", limits, "env false").is(1, "", "");
    let holder = store.hold("k");
    catch_up("true").says(75, &["'k' is held by"]);
    run_job(store, "k", "--cron --replace --catch-up", "false").says(0, &["'k' is held by"]);
    holder.finish().is(0, "", "");
    store.run(&["pause", "k", "--for", "1h"]).is(0, "", "");
    catch_up("true").says(75, &["'k' is paused"]);
    store.run(&["resume", "k"]).is(0, "", "");
    let failed = run_job(store, "k", "--catch-up --attempts 9 --report /dev/stdout", "exit 3");
    assert_eq!(assert_schema("report", &failed.stdout)["attempt"], 2);
    assert_eq!(store.run(&["overdue"]).status.code(), Some(1));
    catch_up("echo $DLOCK_ATTEMPT ${DLOCK_SCHEDULED#*T} | cat").is(0, "3 00:00:00+00:00\n", "");
    store.run(&["overdue"]).is(0, "", "");
    assert_eq!(store.status("k")["schedule"]["max_attempts"], 1);
    catch_up("date").says(75, &["has succeeded for", "the job is due again"]);
    run_job(store, "k", limits, "nightly-report").is(0, "", "");
}

#[test]
fn it_marks_the_time_of_a_new_job_as_done_and_refuses_other_times() {
    let night = Night::in_zone("CET-1");
    let line = |more| night.run("web1", &format!("run --cron k --schedule 0_3_*_*_* --start-within 1h {more}"));
    night.at("03-02 09:00");
    line("--catch-up -- true").is(0, "", "");
    line("-- echo ran").is(0, "", "");
    for (options, words) in [
        ("--schedule @daily", "not '@daily' in CET-1"),
        ("--time-zone UTC", "not '0 3 * * *' in UTC"),
        ("--once-per 1h", "no scheduled time"),
        ("--shared", "cannot be used with"),
    ] {
        night.run("admin", &format!("run --catch-up k {options} -- true")).says(64, &[words]);
    }
    night.at("03-03 02:00");
    line("-- echo ran").is(0, "ran\n", "");
    night.at("03-04 09:00");
    line("--catch-up -- echo late").is(0, "late\n", "");
}

#[test]
fn only_a_terminal_is_told_to_add_it_to_the_line_of_an_overdue_job() {
    let night = Night::new();
    let line = "run -n -q -E 0 k --schedule 0_3_*_*_* --attempts 1 -c false";
    night.at("03-02 03:00").run("web1", line).is(1, "", "");
    for line in ["overdue", "run k -c true", line] {
        assert_eq!(night.run("admin", line).stderr, "");
    }
    for line in ["overdue", "run k -c true", line, "forget k --yes"] {
        let screen = night.at_terminal(line, 250, &[]).screen();
        assert!(screen.contains("add '--catch-up'"), "{line}: {screen}");
    }
    assert_eq!(night.at_terminal("run k -c true", 80, &[]).screen(), "");
}

#[test]
fn it_makes_up_for_a_failure_whose_time_has_moved_into_the_future() {
    let night = Night::new();
    let job =
        |hour, command| night.run("web1", &format!("run --cron k --schedule 0_{hour}_*_*_* --attempts 1 -c {command}"));
    night.at("03-01 03:00");
    job(3, "true").is(0, "", "");
    night.at("03-02 03:00");
    job(3, "false").is(1, "", "");
    night.at("03-02 08:00");
    job(9, "true").says(0, &["has the schedule"]);
    assert!(night.run("admin", "run --catch-up k -- env").stdout.contains("DLOCK_SCHEDULED=2026-03-02T03:00"));
    night.at("03-02 11:00").run("admin", "overdue").is(0, "", "");
    job(9, "false").is(0, "", "");
}

#[test]
fn a_skipped_line_in_a_shell_with_another_zone_leaves_the_stored_one() {
    let night = Night::new();
    let line = "run --cron k --schedule 0_3_*_*_* --start-within 1h -c true";
    night.at("03-01 03:00").run("web1", line).is(0, "", "");
    let screen = night.at("03-02 07:00").at_terminal(line, 250, &[("TZ", "PST8")]).screen();
    assert!(screen.contains("add '--catch-up'"), "{screen}");
    assert!(night.run("admin", "run --catch-up k -- env").stdout.contains("DLOCK_SCHEDULED=2026-03-02T03:00:00+00"));
}
