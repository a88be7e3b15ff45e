//! Redis keeps a key with a schedule until it is forgotten, also when nodes change.

use std::time::Duration;

use crate::cli::history::month::totals;
use crate::jobs::schedule::yearly;
use crate::support::programs::installed;
use crate::support::proxy::{Fault, Proxy};
use crate::support::redis::{REDIS, Server, ServerList};
use crate::support::{Done, Store, has, wait_for};

/// Runs dlock with the words of a line. `YEARLY` stands for a schedule whose times are months away.
fn run_line(store: &Store, line: &str) -> Done {
    let yearly = yearly();
    let words: Vec<&str> = line.split(' ').map(|word| if word == "YEARLY" { &yearly } else { word }).collect();
    store.run(&words)
}

fn job(store: &Store, key: &str, command: &str) -> Done {
    run_line(store, &format!("run -q {key} YEARLY -- {command}"))
}

/// Returns whether the record and the events of a key expire.
fn expire(server: &Server, key: &str) -> [bool; 2] {
    ["record", "events"].map(|part| server.try_ask(&["TTL", &format!("dlock:{{{key}}}:{part}")]).ok() != Some(-1))
}

fn overdue(store: &Store) -> usize {
    store.run(&["overdue", "--grace", "0"]).stdout.lines().skip(1).count()
}

#[test(all(redis))]
fn a_key_with_a_schedule_has_no_ttl_and_outlasts_the_index() {
    for program in installed([REDIS, "redis-server-6.2"]) {
        let store = Store::on(Server::start(program, &[]));
        let server = store.server();
        store.run(&["run", "k", "--", "true"]).is(0, "", "");
        job(&store, "k", "false").is(1, "", "");
        store.run(&["run", "k", "--", "true"]).is(0, "", "");
        server.ask(&["DEL", "dlock:index"]);
        assert_eq!((expire(server, "k"), overdue(&store)), ([false; 2], 1));
        job(&store, "k", "true").is(0, "", "");
        // An older version does this at the end of its run.
        server.ask(&["EXPIRE", "dlock:{k}:record", "1000"]);
        job(&store, "k", "true").is(75, "", "");
        assert_eq!(expire(server, "k"), [false; 2]);
        store.run(&["forget", "k", "--yes"]).is(0, "", "");
        assert_eq!(expire(server, "k"), [true; 2]);
    }
}

#[test(all(redis))]
fn a_node_of_a_quorum_that_missed_a_forget_does_not_bring_the_past_back() {
    if !has(REDIS) {
        return;
    }
    let nodes = ServerList::start(REDIS, 3, &[]);
    let store = Store::new().at(&nodes.url("quorum", &[0, 1, 2]));
    job(&store, "done", "true").is(0, "", "");
    job(&store, "retired", "false").is(1, "", "");
    nodes.0[0].ask(&["ACL", "SETUSER", "default", "-evalsha", "-eval"]);
    for key in ["done", "retired"] {
        store.run(&["forget", key, "--yes"]).is(0, "", "");
    }
    nodes.0[0].ask(&["ACL", "SETUSER", "default", "+@all"]);
    nodes.0[1].ask(&["ACL", "SETUSER", "default", "-evalsha", "-eval"]);
    assert_eq!(overdue(&store), 0);
    wait_for("the node to catch up", || {
        overdue(&store) == 0 && nodes.0[0].try_ask(&["HEXISTS", "dlock:{retired}:record", "schedule"]).ok() == Some(0)
    });
    store.run(&["history", "done"]).is(0, "", "");
    job(&store, "done", "false").is(1, "", "");
    wait_for("the new schedule", || overdue(&store) == 1);
}

#[test(all(redis))]
fn schedules_move_with_their_keys_in_a_ring() {
    if !has(REDIS) {
        return;
    }
    let nodes = ServerList::start(REDIS, 2, &[]);
    let [one, two] = [&[0][..], &[0, 1]].map(|list| Store::new().at(&nodes.url("ring", list)));
    let keys: Vec<String> = (0..24).map(|number| format!("k{number}")).collect();
    for key in &keys {
        job(&one, key, "false").is(1, "", "");
    }
    for ring in [&two, &one, &two] {
        ring.run(&["setup", "-q"]).store_id();
        assert_eq!(overdue(ring), keys.len());
        for key in &keys {
            assert_eq!(nodes.0.iter().filter(|node| expire(node, key) == [false; 2]).count(), 1, "{key}");
        }
    }
    for key in &keys {
        two.run(&["forget", key, "--yes"]).is(0, "", "");
    }
    one.run(&["setup", "-q"]).store_id();
    assert_eq!(overdue(&one), 0);
}

#[test(all(redis), calm)]
fn a_quorum_keeps_successes_attempts_and_builds_while_its_nodes_are_replaced() {
    if !has(REDIS) {
        return;
    }
    let nodes = ServerList::start(REDIS, 3, &[]);
    let store = Store::new().at(&nodes.url("quorum", &[0, 1, 2]));
    let run = |line: &str| run_line(&store, &format!("run -q --ttl 3s {line}"));
    run("old --sequence 9 -- true").is(0, "", "");
    store.run(&["forget", "old", "--yes"]).is(0, "", "");
    run("old --sequence 5 -- true").is(0, "", "");
    let lines = ["done YEARLY", "recent --once-per 1d", "used YEARLY --attempts 1", "build --sequence 7"];
    for line in lines {
        let code = line.starts_with("used");
        run(&format!("{line} -- {}", !code)).is(code.into(), "", "");
    }
    let parts = [("done", "scheduled_success"), ("recent", "success"), ("used", "starts"), ("build", "sequence")];
    for node in &nodes.0 {
        node.ask(&["FLUSHALL"]);
        wait_for("the past on the empty node", || {
            store.run(&["status", "--all"]);
            parts
                .iter()
                .chain(&[("old", "sequence"), ("used", "tally")])
                .all(|(key, field)| has_field(node, key, field))
        });
    }
    for line in lines {
        run(&format!("{} -- true", line.replace('7', "6"))).is(75, "", "");
    }
    assert_eq!(store.status("old")["sequence"], 5);
    assert_eq!(totals(&store.run(&["history", "used", "--daily", "--json"])), [0, 1, 0, 0]);
    let alarm = store.run(&["overdue"]).stdout;
    assert!(alarm.lines().count() == 2 && alarm.contains("exit 1  1 of 1"), "{alarm}");
}

#[test(all(redis), calm)]
fn a_quorum_keeps_the_number_of_a_step_during_which_its_nodes_are_replaced() {
    if !has(REDIS) {
        return;
    }
    let nodes = ServerList::start(REDIS, 3, &[]);
    let store = Store::new().at(&nodes.url("quorum", &[0, 1, 2]));
    assert!(store.run(&["acquire", "k", "--ttl", "6s", "--owner", "pr", "--sequence", "5"]).status.success());
    let step = store.holding("k", &["--ttl", "6s", "--owner", "pr", "--sequence", "9"], "echo ready; cat");
    for node in &nodes.0 {
        node.ask(&["DEL", "dlock:{k}:record"]);
        let alone = Store::new().at_url(&node.url());
        wait_for("the lease and the step on the node", || alone.status("k")["holders"][0]["depth"] == 2);
    }
    step.finish().is(0, "", "");
    store.run(&["release", "k", "--owner", "pr"]).is(0, "", "");
    store.run(&["run", "k", "--sequence", "6", "--", "true"]).says(75, &["superseded by build 9"]);
}

fn has_field(node: &Server, key: &str, field: &str) -> bool {
    node.try_ask(&["HEXISTS", &format!("dlock:{{{key}}}:record"), field]).ok() == Some(1)
}

#[test(all(redis), calm)]
fn one_listing_or_run_restores_a_replaced_node_that_answers_last() {
    if !has(REDIS) {
        return;
    }
    let nodes = ServerList::start(REDIS, 3, &[]);
    let far = Proxy::to(&nodes.0[2]);
    let store = Store::new().at(&nodes.url("quorum", &[0, 1, 2]).replace(&nodes.0[2].host, far.host()));
    job(&store, "k", "true").is(0, "", "");
    store.run(&["run", "build", "--sequence", "9", "--", "true"]).is(0, "", "");
    for (line, key, field) in [
        ("status --all", "k", "scheduled_success"),
        ("run k YEARLY -- true", "k", "scheduled_success"),
        ("run build --sequence 5 -- true", "build", "sequence"),
    ] {
        // A busy machine may make the node later than the run waits for.
        wait_for(&format!("'{line}' to restore the node"), || {
            nodes.0[2].ask(&["FLUSHALL"]);
            for _ in 0..20 {
                far.inject("look", Fault::Late(Duration::from_millis(100)));
            }
            run_line(&store, line);
            has_field(&nodes.0[2], key, field)
        });
    }
}

#[test(all(redis), calm)]
fn a_restored_key_can_be_listed_and_forgotten_and_a_plain_run_keeps_its_build_number() {
    if !has(REDIS) {
        return;
    }
    let nodes = ServerList::start(REDIS, 3, &[]);
    let store = Store::new().at(&nodes.url("quorum", &[0, 1, 2]));
    let run = |line: &str| run_line(&store, &format!("run -q --ttl 3s {line}"));
    run("recent --once-per 1d -- true").is(0, "", "");
    run("build --sequence 7 -- true").is(0, "", "");
    run("done YEARLY -- true").is(0, "", "");
    for node in &nodes.0 {
        node.ask(&["FLUSHALL"]);
        run("build -- true").is(0, "", "");
        wait_for("the past on the empty node", || {
            store.run(&["status", "--all"]);
            [("recent", "success"), ("build", "sequence"), ("done", "scheduled_success")]
                .iter()
                .all(|(key, field)| has_field(node, key, field))
        });
    }
    run("recent --once-per 1d -- true").is(75, "", "");
    run("build --sequence 6 -- true").is(75, "", "");
    nodes.0[2].ask(&["ACL", "SETUSER", "default", "-evalsha", "-eval"]);
    store.run(&["forget", "done", "--yes"]).is(0, "", "");
    nodes.0[2].ask(&["ACL", "SETUSER", "default", "+@all"]);
    store.run(&["status", "--all"]);
    run("done YEARLY -- false").is(1, "", "");
}

#[test(all(redis))]
fn a_newer_record_hides_no_other_key_on_a_server_without_the_script() {
    if !has(REDIS) {
        return;
    }
    let store = Store::on(Server::start(REDIS, &[]));
    for key in ["a", "b"] {
        job(&store, key, "false").is(1, "", "");
    }
    store.server().ask(&["HSET", "dlock:{a}:record", "layout", "99"]);
    store.server().ask(&["SCRIPT", "FLUSH"]);
    assert_eq!(overdue(&store), 1);
}
