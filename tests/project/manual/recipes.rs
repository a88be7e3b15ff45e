//! Tries the recipes of the manual in the situations that they are for. `pipelines::recipes` has that of the daemon.

use std::fs;

use nix::sys::signal::Signal;

use super::hosts::Hosts;
use super::{blocks_in, crontab_jobs, page};
use crate::support::{Running, wait_for};

const NIGHT: [&str; 2] = ["03-02 03:00", "03-02 03:10"];
const LATER: [&str; 2] = ["03-02 03:20", "03-02 03:30"];

/// A line that runs the job of the recipes.
const JOB: &str = "dlock run --cron --schedule '0 3 * * *' nightly -- nightly-report";

/// Returns the recipe whose heading begins with these words.
fn recipe(heading: &str) -> String {
    page("recipes").split("\n## ").find(|text| text.starts_with(heading)).expect("the recipe is there").into()
}

/// Starts a line whose `program` runs until its stdin is closed.
fn start(hosts: &Hosts, program: &str, line: &str) -> Running {
    hosts.install(program, "echo ready; cat");
    let mut run = Running::start(&mut hosts.shell("web1", line));
    run.await_line("ready");
    run
}

#[test]
fn a_monitor_gets_one_ping_and_only_after_a_success() {
    let hosts = Hosts::new();
    let line = &crontab_jobs(&recipe("Ping"))[0];
    hosts.install("curl", "echo ping; exit 7");
    hosts.install("nightly-report", "exit 3");
    assert_eq!(hosts.cron(&NIGHT, line), "");
    hosts.install("nightly-report", "echo ran");
    assert_eq!(hosts.cron(&LATER, line), "ran\nping\n");
}

#[test]
fn one_message_is_sent_for_each_night_without_a_success() {
    let hosts = Hosts::new();
    let [job, alarm] = &crontab_jobs(&recipe("Send one message"))[..] else { panic!("two lines") };
    hosts.install("notify", r#"[ $DLOCK_ATTEMPT = 2 ] && echo "message: $1""#);
    hosts.at("03-01 12:00").run("web1", "dlock pause 'alarm/*' --for 30d").is(0, "", "");
    for (day, good_attempt, messages) in [(2, 3, 0), (3, 4, 1), (4, 4, 1), (5, 1, 0)] {
        hosts.install("nightly-report", &format!("[ $DLOCK_ATTEMPT = {good_attempt} ]"));
        for minute in ["00", "10", "20", "30"] {
            hosts.cron(&[&format!("03-0{day} 03:{minute}")], job);
        }
        let mail = hosts.cron(&[&format!("03-0{day} 08:10"), &format!("03-0{day} 08:20")], alarm);
        assert_eq!([mail.matches("message: ").count(), mail.matches("3 of 3").count()], [messages; 2], "{mail}");
    }
}

#[test]
fn job_b_runs_only_after_job_a_has_succeeded() {
    for limits in ["", "--attempts 9 "] {
        let hosts = Hosts::new();
        let line = &crontab_jobs(&recipe("Run job B"))[0].replace("--schedule", &format!("{limits}--schedule"));
        assert_eq!(hosts.cron(&["03-01 03:00"], line), "imported\nreport written\n");
        hosts.install("nightly-import", "exit 3");
        hosts.at(NIGHT[0]).run("web3", line).is(3, "", "");
        let import = start(hosts.at(NIGHT[1]), "nightly-import", line);
        assert_eq!(hosts.cron(&NIGHT[1..], line), "");
        hosts.install("nightly-report", "exit 4");
        import.finish().is(4, "", "");
        hosts.install("nightly-report", "echo ran");
        assert_eq!(hosts.cron(&LATER, line), "ran\n");
    }
}

#[test]
fn the_loop_of_a_container_keeps_the_schedule_and_passes_a_stop_on() {
    let hosts = Hosts::new();
    let script = blocks_in(&recipe("Run a schedule"), "shell").remove(0).replace("sleep 60", "sleep 0.1");
    let job = "case $DLOCK_SCHEDULED in *-02T*) echo first ;; *) echo second; exec sleep 600 ;; esac";
    hosts.install("nightly-report", job);
    let mut container = Running::start(&mut hosts.at(NIGHT[0]).shell("web1", &script));
    container.await_line("first");
    let history = || hosts.run("web2", "dlock history nightly").stdout;
    wait_for("a skipped run", || history().contains("skipped: done"));
    hosts.at("03-03 03:00");
    assert_eq!(container.read_line().as_deref(), Some("second"));
    container.signal(Signal::SIGTERM);
    wait_for("the end of the container", || container.has_ended());
    assert!(history().contains("signal 15"));
    assert_eq!(container.finish().status.code(), Some(143));
}

#[test]
fn a_host_that_is_taken_out_finishes_its_job_and_starts_no_other() {
    let hosts = Hosts::new();
    let recipe = recipe("Take a host");
    let line = &crontab_jobs(&recipe)[0];
    let job = start(hosts.at(NIGHT[0]), "nightly-report", line);
    let names_host = || hosts.run("web1", &blocks_in(&recipe, "shell")[0]).stdout.contains("web1");
    assert!(names_host());
    job.finish().is(0, "", "");
    assert!(!names_host());
    hosts.at("03-03 03:00").run("web1", &format!("{line} && echo a second job")).is(0, "", "");
    hosts.run("web2", &format!("HOME=/nonexistent; {line}")).is(0, "ready\n", "");
}

#[test]
fn a_converted_job_runs_next_in_the_following_night() {
    let hosts = Hosts::new();
    let recipe = recipe("Convert");
    let line = &crontab_jobs(&recipe)[0];
    hosts.at("03-01 14:00").run("web1", &blocks_in(&recipe, "sh")[0]).is(0, "", "");
    assert_eq!(hosts.cron(&["03-01 14:10", "03-02 02:50"], line), "");
    assert_eq!(hosts.cron(&NIGHT, line), "report written\n");
}

#[test]
fn the_log_of_a_night_has_the_output_of_all_attempts() {
    let hosts = Hosts::new();
    let recipe = recipe("Keep the output");
    hosts.install("nightly-report", "echo out; echo error >&2; [ $DLOCK_ATTEMPT = 2 ]");
    assert_eq!(hosts.cron(&NIGHT, &crontab_jobs(&recipe)[0]), "");
    let name = recipe.split('`').find(|span| span.starts_with("nightly-20")).expect("the name of a log");
    assert_eq!(fs::read_to_string(hosts.night.store.path(name)).expect("the log"), "out\nerror\n".repeat(2));
}

#[test]
fn a_restored_directory_repeats_no_job() {
    let hosts = Hosts::new();
    let recipe = recipe("Back up").replace("/var/lib/dlock", "locks");
    let step = |words| recipe.split(['`', '\n']).find(|span| span.contains(words)).expect("the step");
    assert_eq!(hosts.cron(&["03-01 03:00"], JOB), "report written\n");
    let job = start(hosts.at(NIGHT[0]), "nightly-report", JOB);
    hosts.run("web1", "dlock pause -q nightly --for 7d").is(0, "", "");
    hosts.run("web1", step("tar -c")).is(0, "", "");
    job.finish().is(0, "", "");
    fs::remove_dir_all(hosts.night.store.path("locks")).expect("it is ours");
    // By the clock of these hosts, the files are from the future.
    hosts.run("web1", &format!("{} --touch", step("tar -x"))).is(0, "", "");
    assert!(hosts.run("web1", "dlock history nightly").stdout.contains("2026-03-01 03:00"));
    hosts.run("web1", step("--catch-up")).is(0, "", "");
    hosts.run("web1", "dlock resume -q nightly").is(0, "", "");
    assert_eq!(hosts.cron(&LATER, JOB), "");
    assert_eq!(hosts.cron(&["03-03 03:00"], JOB), "ready\n");
}

#[test]
fn the_step_after_a_restore_records_both_kinds_of_once_per() {
    let recipe = recipe("Back up");
    let step = recipe.split('`').rfind(|span| span.starts_with("dlock run")).expect("the step");
    for period in ["day", "6h"] {
        let hosts = Hosts::new();
        hosts.at(NIGHT[0]).run("web1", &step.replace("day", period)).is(0, "", "");
        let line = format!("dlock run --cron --once-per {period} nightly -- nightly-report");
        assert_eq!(hosts.cron(&LATER, &line), "", "{period}");
        assert_eq!(hosts.cron(&["03-03 03:00"], &line), "report written\n", "{period}");
    }
}

#[cfg(feature = "redis")]
#[test(quick(redis))]
fn a_restored_redis_repeats_no_job() {
    use crate::support::redis::{REDIS, Server};
    use crate::support::{Store, has};
    if !has(REDIS) || !has("redis-cli") {
        return;
    }
    let mut store = Store::on(Server::start(REDIS, &[]));
    let job = ["run", "--cron", &crate::jobs::schedule::yearly(), "k", "--", "echo", "ran"];
    store.run(&job).is(0, "ran\n", "");
    let recipe = recipe("Back up").replace("redis://redis.example", &store.server().url());
    let done = super::run(&store, recipe.lines().find(|line| line.starts_with("redis-cli")).expect("the line"));
    assert!(done.status.success(), "{done:#?}");
    store.server_mut().kill();
    fs::copy(store.path("locks.rdb"), store.server().path("dump.rdb")).expect("the backup");
    store.server_mut().start_again();
    store.run(&job).is(0, "", "");
}

#[test]
fn a_script_that_locks_itself_is_locked_again_when_its_daemon_calls_it() {
    let hosts = Hosts::new();
    hosts.install("job", &blocks_in(&page("scripts"), "shell")[0]);
    hosts.install("report", r#"export -p >inherited; dlock status job >/dev/null && printf '[%s]' "$@""#);
    hosts.run("web1", "job --dry-run 'a b'").is(0, "[--dry-run][a b]", "");
    hosts.run("web1", ". ./inherited; job later").is(0, "[later]", "");
}

#[test]
fn a_script_that_is_converted_from_flock_cannot_be_entered_by_its_own_programs() {
    let hosts = Hosts::new();
    let advice = page("flock");
    let options = advice.split('`').find(|span| span.starts_with("-n -q -E 1")).expect("the options");
    hosts
        .install("job", &blocks_in(&page("scripts"), "shell")[0].replace("dlock run", &format!("dlock run {options}")));
    hosts.install("report", "echo $1; [ $1 = inner ] || setsid -w job inner 2>/dev/null || echo kept out");
    hosts.run("web1", "job outer").is(0, "outer\nkept out\n", "");
}
