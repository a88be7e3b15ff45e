//! The alarm about too few hosts. The store is a Redis with the clock of the hosts, because a directory has its own for leases.

use std::cell::Cell;
use std::time::Duration;

use jiff::Timestamp;
use nix::sys::signal::Signal::{SIGHUP, SIGKILL};
use serde_json::Value;

use super::alarm::{ALARM, alarms, assert_has, await_alarm};
use super::alarm_state::RECOVERY;
use super::{Hosts, Loop, write};
use crate::support::redis::{REDIS, Server};
use crate::support::wall_clock::WallClock;
use crate::support::{Store, has, wait_for};

/// The hosts of the group `shop`, whose job does not become due.
struct Group<'a> {
    hosts: Hosts<'a>,
    now: Cell<Timestamp>,
}

/// Runs a test on a new server that has the clock of [`WallClock::set`].
pub(super) fn on_server(test: fn(&Store, &Server)) {
    if !has(REDIS) {
        return;
    }
    let store = Store::new();
    let server = Server::start(WallClock::new(&store).wrap(&store, REDIS), &[]);
    test(&store.at(&server.url()), &server);
}

impl<'a> Group<'a> {
    fn new(store: &'a Store, lines: &str) -> Self {
        let now = Cell::new("2025-03-01T03:00Z".parse().expect("a time"));
        let group = Self { hosts: Hosts::at(store, "03:00"), now };
        group.write(lines);
        group
    }

    fn write(&self, lines: &str) {
        write(self.hosts.store, &format!("{lines}# dlock: k\n0 3 1 1 * true\n"));
    }

    fn start(&self, host: &str) -> Loop<'a> {
        let running = self.hosts.start_without_store(host);
        self.await_reports(&[&running]);
        running
    }

    fn json(&self) -> Value {
        serde_json::from_str::<Value>(&self.hosts.run(&["hosts", "--json"]).stdout).expect("JSON")["groups"][0].clone()
    }

    /// Waits until these loops have reported since the last step of the clock, and have sent what follows from that.
    #[track_caller]
    fn await_reports(&self, loops: &[&Loop]) {
        let time = |entry: &Value| entry["last_report"].as_str()?.parse::<Timestamp>().ok();
        let is_fresh = |entry: &Value| time(entry) >= Some(self.now.get() - Duration::from_secs(1));
        wait_for("the reports", || {
            let entries = self.json()["loops"].as_array().cloned().unwrap_or_default();
            loops.iter().all(|running| entries.iter().any(|entry| entry["pid"] == running.pid() && is_fresh(entry)))
        });
        await_rest(loops);
    }

    /// Moves the clock on by more than `minutes`, because it has run a little since the last step.
    fn jump(&self, minutes: u64) {
        let shown = WallClock::read(self.hosts.store);
        self.now.set(shown + Duration::from_secs(minutes * 60 + 1));
        WallClock::set(self.hosts.store, self.now.get());
    }

    /// Lets these minutes pass, in steps of one report.
    #[track_caller]
    fn pass(&self, minutes: u64, loops: &[&Loop]) {
        for _ in 0..minutes / 5 {
            self.jump(5);
            self.await_reports(loops);
        }
    }
}

fn await_rest(loops: &[&Loop]) {
    wait_for("the end of all children", || loops.iter().all(|running| running.children().is_empty()));
}

#[test(quick(redis))]
fn a_killed_host_gives_one_alarm_a_reminder_and_one_recovery() {
    on_server(|store, _| {
        let group = Group::new(store, &format!("DLOCK_HOSTS=shop 3\n{ALARM}{RECOVERY}"));
        let [one, two, three] = ["web1", "web2", "web3"].map(|host| group.start(host));
        three.signal(SIGKILL);
        group.pass(10, &[&one, &two]);
        assert_eq!(group.json()["loops"][2]["state"], "late");
        group.pass(20, &[&one, &two]);
        assert_eq!((&group.json()["silent"][0]["host"], alarms(store).len()), (&"web3".into(), 0));
        group.pass(5, &[&one, &two]);
        let parts =
            ["hosts dlock@shop |", ": 2 of 3 hosts.", "web1, web2\nweb3 has been silent since ", "dlock hosts shop\n"];
        assert_has(&await_alarm(store, 1), &parts);

        // A new loop finds the alarm in the store.
        one.stop();
        let one = group.start("web1");
        group.pass(70, &[&one, &two]);
        await_alarm(store, 1);
        group.jump(24 * 60);
        group.pass(25, &[&one, &two]);
        assert_has(&await_alarm(store, 2), &["This is a reminder."]);
        let three = group.start("web3");
        group.pass(15, &[&one, &two, &three]);
        assert_has(&await_alarm(store, 3), &["over: hosts dlock@shop |'shop' has enough hosts again|"]);
    });
}

#[test(quick(redis))]
fn ten_rollouts_give_no_alarm_and_leave_no_entry() {
    on_server(|store, _| {
        let group = Group::new(store, &format!("DLOCK_HOSTS=shop 2\n{ALARM}"));
        let mut loops = ["a0", "b0"].map(|host| group.start(host));
        for rollout in 1..=10 {
            // Each pod ends before its successor starts.
            let [old, other] = loops;
            old.stop();
            group.pass(5, &[&other]);
            let first = group.start(&format!("a{rollout}"));
            other.stop();
            loops = [first, group.start(&format!("b{rollout}"))];
        }
        let shown = group.json();
        let names: Vec<&Value> = shown["loops"].as_array().into_iter().flatten().map(|entry| &entry["host"]).collect();
        assert_eq!(names, ["a10", "b10"]);
        assert!(shown["silent"][0].is_null() && alarms(store).is_empty(), "{shown}");
    });
}

#[test(quick(redis))]
fn time_without_the_store_does_not_count() {
    on_server(|store, server| {
        let group = Group::new(store, &format!("DLOCK_HOSTS=shop 2\n{ALARM}"));
        let running = group.start("web1");
        group.pass(15, &[&running]);
        server.ask(&["ACL", "SETUSER", "default", "-evalsha", "-eval"]);
        group.jump(5);
        running.await_log("cannot report this host");
        await_rest(&[&running]);
        server.ask(&["ACL", "SETUSER", "default", "+@all"]);
        group.pass(5, &[&running]);
        assert_eq!(alarms(store), [""; 0]);
        group.pass(5, &[&running]);
        assert_has(&await_alarm(store, 1), &["1 of 2 hosts"]);
    });
}

#[test(quick(redis))]
fn each_alarm_command_gets_the_alarm_and_a_later_shortage_is_no_reminder() {
    on_server(|store, _| {
        let lines = |minimum: u32| {
            let other = ALARM.replace("$DLOCK_REASON", "other $DLOCK_REASON");
            format!("DLOCK_HOSTS=shop {minimum}\n{other}# dlock: first\n0 3 1 1 * true\n{ALARM}")
        };
        let group = Group::new(store, &lines(3));
        let [one, two] = ["web1", "web2"].map(|host| group.start(host));
        group.pass(20, &[&one, &two]);
        await_alarm(store, 2);
        for (count, (minimum, minutes)) in (2..).zip([(2, 45), (3, 25)]) {
            group.write(&lines(minimum));
            for running in [&one, &two] {
                running.signal(SIGHUP);
                running.await_count("loaded", count);
            }
            await_rest(&[&one, &two]);
            group.pass(minutes, &[&one, &two]);
        }
        await_alarm(store, 4);
        let all = alarms(store);
        assert_eq!(all.iter().filter(|alarm| alarm.starts_with("other hosts")).count(), 2);
        assert!(all.iter().all(|alarm| !alarm.contains("reminder")), "{all:#?}");
    });
}

#[test(quick(redis))]
fn a_further_host_that_stops_gives_a_further_alarm_with_its_name() {
    on_server(|store, _| {
        let group = Group::new(store, &format!("DLOCK_HOSTS=shop 3\n{ALARM}"));
        let [one, two, three] = ["web1", "web2", "web3"].map(|host| group.start(host));
        three.signal(SIGKILL);
        group.pass(40, &[&one, &two]);
        await_alarm(store, 1);
        // A short restart is no news, and neither is an edit of the command.
        two.stop();
        group.pass(10, &[&one]);
        group.write(&format!("DLOCK_HOSTS=shop 3\n{}", ALARM.replace("=text", "=true; text")));
        let two = group.start("web2");
        group.pass(60, &[&one, &two]);
        await_alarm(store, 1);
        two.stop();
        group.pass(25, &[&one]);
        assert_has(&await_alarm(store, 2), &[": 1 of 3 hosts.", "web2 has left the group at ", "web3 has been silent"]);
    });
}

#[test(quick(redis))]
fn a_refused_login_is_logged_and_its_repair_gives_no_alarm() {
    on_server(|store, server| {
        let allow = |switch| server.ask(&["ACL", "SETUSER", "app", switch, ">pw", "~*", "&*", "+@all"]);
        allow("on");
        let url = server.url().replace("//", "//app:pw@");
        let group = Group::new(store, &format!("DLOCK_STORE={url}\nDLOCK_HOSTS=shop 2\n{ALARM}"));
        let [one, two] = ["web1", "web2"].map(|host| group.start(host));
        allow("off");
        // Each step ends a delay, so the last delay is the longest one.
        let refusals = || super::outage::statistic(server, "errorstat_WRONGPASS");
        for _ in 0..7 {
            let before = refusals();
            group.jump(35);
            wait_for("the logins", || refusals() >= before + 2);
            await_rest(&[&one, &two]);
        }
        allow("on");
        one.signal(SIGHUP);
        one.await_count("loaded", 2);
        group.pass(15, &[&one]);
        group.jump(2);
        group.await_reports(&[&two]);
        group.pass(10, &[&one, &two]);
        assert_eq!((alarms(store).len(), two.count("cannot report this host")), (0, 1));
    });
}

/// Kills one of four hosts with a job of its own, and ends another one. Returns the alarms after two hours.
fn alarms_for_a_silent_host(store: &Store, line: &str) -> Vec<String> {
    let group = Group::new(store, &format!("{line}{ALARM}# dlock: backup@%H\n0 3 1 1 * true\n"));
    let start = |host| group.hosts.start_without_store(host);
    let [one, two, dead, ended] = ["web1", "web2", "web3", "web4"].map(start);
    // No view shows the reports of a file without a group.
    let key = format!("dlock:alarm:0{}", crc32fast::hash(if line.is_empty() { b"%H" } else { b"shop" }));
    let await_reports = |count: usize| {
        let is_fresh = |entry: &&Value| {
            let until = entry["until"].as_str().and_then(|until| until.parse::<Timestamp>().ok());
            until >= Some(group.now.get() + Duration::from_secs(15 * 60 - 1))
        };
        wait_for("the reports", || {
            store.status(&key)["holders"].as_array().is_some_and(|all| all.iter().filter(is_fresh).count() == count)
        });
        await_rest(&[&one, &two]);
    };
    await_reports(4);
    dead.signal(SIGKILL);
    ended.stop();
    for _ in 0..24 {
        group.jump(5);
        await_reports(2);
    }
    alarms(store)
}

#[test(quick(redis))]
fn a_silent_host_with_jobs_of_its_own_gives_one_alarm() {
    on_server(|store, _| {
        let alarms = alarms_for_a_silent_host(store, "");
        assert_eq!(alarms.len(), 1, "{alarms:#?}");
        let jobs = "Jobs that no other host runs: 'backup@web3'\n";
        assert_has(
            &alarms[0],
            &["hosts dlock@web3 |dlock cron on web3 has fallen silent", jobs, "dlock forget backup@web3"],
        );
        assert_eq!(store.run(&["hosts"]).stdout, "");
    });
}

#[test(quick(redis))]
fn a_silent_host_gives_that_alarm_only_if_its_group_has_enough_hosts() {
    on_server(|store, _| {
        let alarms = alarms_for_a_silent_host(store, "DLOCK_HOSTS=shop 2\n");
        assert!(matches!(&alarms[..], [only] if only.starts_with("hosts dlock@web3 |")), "{alarms:#?}");
    });
    on_server(|store, _| {
        let alarms = alarms_for_a_silent_host(store, "DLOCK_HOSTS=shop 3\n");
        assert!(matches!(&alarms[..], [only] if only.starts_with("hosts dlock@shop |")), "{alarms:#?}");
    });
}
