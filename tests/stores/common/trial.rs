//! The lock that `dlock doctor` tries, and the set-ups in which only that shows that no run works.

use std::net::TcpStream;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::stores::common::doctor::read;
use crate::support::fake::Fake;
use crate::support::relay::{Verdict, pump};
use crate::support::{Running, Store, has, mysql, nats, postgres, redis, wait_for};

#[test(quick(file, redis), all(every_store), calm)]
fn trials_at_the_same_time_succeed_and_show_in_no_list(store: &Store) {
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    let lists = || [&["status", "--all"][..], &["overdue"]].map(|args| store.run(args).stdout);
    let (before, record) = (lists().map(|list| list.lines().count()), store.status("k"));
    for doctor in [(); 4].map(|()| Running::start(&mut store.dlock(&["doctor", "--json"]))) {
        let findings = read(&doctor.finish())["findings"].to_string();
        assert!(!findings.contains("runs would fail") && !findings.contains("separate stores"), "{findings}");
    }
    assert_eq!((lists().map(|list| list.lines().count()), store.status("k")), (before, record));
    // Completion offers nothing if the store is slow.
    let offered = store.run(&["keys", "--", "dlock", "history", ""]).stdout;
    assert!(offered.lines().count() <= 1 && !offered.contains("dlock:"), "{offered}");
    assert!(!store.run(&["metrics"]).stdout.contains("dlock:"));
}

/// Checks that `doctor` has a warning with these words for the store at `url`.
#[track_caller]
fn warns(url: &str, words: &[&str]) {
    let report = read(&Store::new().run(&["doctor", "--json", "--store-timeout", "2s", "-S", url]));
    let findings = report["findings"].as_array().expect("a list");
    let mut warnings = findings.iter().filter(|finding| finding["severity"] == "warning").map(ToString::to_string);
    assert!(warnings.any(|warning| words.iter().all(|word| warning.contains(word))), "{words:?}: {findings:#?}");
}

const FAILS: &str = "runs would fail";

#[test(quick(redis), calm)]
fn doctor_finds_a_redis_that_grants_no_key() {
    if !has(redis::REDIS) {
        return;
    }
    let server = redis::Server::start(redis::REDIS, &["--appendonly", "yes", "--appendfsync", "always"]);
    let url = server.url();
    warns(&format!("{url}?wait_replicas=1"), &[FAILS, "replica"]);
    for (user, rights) in [
        ("other", "~app:* +@all"),
        ("plain", "~* +@all -@scripting"),
        ("reader", "~* +@all -@write"),
        ("hasty", "~* +@all -blpop"),
        ("late", "~* +@all -hget"),
    ] {
        server.ask(&[&["ACL", "SETUSER", user, "on", ">s3cret"][..], &rights.split(' ').collect::<Vec<_>>()].concat());
        warns(&url.replace("//", &format!("//{user}:s3cret@")), &[FAILS]);
    }
    for (name, value, usual, words) in [
        ("min-replicas-to-write", "1", "0", [FAILS, "NOREPLICAS"]),
        ("maxmemory", "1", "0", [FAILS, "memory"]),
        ("no-appendfsync-on-rewrite", "yes", "no", ["no-sync", "no-appendfsync-on-rewrite"]),
    ] {
        server.ask(&["CONFIG", "SET", name, value]);
        warns(&url, &words);
        server.ask(&["CONFIG", "SET", name, usual]);
    }
}

#[test(quick(redis), calm)]
fn doctor_finds_each_node_of_a_group_that_grants_no_key() {
    if !has(redis::REDIS) {
        return;
    }
    let (ring, cluster) =
        (redis::ServerList::start(redis::REDIS, 3, &[]), redis::Cluster::start(redis::REDIS, &redis::Setup::default()));
    let of_list = |kind| (format!("{}?prefix={kind}", ring.url(kind, &[0, 1, 2])), ring.0.iter().collect());
    for (url, nodes) in [of_list("ring"), of_list("quorum"), (cluster.url(), cluster.masters())] {
        Store::new().at_url(&url).run(&["setup"]).store_id();
        for node in nodes {
            node.ask(&["ACL", "SETUSER", "default", "-blpop"]);
            warns(&url, &[FAILS, "blpop"]);
            node.ask(&["ACL", "SETUSER", "default", "+blpop"]);
        }
    }
}

#[test(quick(redis), calm)]
fn doctor_finds_nodes_of_two_clusters_of_redis() {
    if has(redis::REDIS) {
        let clusters = [(); 2].map(|()| redis::Cluster::start(redis::REDIS, &redis::Setup::default()));
        let [one, other] = clusters.each_ref().map(|cluster| cluster.masters()[0].url().replace("redis://", ""));
        warns(&format!("redis+cluster://{one},{other}"), &["several-clusters"]);
    }
}

#[test(quick(redis), calm)]
fn doctor_finds_two_servers_behind_one_address() {
    if !has(redis::REDIS) {
        return;
    }
    let mut servers = [(); 2].map(|()| redis::Server::start(redis::REDIS, &[]));
    // The second server is in its grace.
    servers[1].kill();
    servers[1].keep_true_uptime();
    servers[1].start_again();
    let (hosts, count) = (servers.each_ref().map(|server| server.host.clone()), AtomicUsize::new(0));
    let balancer = Fake::new(move |client| {
        // The first connections are those that a trial needs anyway.
        let host = &hosts[usize::from(count.fetch_add(1, Ordering::Relaxed) % 8 == 7)];
        let server = TcpStream::connect((&**host, redis::PORT)).expect("it runs");
        pump((&client, &server), |_| Verdict::Forward);
        pump((&server, &client), |_| Verdict::Forward);
    });
    warns(&balancer.url(), &["several-clusters", "its address leads to several servers"]);
}

#[test(quick(redis), calm)]
fn a_trial_binds_no_quorum_to_its_list_and_leaves_a_silent_node_out() {
    if !has(redis::REDIS) {
        return;
    }
    let mut nodes = redis::ServerList::start(redis::REDIS, 4, &["--appendonly", "yes", "--appendfsync", "always"]);
    let store = |url: String| Store::new().at_url(&url);
    let ring = store(nodes.url("ring", &[0, 1, 3]) + "?prefix=ring");
    ring.run(&["setup"]).store_id();
    store(nodes.url("quorum", &[0, 1, 3])).run(&["doctor"]);
    store(nodes.url("quorum", &[0, 1, 2])).run(&["run", "-w", "60", "k", "--", "true"]).is(0, "", "");
    nodes.0[3].kill();
    let findings = read(&ring.run(&["doctor", "--json"]))["findings"].to_string();
    assert!(findings.contains("silent-node") && !findings.contains(FAILS), "{findings}");
}

#[test(quick(redis), calm)]
fn a_replica_of_redis_tells_no_state_of_a_key() {
    redis::on_each(|program| {
        let store = Store::on(redis::Server::start(program, &[]));
        store
            .server()
            .ask(&["ACL", "SETUSER", "reader", "on", ">s3cret", "~*", "+@read", "+eval", "+evalsha", "+time"]);
        let reader = Store::new().at_url(&store.url().replace("//", "//reader:s3cret@"));
        reader.run(&["wait", "k"]).is(0, "", "");
        store.server().ask(&["REPLICAOF", &crate::support::address::new_host(), "1"]);
        for args in [&["wait", "k"][..], &["status"], &["overdue"]] {
            reader.run(&[args, &["--store-timeout", "2s"]].concat()).says(69, &["replica"]);
        }
    });
}

#[test(all(postgres), calm)]
fn doctor_finds_a_postgres_that_grants_no_key() {
    if !postgres::has_postgres() || !postgres::has_pooler() {
        return;
    }
    let store = Store::on_own_postgres(postgres::Server::start(&[]));
    store.run(&["setup"]).store_id();
    let pooler = postgres::Pooler::before(store.postgres(), &["pool_mode = statement"]);
    warns(&pooler.url(), &[FAILS, "statement pooling"]);
    store.sql("ALTER table dlock SET UNLOGGED");
    warns(store.url(), &["not-persistent", "UNLOGGED"]);
    store.sql("ALTER table dlock SET LOGGED");
    store.sql("ALTER SYSTEM SET synchronous_standby_names = 'missing'");
    store.sql("SELECT pg_reload_conf()");
    wait_for("the new setting", || store.sql("SHOW synchronous_standby_names") == "missing");
    warns(store.url(), &[FAILS]);
}

/// Checks that `doctor` finds two servers that are no cluster, in each order, whether or not the second one is set up.
#[track_caller]
fn finds_two_stores([one, other]: [(&Store, &str); 2], id: &str) {
    let both = |first: &str, second: &str| one.0.url().replace(one.1, &format!("{first}:6390,{second}"));
    for (store, _) in [one, other] {
        store.run(&["setup"]).store_id();
        warns(&both(one.1, other.1), &[id]);
        warns(&both(other.1, one.1), &[id]);
    }
}

#[test(all(postgres), calm)]
fn doctor_finds_two_primaries_of_postgres() {
    if postgres::has_postgres() {
        let stores = [(); 2].map(|()| Store::on_own_postgres(postgres::Server::start(&[])));
        finds_two_stores(stores.each_ref().map(|store| (store, &*store.postgres().host)), "several-primaries");
    }
}

#[test(all(mysql), calm)]
fn doctor_finds_two_primaries_of_mysql() {
    if mysql::has_mysql() {
        let stores = [(); 2].map(|()| Store::on_own_mysql(mysql::Server::start(&[])));
        finds_two_stores(stores.each_ref().map(|store| (store, &*store.mysql().host)), "several-primaries");
    }
}

#[test(all(nats), calm)]
fn doctor_finds_servers_of_nats_that_are_no_cluster() {
    if has(nats::usual_nats()) {
        let stores = [(); 2].map(|()| Store::on_own_nats(nats::Server::start(nats::usual_nats(), "")));
        finds_two_stores(stores.each_ref().map(|store| (store, &*store.nats().host)), "several-clusters");
    }
}

#[test(all(nats), calm)]
fn doctor_finds_permissions_of_nats_that_are_too_narrow() {
    nats::on_both(|program| {
        let user =
            |name: &str, rights: &str| format!("{{ user: {name}, password: s3cret, permissions: {{ {rights} }} }}");
        let users = [
            user("admin", ""),
            user("reader", "publish: { deny: [\"$KV.>\"] }"),
            user("mute", "publish: { deny: [\"dlock.>\"] }"),
            user("deaf", "subscribe: [\"_INBOX.>\"]"),
        ];
        let server = nats::Server::start(program, &format!("authorization {{ users: [ {} ] }}", users.join(", ")));
        let url = |name: &str| server.url().replace("//", &format!("//{name}:s3cret@"));
        Store::new().at_url(&url("admin")).run(&["setup"]).store_id();
        warns(&url("deaf"), &[FAILS, "Permissions Violation"]);
        warns(&url("mute"), &[FAILS, "wake"]);
        let done = Store::new().at_url(&url("reader")).run(&["doctor"]);
        assert!(!done.status.success() && done.stdout.contains("Permissions Violation"), "{done:#?}");
    });
}

#[test(all(nats), calm)]
fn doctor_finds_an_account_of_nats_that_is_almost_full() {
    nats::on_both(|program| {
        let files = Store::new();
        let account = "accounts { A { jetstream { max_file: 1MB }, users: [{ user: u, password: s3cret }] } }";
        let settings = format!("jetstream {{ store_dir: \"{}\" }}\n{account}", files.path("streams").display());
        let server = nats::Server::start(program, &settings);
        let url = server.url().replace("//", "//u:s3cret@");
        Store::new().at_url(&url).run(&["setup"]).store_id();
        let mut client = nats::Client::to(&server.host, r#"{"user":"u","pass":"s3cret"}"#);
        client.api("STREAM.CREATE.app", &serde_json::json!({ "name": "app", "subjects": ["app"] }));
        (0..90).for_each(|_| drop(client.publish("app", "", &[b'x'; 10_000])));
        warns(&url, &["almost-full", "max_file of the account"]);
    });
}

#[test(all(nats), calm)]
fn doctor_finds_a_bucket_of_nats_that_is_written_late() {
    if !has(nats::usual_nats()) {
        return;
    }
    let server = nats::Server::start(nats::usual_nats(), "");
    let script = Store::new().at_url(&server.url()).run(&["setup", "--print"]).stdout;
    let mut settings: serde_json::Value =
        serde_json::from_str(script.split("END").nth(1).and_then(|text| text.strip_prefix('\'')).expect("settings"))
            .expect("JSON");
    settings["persist_mode"] = "async".into();
    nats::Client::to(&server.host, "{}").api("STREAM.CREATE.KV_dlock", &settings);
    warns(&server.url(), &["late-sync", "persist_mode"]);
}

#[test(all(nats))]
fn runs_wait_on_nats_with_short_messages_and_a_short_duplicate_window() {
    if !has(nats::usual_nats()) {
        return;
    }
    let files = Store::new();
    let streams = files.path("streams").display().to_string();
    let settings =
        format!("max_payload: 32KB\njetstream {{ store_dir: \"{streams}\", limits {{ duplicate_window: 10s }} }}");
    let store = Store::on_own_nats(nats::Server::start(nats::usual_nats(), &settings));
    // The history of the key is full then.
    (0..20).for_each(|_| store.run(&["run", "k", "--", "true"]).is(0, "", ""));
    let holder = store.hold("k");
    let waiters = [(); 3].map(|()| store.waiting("k", &[], "echo in"));
    holder.finish().is(0, "", "");
    for waiter in waiters {
        waiter.finish().is(0, "in\n", "");
    }
}
