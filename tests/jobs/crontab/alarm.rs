//! `DLOCK_ALARM`: the alarm for a job, and for the troubles of a loop.

use std::fs;

use nix::sys::signal::Signal::{SIGHUP, SIGKILL};
use nix::sys::signal::kill;
use nix::unistd::Pid;

use super::alarm_state::RECOVERY;
use super::{HOLD, Hosts, Loop, cron, due_job, write};
use crate::jobs::schedule::yearly;
use crate::project::manual::run as shell;
#[cfg(feature = "redis")]
use crate::support::redis::{REDIS, Server};
use crate::support::wall_clock::WallClock;
use crate::support::{Store, wait_for};

/// An alarm that adds its variables and its input to the file `alarms`, with a form feed after them.
pub(super) const ALARM: &str =
    "DLOCK_ALARM=text=$(cat); printf '%s\\n\\f' \"$DLOCK_REASON $DLOCK_KEY $DLOCK_SCHEDULED|$text\" >>alarms\n";

pub(super) fn alarms(store: &Store) -> Vec<String> {
    let text = fs::read_to_string(store.path("alarms")).unwrap_or_default();
    // The last one may be half written.
    text.split_inclusive('\x0c').filter_map(|alarm| alarm.strip_suffix('\x0c')).map(String::from).collect()
}

/// Waits for this number of alarms, and returns the last one.
#[track_caller]
pub(super) fn await_alarm(store: &Store, count: usize) -> String {
    wait_for(&format!("alarm {count}"), || alarms(store).len() >= count);
    let mut all = alarms(store);
    assert_eq!(all.len(), count, "{all:#?}");
    all.remove(count - 1)
}

#[track_caller]
pub(super) fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in {text}");
    }
}

/// Writes a crontab in which only these `jobs` have an alarm.
pub(super) fn write_with_alarm(hosts: &Hosts, jobs: &str) {
    hosts.write(&format!("{ALARM}{jobs}DLOCK_ALARM=\n"));
}

/// Lets these minutes pass, and waits until the alarms that the loops have found are sent.
#[track_caller]
pub(super) fn pass(hosts: &Hosts, minutes: &[&str], loops: &[&Loop]) {
    for minute in minutes {
        hosts.pass(minute, loops);
        let has_alarm = |running: &&Loop| running.children().iter().any(|(_, name)| name != "lock-job");
        wait_for("the end of all looks and alarms", || !loops.iter().any(has_alarm));
    }
}

#[test(quick(file, redis), ci(every_store))]
fn a_failed_job_gives_one_alarm_with_its_output_under_a_lock_that_no_list_shows(store: &Store) {
    write(store, &(ALARM.to_owned() + &due_job(store, "k", "echo disk is fu''ll >&2; exit 3")));
    let running = Loop::start(store, &[]);
    running.await_log("the alarm for 'k' is sent");
    let folder = fs::canonicalize(store.dir.path()).expect("it is there");
    let again = format!(": cd {} && dlock cron crontab --run k\n", folder.display());
    let parts = [
        "overdue k 20",
        "'k' has no success for 20",
        "no attempt is left.\nAttempt 2 began on ",
        ": exit 3.\n",
        &again,
    ];
    let alarm = await_alarm(store, 1);
    assert_has(&alarm, &parts);
    assert!(alarm.ends_with("\nThe end of its output:\ndisk is full\n"), "{alarm}");
    running.stop();
    for list in [&["status", "--all"][..], &["history"], &["jobs"], &["metrics"], &["status", "--json", "k"]] {
        let shown = store.run(list).stdout;
        assert!(!shown.contains("alarm") && !shown.contains("full"), "{list:?}: {shown}");
    }

    // The store knows of the alarm, and of the job.
    write(
        store,
        &(fs::read_to_string(store.path("crontab")).expect("it is there") + &due_job(store, "other", "false")),
    );
    let running = Loop::start(store, &[]);
    running.await_log("the alarm for 'other' is sent");
    running.stop();
    assert_has(&await_alarm(store, 2), &["overdue other "]);
}

#[test(quick(file))]
fn keys_and_output_reach_the_alarm_as_plain_text(store: &Store) {
    let key = "a'b;$(touch${IFS}bad)";
    store.run(&["run", key, &yearly(), "--", "false"]).is(1, "", "");
    let schedule = yearly().replace("--schedule=", "");
    let command = r#"seq 5000; echo "password='my s3cret'"; echo get https://a.example/b; echo lost; echo ask ops@a.example; printf '~!touch bad\n.\n\033[2J\377\t%s\n' $DATABASE; exit 1"#.replace('%', "\\%");
    let job = format!("# dlock: \"{key}\" --attempts 2 --retry-after 0\n{schedule} {command}\n");
    write(store, &format!("{ALARM}DATABASE=redis://me:s3cret@host\n{job}"));
    let running = Loop::start(store, &["--no-prefix"]);
    let alarm = await_alarm(store, 1);
    let (head, output) = alarm.split_once("The end of its output:\n").expect("it has output");
    assert_has(head, &[&format!("overdue {key} "), "--run \"a'b;\"'$(touch${IFS}bad)'\n"]);
    assert_has(
        output,
        &["\n5000\n(hidden)\nget https://a.example/b\nlost\nask ops@a.example\n ~!touch bad\n .\n", "\u{fffd}\t"],
    );
    assert!(
        (4000..=4097).contains(&output.len()) && !output.contains(['\x1b']) && !output.contains("s3cret"),
        "{output}"
    );
    assert!(!store.path("bad").exists());
    // The output itself is passed on as it is.
    running.await_output("\n~!touch bad\n.\n\x1b[2J");
    assert!(running.read("out").starts_with("1\n2\n"));
}

#[test(quick(file), calm)]
fn the_host_of_the_failure_sends_the_alarm_once_for_each_time_and_at_most_once_an_hour(store: &Store) {
    let hosts = Hosts::at(store, "02:59");
    write_with_alarm(&hosts, "# dlock: k\n0,10,20 3,4 * * * echo oops; test -e mended\n");
    let loops = ["web1", "web2", "web3"].map(|host| hosts.start(host));
    let loops = loops.each_ref();
    let failures =
        |count| wait_for("a failure", || loops.iter().map(|it| it.count("'k' has failed")).sum::<usize>() == count);
    // The first alarm comes a minute late, so that its hour does not end while the run for 04:00 starts.
    pass(&hosts, &["03:01"], &loops);
    assert_has(&await_alarm(store, 1), &["overdue k 2025-03-01T03:00:00+00:00|", "\noops\n"]);
    pass(&hosts, &["03:02", "03:10"], &loops);
    failures(2);
    pass(&hosts, &["03:11", "03:59"], &loops);
    assert_eq!(alarms(store).len(), 1);
    // The job is still overdue after the hour.
    pass(&hosts, &["04:00"], &loops);
    failures(3);
    pass(&hosts, &["04:02"], &loops);
    assert_has(&await_alarm(store, 2), &["overdue k 2025-03-01T04:00:00+00:00|"]);
    pass(&hosts, &["04:10"], &loops);
    failures(4);
    fs::write(store.path("mended"), "").expect("a file");
    pass(&hosts, &["04:20"], &loops);
    wait_for("a success", || loops.iter().any(|it| it.count("'k' has succeeded") == 1));
    pass(&hosts, &["05:05", "05:06"], &loops);
    assert_eq!(alarms(store).len(), 2);
}

#[test(quick(file), calm)]
fn another_host_sends_the_alarm_for_a_host_that_has_died(store: &Store) {
    let hosts = Hosts::at(store, "02:59");
    write_with_alarm(&hosts, &format!("# dlock: k\n0 3 * * * {HOLD}\n"));
    let first = hosts.start("web1");
    pass(&hosts, &["03:00"], &[&first]);
    first.await_output("ready");
    let second = hosts.start("web2");
    let jobs = first.children();
    drop(first);
    for (pid, _) in jobs {
        kill(Pid::from_raw(pid), SIGKILL).expect("it runs");
    }
    wait_for("the end of the lease", || hosts.run(&["overdue", "k"]).stdout.contains("expired"));
    pass(&hosts, &["03:01"], &[&second]);
    let alarm = await_alarm(store, 1);
    assert_has(&alarm, &["no attempt is left.\nAttempt 1 began on web1 at 2025-03-01T03:00:0", "has failed: expired"]);
    assert!(!alarm.contains("output"), "{alarm}");
}

#[test(quick(file), calm)]
fn a_job_that_never_starts_gives_an_alarm_once_no_pause_keeps_it_out(store: &Store) {
    let hosts = Hosts::at(store, "02:59");
    let jobs = ["late --start-within 90s", "slow --attempts 2 --grace 3m", "paused", "needs-db --also db"];
    let jobs = jobs.map(|job| format!("# dlock: {job}\n0 3 * * * true\n")).concat();
    write_with_alarm(&hosts, &jobs);
    let running = hosts.start("web1");
    for key in ["late", "slow"] {
        assert!(hosts.run(&["acquire", key, "--ttl", "5h"]).status.success());
    }
    assert!(hosts.run(&["pause", "paused", "db", "--for", "1h"]).status.success());
    pass(&hosts, &["03:00"], &[&running]);
    wait_for("the refusals", || hosts.run(&["history"]).stdout.matches("skipped").count() >= 4);
    pass(&hosts, &["03:01"], &[&running]);
    assert_eq!(alarms(store), [""; 0]);
    pass(&hosts, &["03:02"], &[&running]);
    assert_has(
        &await_alarm(store, 1),
        &["overdue late ", "too late for a start.\nThe last try was on web1", "skipped: held by"],
    );
    pass(&hosts, &["03:04"], &[&running]);
    assert_has(&await_alarm(store, 2), &["overdue slow ", "its grace is over"]);
    pass(&hosts, &["03:14"], &[&running]);
    for (count, resumed, minute, key) in [(3, "paused", "03:16", "paused"), (4, "db", "03:18", "needs-db")] {
        assert!(hosts.run(&["resume", resumed]).status.success());
        pass(&hosts, &[minute], &[&running]);
        assert_has(&await_alarm(store, count), &[&format!("overdue {key} "), "skipped: paused by"]);
    }
}

#[test(quick(file), calm)]
fn a_running_attempt_gives_an_alarm_only_after_its_grace_and_its_max_run(store: &Store) {
    let hosts = Hosts::at(store, "02:59");
    let jobs = ["minutely", "limited --grace 10m --max-run 3h"];
    write_with_alarm(&hosts, &jobs.map(|job| format!("# dlock: {job} --ttl 5h\n* * * * * {HOLD}\n")).concat());
    let running = hosts.start("web1");
    pass(&hosts, &["03:00"], &[&running]);
    wait_for("both jobs", || running.read("out").matches("ready").count() == 2);
    pass(&hosts, &["03:15", "03:59"], &[&running]);
    assert_eq!(alarms(store), [""; 0]);
    pass(&hosts, &["04:01"], &[&running]);
    assert_has(
        &await_alarm(store, 1),
        &["overdue minutely 2025-03-01T03:00", "still runs", "the crontab: dlock unlock minutely\n"],
    );
    pass(&hosts, &["05:30", "05:31"], &[&running]);
    assert_eq!(alarms(store).len(), 1);
    fs::remove_file(store.path("hold")).expect("it is there");
    running.await_log("'limited' has succeeded");
}

#[test(quick(file), calm)]
fn an_alarm_that_fails_is_tried_ever_more_rarely_in_ascii_and_even_after_a_success(store: &Store) {
    let hosts = Hosts::at(store, "02:59");
    let alarm = ALARM.replacen('=', "=test -e online || exit 7; ", 1);
    hosts.write(&format!("{alarm}# dlock: ö\n0,2 3 * * * echo oops; test -e mended\nDLOCK_ALARM=\n"));
    let running = hosts.start("web1");
    pass(&hosts, &["03:00"], &[&running]);
    running.await_log("the alarm for 'ö' has failed: exit 7; dlock tries again in 20s");
    fs::write(store.path("mended"), "").expect("a file");
    for (minute, delay) in [("03:02", "40s"), ("03:03", "1m 20s"), ("03:05", "2m 40s")] {
        pass(&hosts, &[minute], &[&running]);
        running.await_log(&format!("tries again in {delay}\n"));
    }
    running.await_log("'ö' has succeeded");
    fs::write(store.path("online"), "").expect("a file");
    pass(&hosts, &["03:06"], &[&running]);
    assert_eq!(alarms(store), [""; 0]);
    pass(&hosts, &["03:08"], &[&running]);
    let alarm = await_alarm(store, 1);
    let text = alarm.strip_prefix("overdue ö 2025-03-01T03:00:00+00:00|").expect("the variables are as they were");
    assert_has(text, &["'\\u{f6}' has no success", "The job has succeeded since.\n"]);
    assert!(text.is_ascii() && !text.contains("oops"), "{text}");
}

#[test(ci(file))]
fn an_alarm_that_hangs_is_killed_after_a_minute_and_delays_no_job(store: &Store) {
    let hanging =
        "DLOCK_ALARM=sleep 600 & echo $! >pid; echo waiting; wait\n".to_owned() + &due_job(store, "k", "false");
    write(store, &hanging);
    let running = Loop::start(store, &[]);
    running.await_output("alarm: waiting\n");
    write(store, &(hanging + &due_job(store, "other", "sleep 30")));
    running.await_log("'other' has succeeded");
    running.await_log("it was killed after 1m;");
    let pid = fs::read_to_string(store.path("pid")).expect("it is there");
    wait_for("the end of its child", || {
        fs::read(format!("/proc/{}/cmdline", pid.trim())).unwrap_or_default().is_empty()
    });
}

#[test(quick(file), calm)]
fn a_broken_file_gives_one_alarm_on_each_host_until_it_is_mended(store: &Store) {
    let hosts = Hosts::at(store, "02:59");
    let jobs = "# dlock: a\n0 5 * * * true\n# dlock: b\n0 6 * * * true\n";
    write_with_alarm(&hosts, jobs);
    let loops = ["web1", "web2"].map(|host| hosts.start(host));
    let reload = |words: &str, count| {
        for running in &loops {
            running.signal(SIGHUP);
            running.await_count(words, count);
        }
    };
    hosts.write("?\n");
    reload("the jobs stay", 1);
    assert_has(
        &await_alarm(store, 2),
        &["file dlock@web", "cannot load its crontab: crontab:1: ", "as before: 'a', 'b'\n"],
    );
    hosts.write("??\n");
    reload("the jobs stay", 2);
    pass(&hosts, &["03:01"], &loops.each_ref());
    assert_eq!(alarms(store).len(), 2);
    write_with_alarm(&hosts, jobs);
    reload("loaded", 2);
    hosts.write("?\n");
    reload("the jobs stay", 3);
    await_alarm(store, 4);
}

/// Starts a loop with two jobs at 03:00, one at 03:08 and one at 09:00, and waits until the store has them.
fn start_four_jobs<'a>(hosts: &Hosts<'a>, first_lines: &str, command: &str) -> Loop<'a> {
    let jobs = [("a", "0 3"), ("b", "0 3"), ("c", "8 3"), ("d", "0 9")];
    let jobs = jobs.map(|(name, time)| format!("# dlock: {name}\n{time} * * * {command}\n")).concat();
    write_with_alarm(hosts, &format!("{first_lines}{jobs}"));
    let running = hosts.start("web1");
    await_all_schedules(hosts);
    running
}

fn await_all_schedules(hosts: &Hosts) {
    wait_for("all schedules", || hosts.run(&["jobs", "--json"]).stdout.matches(" * * *\"").count() == 5);
}

#[test(quick(file), calm)]
fn a_store_that_has_lost_its_jobs_gives_one_alarm_and_gets_them_back(store: &Store) {
    let hosts = Hosts::at(store, "02:59");
    let running = start_four_jobs(&hosts, "", "true");
    pass(&hosts, &["03:00"], &[&running]);
    running.await_count("has succeeded", 3);
    fs::rename(store.url().trim_start_matches("file:"), store.path("gone")).expect("it is ours");
    pass(&hosts, &["03:08"], &[&running]);
    assert_has(&await_alarm(store, 1), &["lost dlock@web1 |", "the store has lost: 'a', 'b', 'c', 'd'\n"]);
    await_all_schedules(&hosts);
    pass(&hosts, &["03:20", "03:21"], &[&running]);
    assert_eq!((alarms(store).len(), running.count("'a' has started"), running.count("'c' has started")), (1, 1, 1));
}

#[test(quick(file, redis), ci(every_store))]
fn a_job_that_a_user_has_forgotten_is_not_lost(store: &Store) {
    let jobs = ALARM.to_owned() + &due_job(store, "k", "true");
    write(store, &jobs);
    let running = Loop::start(store, &[]);
    running.await_log("'k' has succeeded");
    assert!(store.run(&["forget", "k", "--yes"]).status.success());
    // New limits need a look.
    write(store, &jobs.replace("--attempts 2", "--attempts 3"));
    running.signal(SIGHUP);
    wait_for("the schedule", || store.status("k")["schedule"].is_object());
    // An alarm for a loss would come before the loop has waited this long.
    write(store, &(jobs + &due_job(store, "other", "sleep 6; false")));
    running.signal(SIGHUP);
    assert_has(&await_alarm(store, 1), &["overdue other "]);
}

#[test(quick(file), calm)]
fn an_outage_gives_an_alarm_after_five_minutes_and_then_one_for_the_times_that_it_has_cost(store: &Store) {
    let hosts = Hosts::at(store, "02:59");
    let name_store = |url: &str| fs::write(store.path("url"), url).expect("a file");
    name_store(store.url());
    let running = start_four_jobs(&hosts, &format!("DLOCK_STORE_FILE=url\n{RECOVERY}"), "false");
    name_store("file:/another/store");
    hosts.set("03:00");
    running.await_log("dlock keeps trying");
    hosts.set("03:04");
    running.signal(SIGHUP);
    running.await_count("loaded", 2);
    assert_eq!(alarms(store), [""; 0]);
    hosts.set("03:06");
    assert_has(&await_alarm(store, 1), &["store dlock@web1 |", "use its store for ", "Jobs that are due: 'a', 'b'\n"]);
    for (count, time) in (3..).zip(["03:08", "09:30"]) {
        hosts.set(time);
        running.signal(SIGHUP);
        running.await_count("loaded", count);
    }
    name_store(store.url());
    pass(&hosts, &["09:31", "09:32"], &[&running]);
    await_alarm(store, 3);
    assert_has(
        &alarms(store).concat(),
        &["over: store dlock@web1 |", " can use its store again|", "|4 jobs are overdue"],
    );
}

#[test(quick(file))]
fn the_line_in_an_alarm_runs_the_job_from_any_directory_with_the_store_of_the_loop(store: &Store) {
    write(store, &(ALARM.to_owned() + &due_job(store, "k", "cat mended")));
    let running = Loop::of(store, "loop", cron(store, &["-S", store.url()]).env_remove("DLOCK_STORE"));
    let alarm = await_alarm(store, 1);
    running.stop();
    let line = alarm.lines().find_map(|line| line.strip_prefix("To run it again, as ")?.split_once(": "));
    fs::write(store.path("mended"), "done\n").expect("a file");
    let script = format!("unset DLOCK_STORE; cd /; {}", line.expect("it has one").1);
    shell(store, &script).is(0, "done\n", "");
}

#[test(quick(file), calm)]
fn a_store_that_is_back_at_a_backup_is_a_loss_and_no_missed_time(store: &Store) {
    let hosts = Hosts::at(store, "02:59");
    let running = start_four_jobs(&hosts, "", "true");
    shell(store, "cp -a locks backup").is(0, "", "");
    pass(&hosts, &["03:00"], &[&running]);
    running.await_count("has succeeded", 3);
    pass(&hosts, &["03:01", "03:08"], &[&running]);
    running.await_log("'c' has succeeded");
    pass(&hosts, &["03:09"], &[&running]);
    shell(store, "mv locks gone && mv backup locks").is(0, "", "");
    pass(&hosts, &["03:13"], &[&running]);
    assert_has(&await_alarm(store, 1), &["lost dlock@web1 |", "has lost: 'a', 'b', 'c'\n"]);
    pass(&hosts, &["09:00"], &[&running]);
    running.await_log("'d' has succeeded");
    let set = |time: &str| WallClock::set(store, format!("2025-03-02T{time}:00Z").parse().expect("a time"));
    assert!(hosts.run(&["acquire", "a", "--ttl", "23h"]).status.success());
    set("03:00");
    running.await_count("'b' has succeeded", 2);
    // A time that is missed after the loss still counts.
    set("03:11");
    assert_has(&await_alarm(store, 2), &["overdue a 2025-03-02T03:00"]);
}

#[test(quick(file))]
fn only_a_few_alarms_run_at_once_and_one_may_end_in_the_background(store: &Store) {
    let alarm = "DLOCK_ALARM=echo >>begun; until [ -e go ]; do sleep 0.1; done; \
                 (until [ -e later ]; do sleep 0.1; done; echo late && echo >>ended) &\n";
    let jobs: Vec<String> = (0..12).map(|number| due_job(store, &format!("k{number}"), "false")).collect();
    write(store, &(alarm.to_owned() + &jobs.concat()));
    let lines = |file: &str| fs::read(store.path(file)).unwrap_or_default().len();
    let running = Loop::start(store, &[]);
    running.await_count("has failed", 12);
    wait_for("the first alarms", || {
        lines("begun") >= 8 && running.children().iter().all(|(_, name)| name == "lock-alarm")
    });
    running.signal(SIGHUP);
    running.await_count("loaded", 2);
    assert_eq!(lines("begun"), 8);
    fs::write(store.path("go"), "").expect("a file");
    running.await_count("is sent", 12);
    fs::write(store.path("later"), "").expect("a file");
    wait_for("the ends", || lines("ended") == 12);
}

#[cfg(feature = "redis")]
#[test(quick(redis))]
fn an_alarm_is_sent_although_the_store_refuses_its_lock_or_is_full() {
    if !crate::support::has(REDIS) {
        return;
    }
    let store = &Store::on(Server::start(REDIS, &[]));
    let server = store.server();
    server.ask(&["ACL", "SETUSER", "app", "on", ">pw", "~*{k*", "~*{dlock:[^a]*", "~dlock:[^{]*", "&*", "+@all"]);
    let url = server.url().replace("//", "//app:pw@");
    let jobs = due_job(store, "k1", "false") + &due_job(store, "k2", &format!("{HOLD}; false"));
    write(store, &format!("DLOCK_STORE={url}\n{ALARM}{jobs}"));
    let running = Loop::start(store, &["--store-timeout", "1s"]);
    running.await_log("the alarm for 'k1' is sent");
    running.await_log("the alarm for 'k1' may come from several hosts");
    running.await_output("ready");
    server.ask(&["CONFIG", "SET", "maxmemory", "1"]);
    fs::remove_file(store.path("hold")).expect("it is there");
    assert_has(&await_alarm(store, 2), &["overdue k2 ", "\nready\n"]);
}

#[cfg(feature = "redis")]
#[test(ci(redis))]
fn an_alarm_says_that_a_restart_of_the_store_may_have_lost_a_success() {
    if !crate::support::has(REDIS) {
        return;
    }
    let store = &mut Store::on(Server::start(REDIS, &[]));
    write(store, &(ALARM.to_owned() + &due_job(store, "k", "false")));
    store.server().ask(&["SAVE"]);
    store.server_mut().kill();
    store.server_mut().start_again();
    let _running = Loop::start(store, &[]);
    assert_has(&await_alarm(store, 1), &["overdue k ", "may have lost a success", "before you run a job again"]);
}
