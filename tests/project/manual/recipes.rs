//! Tries the recipes of the manual in the situations that they are for. `pipelines::recipes` has that of the daemon.

use std::fs;

use super::hosts::Hosts;
use super::{blocks_in, crontab_jobs, page};
use crate::support::{Running, Store, has, wait_for};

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

/// Returns hosts on which `dlock cron` has loaded the crontab of a recipe, on the evening before the first night.
fn hosts_with(heading: &str, job: &str) -> Hosts {
    let hosts = Hosts::new();
    hosts.write_crontab(&blocks_in(&recipe(heading), "crontab")[0]);
    hosts.at("03-01 20:00").start_loop("web1", job).stop();
    hosts
}

#[test]
fn a_monitor_gets_one_ping_and_only_after_a_success() {
    let hosts = hosts_with("Ping", "nightly");
    hosts.install("curl", "echo ping >>pings; exit 7");
    hosts.install("nightly-report", "[ $DLOCK_ATTEMPT = 2 ]");
    hosts.run_loop(NIGHT[0], "web1", "nightly", "'nightly' has failed");
    assert_eq!(hosts.read("pings"), "");
    hosts.run_loop(NIGHT[1], "web2", "nightly", "'nightly' has succeeded");
    assert_eq!(hosts.read("pings"), "ping\n");
}

#[test]
fn job_b_runs_only_after_job_a_has_succeeded() {
    let hosts = hosts_with("Run job B", "nightly");
    hosts.install("nightly-import", "echo A >>steps; [ $DLOCK_ATTEMPT != 1 ]");
    hosts.install("nightly-report", "echo B >>steps; [ $DLOCK_ATTEMPT != 2 ]");
    assert!(hosts.at(NIGHT[0]).run("web1", "dlock cron app.crontab --dry-run").status.success());
    assert_eq!(hosts.read("steps"), "");
    hosts.run_loop(NIGHT[0], "web1", "nightly", "'nightly' has failed");
    assert_eq!(hosts.read("steps"), "A\n");
    hosts.run_loop(NIGHT[1], "web2", "nightly", "'nightly' has failed");
    hosts.run_loop(LATER[0], "web3", "nightly", "'nightly' has succeeded");
    assert_eq!(hosts.read("steps"), "A\nA\nB\nA\nB\n");
}

#[test]
fn a_warning_counts_as_a_success_and_an_error_keeps_its_exit_code() {
    let hosts = hosts_with("Count a warning", "backup");
    for (day, of_borg, of_job, message) in
        [(2, 0, 0, ""), (3, 1, 0, ""), (4, 2, 2, "dlock: 'backup' has failed: exit 2\n")]
    {
        hosts.install("borg", &format!(r#"echo "$@"; exit {of_borg}"#));
        hosts.at(&format!("03-0{day} 01:00"));
        let done = hosts.run("web1", "dlock cron app.crontab --run backup");
        done.is(of_job, "create /srv/backup::{now} /srv/app\n", message);
    }
}

#[test]
fn only_the_first_replica_runs_its_job_at_the_start() {
    let hosts = Hosts::new();
    hosts.write_crontab("# dlock: warm-cache\n@daily echo warm\n");
    let line = blocks_in(&recipe("Run now"), "text").remove(0).replace("exec dlock cron app.crontab", "echo loop");
    assert_eq!(hosts.at(NIGHT[0]).run("web1", &line).stdout, "warm\nloop\n");
    assert_eq!(hosts.run("web2", &line).stdout, "loop\n");
}

#[test]
fn a_job_of_each_half_minute_starts_twice_with_a_sleep_between() {
    let hosts = Hosts::new();
    hosts.write_crontab(&blocks_in(&recipe("Run every 30"), "crontab")[0].replace("/srv/app/", ""));
    hosts.install("poll", "echo poll; touch polled");
    hosts.install("sleep", "until [ -e polled ]; do /bin/sleep 0.05; done; echo slept $1");
    assert_eq!(hosts.at(NIGHT[0]).run("web1", "dlock cron app.crontab --run poll").stdout, "poll\nslept 30\npoll\n");
}

#[test]
fn each_host_runs_its_job_and_only_two_work_at_once() {
    let hosts = hosts_with("Run a job on each host", "reindex@web1");
    hosts.install("rebuild-index", "echo $WALL_CLOCK_HOST >>starts; while [ -e hold ]; do sleep 0.05; done");
    hosts.run("web1", "touch hold").is(0, "", "");
    let loops = ["web1", "web2", "web3"].map(|host| hosts.start_loop(host, &format!("reindex@{host}")));
    hosts.at("03-02 04:00");
    let has_waiter = || hosts.run("web1", "dlock status reindex").stdout.contains("waiting");
    wait_for("two holders and a waiter", || has_waiter() && hosts.read("starts").lines().count() >= 2);
    assert_eq!(hosts.read("starts").lines().count(), 2);
    hosts.run("web1", "rm hold").is(0, "", "");
    for running in loops {
        running.await_log("has succeeded");
        running.stop();
    }
    hosts.run("web1", "sort starts").is(0, "web1\nweb2\nweb3\n", "");
}

#[test]
fn a_renamed_job_runs_once_while_the_hosts_differ_and_leaves_no_overdue_job() {
    let hosts = Hosts::new();
    let [pause, forget] = &blocks_in(&recipe("Rename"), "shell")[..] else { panic!("two steps") };
    let crontab = |name: &str| format!("# dlock: {name}\n0 3 * * * echo $DLOCK_KEY >>starts\n");
    hosts.write_crontab(&crontab("report"));
    hosts.at("03-01 20:00").start_loop("web1", "report").stop();
    assert!(hosts.run("web1", pause).stdout.contains("paused"));
    hosts.write_crontab(&crontab("nightly"));
    hosts.start_loop("web2", "nightly").stop();
    hosts.run_loop(NIGHT[0], "web2", "nightly", "'nightly' has succeeded");

    hosts.write_crontab(&crontab("report"));
    let outdated = hosts.start_loop("web1", "report");
    wait_for("the skipped run", || hosts.run("web1", "dlock history report").stdout.contains("skipped: paused"));
    outdated.stop();
    assert_eq!(hosts.read("starts"), "nightly\n");
    hosts.run("web1", forget).is(0, "", "");
    hosts.at("03-02 22:00").run("web1", "dlock overdue").is(0, "", "");
}

#[test]
fn two_ci_systems_deploy_no_older_commit_even_from_a_shallow_clone() {
    if !has("git") {
        return;
    }
    let hosts = Hosts::new();
    let clones = r#"set -e; git init -q origin
        for system in older newer; do
            git -C origin -c user.name=ci -c user.email=ci@example.org commit -q --allow-empty -m $system
            git clone -q --depth 1 "file://$PWD/origin" $system; ln -s ../bin/deploy $system
        done"#;
    hosts.at(NIGHT[0]).run("web1", clones).is(0, "", "");
    hosts.install("deploy", "git log -1 --format=%s");
    let step = blocks_in(&recipe("Deploy from two"), "shell").remove(0);
    for (system, deployed) in [("older", "older\n"), ("newer", "newer\n"), ("older", "")] {
        let done = hosts.run("web1", &format!("cd {system}\n{step}"));
        assert!(done.status.success() && done.stdout == deployed, "{done:#?}");
    }
}

#[test]
fn a_converted_job_runs_next_in_the_following_night() {
    if !crate::jobs::schedule::has_zones() {
        return;
    }
    let hosts = Hosts::new();
    let page = page("system-cron");
    let (_, section) = page.split_once("\n### Install the line").expect("the section is there");
    let line = &crontab_jobs(section)[0];
    hosts.at("03-01 14:00").run("web1", &blocks_in(section, "sh")[0]).is(0, "", "");
    // The hosts have UTC, where 03:00 of Berlin is 02:00.
    assert_eq!(hosts.cron(&["03-01 14:10", "03-02 01:50"], line), "");
    assert_eq!(hosts.cron(&["03-02 02:00", "03-02 02:10"], line), "imported\n");
}

#[test]
fn the_log_of_a_night_has_the_output_of_all_attempts() {
    let hosts = hosts_with("Keep the output", "nightly");
    hosts.install("nightly-report", "echo out; echo error >&2; [ $DLOCK_ATTEMPT = 2 ]");
    hosts.run_loop(NIGHT[0], "web1", "nightly", "'nightly' has failed");
    hosts.run_loop(NIGHT[1], "web2", "nightly", "'nightly' has succeeded");
    let recipe = recipe("Keep the output");
    let name = recipe.split('`').find(|span| span.starts_with("nightly-20")).expect("the name of a log");
    assert_eq!(hosts.read(name), "out\nerror\n".repeat(2));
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
    hosts.run("web1", step("dlock dismiss")).is(0, "", "");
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

#[test(quick(file, redis))]
fn a_deploy_waits_for_the_jobs_and_resumes_them_only_after_a_success(store: &Store) {
    let recipe =
        blocks_in(&page("control"), "text").into_iter().find(|it| it.contains("deploy-app")).expect("it is there");
    let recipe = recipe.replace("redis://redis.example", &format!("'{}'", store.url()));
    let is_paused = || store.run(&["run", "-n", "app/new", "--", "true"]).stderr.contains("is paused");
    let script = "#!/bin/sh\ndlock run -q -n app/new -- echo not paused; echo deploying; read -r code; exit $code\n";
    super::run(store, &format!("cat >deploy <<'END'\n{script}END\nchmod +x deploy")).is(0, "", "");
    let path = format!("{}:{}", store.path("bin").display(), std::env::var("PATH").unwrap_or_default());
    let deploy = |recipe: &str| {
        Running::start(store.dlock_of("sh", &["-c", recipe]).env("PATH", &path).current_dir(store.dir.path()))
    };
    let job = store.hold("app/job");
    deploy(&recipe.replace("10m", "100ms")).finish().says(75, &["still held: 'app/job'"]);
    assert!(!is_paused());

    let mut first = deploy(&recipe);
    wait_for("the pause", is_paused);
    let mut second = deploy(&recipe);
    store.await_waiting("deploy-app", 1);
    assert!(!first.has_output_within(std::time::Duration::ZERO));
    job.finish().is(0, "", "");
    for (running, code) in [(&mut first, "0"), (&mut second, "3")] {
        assert_eq!(running.read_line().as_deref().map(str::trim_end), Some("deploying"));
        running.write_line(code);
    }
    assert_eq!([first, second].map(|running| running.finish().status.code()), [Some(0), Some(3)]);
    assert!(is_paused());
    // The manual names a pattern for a pause that no deploy ends.
    store.run(&["pause", "**", "--for", "1h"]).is(0, "", "");
    let mut third = deploy(&recipe);
    third.write_line("0");
    assert!(third.finish().status.success() && is_paused());
}
