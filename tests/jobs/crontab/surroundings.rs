//! What a loop does for the system around it: its log, its list of processes, and the links of a deploy.

use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt as _, symlink};

use nix::sys::signal::Signal::{SIGUSR1, SIGUSR2};

use super::{HOLD, Hosts, Loop, cron, due_job, write, write_as};
use crate::support::wall_clock::WallClock;
use crate::support::{Store, wait_for};

#[test]
fn sigusr2_reloads_and_sigusr1_is_ignored() {
    let store = Store::new();
    write(&store, "# dlock: k\n0 3 1 1 * true\n");
    let running = Loop::start(&store, &[]);
    running.await_log("loaded");
    running.signal(SIGUSR1);
    running.signal(SIGUSR2);
    running.await_count("loaded", 2);
    running.stop();
}

#[test]
fn errors_and_warnings_have_a_priority_only_if_stderr_is_the_journal() {
    for is_journal in [true, false] {
        let store = Store::new();
        write(&store, &format!("MAILTO=ops\n{}", due_job(&store, "k", "echo text >&2; false")));
        let file = File::create(store.path(if is_journal { "loop.log" } else { "other" })).and_then(|it| it.metadata());
        let stream = file.map(|file| format!("{}:{}", file.dev(), file.ino())).expect("a file");
        let running = Loop::of(&store, "loop", cron(&store, &[]).env("JOURNAL_STREAM", &stream));
        running.await_log("has failed");
        let log = running.stop();
        let starts: Vec<&str> = log.lines().filter_map(|line| line.split(':').next()).collect();
        let [warning, error] = if is_journal { ["<4>dlock", "<3>dlock"] } else { ["dlock"; 2] };
        assert_eq!(starts, [warning, "dlock", "dlock", "k", error, "dlock"], "{log}");
        for option in ["--stop-after=soon", "--unknown"] {
            Loop::of(&store, "loop", cron(&store, &[option]).env("JOURNAL_STREAM", &stream))
                .await_log(&format!("{error}: "));
        }
    }
}

#[test]
fn the_process_of_a_job_shows_no_word_of_its_command() {
    let store = Store::new();
    let long = format!("{HOLD} # {}", "x".repeat(99_000));
    let jobs = [("nightly", "", &*long), ("holding", " --note ready --wait-for-background", HOLD)];
    write(&store, &jobs.map(|(name, options, command)| due_job(&store, &format!("{name}{options}"), command)).concat());
    let running = Loop::start(&store, &[]);
    for (key, start, end) in [("nightly", "dlock run nightly --", "*"), ("holding", "dlock run - --", "*")] {
        running.await_output(&format!("{key}: ready"));
        let process = store.status(key)["holders"][0]["pid"].to_string();
        let shown = fs::read_to_string(format!("/proc/{process}/cmdline")).expect("it runs").replace('\0', " ");
        assert!(shown.starts_with(start) && shown.trim_end().ends_with(end), "{shown}");
        assert!(!shown.contains("hold") && !shown.contains("ready"), "{shown}");
    }
}

#[test]
fn a_job_ends_with_its_background_work_unless_it_has_the_option_of_flock() {
    let store = Store::new();
    let command = "while [ -e crontab ] && [ ! -e end ]; do sleep 0.05; done &";
    write(&store, &["waits", "quick -o"].map(|name| due_job(&store, name, command)).concat());
    let running = Loop::start(&store, &[]);
    running.await_log("'quick' has succeeded");
    running.await_log("'waits' stays taken until");
    store.run(&["run", "-n", "waits", "--", "true"]).says(75, &["'waits' is held by"]);
    fs::write(store.path("end"), "").expect("a file");
    running.await_log("'waits' has succeeded");
    running.stop();
}

#[test]
fn a_switched_link_gives_a_warning_about_the_jobs_that_start_in_the_old_release() {
    let store = Store::new();
    let switch = |release: &str| {
        fs::create_dir_all(store.path(&format!("releases/{release}/config"))).expect("a folder");
        let jobs = "# dlock: stale\n0 3 1 1 * ./job\n# dlock: safe\n0 3 1 1 * cd /srv/app/current && ./job\n";
        write_as(&store, &format!("releases/{release}/config/crontab"), jobs);
        symlink(format!("releases/{release}"), store.path("next")).expect("a link");
        fs::rename(store.path("next"), store.path("current")).expect("it is ours");
    };
    switch("1");
    let crontab = store.path("current/config/crontab").display().to_string();
    let loops = [("inside", "current"), ("outside", "releases")].map(|(name, directory)| {
        let running = Loop::of(&store, name, store.dlock(&["cron", &crontab]).current_dir(store.path(directory)));
        running.await_log("loaded");
        running
    });
    switch("2");
    for count in [2, 3] {
        for running in &loops {
            running.signal(SIGUSR2);
            running.await_count("loaded", count);
        }
    }
    let [inside, outside] = loops.map(Loop::stop);
    assert_eq!(inside.matches("/releases/1', in the old release").count(), 1, "{inside}");
    assert!(inside.contains("&&': 'stale'\n") && !outside.contains("release;"), "{inside}{outside}");
}

#[test]
fn two_crontabs_with_one_name_get_a_warning_once_a_day_and_an_edit_gets_none() {
    let store = Store::new();
    let hosts = Hosts::at(&store, "02:50");
    let write_for = |host: &str, minute: u32, directory: &str| {
        let job = format!("# dlock: backup\n{minute} * * * * cd {directory} && true\n");
        write_as(&store, host, &format!("{job}{}", Hosts::TICK));
    };
    let start = |host: &str| {
        let mut command = store.dlock(&["cron", host]);
        hosts.clock.attach(&store, &mut command).env(WallClock::HOST_NAME, host).current_dir(store.dir.path());
        let running = Loop::of(&store, host, &mut command);
        hosts.await_due(&format!("tick@{host}"), "");
        running
    };
    let await_rest = |running: &Loop| wait_for("the end of all children", || running.children().is_empty());
    write_for("shop", 0, "/");
    let shop = start("shop");
    hosts.pass("03:00", &[&shop]);
    shop.await_log("'backup' has succeeded");
    write_for("shop", 0, "/tmp");
    shop.signal(SIGUSR2);
    shop.await_count("loaded", 2);
    hosts.pass("03:10", &[&shop]);
    hosts.pass("03:20", &[&shop]);
    await_rest(&shop);
    assert_eq!(shop.count("another program"), 0);

    // The second loop gets each time, because the first one is stopped then.
    write_for("blog", 0, "/usr");
    let blog = start("blog");
    for (count, hour) in (1..).zip(["04", "05"]) {
        shop.signal(nix::sys::signal::Signal::SIGSTOP);
        hosts.pass(&format!("{hour}:00"), &[&blog]);
        blog.await_count("'backup' has succeeded", count);
        shop.signal(nix::sys::signal::Signal::SIGCONT);
        hosts.pass(&format!("{hour}:05"), &[&shop]);
        await_rest(&shop);
        assert_eq!(shop.count("'backup' has run on blog with another program or directory"), 1);
    }
    assert_eq!(blog.count("another program"), 0);
}
