//! The findings of `dlock doctor` for Sentinel setups and clusters. Each test sets up servers that have the problem.
//!
//! If that is impossible, a proxy changes the replies of a healthy server.

use std::time::Duration;

use serde_json::Value;

use super::access::{EXAMINE, RULE};
use super::doctor::{SOUND, doctor, has_finding, is_sound, on_each, received_only_reads, shift_time};
use crate::stores::common::doctor::{finds, read};
use crate::support::proxy::{Fault, Proxy};
use crate::support::redis::{Cluster, PORT, Sentinels, Server, Setup, on_each as on_groups};
use crate::support::wait_for;

/// The name of the master in the sentinels' configuration.
const NAME: &str = "mymaster";

const SECRET: &str = "s3cr3t-W0rd";

/// A timeout in milliseconds that is short enough.
const SHORT_TIMEOUT: &str = "8000";

/// A timeout in milliseconds that is too long for the default ttl.
const LONG_TIMEOUT: &str = "180000";

/// Options that make a master wait for a replica, and options that make a cluster serve the slots that it has.
const WAIT_FOR_REPLICA: [&str; 2] = ["--min-replicas-to-write", "1"];
const PARTIAL_COVERAGE: [&str; 2] = ["--cluster-require-full-coverage", "no"];

fn ask_all<'a>(servers: impl IntoIterator<Item = &'a Server>, words: &[&str]) {
    for server in servers {
        server.ask(words);
    }
}

/// Checks that the report contains such a finding, and returns the report.
#[track_caller]
fn finds_among(url: &str, severity: &str, words: &str) -> Value {
    let report = read(&doctor(url));
    assert!(has_finding(&report, severity, words), "{words:?} is missing: {report:#}");
    report
}

/// Checks a finding that affects all servers, and then one that affects only the first server and names it.
///
/// `set` causes the problem on a server, or removes it.
#[track_caller]
fn finds_of_all_and_of_one(url: &str, severity: &str, words: &str, all: &[&Server], set: impl Fn(&Server, bool)) {
    for server in all {
        set(server, true);
    }
    let report = finds(&doctor(url), severity, &[words]);
    assert!(report["findings"][0]["what"].as_str().is_some_and(|what| what.starts_with(words)), "{report:#}");
    for server in &all[1..] {
        set(server, false);
    }
    finds(&doctor(url), severity, &[&format!(" at {}:{PORT}: {words}", all[0].host)]);
    set(all[0], false);
    is_sound(url);
}

/// Checks that a finding of the report gives this advice.
#[track_caller]
fn has_remedy(report: &Value, words: &str) {
    let such = |finding: &Value| finding["do"].as_str().is_some_and(|remedy| remedy.contains(words));
    assert!(report["findings"].as_array().is_some_and(|all| all.iter().any(such)), "{words:?} is missing: {report:#}");
}

fn user(url: &str) -> String {
    url.replace("://", &format!("://app:{SECRET}@"))
}

/// Creates the user `app` on these servers, or extends its permissions by this rule.
fn allow<'a>(servers: impl IntoIterator<Item = &'a Server>, rule: &str) {
    let secret = format!(">{SECRET}");
    let rule: Vec<&str> = rule.split_whitespace().collect();
    ask_all(servers, &[&["ACL", "SETUSER", "app", "on", &secret], &rule[..]].concat());
}

#[test(all(redis), calm)]
fn doctor_finds_settings_that_delay_or_prevent_a_failover() {
    on_groups(|program| {
        let server = [&SOUND[..], &WAIT_FOR_REPLICA].concat();
        let setup = Setup { server: &server, down_after: Duration::from_secs(8), ..Setup::default() };
        let mut group = Sentinels::start(program, &setup);
        let url = group.url();
        let facts = &is_sound(&url)["facts"];
        assert_eq!(facts["master"], format!("{}:{PORT}", group.servers[0].host));
        assert_eq!((&facts["sentinels"], &facts["down_after"]), (&"3 of 3 answer, quorum 2".into(), &"8s".into()));

        let all: Vec<&Server> = group.sentinels.iter().collect();
        let set = |name: &'static str, value: &'static str, good: &'static str| {
            move |sentinel: &Server, is_bad: bool| {
                sentinel.ask(&["SENTINEL", "SET", NAME, name, if is_bad { value } else { good }]);
            }
        };
        let late = set("down-after-milliseconds", LONG_TIMEOUT, SHORT_TIMEOUT);
        finds_of_all_and_of_one(&url, "warning", "down-after-milliseconds is 3m, so a failover", &all, late);
        finds_of_all_and_of_one(&url, "warning", "the sentinel quorum is 1", &all, set("quorum", "1", "2"));
        finds_of_all_and_of_one(
            &url,
            "warning",
            "the sentinel quorum is 4, but there are only 3",
            &all,
            set("quorum", "4", "2"),
        );

        let first = format!("{}:{PORT}", all[0].host);
        let alone = format!("redis+sentinel://{first}/{NAME}/0");
        finds(&doctor(&alone), "warning", &["the URL names one sentinel of 3"]);
        group.servers[0].ask(&["CONFIG", "SET", "min-replicas-to-write", "0"]);
        finds(&doctor(&url), "warning", &["min-replicas-to-write is 0, but the server has 2 replicas"]);
        is_sound(&format!("{url}?wait_replicas=1"));

        group.sentinels[2].kill();
        let url = format!("{url}?wait_replicas=1");
        let silent = format!("sentinel at {}:{PORT}: connection refused", group.sentinels[2].host);
        let report = finds(&doctor(&url), "warning", &[&silent]);
        assert_eq!(report["facts"]["sentinels"], "2 of 3 answer, quorum 2");

        let second = &group.sentinels[1];
        second.ask(&["SENTINEL", "REMOVE", NAME]);
        finds_among(&url, "warning", &format!("sentinel at {}:{PORT} knows no master '{NAME}'", second.host));
        // Neither sentinel knows of a failover. So the one whose name sorts last decides.
        second.ask(&["SENTINEL", "MONITOR", NAME, "127.0.0.1", &PORT.to_string(), "2"]);
        let master = format!("{}:{PORT}", group.servers[0].host);
        finds_among(&url, "warning", &format!("name different masters: 127.0.0.1:{PORT}, {master}"));

        group.sentinels[1].kill();
        for replica in &mut group.servers[1..] {
            replica.kill();
        }
        wait_for("a master without replicas", || info(&group.servers[0]).contains("connected_slaves:0"));
        // The sentinel forgets the replicas and the other sentinels.
        group.sentinels[0].ask(&["SENTINEL", "RESET", NAME]);
        finds_among(&alone, "warning", "there is only 1 sentinel");
        finds_among(&alone, "warning", "the master has no replica");
    });
}

fn info(server: &Server) -> String {
    redis::cmd("INFO").arg("replication").query(&mut server.connection()).expect("the server answers")
}

#[test(all(redis), calm)]
fn doctor_finds_replicas_that_are_unfit_to_replace_the_master() {
    on_groups(|program| {
        let server = [&SOUND[..], &WAIT_FOR_REPLICA].concat();
        let setup = Setup { server: &server, down_after: Duration::from_secs(8), ..Setup::default() };
        let group = Sentinels::start(program, &setup);
        let url = group.url();
        let [master, near, far] = &group.servers[..] else { panic!("a master and two replicas") };

        near.ask(&["ACL", "SETUSER", "default", "resetpass", &format!(">{SECRET}")]);
        let words = format!("redis at {}:{PORT}: it ", near.host);
        finds(&doctor(&url), "warning", &[&words, "NOAUTH"]);
        near.ask(&["ACL", "SETUSER", "default", "nopass"]);
        is_sound(&url);

        // Let the replica announce the address of the proxy, so that dlock reaches it there.
        let proxy = Proxy::to(far);
        let at = proxy.url().replace("redis://", "");
        let (host, _) = at.split_once(':').expect("a host and a port");
        far.ask(&["CONFIG", "SET", "replica-announce-ip", host]);
        master.ask(&["CLIENT", "KILL", "TYPE", "replica"]);
        wait_for("replicas by their new names", || {
            let info = info(master);
            info.contains(&format!("ip={host},")) && info.matches("state=online").count() == 2
        });
        is_sound(&url);
        let check_clock = |fault, words: &str| {
            proxy.inject("time", Fault::Replaced(fault));
            let found = format!("the clock of the replica at {at} is {words} that of its master at {}", master.host);
            finds(&doctor(&url), "warning", &[&found]);
            assert!(proxy.fault_occurred());
        };
        check_clock(|time| shift_time(time, 5), "5s ahead of");
        check_clock(|time| shift_time(time, -60), "1m behind");
        proxy.refuse();
        finds(&doctor(&url), "note", &["this machine cannot query 1 replica", &at, "connection refused"]);
        proxy.admit();
        is_sound(&url);

        // A user without sufficient permissions learns which ones are missing.
        allow(&group.servers, &format!("{RULE} +role"));
        let app = user(&url);
        finds_among(&app, "warning", "'config get'");
        allow(&group.servers, EXAMINE);
        is_sound(&app);
        allow(&group.sentinels, "-@all +sentinel|get-master-addr-by-name");
        let app = format!("{url}?sentinel_user=app&sentinel_password={SECRET}");
        for sentinel in &group.sentinels {
            let words = format!("sentinel at {}:{PORT} refuses 'sentinel master' ('NOPERM", sentinel.host);
            let report = finds_among(&app, "warning", &words);
            has_remedy(&report, "'ACL SETUSER app +sentinel|get-master-addr-by-name +sentinel|master'");
        }
        allow(&group.sentinels, "+sentinel|master");
        is_sound(&app);
    });
}

#[test(all(redis), calm)]
fn doctor_finds_problems_of_single_cluster_nodes() {
    on_groups(|program| {
        let server = [&SOUND[..], &WAIT_FOR_REPLICA, &PARTIAL_COVERAGE].concat();
        // A failover during a slow start would change the roles of the nodes.
        let setup = Setup { server: &server, down_after: Duration::from_secs(10), ..Setup::default() };
        let mut cluster = Cluster::start(program, &setup);
        ask_all(&cluster.nodes, &["CONFIG", "SET", "cluster-node-timeout", SHORT_TIMEOUT]);
        let url = cluster.url();
        let facts = &is_sound(&url)["facts"];
        assert_eq!(
            (&facts["nodes"], &facts["slots"]),
            (&"3 masters, 3 replicas".into(), &"16384 of 16384 served".into())
        );
        assert_eq!(facts["node_timeout"], "8s");

        let masters: Vec<&Server> = cluster.nodes[..3].iter().collect();
        let set = |name: &'static str, value: &'static str, good: &'static str| {
            move |node: &Server, is_bad: bool| {
                node.ask(&["CONFIG", "SET", name, if is_bad { value } else { good }]);
            }
        };
        let late = set("cluster-node-timeout", LONG_TIMEOUT, SHORT_TIMEOUT);
        finds_of_all_and_of_one(&url, "warning", "cluster-node-timeout is 3m, so a failover", &masters, late);
        let whole = set("cluster-require-full-coverage", "yes", "no");
        finds_of_all_and_of_one(&url, "note", "cluster-require-full-coverage is 'yes'", &masters, whole);
        let evicts = set("maxmemory-policy", "allkeys-lru", "noeviction");
        finds_of_all_and_of_one(&url, "warning", "maxmemory-policy is 'allkeys-lru'", &masters, evicts);

        // The cluster must not notice the dead replica yet.
        ask_all(&cluster.nodes, &["CONFIG", "SET", "cluster-node-timeout", "60000"]);
        cluster.nodes[4].kill();
        finds_among(&url, "warning", "NOREPLICAS");
        cluster.nodes[1].ask(&["CONFIG", "SET", "min-replicas-to-write", "0"]);
        let report = finds_among(&url, "note", "this machine cannot query 1 replica");
        assert!(has_finding(&report, "note", &format!("{}:{PORT}", cluster.nodes[4].host)), "{report:#}");
        ask_all(cluster.nodes[..3].iter(), &["CONFIG", "SET", "cluster-node-timeout", SHORT_TIMEOUT]);
        let others = (0..6).filter(|number| *number != 4).map(|number| &cluster.nodes[number]);
        ask_all(others, &["CLUSTER", "FORGET", &format!("{:040x}", 4)]);
        let master = format!("the master at {}:{PORT} has no replica that is up", cluster.nodes[1].host);
        finds(&doctor(&url), "warning", &[&master]);

        // This node is the first one in the URL, and serves the first slot.
        cluster.nodes[0].kill();
        finds_among(&url, "warning", &format!("redis at {}:{PORT}: connection refused", cluster.nodes[0].host));
    });
}

/// Returns slot numbers as words of a command.
fn slots(numbers: std::ops::Range<u16>) -> Vec<String> {
    numbers.map(|slot| slot.to_string()).collect()
}

#[test(all(redis))]
fn doctor_finds_problems_of_a_whole_cluster() {
    on_each(&[&["--cluster-enabled", "yes"], &PARTIAL_COVERAGE[..]].concat(), |node| {
        let change = |verb: &str, slots: &[String]| {
            let slots: Vec<&str> = slots.iter().map(String::as_str).collect();
            node.ask(&[&["CLUSTER", verb], &slots[..]].concat());
        };
        let url = node.url().replace("redis:", "redis+cluster:");
        let report = finds_among(&url, "warning", "16384 of 16384 slots are not served by any node");
        assert_eq!(report["facts"]["nodes"], "0 masters, 0 replicas");
        received_only_reads(node, &["cluster", "cluster|slots", "cluster|info"]);
        change("ADDSLOTS", &slots(0..16384));
        let report = finds_among(&url, "warning", "the cluster has 1 master");
        assert!(has_finding(&report, "warning", &format!("the master at {}:{PORT} has no replica", node.host)));
        assert!(!has_finding(&report, "warning", "not served by any node"), "{report:#}");
        change("DELSLOTS", &slots(5..7));
        let report = finds_among(&url, "warning", "2 of 16384 slots are not served by any node");
        assert_eq!(report["facts"]["slots"], "16382 of 16384 served");
        change("ADDSLOTS", &slots(5..7));
        wait_for("a cluster that serves", || {
            let info: String =
                redis::cmd("CLUSTER").arg("INFO").query(&mut node.connection()).expect("the server answers");
            info.contains("cluster_state:ok")
        });

        let proxy = Proxy::to(node);
        // dlock asks for the slots twice before it asks for the state.
        for _ in 0..2 {
            proxy.inject("cluster", Fault::Late(Duration::ZERO));
        }
        proxy.inject("cluster", Fault::Replaced(|info| info.replace("state:ok\r\n", "state:no\r\n")));
        finds_among(&proxy.url().replace("redis:", "redis+cluster:"), "warning", "reports the cluster state 'no'");
        assert!(proxy.fault_occurred());

        allow([&*node], RULE);
        let app = user(&url);
        // Without this permission dlock cannot use the cluster at all. So this is an error and not a warning.
        finds_among(&app, "error", "'NOPERM");
        allow([&*node], "+cluster|slots");
        let report = finds_among(&app, "warning", "refuses 'cluster info' ('NOPERM");
        assert!(has_finding(&report, "warning", "'config get'"), "{report:#}");
        let rule = format!("+info {EXAMINE} +cluster|info +cluster|slots");
        has_remedy(&report, &format!("ACL SETUSER app {rule}"));
        allow([&*node], &rule);
        let report = read(&doctor(&app));
        assert!(!has_finding(&report, "warning", "the server refuses"), "{report:#}");
    });
}
