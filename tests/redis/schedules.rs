//! Redis keeps a key with a schedule until it is forgotten, also when nodes change.

use crate::support::redis::{REDIS, Server, ServerList};
use crate::support::{Done, Store, has, wait_for};

fn job(store: &Store, key: &str, command: &str) -> Done {
    store.run(&["run", "-q", key, "--once-per", "year", "--", command])
}

/// Returns whether the record and the events of a key expire.
fn expire(server: &Server, key: &str) -> [bool; 2] {
    ["record", "events"].map(|part| server.try_ask(&["TTL", &format!("dlock:{{{key}}}:{part}")]).ok() != Some(-1))
}

fn overdue(store: &Store) -> usize {
    store.run(&["overdue", "--grace", "0"]).stdout.lines().skip(1).count()
}

#[test]
fn a_key_with_a_schedule_has_no_ttl_and_outlasts_the_index() {
    for program in [REDIS, "redis-server-6.2"].into_iter().filter(|program| has(program)) {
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

#[test]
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

#[test]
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
        ring.run(&["setup", "-q"]).is(0, "", "");
        assert_eq!(overdue(ring), keys.len());
        for key in &keys {
            assert_eq!(nodes.0.iter().filter(|node| expire(node, key) == [false; 2]).count(), 1, "{key}");
        }
    }
    for key in &keys {
        two.run(&["forget", key, "--yes"]).is(0, "", "");
    }
    one.run(&["setup", "-q"]).is(0, "", "");
    assert_eq!(overdue(&one), 0);
}
