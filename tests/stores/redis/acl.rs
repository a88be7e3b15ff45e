//! Sentinel setups and clusters that use TLS and only accept users with the ACL rules of the manual.

use std::thread;

use super::access::{RULE, works};
use crate::support::redis::tls::with_tls;
use crate::support::redis::{Cluster, Sentinels, Setup};
use crate::support::{Store, has};

/// The additional permissions of a user for dlock with Sentinel (`WITH_SENTINELS`) and in a cluster (`IN_A_CLUSTER`).
/// The manual contains the same rules.
pub(crate) const WITH_SENTINELS: &str = "+role +wait";
pub(crate) const IN_A_CLUSTER: &str = "+cluster|slots +asking +wait";

const SECRET: &str = "s3cr3t-W0rd";

/// Returns the options of servers with two users: `app` with this rule, and `peer` for connections between the servers.
fn restricted(rule: &str) -> Vec<String> {
    let user = format!("--user default off --user app on >{SECRET} {RULE} {rule}");
    let peer = "--user peer on >hush ~* &* +@all --masteruser peer --masterauth hush";
    format!("{user} {peer}").split(' ').map(str::to_owned).collect()
}

/// Checks that all subcommands work, and that a contended lock is exclusive.
pub(super) fn all_commands_work(store: &Store) {
    works(store);
    let id = store.run(&["acquire", "lease", "--ttl", "1m"]).stdout;
    let id = id.trim();
    store.run(&["renew", "lease", id, "--ttl", "2m"]).is(0, "", "");
    assert!(store.run(&["check", "lease", id]).status.success());
    store.run(&["release", "lease", id]).is(0, "", "");
    for verb in [&["history", "lease"][..], &["metrics"], &["status", "--all", "--json"]] {
        let done = store.run(verb);
        assert!(done.stderr.is_empty() && done.stdout.contains("lease"), "{done:#?}");
    }
    let script = format!("{}; read n <counter; echo $((n + 1)) >counter", store.alone());
    std::fs::write(store.path("counter"), "0\n").expect("a file");
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for _ in 0..5 {
                    store.run(&["run", "k", "--", "sh", "-c", &script]).is(0, "", "");
                }
            });
        }
    });
    assert_rule_eq!(std::fs::read_to_string(store.path("counter")).expect("a file"), "20\n");
}

/// Adds a login and parameters to a URL.
fn login(url: &str, parameters: &str) -> String {
    format!("{}?{parameters}", url.replace("://", &format!("://app:{SECRET}@")))
}

#[test(all(redis), calm)]
fn the_acl_rules_for_groups_are_sufficient_over_tls_and_after_a_failover() {
    if !has("openssl") {
        return;
    }
    for program in with_tls() {
        let server = restricted(WITH_SENTINELS);
        let server: Vec<&str> = server.iter().map(String::as_str).collect();
        let sentinel = [
            "sentinel auth-user mymaster peer",
            "sentinel auth-pass mymaster hush",
            "requirepass s3ntinel",
            "sentinel sentinel-pass s3ntinel",
        ];
        let setup = Setup { server: &server, sentinel: &sentinel, tls: true, ..Setup::default() };
        let mut group = Sentinels::start(program, &setup);
        let ca = group.certificate("ca.pem");
        let ca = format!("ca={}", ca.display());
        let url = group.url();
        let store = Store::new().at(&login(&url, &format!("{ca}&sentinel_password=s3ntinel&wait_replicas=1")));
        all_commands_work(&store);
        let old = group.kill_master();
        group.await_failover(old);
        all_commands_work(&store);
        // A failed login leads to a clear message without any password.
        for (parameters, code, words) in [
            (ca.clone(), 77, "sentinel at "),
            (format!("{ca}&sentinel_password=wr0ng"), 77, "sentinel at "),
            ("sentinel_password=s3ntinel".to_owned(), 77, "its certificate is not from a trusted authority"),
            (format!("{ca}&sentinel_tls=no&sentinel_password=s3ntinel"), 69, "sentinel at "),
        ] {
            let done =
                Store::new().at(&login(&url, &parameters)).run(&["--store-timeout", "1", "run", "k", "--", "true"]);
            done.says(code, &[words]);
            let leaked = ["s3ntinel", "wr0ng", SECRET].iter().any(|secret| done.stderr.contains(secret));
            assert!(!leaked, "{done:#?}");
        }

        let server = restricted(IN_A_CLUSTER);
        let server: Vec<&str> = server.iter().map(String::as_str).collect();
        let setup = Setup { server: &server, tls: true, ..Setup::default() };
        let mut cluster = Cluster::start(program, &setup);
        let ca = format!("ca={}&wait_replicas=1", cluster.certificate("ca.pem").display());
        let store = Store::new().at(&login(&cluster.url(), &ca));
        all_commands_work(&store);
        let slot = cluster.slot_of("dlock:{k}:record");
        let from = cluster.owner_of(slot);
        let old = cluster.other_master(from);
        cluster.move_slot(slot, from, old);
        all_commands_work(&store);
        cluster.nodes[old].kill();
        cluster.await_failover(old);
        cluster.nodes[old].start_again();
        all_commands_work(&store);
    }
}

#[test(all(redis), calm)]
fn each_command_of_the_acl_rules_for_groups_is_needed() {
    if !has(crate::support::redis::REDIS) {
        return;
    }
    let mut group = None;
    for word in WITH_SENTINELS.split(' ') {
        let group = group.get_or_insert_with(|| Sentinels::start(crate::support::redis::REDIS, &Setup::default()));
        let less = WITH_SENTINELS.split(' ').filter(|other| *other != word);
        let rule: Vec<&str> = RULE.split_whitespace().chain(less).collect();
        let user = ["ACL", "SETUSER", "less", "reset", "on", &format!(">{SECRET}")];
        group.master().ask(&[&user[..], &rule].concat());
        let url = group.url().replace("://", &format!("://less:{SECRET}@"));
        let store = Store::new().at(&format!("{url}?wait_replicas=1"));
        store.run(&["run", "k", "--", "true"]).says(77, &[&format!("'{}'", &word[1..])]);
    }
    let cluster = Cluster::start(crate::support::redis::REDIS, &Setup::default());
    let slot = cluster.slot_of("dlock:{k}:record");
    let from = cluster.owner_of(slot);
    let to = cluster.other_master(from);
    for word in IN_A_CLUSTER.split(' ') {
        let less = IN_A_CLUSTER.split(' ').filter(|other| *other != word);
        let rule: Vec<&str> = RULE.split_whitespace().chain(less).collect();
        let user = ["ACL", "SETUSER", "less", "reset", "on", &format!(">{SECRET}")];
        for node in &cluster.nodes {
            node.ask(&[&user[..], &rule].concat());
        }
        let url = cluster.url().replace("://", &format!("://less:{SECRET}@"));
        let store = Store::new().at(&format!("{url}?wait_replicas=1"));
        let refused = |args: &[&str]| {
            store.run(args).says(77, &[&format!("'{}'", &word[1..])]);
        };
        match word {
            "+asking" => {
                cluster.begin_move(slot, from, to);
                refused(&["fence", "k"]);
                cluster.end_move(slot, from, to);
            }
            "+cluster|slots" => refused(&["status"]),
            _ => refused(&["run", "k", "--", "true"]),
        }
    }
}
