//! A loop whose store is down, hangs or refuses it.

use std::collections::BTreeSet;
use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Barrier};

use jiff::Timestamp;
use nix::sys::signal::Signal::SIGHUP;

use super::{HOLD, Hosts, Loop, NOTE, check, cron, due_job, starts, write};
use crate::support::activity::open_files;
use crate::support::address::PORT;
use crate::support::redis::{REDIS, Server, ServerList};
use crate::support::relay::{Connections, Pair, Relay, Verdict, pump};
use crate::support::wall_clock::WallClock;
use crate::support::{Store, has, wait_for};

const OUTAGE: &str = "dlock keeps trying";
const END: &str = "the store works again";

fn thirty_jobs() -> String {
    (0..30)
        .map(|number| format!("# dlock: job{number} --start-within 2h\n0 3 * * * {NOTE}\n"))
        .collect::<Vec<_>>()
        .concat()
}

fn on_own_server(test: fn(&Store)) {
    if has(REDIS) {
        test(&Store::on(Server::start(REDIS, &[])));
    }
}

/// Returns a number that `INFO` shows.
pub(super) fn statistic(server: &Server, name: &str) -> u64 {
    let info: String = server.try_ask(&["INFO", "everything"]).expect("it answers");
    let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.map_or(0, |value| value.trim_start_matches("count=").parse().expect("a number"))
}

#[test(quick(redis), calm)]
fn a_store_that_hangs_at_the_start_and_comes_back_empty_loses_no_run() {
    on_own_server(|store| {
        let hosts = Hosts::at(store, "02:59");
        hosts.write(&thirty_jobs());
        store.server().freeze();
        let running = hosts.start_without_store("web1");
        running.await_log(OUTAGE);
        hosts.set("03:00");
        // The loop itself does not hang.
        running.signal(SIGHUP);
        running.await_count("loaded", 2);
        store.server().thaw();
        hosts.set("03:01");
        running.await_count("has succeeded", 31);
        running.await_log(END);
        assert_eq!((starts(store).len(), running.count(OUTAGE), running.count(END)), (30, 1, 1));
    });
}

#[test(quick(redis), calm)]
fn a_refused_login_is_tried_once_for_all_jobs_and_ever_more_rarely() {
    on_own_server(|store| {
        let server = store.server();
        server.ask(&["ACL", "SETUSER", "app", "on", ">old", "~*", "&*", "+@all"]);
        let file = |password: &str| {
            format!("DLOCK_STORE={}\n{}", server.url().replace("//", &format!("//app:{password}@")), thirty_jobs())
        };
        let hosts = Hosts::at(store, "02:59");
        hosts.write(&file("old"));
        let running = hosts.start("web1");
        server.ask(&["ACL", "SETUSER", "app", "resetpass", ">new"]);
        let refusals = || statistic(server, "errorstat_WRONGPASS");
        // The first probe asks once more, because the server may have refused only a key.
        for (count, time) in (2..).zip(["03:00", "03:01:30", "03:04", "03:08:30"]) {
            hosts.set(time);
            wait_for("a login", || refusals() >= count && running.children().is_empty());
        }
        // The next one is due after eight minutes. A reload with an error changes nothing.
        hosts.set("03:15");
        hosts.write("?\n");
        running.signal(SIGHUP);
        running.await_log("the jobs stay");
        assert_eq!((refusals(), running.count(OUTAGE)), (5, 1));
        hosts.write(&file("new"));
        running.await_log(END);
        wait_for("all jobs", || starts(store).len() == 30);
        assert!(!running.log().contains("old") && !running.log().contains(":new"), "{}", running.log());
    });
}

#[test(quick(redis), calm)]
fn a_login_that_is_refused_only_before_the_time_of_a_job_delays_nothing() {
    on_own_server(|store| {
        let server = store.server();
        server.ask(&["ACL", "SETUSER", "app", "on", ">old", "~*", "&*", "+@all"]);
        let url = server.url().replace("//", "//app:old@");
        // The clock of Redis cannot be set, and that of a host may be five minutes ahead of it.
        let this_minute = Timestamp::now().as_second() / 60;
        let in_minutes = |count: i64| Timestamp::from_second((this_minute + count) * 60).expect("a time");
        let schedule = in_minutes(4).strftime("%M %H * * *");
        write(store, &format!("DLOCK_STORE={url}\n# dlock: k\n{schedule} true\n"));
        let hosts = Hosts::at(store, "00:00");
        WallClock::set(store, in_minutes(-7));
        let running = hosts.start_without_store("web1");
        hosts.await_due("k", "");
        wait_for("the end of the look", || running.children().is_empty());
        server.ask(&["ACL", "SETUSER", "app", "off"]);
        // The first probe asks twice, because the server may have refused only a key.
        for (minutes, count) in [(-2, 2), (3, 3)] {
            WallClock::set(store, in_minutes(minutes));
            wait_for("a poll", || statistic(server, "errorstat_WRONGPASS") >= count && running.children().is_empty());
        }
        server.ask(&["ACL", "SETUSER", "app", "on"]);
        WallClock::set(store, in_minutes(4));
        assert_eq!(running.count(OUTAGE), 0, "{}", running.log());
        running.await_log("has succeeded");
    });
}

#[test(quick(redis), calm)]
fn a_new_text_in_the_file_with_the_url_ends_the_delay_after_a_refused_login() {
    on_own_server(|store| {
        let server = store.server();
        let name_store = |password: &str| {
            fs::write(store.path("url"), server.url().replace("//", &format!("//app:{password}@"))).expect("a file");
        };
        server.ask(&["ACL", "SETUSER", "app", "on", ">old", "~*", "&*", "+@all"]);
        name_store("old");
        let hosts = Hosts::at(store, "02:59");
        hosts.write(&format!("DLOCK_STORE_FILE=url\n{}", thirty_jobs()));
        let running = hosts.start("web1");
        server.ask(&["ACL", "SETUSER", "app", "resetpass", ">new"]);
        for (count, time) in (2..).zip(["03:00", "03:01:30", "03:04"]) {
            hosts.set(time);
            wait_for("a login", || statistic(server, "errorstat_WRONGPASS") >= count && running.children().is_empty());
        }
        // The next one is due after four minutes.
        name_store("new");
        wait_for("all jobs", || starts(store).len() == 30);
    });
}

#[test(quick(redis), calm)]
fn a_store_that_takes_no_writes_is_one_outage() {
    on_own_server(|store| {
        let server = store.server();
        let hosts = Hosts::at(store, "02:59");
        write(store, &format!("{}{}", thirty_jobs(), "# dlock: tick@%H --start-within 2h\n0 3 * * * true\n"));
        let running = hosts.start("web1");
        server.ask(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
        hosts.set("03:00");
        running.await_log(OUTAGE);
        server.ask(&["CONFIG", "SET", "min-replicas-to-write", "0"]);
        let mut minute = 0;
        wait_for("the end of the outage", || {
            minute += 1;
            hosts.set(&format!("03:{:02}", minute.min(59)));
            running.count(END) == 1
        });
        wait_for("all jobs", || starts(store).len() == 30);
        assert_eq!(running.count(OUTAGE), 1, "{}", running.log());
    });
}

#[test(quick(redis))]
fn a_loop_whose_jobs_are_done_polls_them_every_five_minutes_on_one_connection() {
    on_own_server(|store| {
        let hosts = Hosts::at(store, "02:59");
        write(store, &format!("{}{}", thirty_jobs(), "# dlock: tick@%H\n0 3 * * * true\n"));
        let running = hosts.start("web1");
        hosts.set("03:00");
        running.await_count("has succeeded", 31);
        wait_for("all connections to end", || statistic(store.server(), "connected_clients") == 1);
        let before = statistic(store.server(), "total_connections_received");
        for (count, time) in (2..).zip(["03:01", "03:02", "03:03", "03:05", "03:07", "03:08"]) {
            hosts.set(time);
            running.signal(SIGHUP);
            running.await_count("loaded", count);
            wait_for("the end of the poll", || running.children().is_empty());
        }
        // This request has a connection, too.
        assert_eq!(statistic(store.server(), "total_connections_received"), before + 3);
        assert_eq!(
            open_files(running.pid()).iter().filter(|file| file.starts_with("socket:")).count(),
            2,
            "for its signals"
        );
    });
}

#[test(quick(redis))]
fn no_process_has_the_url_in_its_arguments(store: &Store) {
    write(store, &format!("DLOCK_STORE={}\n{}", store.url(), due_job(store, "k", HOLD)));
    let running = Loop::of(store, "loop", cron(store, &[]).env_remove("DLOCK_STORE"));
    running.await_output("ready");
    let process = store.status("k")["holders"][0]["pid"].to_string();
    let arguments = fs::read_to_string(format!("/proc/{process}/cmdline")).expect("it runs").replace('\0', " ");
    assert!(arguments.starts_with("dlock run k --schedule=") && !arguments.contains("redis"), "{arguments}");
}

#[test(quick(redis), calm)]
fn a_key_that_is_refused_or_damaged_is_named_and_stops_no_other_job() {
    on_own_server(|store| {
        let server = store.server();
        server.ask(&["ACL", "SETUSER", "app", "on", ">app", "~dlock:{[^o]*", "~dlock:[^{]*", "&*", "+@all"]);
        for key in ["damaged1", "damaged2"] {
            server.ask(&["SET", &format!("dlock:{{{key}}}:record"), "text"]);
        }
        let hosts = Hosts::at(store, "02:58");
        let job = |name| format!("# dlock: {name}\n0 3 * * * {NOTE}\n");
        let jobs = ["damaged1", "damaged2", "job", "other"].map(job).concat();
        hosts.write(&format!("DLOCK_STORE={}\n{jobs}", server.url().replace("//", "//app:app@")));
        let running = hosts.start_without_store("web1");
        hosts.await_due("job", "2025-03-01T03:00");
        hosts.set("03:00");
        running.await_log("'job' has succeeded");
        hosts.pass("03:01", &[&running]);
        let counts = ["'damaged1'", "'damaged2'", "'other'"].map(|key| running.count(key));
        assert_eq!((counts, running.count(END)), ([1, 1, 1], 0), "{}", running.log());
    });
}

#[test(quick(redis), calm)]
fn a_run_starts_nothing_if_the_store_has_lost_the_record_since_the_look() {
    on_own_server(|store| {
        write(store, &due_job(store, "k --replace", NOTE));
        store.run(&["pause", "k", "--for", "1h"]).is(0, "", "");
        let running = Loop::start(store, &[]);
        store.await_waiting("k", 1);
        store.server().ask(&["FLUSHALL"]);
        // The waiter asks again when its connection ends.
        store.server().ask(&["CLIENT", "KILL", "TYPE", "normal"]);
        wait_for("a start or the error", || running.count("has started") + running.count("has lost the record") > 0);
        assert_eq!(starts(store), [""; 0]);
        running.await_log("has lost the record");
        // The run has not made that time due again for a loop that has seen nothing.
        wait_for("the schedule", || store.status("k")["schedule"].is_object() && running.children().is_empty());
        let jobs =
            check(store, &fs::read_to_string(store.path("crontab")).expect("it is there"), &["--dry-run"]).stdout;
        assert!(jobs.contains("\nk ") && !jobs.contains(" now\n"), "{jobs}");
    });
}

#[test(quick(redis), calm)]
fn a_ring_has_a_delay_only_if_all_its_servers_refuse_the_login() {
    if !has(REDIS) {
        return;
    }
    let nodes = ServerList::start(REDIS, 2, &[]);
    let set_password = |server: &Server, password| {
        server.ask(&["ACL", "SETUSER", "app", "on", "resetpass", password, "~*", "&*", "+@all"]);
    };
    let [first, second] = &nodes.0[..] else { unreachable!("the ring has two servers") };
    set_password(first, ">app");
    set_password(second, ">app");
    let store = &Store::new().at(&nodes.url("ring", &[0, 1]).replace("//", "//app:app@"));
    let hosts = Hosts::at(store, "02:59");
    write(store, &thirty_jobs());
    let running = hosts.start_without_store("web1");
    let records = |server: &Server| server.keys().iter().filter(|key| key.ends_with(":record")).count();
    wait_for("all schedules", || records(first) + records(second) == 30 && running.children().is_empty());
    let refusals = || statistic(second, "errorstat_WRONGPASS");
    let refuse_at = |time| {
        let before = refusals();
        hosts.set(time);
        wait_for("a login", || refusals() > before && running.children().is_empty());
    };

    set_password(second, ">new");
    refuse_at("03:00");
    running.await_count("has succeeded", records(first));
    ["03:01", "03:02", "03:03"].into_iter().for_each(refuse_at);
    assert_eq!((starts(store).len(), running.count(OUTAGE)), (records(first), 1));

    set_password(first, ">new");
    ["03:04", "03:05:30", "03:08", "03:12:30"].into_iter().for_each(refuse_at);
    // The next one is due after eight minutes. A reload with an error changes nothing.
    let before = refusals();
    hosts.set("03:19");
    write(store, "?\n");
    running.signal(SIGHUP);
    running.await_log("the jobs stay");
    assert_eq!(refusals(), before);
    set_password(first, ">app");
    set_password(second, ">app");
    hosts.set("03:21");
    wait_for("all jobs", || starts(store).len() == 30);
}

#[test(quick(redis), calm)]
fn a_key_that_is_refused_later_is_logged_too_and_tried_each_minute() {
    on_own_server(|store| {
        let server = store.server();
        let allow = |keys| {
            server.ask(&["ACL", "SETUSER", "app", "on", ">app", "resetkeys", keys, "~dlock:[^{]*", "&*", "+@all"])
        };
        allow("~dlock:{[^a]*");
        let hosts = Hosts::at(store, "02:58");
        let job = |name| format!("# dlock: {name}\n0 3 * * * {NOTE}\n");
        let jobs = ["always", "later", "k --also locked"].map(job).concat();
        hosts.write(&format!("DLOCK_STORE={}\n{jobs}", server.url().replace("//", "//app:app@")));
        let running = hosts.start("web1");
        hosts.await_due("later", "2025-03-01T03:00");
        hosts.pass("02:59", &[&running]);
        allow("~dlock:{[^al]*");
        for minute in ["03:00", "03:01", "03:02", "03:03", "03:04"] {
            hosts.pass(minute, &[&running]);
            wait_for("the end of the runs", || running.children().is_empty());
        }
        let counts = ["'always'", "'later'", OUTAGE].map(|words| running.count(words));
        assert_eq!((counts, starts(store).len()), ([1, 1, 2], 0), "{}", running.log());
        allow("~dlock:*");
        hosts.set("03:05");
        running.await_log("'later' has succeeded");
        running.await_log("'k' has succeeded");
    });
}

#[test]
fn a_job_starts_again_although_its_last_run_ends_while_the_loop_reads_its_record_once_more() {
    on_own_server(|store| {
        // Once armed, the relay withholds the first request about the job that a new connection repeats.
        let is_armed = Arc::new(AtomicBool::new(false));
        let is_withheld = Arc::new(AtomicBool::new(false));
        let resume = Arc::new(Barrier::new(2));
        let shared = (Arc::clone(&is_armed), Arc::clone(&is_withheld), Arc::clone(&resume));
        let relay =
            Relay::before(&store.server().host, PORT, Connections::default(), move |Pair { client, server }| {
                let (is_armed, is_withheld, resume) = shared.clone();
                let is_new = is_armed.load(Ordering::SeqCst);
                let mut requests = BTreeSet::new();
                pump((&client, &server), move |request| {
                    let is_repeated =
                        request.windows(3).any(|bytes| bytes == b"{k}") && !requests.insert(request.to_vec());
                    if is_new && is_repeated && !is_withheld.swap(true, Ordering::SeqCst) {
                        resume.wait();
                    }
                    Verdict::Forward
                });
                pump((&server, &client), |_| Verdict::Forward);
            });
        let command = format!("trap '' TERM; echo attempt $DLOCK_ATTEMPT; {HOLD}");
        let lines = due_job(store, "k --ttl 10m --kill-after 5m", &command);
        write(store, &lines);
        let running = Loop::start(store, &["-S", &store.url().replace(&store.server().host, relay.host())]);
        running.await_output("ready");

        // The key is free, but the run has not ended. A further attempt makes the loop look at the job.
        store.run(&["unlock", "k", "--yes", "--force"]);
        is_armed.store(true, Ordering::SeqCst);
        write(store, &lines.replace("--attempts 2", "--attempts 3"));
        running.signal(SIGHUP);
        wait_for("the second read", || is_withheld.load(Ordering::SeqCst));
        fs::remove_file(store.path("hold")).expect("the command has made it");
        running.await_log("'k' has failed");
        resume.wait();
        running.await_output("attempt 3");
    });
}
