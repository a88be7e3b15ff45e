//! A pool of keys (`--or`) on a ring whose servers fail one by one.

use super::ring::key_on_each;
use crate::support::redis::{REDIS, ServerList};
use crate::support::{Done, Running, Store, has};

/// Waits for two held keys on two servers, of which the first is silent. `fault` comes after the second has answered.
fn wait_with_a_silent_server(fault: impl FnOnce(&ServerList)) -> Done {
    let nodes = ServerList::start(REDIS, 2, &[]);
    let store = Store::new().at_url(&nodes.url("ring", &[0, 1]));
    let keys = key_on_each(&store, &nodes.0);
    nodes.0[0].freeze();
    let args = ["run", "-v", "-w", "8s", "--store-timeout", "3s", &keys[0], "--or", &keys[1], "--", "true"];
    let mut waiter = Running::start(&mut store.dlock(&args));
    waiter.await_message("waiting");
    fault(&nodes);
    waiter.finish()
}

#[test(all(redis), calm)]
fn a_pool_is_busy_while_one_of_its_servers_answers() {
    if has(REDIS) {
        let done = wait_with_a_silent_server(|_| {});
        assert!(done.status.code() == Some(75) && done.stderr.contains("no key is free"), "{done:#?}");
    }
}

#[test(all(redis), calm)]
fn a_pool_is_not_busy_after_its_last_server_has_fallen_silent() {
    if has(REDIS) {
        let done = wait_with_a_silent_server(|nodes| nodes.0[1].freeze());
        assert!(done.status.code() == Some(69) && done.stderr.contains("gave up after"), "{done:#?}");
    }
}
