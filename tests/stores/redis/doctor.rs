//! The findings of `dlock doctor` for a single Redis server. Each test sets up a server that has the problem.
//!
//! If that is impossible, a proxy changes the replies of a healthy server.

use std::collections::BTreeSet;
use std::fs;
use std::net::{TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use nix::sched::{CloneFlags, unshare};
use serde_json::Value;

use super::access::{EXAMINE, RULE};
use crate::stores::common::doctor::{finds, read};
use crate::support::programs::installed;
use crate::support::proxy::{Fault, Proxy};
use crate::support::redis::{PORT, REDIS, REDIS_6, REDIS_8, Server, VALKEY, new_host};
use crate::support::schema::has_module;
use crate::support::{Done, Running, Store, command, finish, has, skipped, wait_for};

/// Options of a server that loses no lock in a restart.
pub(super) const SOUND: [&str; 6] =
    ["--appendonly", "yes", "--appendfsync", "always", "--maxmemory-policy", "noeviction"];

const SECRET: &str = "s3cr3t-W0rd";

/// How often `dlock doctor` asks for the time: once to connect, and then for the measurement.
const TIME_REQUESTS: usize = 51;

pub(super) fn doctor(url: &str) -> Done {
    Store::new().run(&["doctor", "--json", "-S", url])
}

/// Runs a test on a new server of each installed version, with these options and those in `SOUND`.
pub(super) fn on_each(options: &[&str], test: impl Fn(&mut Server) + Sync) {
    thread::scope(|scope| {
        for program in installed([REDIS, VALKEY, REDIS_6, REDIS_8]) {
            let test = &test;
            scope.spawn(move || test(&mut Server::start(program, &[&SOUND[..], options].concat())));
        }
    });
}

/// Checks that `dlock doctor` reports exactly this finding for a server with these options.
#[track_caller]
fn check_finding(options: &[&str], severity: &str, words: &[&str]) {
    on_each(options, |server| {
        finds(&doctor(&server.url()), severity, words);
    });
}

/// Checks that `dlock doctor` has a warning with these words, and that the only other finding is the failure of its trial.
#[track_caller]
fn finds_and_fails(server: &Server, words: &str) {
    let report = read(&Store::new().run(&["doctor", "--json", "--store-timeout", "2s", "-S", &server.url()]));
    let has_both = has_finding(&report, "warning", words) && has_finding(&report, "warning", "cannot acquire a key");
    assert!(has_both && report["findings"][2].is_null(), "{report:#}");
}

/// Checks that there are no findings, and returns the report.
#[track_caller]
pub(super) fn is_sound(url: &str) -> Value {
    let report = read(&doctor(url));
    assert_eq!(report["findings"], Value::Array(Vec::new()), "{report:#}");
    report
}

/// Returns whether a report has such a finding.
pub(super) fn has_finding(report: &Value, severity: &str, words: &str) -> bool {
    let such =
        |one: &Value| one["severity"] == severity && one["what"].as_str().is_some_and(|what| what.contains(words));
    report["findings"].as_array().is_some_and(|findings| findings.iter().any(such))
}

/// Returns whether a line of the server's `INFO` begins with this text.
fn says(server: &Server, line: &str) -> bool {
    let info: String = redis::cmd("INFO").query(&mut server.connection()).expect("the server answers");
    info.lines().any(|said| said.starts_with(line))
}

#[test(all(redis))]
fn doctor_finds_nothing_on_a_durable_server_with_a_password() {
    on_each(&["--requirepass", SECRET], |server| {
        let url = server.url().replace("//", &format!("//:{SECRET}@"));
        let done = doctor(&url);
        let report = read(&done);
        assert_eq!(report["findings"], Value::Array(Vec::new()), "{report:#}");
        assert!(!done.stdout.contains(SECRET), "{done:#?}");
        assert_eq!(report["facts"]["persistence"], "append-only file, appendfsync always");
        let done = Store::new().run(&["doctor", "-S", &url]);
        assert!(done.status.success() && done.stdout.ends_with("\n\nsound\n"), "{done:#?}");
        assert!(!done.stdout.contains(SECRET), "{done:#?}");
    });
}

/// Checks that the server only received commands that change nothing, or those in `besides`.
#[track_caller]
pub(super) fn received_only_reads(server: &Server, besides: &[&str]) {
    let stats: String =
        redis::cmd("INFO").arg("commandstats").query(&mut server.connection()).expect("the server answers");
    let asked: BTreeSet<&str> =
        stats.lines().filter_map(|line| line.strip_prefix("cmdstat_")?.split_once(':')).map(|(name, _)| name).collect();
    // The client library of the tests sends HELLO.
    let harmless =
        ["time", "info", "config", "config|get", "client", "client|setinfo", "hello", "zrangebyscore", "hgetall"];
    // The read of the id is a script.
    let of_id = ["evalsha", "eval", "hmget", "zrange"];
    let harmless = harmless.iter().chain(&["scan"]).chain(&of_id).chain(besides).copied().collect();
    assert!(asked.is_subset(&harmless) && asked.contains("time"), "{asked:?}");
}

#[test(all(redis))]
fn doctor_changes_only_the_key_of_its_trial() {
    on_each(&[], |server| {
        read(&doctor(&server.url()));
        read(&doctor(&server.url()));
        let mut records = server.keys();
        records.retain(|name| name.contains('{'));
        assert!(!records.is_empty() && records.iter().all(|name| name.contains("{dlock:doctor:0}")), "{records:?}");
    });
}

#[test(all(redis), calm)]
fn doctor_reports_an_unreachable_server_and_a_failed_login() {
    let url = format!("redis://{}:{PORT}", new_host());
    let done = Store::new().run(&["doctor", "--json", "-S", &url, "--store-timeout", "200ms"]);
    assert_eq!(done.status.code(), Some(69));
    let report = finds(&done, "error", &["connection refused"]);
    assert!(report["reachable"] == false && report["latency_us"].is_null(), "{report:#}");
    assert_eq!(report["error"], report["findings"][0]["what"]);
    on_each(&["--requirepass", SECRET], |server| {
        let done = doctor(&server.url());
        assert_eq!(done.status.code(), Some(77));
        assert_eq!(finds(&done, "error", &["NOAUTH"])["reachable"], true);
    });
}

#[test(all(redis), calm)]
fn doctor_finds_an_eviction_policy_that_affects_locks() {
    on_each(&["--maxmemory-policy", "volatile-lru"], |server| {
        let note = ["maxmemory-policy is 'volatile-lru'", "of free keys", "once maxmemory is set"];
        finds(&doctor(&server.url()), "note", &note);
        server.ask(&["CONFIG", "SET", "maxmemory-policy", "allkeys-lru"]);
        finds(&doctor(&server.url()), "warning", &["maxmemory-policy is 'allkeys-lru'", "once maxmemory is set"]);
        server.ask(&["CONFIG", "SET", "maxmemory", "100mb"]);
        finds(&doctor(&server.url()), "warning", &["when it uses more than 102400 KiB"]);
        server.ask(&["FLUSHALL"]);
        server.ask(&["SET", "x", "y", "EX", "1000"]);
        server.ask(&["CONFIG", "SET", "maxmemory", "1"]);
        wait_for("a key to be evicted", || says(server, "evicted_keys:1"));
        finds_and_fails(server, "keys evicted so far: 1");
    });
}

#[test(all(redis), calm)]
fn doctor_finds_a_server_at_its_memory_limit() {
    on_each(&[], |server| {
        server.ask(&["CONFIG", "SET", "maxmemory", "100mb"]);
        assert_eq!(read(&doctor(&server.url()))["findings"], serde_json::json!([]));
        server.ask(&["CONFIG", "SET", "maxmemory", "850kb"]);
        finds_and_fails(server, "KiB of 850 KiB (maxmemory) in use");
    });
}

#[test(all(redis))]
fn doctor_finds_a_server_that_loses_locks_in_a_restart() {
    on_each(&["--appendonly", "no"], |server| {
        finds(&doctor(&server.url()), "warning", &["Redis does not persist locks"]);
        server.ask(&["CONFIG", "SET", "save", "60 1"]);
        finds(&doctor(&server.url()), "warning", &["only in snapshots, if at all"]);
    });
    check_finding(&["--appendfsync", "no"], "warning", &["appendfsync is 'no'"]);
    check_finding(&["--appendfsync", "everysec"], "note", &["appendfsync is 'everysec'"]);
}

#[test(all(redis))]
fn doctor_finds_a_server_that_cannot_write_to_its_disk() {
    on_each(&["--appendfsync", "everysec"], |server| {
        // Once the server answers, it has created its files.
        server.ask(&["PING"]);
        let pid = server.pid().to_string();
        finish(command("prlimit").args(["--pid", &pid, "--fsize=1"])).is(0, "", "");
        // The second write may be rejected because the first one failed.
        for _ in 0..2 {
            let _ = redis::cmd("SET").arg("k").arg("v").exec(&mut server.connection());
        }
        wait_for("a failed write", || says(server, "aof_last_write_status:err"));
        let report = read(&doctor(&server.url()));
        assert!(has_finding(&report, "warning", "cannot write its append-only file"), "{report:#}");
    });
    on_each(&[], |server| {
        fs::create_dir(server.path("dump.rdb")).expect("the directory is ours");
        server.ask(&["BGSAVE"]);
        wait_for("a failed snapshot", || says(server, "rdb_last_bgsave_status:err"));
        finds(&doctor(&server.url()), "warning", &["the last snapshot of the server failed"]);
    });
}

#[test(all(redis))]
fn doctor_finds_a_master_that_does_not_wait_for_replicas_and_a_replica() {
    on_each(&[], |master| {
        let port = PORT.to_string();
        let replica = Server::start(master.program(), &[&SOUND[..], &["--replicaof", &master.host, &port]].concat());
        wait_for("a replica that is up to date", || says(&replica, "master_link_status:up"));
        wait_for("the replica of the master", || says(master, "connected_slaves:1"));
        finds(&doctor(&master.url()), "warning", &["min-replicas-to-write is 0, but the server has a replica"]);
        finds(&doctor(&replica.url()), "warning", &[&format!("the server is a replica of {}:{PORT}", master.host)]);
        master.ask(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
        let report = read(&doctor(&master.url()));
        assert_eq!(report["findings"], Value::Array(Vec::new()), "{report:#}");
        assert_eq!(report["facts"]["replicas"], "1");
    });
}

#[test(all(redis))]
fn doctor_finds_a_cluster_node_that_is_used_as_a_single_server() {
    check_finding(&["--cluster-enabled", "yes"], "warning", &["a node of a cluster"]);
}

#[test(all(redis))]
fn doctor_finds_a_server_that_is_still_loading() {
    // Each key takes ten milliseconds to load, so loading takes minutes. The server handles requests after every
    // kilobyte.
    let slow = ["--key-load-delay", "10000", "--loading-process-events-interval-bytes", "1024"];
    let find = |program| {
        let mut server = Server::start(program, &slow);
        let script = "for i = 1, 20000 do redis.call('SET', 'k' .. i, string.rep('v', 400)) end";
        server.ask(&["EVAL", script, "0"]);
        server.ask(&["SAVE"]);
        server.kill();
        server.start_again();
        let report = read(&doctor(&server.url()));
        assert!(has_finding(&report, "warning", "still loading"), "{report:#}");
    };
    thread::scope(|scope| {
        for program in installed([REDIS, VALKEY]) {
            scope.spawn(move || find(program));
        }
    });
}

#[test(all(redis))]
fn doctor_names_missing_permissions_and_its_acl_rule_is_sufficient() {
    on_each(&[], |server| {
        let rule: Vec<&str> = RULE.split_whitespace().chain(["-info"]).collect();
        server.ask(&[&["ACL", "SETUSER", "app", "on", &format!(">{SECRET}")], &rule[..]].concat());
        let app = server.url().replace("//", &format!("//app:{SECRET}@"));
        let report = read(&doctor(&app));
        for command in ["'info'", "'config get'"] {
            assert!(has_finding(&report, "warning", command), "{report:#}");
        }
        let todo = report["findings"][0]["do"].as_str().expect("a text");
        assert!(todo.contains(&format!("ACL SETUSER app +info {EXAMINE}")), "{todo}");
        assert!(report["findings"][0].to_string().contains("cannot notice a restart"), "{report:#}");
        server.ask(&["ACL", "SETUSER", "app", "+info"]);
        finds(&doctor(&app), "warning", &["refuses 'config get' ('NOPERM"]);
        let more: Vec<&str> = EXAMINE.split_whitespace().collect();
        server.ask(&[&["ACL", "SETUSER", "app"], &more[..]].concat());
        assert_eq!(read(&doctor(&app))["findings"], Value::Array(Vec::new()));
    });
    // Some hosting providers disable CONFIG.
    check_finding(&["--rename-command", "CONFIG", ""], "warning", &["refuses 'config get' ('ERR unknown command"]);
}

/// Moves this thread into a network of its own, and returns an address there that is not a loopback address.
fn enter_private_network() -> Option<&'static str> {
    const ADDRESS: &str = "198.51.100.1";
    if !has("busybox") {
        return None;
    }
    if unshare(CloneFlags::CLONE_NEWNET).is_err() {
        skipped("this user may not make a network namespace");
        return None;
    }
    let script = format!("busybox ip link set lo up && busybox ip address add {ADDRESS}/32 dev lo");
    finish(command("sh").args(["-c", &script])).is(0, "", "");
    Some(ADDRESS)
}

#[test(all(redis))]
fn doctor_finds_a_reachable_server_without_a_password() {
    // An installation needs the network of the machine.
    let programs: Vec<&str> = installed([REDIS, VALKEY]).collect();
    let Some(ip) = has_module("jsonschema").then(enter_private_network).flatten() else { return };
    for program in programs {
        let free = TcpListener::bind((ip, 0)).and_then(|listener| listener.local_addr()).expect("a free port");
        let dir = tempfile::tempdir().expect("a directory for the server");
        let mut server = command(program);
        server.args(["--bind", ip, "--port", &free.port().to_string(), "--save", "", "--logfile", "log"]);
        server.args(["--protected-mode", "no"]).args(SOUND).current_dir(dir.path());
        let _server = Running::start(&mut server);
        wait_for("the server to listen", || TcpStream::connect(free).is_ok());
        finds(&doctor(&format!("redis://{free}")), "warning", &["can connect without a password"]);
        let client = redis::Client::open(format!("redis://{free}")).expect("a URL");
        let mut connection = client.get_connection().expect("the server accepts connections");
        let user = |name: &str, rules: &[&str], connection: &mut redis::Connection| {
            redis::cmd("ACL").arg("SETUSER").arg(name).arg(rules).exec(connection).expect("a user");
        };
        // A password for one user does not protect the server if the default user has none.
        let secret = format!(">{SECRET}");
        user("bob", &["on", &secret, "~*", "+@all"], &mut connection);
        let bob = format!("redis://bob:{SECRET}@{free}");
        finds(&doctor(&bob), "warning", &["can connect without a password"]);
        user("default", &["resetpass", &secret], &mut connection);
        for url in [bob, format!("redis://:{SECRET}@{free}")] {
            assert_eq!(read(&doctor(&url))["findings"], Value::Array(Vec::new()), "{url}");
        }
    }
}

/// Checks the findings if a proxy applies these faults to the replies to an operation. Returns the report.
#[track_caller]
fn finds_with_faults(server: &Server, operation: &str, faults: &[Fault], severity: &str, words: &[&str]) -> Value {
    let proxy = Proxy::to(server);
    for fault in faults {
        proxy.inject(operation, *fault);
    }
    let report = finds(&doctor(&proxy.url()), severity, words);
    assert!(proxy.fault_occurred());
    report
}

/// Replaces the beginning of the version that a server reports as `name`. The text keeps its length.
fn with_version(info: &str, name: &str, version: &str) -> String {
    let start = info.find(name).expect("the server reports it") + name.len();
    format!("{}{version}{}", &info[..start], &info[start + version.len()..])
}

#[test(all(redis))]
fn doctor_finds_a_server_that_is_too_old_or_newer_than_tested() {
    fn old(info: &str) -> String {
        with_version(info, "redis_version:", "5.0.")
    }
    fn new(info: &str) -> String {
        let name = if info.contains("valkey_version:") { "valkey_version:" } else { "redis_version:" };
        with_version(info, name, "99.0")
    }
    on_each(&[], |server| {
        if server.program() != VALKEY {
            finds_with_faults(server, "info", &[Fault::Replaced(old)], "warning", &["dlock needs 6.2 or later"]);
        }
        finds_with_faults(server, "info", &[Fault::Replaced(new)], "note", &["was tested with"]);
    });
}

#[test(all(redis))]
fn doctor_finds_a_redis_whose_scripts_ignore_min_replicas_to_write() {
    fn faulty(info: &str) -> String {
        with_version(info, "redis_version:", "6.2.0")
    }
    // A version such as 7.0.15 keeps its last digit.
    fn mended(info: &str) -> String {
        with_version(info, "redis_version:", "6.2.7")
    }
    on_each(&["--min-replicas-to-write", "1"], |server| {
        server.ask(&["CONFIG", "SET", "repl-diskless-sync-delay", "0"]);
        let _replica = Server::start(server.program(), &["--replicaof", &server.host, &PORT.to_string()]);
        wait_for("a replica", || says(server, "min_slaves_good_slaves:1"));
        if server.program() != VALKEY {
            let report = finds_with_faults(
                server,
                "info",
                &[Fault::Replaced(faulty)],
                "warning",
                &["does not apply min-replicas-to-write to scripts"],
            );
            assert!(report["findings"][0]["do"].as_str().is_some_and(|todo| todo.contains("6.2.7")), "{report:#}");
            let proxy = Proxy::to(server);
            proxy.inject("info", Fault::Replaced(faulty));
            is_sound(&format!("{}?wait_replicas=1", proxy.url()));
            let proxy = Proxy::to(server);
            proxy.inject("info", Fault::Replaced(mended));
            is_sound(&proxy.url());
        }
        is_sound(&server.url());
    });
}

/// Changes the seconds in a reply to `TIME`.
pub(super) fn shift_time(time: &str, by: i64) -> String {
    let mut lines: Vec<String> = time.split("\r\n").map(str::to_owned).collect();
    let seconds: i64 = lines[2].parse().expect("TIME begins with seconds");
    lines[2] = (seconds + by).to_string();
    lines.join("\r\n")
}

#[test(all(redis), calm)]
fn doctor_finds_a_server_clock_that_differs() {
    on_each(&[], |server| {
        let clock = |fault, severity: &str, words: &str| {
            finds_with_faults(
                server,
                "time",
                &[Fault::Replaced(fault); TIME_REQUESTS],
                severity,
                &["the store's clock is", words],
            )
        };
        let report = clock(|time| shift_time(time, 5), "note", "ahead of the local clock");
        let offset = report["clock_offset_ms"].as_i64().expect("a number");
        assert!((4900..5100).contains(&offset), "{report:#}");
        let report = clock(|time| shift_time(time, -60), "warning", "behind the local clock");
        assert!(report["clock_offset_ms"].as_i64() < Some(-59_900), "{report:#}");
    });
}

#[test(all(redis), calm)]
fn doctor_finds_a_server_that_is_too_slow_for_renewals() {
    // The first request is not part of the measurement.
    let faults = [Fault::Late(Duration::ZERO), Fault::Late(Duration::from_millis(500))];
    on_each(&[], |server| {
        let proxy = Proxy::to(server);
        let asked = |ttl: &str| {
            for fault in faults {
                proxy.inject("time", fault);
            }
            let store = Store::new();
            fs::write(store.path("config.toml"), format!("ttl = '{ttl}'\n")).expect("a file");
            let args = ["doctor", "--json", "-S", &proxy.url()];
            finish(store.dlock(&args).env("DLOCK_CONFIG", store.path("config.toml")))
        };
        // A store may take a fifth of the TTL.
        assert_eq!(read(&asked("4s"))["findings"], Value::Array(Vec::new()));
        finds(&asked("2s"), "warning", &["some responses of the store take ", "only safe with up to 400.0ms"]);
    });
}

#[test(quick(redis))]
fn the_keys_of_an_application_get_a_note_until_the_store_has_an_id() {
    on_each(&[], |server| {
        for prefix in ["dlock", "other:team"] {
            let store = Store::new().at_url(&format!("{}?prefix={prefix}", server.url()));
            store.run(&["run", "k", "--", "true"]).is(0, "", "");
        }
        server.ask(&["EVAL", "redis.call('SELECT', 1); redis.call('SET', 'elsewhere', 1)", "0"]);
        let has_no_finding = |url: &str| assert_eq!(read(&doctor(url))["findings"], Value::Array(Vec::new()));
        has_no_finding(&server.url());

        server.ask(&["EVAL", "for n = 1, 20000 do redis.call('SET', 'session:' .. n, 'private') end", "0"]);
        let scans = server.calls("scan");
        let done = doctor(&server.url());
        finds(&done, "note", &["keys of another program", "no id"]);
        assert!(!done.stdout.contains("session:") && !done.stdout.contains("private"), "{done:#?}");
        assert_eq!(server.calls("scan"), scans + 1);

        server.ask(&["ACL", "SETUSER", "blind", "on", ">word", "~*", "&*", "+@all", "-scan"]);
        has_no_finding(&server.url().replace("://", "://blind:word@"));
        Store::new().at_url(&server.url()).run(&["setup"]).store_id();
        has_no_finding(&server.url());
    });
}
