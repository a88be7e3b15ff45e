//! Tests of the helpers for shared groups of Redis servers.

use crate::support::redis::{REDIS, Server, shared_cluster, shared_sentinels};
use crate::support::{Store, has};

#[test(all(redis))]
fn a_store_on_a_shared_group_sees_only_its_own_keys() {
    if !has(REDIS) {
        return;
    }
    let see = |make: fn() -> Store, server: fn(&str) -> &'static Server| {
        let (one, other) = (make(), make());
        let name = |part: &str| format!("{}:{{k}}:{part}", one.prefix());
        // With any other part, `dlock doctor` would find a foreign key in the tests that share these servers.
        for part in ["record", "queue"] {
            server(&name(part)).ask(&["SET", &name(part), "1"]);
        }
        assert!(one.keeps("k") && !one.is_untouched() && one.leftovers() == [name("queue")]);
        assert!(!other.keeps("k") && other.is_untouched() && other.leftovers() == [""; 0]);
    };
    see(Store::on_sentinels, |_| shared_sentinels().master());
    see(Store::on_cluster, |name| &shared_cluster().nodes[shared_cluster().master_of(name)]);
}
