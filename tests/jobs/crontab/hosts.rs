//! `DLOCK_HOSTS` and `dlock hosts`: which loops run a crontab.

use nix::sys::signal::Signal::{SIGHUP, SIGKILL, SIGTERM};
use serde_json::{Value, json};

use super::alarm::assert_has;
use super::{HOLD, Loop, check, due_job, write_as};
use crate::jobs::schedule::yearly;
use crate::released::released;
#[cfg(feature = "redis")]
use crate::support::redis::{REDIS, Server, ServerList};
use crate::support::schema::assert_schema;
use crate::support::wall_clock::WallClock;
use crate::support::{Store, wait_for};

/// Returns a crontab of the group `shop` with a job that does not become due.
fn crontab(minimum: usize, command: &str) -> String {
    format!("DLOCK_HOSTS=shop {minimum}\n# dlock: k@%H\n{} {command}\n", yearly().replace("--schedule=", ""))
}

/// Starts a loop with the real time. Its crontab has the name of its host.
fn start<'a>(store: &'a Store, clock: &WallClock, host: &str, text: &str) -> Loop<'a> {
    write_as(store, host, text);
    let mut command = store.dlock(&["cron", host]);
    clock.shift(&mut command, 0).env(WallClock::HOST_NAME, host).current_dir(store.dir.path());
    Loop::of(store, host, &mut command)
}

fn group(store: &Store) -> Value {
    assert_schema("hosts", &store.run(&["hosts", "--json"]).stdout)["groups"][0].clone()
}

/// Waits until the loops of the first group have these values in a field.
#[track_caller]
fn await_loops(store: &Store, field: &str, values: &Value) {
    wait_for(&format!("loops with the {field} {values}"), || {
        group(store)["loops"]
            .as_array()
            .is_some_and(|all| all.iter().map(|it| it[field].clone()).collect::<Value>() == *values)
    });
}

#[test(quick(file, redis), ci(every_store))]
fn the_views_show_each_loop_and_mark_the_one_with_other_jobs(store: &Store) {
    let clock = WallClock::new(store);
    store.run(&["pause", "*", "--for", "1h"]).is(0, "", "");
    let loops = ["web1", "web2", "web3"].map(|host| start(store, &clock, host, &crontab(3, "old")));
    await_loops(store, "differs", &json!([false, false, false]));
    store.run(&["resume", "*"]).is(0, "", "");
    // Comments and other variables do not count.
    for (running, text) in loops.iter().zip([crontab(3, "new"), format!("A=b\n# A note\n{}", crontab(3, "new"))]) {
        write_as(store, &running.name, &text);
        running.signal(SIGHUP);
    }
    await_loops(store, "differs", &json!([false, false, true]));
    write_as(store, "web2", "broken");
    loops[1].signal(SIGHUP);
    await_loops(store, "state", &json!(["running", "broken", "running"]));
    let table = store.run(&["hosts", "shop"]).stdout;
    let marked: Vec<&str> = table.lines().filter(|line| line.ends_with(" differs")).collect();
    assert!(
        table.starts_with("'shop' has 3 of 3 hosts\n") && marked.len() == 1 && marked[0].starts_with("web3"),
        "{table}"
    );
    assert_has(
        &store.run(&["jobs", "--html"]).stdout,
        &["3 of 3 hosts", "other jobs: <bdi>web3", "broken file: <bdi>web2"],
    );
    for list in [&["status", "--all"][..], &["history"], &["jobs"], &["metrics"], &["jobs", "--html"]] {
        assert!(!store.run(list).stdout.contains("dlock:alarm"), "{list:?}");
    }
    store.run(&["wait", "*", "-w", "1m"]).is(0, "", "");

    let [first, others @ ..] = loops;
    first.stop();
    await_loops(store, "host", &json!(["web2", "web3"]));
    let metrics = store.run(&["metrics"]).stdout;
    assert_has(&metrics, &["\ndlock_hosts{group=\"shop\"} 2\n", "\ndlock_hosts_minimum{group=\"shop\"} 3\n"]);
    assert!(!store.run(&["metrics", "--prefix", "k"]).stdout.contains("dlock_hosts"));
    assert_has(&store.run(&["jobs", "--html"]).stdout, &["Hosts are missing", "2 of 3 hosts"]);
    store.run(&["hosts", "shop", "--forget"]).says(75, &["still has hosts"]);
    for running in others {
        assert!(!running.stop().contains("this host"));
    }
    store.run(&["hosts"]).is(0, "'shop' has only 0 of 3 hosts\n", "");
    store.run(&["hosts", "shop", "--forget"]).is(0, "", "");
    store.run(&["hosts", "shop"]).says(1, &["no host has reported for 'shop'"]);
}

#[test(all(every_store), alone)]
fn a_hundred_loops_report_at_once(store: &Store) {
    let clock = WallClock::new(store);
    let hosts: Vec<String> = (100..200).map(|number| format!("app-cron-7d4b9c6f58-{number}")).collect();
    let loops: Vec<Loop> = hosts.iter().map(|host| start(store, &clock, host, &crontab(100, "true"))).collect();
    await_loops(store, "host", &json!(hosts));
    for running in loops {
        assert!(!running.stop().contains("this host"));
    }
    await_loops(store, "host", &json!([]));
}

#[test]
fn a_loop_reports_while_it_ends_and_follows_its_line() {
    let store = &Store::new();
    let job = due_job(store, "k", HOLD);
    let running = start(store, &WallClock::new(store), "web1", &job);
    running.await_output("ready");
    store.run(&["hosts"]).is(0, "", "");
    for (line, groups) in [("old 1", "'old' has 1 of 1 host\n"), ("new 1", "'old' has only 0 of 1 host\n")] {
        write_as(store, "web1", &format!("{job}DLOCK_HOSTS={line}\n"));
        running.signal(SIGHUP);
        wait_for(groups, || store.run(&["hosts"]).stdout.contains(groups));
    }
    running.signal(SIGTERM);
    await_loops(store, "state", &json!(["ending"]));
    std::fs::remove_file(store.path("hold")).expect("the job runs");
    running.ends();
    await_loops(store, "state", &json!([]));
}

#[test]
fn an_invalid_line_gets_a_warning_and_stops_no_job() {
    let store = Store::new();
    let job = "# dlock: k\n0 3 * * * true\n";
    for value in ["shop", "3", "shop 0", "shop three", "web1 web2 web3", "shop 3 # all", "shop-%H 1", "shop -1"] {
        let done = check(&store, &format!("DLOCK_HOSTS={value}\n{job}"), &["--dry-run"]);
        done.says(0, &["crontab:1: dlock ignores this line", "'DLOCK_HOSTS=shop 3'"]);
    }
    check(&store, &format!("DLOCK_HOST=shop 3\n{job}"), &["--dry-run"]).says(0, &["did you mean DLOCK_HOSTS?"]);
    let valid = check(&store, &format!("DLOCK_HOSTS=shop 3\n{job}"), &["--dry-run"]).stdout;
    assert_has(&valid, &["\nhosts: at least 3 in 'shop'", "without DLOCK_ALARM, a missing host gives no alarm\n"]);
    let twice = format!("DLOCK_HOSTS=shop 3\n{job}DLOCK_HOSTS=\n");
    check(&store, &twice, &["--dry-run"]).says(0, &["crontab:1: ", "only line 4 counts"]);
}

#[test(ci(file, redis))]
fn the_last_release_neither_shows_nor_waits_for_an_entry(store: &Store) {
    let Some(old) = released() else { return };
    let running = start(store, &WallClock::new(store), "web1", &crontab(1, "true"));
    await_loops(store, "host", &json!(["web1"]));
    running.signal(SIGKILL);
    for verb in [&["wait", "*", "-w", "1m"][..], &["status", "--all"], &["metrics"], &["jobs"]] {
        let done = crate::support::finish(&mut store.dlock_of(old, verb));
        assert!(done.stderr.is_empty() && !done.stdout.contains("dlock:alarm"), "{done:#?}");
    }
}

#[cfg(feature = "redis")]
#[test(quick(redis))]
fn a_refused_report_is_logged_once_and_the_jobs_go_on() {
    if !crate::support::has(REDIS) {
        return;
    }
    let store = &Store::on(Server::start(REDIS, &[]));
    let server = store.server();
    let job = due_job(store, "k", "true");
    server.ask(&[
        "ACL",
        "SETUSER",
        "app",
        "on",
        ">pw",
        "~dlock:{k*",
        "~dlock:{dlock:[^a]*",
        "~dlock:[^{]*",
        "&*",
        "+@all",
    ]);
    let url = store.url().replace("//", "//app:pw@");
    let running =
        start(store, &WallClock::new(store), "web1", &format!("DLOCK_STORE={url}\nDLOCK_HOSTS=shop 1\n{job}"));
    running.await_log("cannot report this host for DLOCK_HOSTS: ");
    running.await_log("'k' has succeeded");
    write_as(store, "web1", &format!("DLOCK_STORE={url}\nDLOCK_HOSTS=shop 2\n{job}"));
    running.signal(SIGHUP);
    running.await_count("loaded 1 job", 2);
    wait_for("the end of the report", || running.children().is_empty());
    assert_eq!(running.stop().matches("this host").count(), 1);
}

#[cfg(feature = "redis")]
#[test(ci(redis), calm)]
fn the_entries_hold_up_neither_a_restarted_node_of_a_quorum_nor_a_change_of_a_ring() {
    if !crate::support::has(REDIS) {
        return;
    }
    let mut nodes = ServerList::start(REDIS, 3, &[]);
    let quorum = &Store::new().at(&nodes.url("quorum", &[0, 1, 2]));
    let clock = WallClock::new(quorum);
    let _running = start(quorum, &clock, "web1", &crontab(1, "true"));
    await_loops(quorum, "host", &json!(["web1"]));
    nodes.0[0].kill();
    nodes.0[0].start_again();
    nodes.0[1].kill();
    quorum.run(&["run", "other", "--ttl", "1s", "--", "true"]).is(0, "", "");

    // No key stays on its node.
    let nodes = ServerList::start(REDIS, 4, &[]);
    let [old, new] = [[0, 1], [2, 3]].map(|list| Store::new().at(&nodes.url("ring", &list)));
    let _running = start(&old, &clock, "web1", &crontab(1, "true"));
    await_loops(&old, "host", &json!(["web1"]));
    for list in [&[0, 1, 2, 3][..], &[1, 2, 3], &[2, 3]] {
        let done = Store::new().at(&nodes.url("ring", list)).run(&["setup"]);
        assert!(done.status.success(), "{done:#?}");
    }
    let _running = start(&new, &clock, "web2", &crontab(1, "true"));
    await_loops(&new, "host", &json!(["web2"]));
}
