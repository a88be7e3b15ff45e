//! An alarm follows the state of its job: reminders, one message for many jobs, and `DLOCK_RECOVERY`.

use std::fs;

use nix::sys::signal::Signal::SIGHUP;

use super::alarm::{ALARM, alarms, assert_has, await_alarm, pass, write_with_alarm};
use super::{HOLD, Hosts, Loop, due_job, starts, write, write_as};
use crate::support::schema::assert_schema;
use crate::support::wall_clock::WallClock;
use crate::support::{Store, wait_for};

/// A recovery that goes to the same file as [`ALARM`].
pub(super) const RECOVERY: &str = "DLOCK_RECOVERY=text=$(cat); printf '%s\\n\\f' \"over: $DLOCK_REASON $DLOCK_KEY $DLOCK_SCHEDULED|$DLOCK_SUMMARY|$text\" >>alarms\n";

fn set_day(store: &Store, time: &str) {
    WallClock::set(store, format!("2025-03-{time}:00Z").parse().expect("a time"));
}

fn daily_jobs(count: usize) -> String {
    (0..count).map(|number| format!("# dlock: k{number}\n0 3 * * * true\n")).collect::<Vec<_>>().concat()
}

#[test(quick(file), calm)]
fn a_job_that_hangs_twice_gets_an_alarm_for_each_attempt_and_then_reminders(store: &Store) {
    let hosts = Hosts::at(store, "02:59");
    write_with_alarm(&hosts, &format!("# dlock: k --attempts 2 --retry-after 0 --ttl 720h\n0 3 * * * {HOLD}\n"));
    let running = hosts.start("web1");
    pass(&hosts, &["03:00"], &[&running]);
    running.await_output("ready");
    pass(&hosts, &["04:01"], &[&running]);
    assert_has(&await_alarm(store, 1), &["its attempt still runs.\nAttempt 1 began on web1 at "]);
    assert!(hosts.run(&["unlock", "k", "--yes", "--note", "it hangs"]).status.success());
    running.await_count("'k' has started", 2);
    pass(&hosts, &["05:00"], &[&running]);
    assert_eq!(alarms(store).len(), 1);
    pass(&hosts, &["05:02"], &[&running]);
    let second = await_alarm(store, 2);
    assert_has(
        &second,
        &["and has failed after ", ": unlocked by ", " 'it hangs'.\nAttempt 2 began ", "dlock unlock k\n"],
    );
    assert!(!second.contains("reminder"), "{second}");
    for (count, before, after) in [(3, "02T05:00", "02T05:03"), (4, "09T05:00", "09T05:04")] {
        set_day(store, before);
        running.await_log(&format!("'tick@web1' has started for 2025-03-{before}"));
        assert_eq!(alarms(store).len(), count - 1);
        set_day(store, after);
        assert_has(&await_alarm(store, count), &["overdue k 2025-03-01T03:00", "This is a reminder."]);
    }
    fs::remove_file(store.path("hold")).expect("it is there");
    running.await_log("'k' has succeeded");
}

#[test(quick(file, redis), ci(every_store))]
fn a_recovery_follows_once_even_if_the_job_has_succeeded_while_no_loop_ran(store: &Store) {
    let jobs = format!("{ALARM}{RECOVERY}{}", due_job(store, "k", "test -e mended"));
    write(store, &jobs);
    let running = Loop::start(store, &[]);
    running.await_log("the alarm for 'k' is sent");
    running.stop();
    fs::write(store.path("mended"), "").expect("a file");
    assert!(super::check(store, &jobs, &["--run", "k"]).status.success());
    let loops = ["one", "two", "three"].map(|name| Loop::of(store, name, &mut super::cron(store, &[])));
    let scheduled = alarms(store)[0].split('|').next().expect("it has variables").to_owned();
    assert_has(&await_alarm(store, 2), &[&format!("over: {scheduled}|'k' has succeeded|'k' has succeeded for 20")]);
    wait_for("its mark", || loops.iter().any(|running| running.count("the recovery for 'k' is sent") == 1));
    for running in loops {
        running.stop();
    }

    write(store, &(jobs + &due_job(store, "other", "sleep 2; false")));
    let running = Loop::start(store, &[]);
    running.await_log("the alarm for 'other' is sent");
    assert_has(&await_alarm(store, 3), &["overdue other "]);
}

#[test(quick(file), calm)]
fn a_dismissal_ends_an_alarm_and_alarm_after_lets_a_job_fail_for_a_while(store: &Store) {
    let hosts = Hosts::at(store, "02:59");
    write_with_alarm(&hosts, &format!("{RECOVERY}# dlock: k --alarm-after 20m\n0,10 3 * * * false\n"));
    let running = hosts.start("web1");
    for (count, minute) in (1..).zip(["03:00", "03:10"]) {
        pass(&hosts, &[minute], &[&running]);
        running.await_count("'k' has failed", count);
    }
    pass(&hosts, &["03:19"], &[&running]);
    assert_eq!(alarms(store), [""; 0]);
    pass(&hosts, &["03:20"], &[&running]);
    let since = "\nIt has had no success since it was due at 2025-03-01T03:00:00+00:00.\n";
    assert_has(&await_alarm(store, 1), &["overdue k 2025-03-01T03:10", since, ": dlock dismiss k\n"]);
    assert!(hosts.run(&["dismiss", "k", "--yes", "--note", "no data"]).status.success());
    pass(&hosts, &["03:21"], &[&running]);
    assert_has(
        &await_alarm(store, 2),
        &["over: overdue k 2025-03-01T03:10", "|'k' was dismissed|", " 'no data' at 20"],
    );
}

#[test(quick(file), calm)]
fn the_end_of_a_long_pause_gives_one_message_for_all_hosts_and_no_recovery(store: &Store) {
    let hosts = Hosts::at(store, "02:59");
    let others = "# dlock: often\n0,30 * * * * true\n# dlock: needs-db --also db\n0 3 * * * true\n";
    write_with_alarm(&hosts, &format!("{RECOVERY}{}{others}", daily_jobs(5)));
    let loops = ["web1", "web2", "web3"].map(|host| hosts.start(host));
    let loops = loops.each_ref();
    assert!(hosts.run(&["pause", "k*", "often", "db", "--for", "3d"]).status.success());
    pass(&hosts, &["03:00"], &loops);
    wait_for("the refusal", || hosts.run(&["history", "needs-db"]).stdout.contains("paused by"));
    pass(&hosts, &["03:30", "05:01"], &loops);
    let resumed = hosts.run(&["resume", "k*", "often", "db"]);
    let waiting = "do not start before their next one: 'k0', 'k1', 'k2', 'k3', 'k4', 'needs-db'\n";
    let dismiss = "run: dlock dismiss k0 k1 k2 k3 k4 needs-db\n";
    assert_has(&resumed.stderr, &["may start now for their latest one: 'often'\n", waiting, dismiss]);
    assert!(resumed.status.success() && alarms(store).is_empty());
    pass(&hosts, &["05:02"], &loops);
    let list = "|6 jobs are overdue without any attempt:\n  'k0' since 2025-03-01T03:00:00+00:00\n";
    assert_has(&await_alarm(store, 1), &["overdue dlock@web", list, ": dlock dismiss k0 k1 k2 k3 k4 needs-db"]);
    assert!(hosts.run(&["dismiss", "k*", "needs-db", "--yes"]).status.success());
    pass(&hosts, &["05:03", "05:04", "05:05", "05:06"], &loops);
    assert_eq!(alarms(store).len(), 1);
}

#[test(quick(file), calm)]
fn a_shared_alarm_reaches_each_team_even_if_its_jobs_succeed_before_the_retry(store: &Store) {
    let hosts = Hosts::at(store, "02:59");
    let alarm = ALARM.replacen('=', "=test -e online || exit 7; DLOCK_KEY=$TEAM; ", 1);
    let job = |name| format!("# dlock: {name}\n0 3,6 * * * true\n");
    let [first, second, third, fourth] = ["a", "b", "c", "d"].map(job);
    let jobs = format!("TEAM=ops\n{first}TASK=import\n{second}{third}TEAM=billing\n{fourth}");
    hosts.write(&format!("{alarm}{jobs}DLOCK_ALARM=\n"));
    let running = hosts.start("web1");
    pass(&hosts, &["03:30"], &[&running]);
    running.await_log("the alarm for a group of jobs has failed: exit 7");
    running.await_log("the alarm for 'd' has failed: exit 7");
    pass(&hosts, &["06:00"], &[&running]);
    wait_for("the successes", || hosts.run(&["overdue"]).stdout.is_empty());
    fs::write(store.path("online"), "").expect("a file");
    pass(&hosts, &["06:05"], &[&running]);
    await_alarm(store, 2);
    let line = "  'c' since 2025-03-01T03:00:00+00:00, but it has succeeded by now\n";
    assert_has(
        &alarms(store).concat(),
        &["overdue ops |3 jobs are ", line, "overdue billing 2025", "The job has succeeded since."],
    );
}

#[test(quick(file), calm)]
fn after_a_restore_only_the_times_that_are_missed_since_then_make_a_job_overdue(store: &Store) {
    let hosts = Hosts::at(store, "02:59");
    write_with_alarm(&hosts, "# dlock: k\n0 3,4,5 * * * test -e mended\n");
    let running = hosts.start("web1");
    pass(&hosts, &["03:00"], &[&running]);
    running.await_log("the alarm for 'k' is sent");
    fs::copy(store.key_file("k"), store.path("backup")).expect("a record");
    fs::write(store.path("mended"), "").expect("a file");
    pass(&hosts, &["04:00", "04:01"], &[&running]);
    running.await_log("'k' has succeeded");
    pass(&hosts, &["04:03"], &[&running]);
    fs::rename(store.path("backup"), store.key_file("k")).expect("it is ours");
    pass(&hosts, &["04:08"], &[&running]);
    assert_has(&await_alarm(store, 2), &["lost dlock@web1 |"]);
    hosts.run(&["overdue", "k"]).is(0, "", "");
    assert_has(&hosts.run(&["history", "k"]).stdout, &["dismissed", "the store has lost the results of these times"]);

    assert!(hosts.run(&["pause", "k", "--for", "2h"]).status.success());
    pass(&hosts, &["05:00", "05:20"], &[&running]);
    assert!(hosts.run(&["resume", "k"]).status.success());
    pass(&hosts, &["05:21"], &[&running]);
    assert_has(&await_alarm(store, 3), &["overdue k 2025-03-01T05:00"]);
}

#[test(quick(file), calm)]
fn a_recovery_needs_the_store_and_a_loop_that_ends_names_its_unsent_alarms(store: &Store) {
    let hosts = Hosts::at(store, "02:59");
    let name_store = |url: &str| fs::write(store.path("url"), url).expect("a file");
    name_store(store.url());
    let [alarm, recovery] = [ALARM, RECOVERY].map(|line| line.replacen('=', "=test ! -e offline || exit 7; ", 1));
    hosts.write(&format!(
        "DLOCK_STORE_FILE=url\n{alarm}{recovery}# dlock: k\n0 3,4,5 * * * test -e mended\nDLOCK_ALARM=\n"
    ));
    let running = hosts.start("web1");
    pass(&hosts, &["03:00"], &[&running]);
    running.await_log("the alarm for 'k' is sent");
    for name in ["mended", "offline"] {
        fs::write(store.path(name), "").expect("a file");
    }
    pass(&hosts, &["04:00", "04:01", "04:03"], &[&running]);
    running.await_log("the recovery for 'k' has failed: exit 7");
    name_store("file:/another/store");
    fs::remove_file(store.path("offline")).expect("it is there");
    hosts.set("04:30");
    running.await_log("dlock keeps trying");
    wait_for("the end of the retry", || running.children().is_empty());
    assert_eq!(alarms(store).len(), 1);
    name_store(store.url());
    pass(&hosts, &["04:31", "04:33"], &[&running]);
    assert_has(&await_alarm(store, 2), &["over: overdue k "]);

    fs::rename(store.path("mended"), store.path("offline")).expect("it is ours");
    pass(&hosts, &["05:00", "05:01"], &[&running]);
    running.await_log("the alarm for 'k' has failed: exit 7");
    assert_has(&running.stop(), &["the alarm for 'k' was not sent before the end"]);
}

#[test(quick(file), calm)]
fn a_poll_that_finds_a_loss_of_data_starts_no_dismissed_time(store: &Store) {
    let hosts = Hosts::at(store, "02:59");
    write_with_alarm(&hosts, &format!("# dlock: k --start-within 12h\n0 3 * * * {}\n", super::NOTE));
    let running = hosts.start("web1");
    assert!(hosts.run(&["pause", "k", "--for", "1h"]).status.success());
    pass(&hosts, &["03:00"], &[&running]);
    assert!(hosts.run(&["dismiss", "k", "--yes"]).status.success());
    pass(&hosts, &["03:01"], &[&running]);
    fs::rename(store.url().trim_start_matches("file:"), store.path("gone")).expect("it is ours");
    pass(&hosts, &["03:03"], &[&running]);
    assert_has(&await_alarm(store, 1), &["lost dlock@web1 |"]);
    running.await_log(
        "the data of these jobs is gone or older than before, so check whether they have done their work: 'k'",
    );
    hosts.await_due("k", "2025-03-02T03:00");
    assert_eq!(starts(store), [""; 0]);
}

#[test(quick(file), calm)]
fn a_pause_that_costs_no_time_or_does_not_keep_a_line_out_holds_no_alarm_back(store: &Store) {
    let hosts = Hosts::at(store, "02:59");
    write_with_alarm(&hosts, "# dlock: k --ignore-pause\n0 3 * * * false\n# dlock: later\n0 4 * * * true\n");
    let running = hosts.start("web1");
    assert!(hosts.run(&["pause", "k", "later", "--for", "1h"]).status.success());
    pass(&hosts, &["03:00"], &[&running]);
    assert_has(&await_alarm(store, 1), &["overdue k "]);
    pass(&hosts, &["03:30"], &[&running]);
    hosts.run(&["resume", "k", "later"]).is(0, "", "");
}

#[test(quick(file), calm)]
fn after_a_restart_a_job_that_can_still_succeed_gets_no_alarm(store: &Store) {
    let hosts = Hosts::at(store, "02:59");
    write_with_alarm(&hosts, &format!("# dlock: often\n*/20 * * * * true\n{}", daily_jobs(1)));
    hosts.start("web1").stop();
    hosts.set("04:15");
    let running = hosts.start("web1");
    assert_has(&await_alarm(store, 1), &["overdue k0 ", "too late for a start.\nNo host has started it."]);
    pass(&hosts, &["04:20"], &[&running]);
    running.await_log("'often' has succeeded");
    assert_eq!(alarms(store).len(), 1);
}

#[test(quick(file), calm)]
fn a_poll_replaces_the_schedule_of_a_host_that_has_gone(store: &Store) {
    let hosts = Hosts::at(store, "02:59");
    write_as(store, "crontab", &format!("{ALARM}# dlock: k\n0 9 * * * {}\nDLOCK_ALARM=\n{}", super::NOTE, Hosts::TICK));
    let running = hosts.start("web1");
    pass(&hosts, &["03:00"], &[&running]);
    assert!(
        hosts.run(&["run", "k", "--schedule", "*/5 * * * *", "--start-within", "1m", "--", "true"]).status.success()
    );
    pass(&hosts, &["03:03"], &[&running]);
    hosts.await_due("k", "2025-03-01T03:05");
    pass(&hosts, &["03:08"], &[&running]);
    hosts.await_due("k", "2025-03-01T09:00");
    running.await_log("'k' has the schedule '0 9 * * *' in ");
    assert!(alarms(store).is_empty() && starts(store).is_empty());
}

#[test(quick(file), calm)]
fn a_job_that_is_slower_than_its_schedule_is_overdue_in_no_view(store: &Store) {
    let hosts = Hosts::at(store, "02:59");
    write_with_alarm(&hosts, &format!("# dlock: k --ttl 5h\n*/30 * * * * {HOLD}\n"));
    let running = hosts.start("web1");
    for (count, [start, end, later]) in (1..).zip([["03:00", "03:45", "03:46"], ["04:00", "04:45", "04:46"]]) {
        pass(&hosts, &[start], &[&running]);
        wait_for("the job", || running.read("out").matches("ready").count() == count);
        pass(&hosts, &[end], &[&running]);
        hosts.run(&["overdue", "k"]).is(0, "", "");
        fs::remove_file(store.path("hold")).expect("it is there");
        running.await_count("'k' has succeeded", count);
        pass(&hosts, &[later], &[&running]);
        hosts.run(&["overdue", "k"]).is(0, "", "");
        assert_has(&hosts.run(&["jobs", "k", "--json"]).stdout, &["\"state\": \"ok\""]);
        assert_has(&hosts.run(&["metrics"]).stdout, &["dlock_overdue{key=\"k\"} 0\n"]);
    }
    // The next time is too far for this grace.
    assert_eq!(hosts.run(&["overdue", "k", "--grace", "10m"]).status.code(), Some(1));
    assert_eq!(alarms(store), [""; 0]);
}

#[test(quick(file))]
fn an_edited_store_gives_a_true_alarm_and_its_end_a_recovery(store: &Store) {
    let file = |url: &str| format!("DLOCK_STORE={url}\n{ALARM}{RECOVERY}{}", daily_jobs(2));
    write(store, &file(store.url()));
    let running = Loop::start(store, &[]);
    running.await_log("loaded");
    write(store, &file(&format!("{}-new", store.url())));
    running.signal(SIGHUP);
    let alarm = await_alarm(store, 1);
    assert_has(&alarm, &["file dlock@", "Do not restart dlock on this host alone"]);
    assert!(!alarm.contains("would not start"), "{alarm}");
    write(store, &file(store.url()));
    running.signal(SIGHUP);
    assert_has(&await_alarm(store, 2), &["over: file dlock@", " has loaded its crontab again|"]);
}

#[test(quick(file), calm)]
fn a_replaced_run_gets_its_alarm_although_the_next_one_succeeds_at_once(store: &Store) {
    let hosts = Hosts::at(store, "02:59");
    let job = |number| {
        format!(
            "# dlock: k{number} --replace\n0,1 3 * * * [ -e $DLOCK_KEY ] || {{ touch $DLOCK_KEY; exec sleep 100; }}\n"
        )
    };
    write_with_alarm(&hosts, &(0..5).map(job).collect::<Vec<_>>().concat());
    let running = hosts.start("web1");
    hosts.pass("03:00", &[&running]);
    wait_for("the first runs", || (0..5).all(|number| store.path(&format!("k{number}")).exists()));
    hosts.pass("03:01", &[&running]);
    await_alarm(store, 5);
    assert!(alarms(store).iter().all(|alarm| alarm.contains("replaced by")), "{:#?}", alarms(store));
}

#[test(quick(file), calm)]
fn a_failure_that_no_loop_has_seen_gets_its_alarm_unless_the_job_may_fail_for_a_while(store: &Store) {
    let hosts = Hosts::at(store, "03:00");
    for (minute, command) in [("03:00", "false"), ("03:01", "true")] {
        hosts.set(minute);
        for key in ["k", "patient"] {
            hosts.run(&["run", key, "--schedule", "0,1 3 * * *", "--attempts", "1", "--", command]);
        }
    }
    write_with_alarm(&hosts, "# dlock: k\n0,1 3 * * * true\n# dlock: patient --alarm-after 5m\n0,1 3 * * * true\n");
    let running = hosts.start("web1");
    assert_has(&await_alarm(store, 1), &["overdue k 2025-03-01T03:00", ": exit 1.\nThe job has succeeded since."]);
    pass(&hosts, &["03:10", "04:10", "04:15"], &[&running]);
    assert_eq!(alarms(store).len(), 1);
}

#[test(quick(file), calm)]
fn an_ending_loop_tells_of_the_jobs_that_it_does_not_start_and_of_its_last_failure(store: &Store) {
    let hosts = Hosts::at(store, "02:59");
    write_with_alarm(
        &hosts,
        &format!("# dlock: long --grace 5h\n0 3 * * * {HOLD}; exit 3\n# dlock: often\n5/5 * * * * true\n"),
    );
    let running = hosts.start("web1");
    hosts.pass("03:00", &[&running]);
    running.await_output("ready");
    running.signal(nix::sys::signal::Signal::SIGTERM);
    running.await_log("waiting for 'long'");
    hosts.set("03:20");
    assert_has(&await_alarm(store, 1), &["overdue often 2025-03-01T03:05"]);
    fs::remove_file(store.path("hold")).expect("the job runs");
    running.ends();
    assert_has(&await_alarm(store, 2), &["overdue long ", ": exit 3.", "ready"]);
}

#[test(quick(file), calm)]
fn a_frozen_run_delays_no_alarm_is_given_up_and_starts_no_command(store: &Store) {
    let hosts = Hosts::at(store, "02:59");
    write_with_alarm(&hosts, &format!("# dlock: k --replace --grace 1m\n0 3 * * * {}\n", super::NOTE));
    let running = hosts.start("web1");
    let mut holder = store.dlock(&["run", "k", "--", "sh", "-c", HOLD]);
    let holder = Loop::of(store, "holder", hosts.clock.attach(store, &mut holder).current_dir(store.dir.path()));
    holder.await_output("ready");
    hosts.pass("03:00", &[&running]);
    store.await_waiting("k", 1);
    let run = store.status("k")["queue"][0]["pid"].as_i64().and_then(|pid| pid.try_into().ok()).expect("it waits");
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(run), nix::sys::signal::Signal::SIGSTOP).expect("it runs");
    hosts.set("03:01:31");
    assert_has(&await_alarm(store, 1), &["overdue k ", "its grace is over"]);
    assert_eq!(running.count("gives that run up"), 0);
    fs::remove_file(store.path("hold")).expect("the holder runs");
    hosts.set("03:03");
    running.await_log("'k' has not started within 1m 49s; dlock gives that run up");
    running.await_log("'k' has succeeded");
    wait_for("the end of the first run", || !crate::support::is_alive(run));
    assert_eq!(starts(store), ["k 03:00 1"]);
}

#[test(quick(file), calm)]
fn two_crontabs_with_one_name_get_one_alarm_after_a_day(store: &Store) {
    let hosts = Hosts::at(store, "02:59");
    let [shop, blog] = ["shop", "blog"].map(|host| {
        write_as(
            store,
            host,
            &format!("{ALARM}# dlock: backup\n0 3 * * * cd . && {host} || true\nDLOCK_ALARM=\n{}", Hosts::TICK),
        );
        let mut command = store.dlock(&["cron", host]);
        hosts.clock.attach(store, &mut command).env(WallClock::HOST_NAME, host).current_dir(store.dir.path());
        let running = Loop::of(store, host, &mut command);
        hosts.await_due(&format!("tick@{host}"), "");
        running
    });
    let pass_day = |day: usize, loops: &[&Loop]| {
        for time in ["03:00", "03:06", "06:00"] {
            set_day(store, &format!("0{day}T{time}"));
            for running in loops {
                running.await_log(&format!("'tick@{}' has started for 2025-03-0{day}T{time}", running.name));
                wait_for("the end of all children", || running.children().is_empty());
            }
        }
        let state = assert_schema("jobs", &hosts.run(&["jobs", "backup", "--json"]).stdout)["jobs"][0]["state"].clone();
        (state, alarms(store).len())
    };
    assert_eq!(pass_day(1, &[&shop, &blog]), ("ok".into(), 0));
    for day in [2, 3] {
        assert_eq!(pass_day(day, &[&shop, &blog]), ("conflict".into(), 1));
    }
    assert_has(&alarms(store)[0], &["conflict backup |two crontabs have a job 'backup'", "Since 2025-03-01T03:00"]);
    hosts.run(&["overdue", "backup"]).is(0, "", "");
    blog.stop();
    assert_eq!(pass_day(4, &[&shop]), ("ok".into(), 1));
}
