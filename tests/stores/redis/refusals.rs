//! Errors of a Redis server, and servers that are not Redis.
//!
//! Each must lead to the right exit code and one clear line, in limited time and memory, and the command must not
//! start.

use std::fs;
use std::process::Stdio;
use std::thread;
use std::time::{Duration, Instant};

use redis::Value;

use crate::support::fake::{Fake, hear};
use crate::support::programs::installed;
use crate::support::redis::{REDIS, Server, VALKEY, on_both};
use crate::support::{Done, Running, Store, has, wait_for};

/// Timeouts in seconds: a short one for errors that dlock retries, and a long one for errors that it reports at once.
const SHORT_TIMEOUT: &str = "2";
const LONG_TIMEOUT: &str = "20";

/// The maximum time of any failure, on a busy machine.
const TIME_LIMIT: Duration = Duration::from_secs(20);

/// The memory limit. A record with 10,000 waiters fits into it. Only a malicious server sends more.
const MEMORY_KIB: u64 = 300 << 10;

/// Runs a test on a new server of each kind with these options.
fn on_each(options: &[&str], test: impl Fn(&mut Store)) {
    for program in [REDIS, VALKEY] {
        if has(program) {
            test(&mut Store::on(Server::start(program, options)));
        }
    }
}

/// Checks that `run` fails with this code and these words, with and without waiting, and does not start its command.
#[track_caller]
fn refused(store: &Store, code: i32, words: &[&str]) {
    let timeout = if code == 69 { SHORT_TIMEOUT } else { LONG_TIMEOUT };
    for more in [&[][..], &["-n"]] {
        let run = [&["run", "k", "--store-timeout", timeout], more, &["--", "echo", "in"]].concat();
        check(&store.run(&run), code, words);
    }
}

/// Checks the same for commands that do not acquire the key.
#[track_caller]
fn refuses_reads(store: &Store, code: i32, words: &[&str]) {
    for verb in [&["status", "k"][..], &["fence", "k"], &["unlock", "k", "--yes"]] {
        check(&store.run(&[verb, &["--store-timeout", LONG_TIMEOUT]].concat()), code, words);
    }
}

#[track_caller]
fn check(done: &Done, code: i32, words: &[&str]) {
    done.says(code, words);
    assert_eq!(done.stdout, "", "the command was not started: {done:#?}");
    assert!(done.stderr.trim_end().chars().all(|c| !c.is_control()) && done.stderr.len() < 500, "{done:#?}");
}

/// Runs a test for all items in parallel, because most of the time is spent waiting.
fn in_parallel<T: Send>(all: impl IntoIterator<Item = T>, test: impl Fn(T) + Sync) {
    thread::scope(|scope| {
        for one in all {
            scope.spawn(|| test(one));
        }
    });
}

fn with_user(store: &Store, name: &str, rule: &[&str]) -> String {
    store.server().ask(&[&["ACL", "SETUSER", name, "on", ">pw"], rule].concat());
    store.server().url().replace("//", &format!("//{name}:pw@"))
}

#[test(all(redis))]
fn a_wrong_or_missing_password_is_reported() {
    on_both(|store| {
        store.server().ask(&["ACL", "SETUSER", "default", "resetpass", ">right"]);
        let store_as = |who: &str| Store::new().at(&store.server().url().replace("//", &format!("//{who}")));
        for (who, words) in [("", "wants a password"), (":wrong@", "WRONGPASS"), ("nobody:right@", "WRONGPASS")] {
            let begun = Instant::now();
            refused(&store_as(who), 77, &[words]);
            refuses_reads(&store_as(who), 77, &[words]);
            check(&store_as(who).run(&["status"]), 77, &[if who.is_empty() { "NOAUTH" } else { words }]);
            assert_within!(begun, TIME_LIMIT, "dlock does not retry");
        }
        store_as(":right@").run(&["run", "k", "--", "echo", "in"]).is(0, "in\n", "");
    });
}

#[test(all(redis))]
fn a_password_for_a_server_without_one_is_reported() {
    on_both(|store| {
        let url = store.server().url().replace("//", "//:needless@");
        refused(&Store::new().at(&url), 77, &["without any password"]);
    });
}

#[test(all(redis))]
fn a_missing_permission_is_named() {
    on_both(|store| {
        for (name, rule, command) in [
            ("u1", &["+@all", "-evalsha", "~*"][..], "evalsha"),
            ("u2", &["+@all", "-hset", "~*"], "hset"),
            ("u3", &["+@all", "~other:*"], "key"),
        ] {
            let url = with_user(store, name, rule);
            refused(&Store::new().at(&url), 77, &[command]);
        }
        let url = with_user(store, "u4", &["+@all", "-select", "~*"]);
        refused(&Store::new().at(&format!("{url}/1")), 77, &["select"]);
        refused(&Store::new().at(&format!("{}/99", store.server().url())), 78, &["DB index is out of range"]);
    });
}

#[test(all(redis))]
fn a_waiter_whose_user_is_deleted_reports_it() {
    on_both(|store| {
        let url = with_user(store, "w", &["+@all", "~*"]);
        let _holder = store.hold("k");
        let shut_out = Store::new().at(&url);
        let waiter = shut_out.waiting("k", &[], "echo in");
        store.server().ask(&["ACL", "DELUSER", "w"]);
        check(&waiter.finish(), 77, &["WRONGPASS"]);
    });
}

// An overloaded server answers too late for a lease of a second.
#[test(all(redis), calm)]
fn a_holder_that_cannot_renew_reports_the_error_of_the_server() {
    on_both(|store| {
        let url = with_user(store, "h", &["+@all", "~*"]);
        let mut holder = Store::new().at(&url).holding("k", &["--ttl", "1s"], "echo ready; cat >/dev/null");
        store.server().ask(&["ACL", "SETUSER", "h", "-evalsha"]);
        holder.child.wait().expect("it ends");
        let done = holder.finish();
        let first = done.stderr.lines().next().unwrap_or_default();
        assert!(done.status.code() == Some(76) && first.contains("lost 'k'") && first.contains("NOPERM"), "{done:#?}");
    });
}

#[test(all(redis), calm)]
fn dlock_waits_for_a_server_that_is_still_loading() {
    on_each(&["--key-load-delay", "4000", "--loading-process-events-interval-bytes", "1024"], |store| {
        store.server().ask(&["EVAL", "for at = 1, 400 do redis.call('SET', at, string.rep('x', 100)) end", "0"]);
        store.server().ask(&["SAVE"]);
        store.server_mut().kill();
        store.server_mut().start_again();
        let done = store.run(&["run", "k", "-v", "--store-timeout", "60", "--", "echo", "in"]);
        assert!(done.status.success() && done.stdout == "in\n" && done.stderr.contains("LOADING"), "{done:#?}");
    });
}

#[test(all(redis), calm)]
fn temporary_errors_are_retried_for_the_store_timeout() {
    let all = [
        "LOADING the dataset is in memory soon",
        "BUSY somebody's script runs",
        "MASTERDOWN link with MASTER is down",
        "TRYAGAIN during a resharding",
        "CLUSTERDOWN Hash slot not served",
        "NOREPLICAS Not enough good replicas to write",
        "UNHEARDOF trouble",
    ];
    in_parallel(all, |words| {
        let server = Fake::answering(format!("-{words}\r\n").as_bytes());
        let begun = Instant::now();
        refused(&Store::new().at(&server.url()), 69, &["redis at 127.0.0.1", words]);
        let took = begun.elapsed();
        assert!(took > Duration::from_millis(3400), "{words}: two tries of 2 s took {took:?}");
        assert_shorter!(took, TIME_LIMIT, "{words}");
    });
}

#[test(ci(redis), calm)]
fn a_replica_grants_no_locks() {
    for program in installed([REDIS, VALKEY]) {
        let master = Server::start(program, &["--repl-diskless-sync-delay", "0"]);
        let port = crate::support::redis::PORT.to_string();
        let replica = Store::on(Server::start(program, &["--replicaof", &master.host, &port]));
        wait_for("the replica to follow", || info(&replica, "replication").contains("master_link_status:up"));
        refused(&replica, 69, &["READONLY"]);
        assert_eq!(master.keys(), Vec::<String>::new());
    }
}

#[test(ci(redis), calm)]
fn a_master_that_becomes_a_writable_replica_records_no_success() {
    let port = crate::support::redis::PORT.to_string();
    let store = Store::on(Server::start(REDIS, &["--replica-read-only", "no"]));
    let demote = format!("redis-cli -h {} -p {port} REPLICAOF 127.0.0.1 1 >/dev/null", store.server().host);
    let job = store.run(&["run", "--ttl", "3s", "--once-per", "1h", "k", "--", "sh", "-c", &demote]);
    job.says(0, &["cannot record the success of 'k'", "READONLY"]);
    refused(&store, 69, &["READONLY"]);
}

fn info(store: &Store, section: &str) -> String {
    redis::from_redis_value(store.server().ask(&["INFO", section])).expect("it is text")
}

#[test(all(redis), calm)]
fn a_server_without_memory_or_disk_is_reported_and_keeps_no_data() {
    on_each(&["--maxmemory", "100kb"], |store| {
        refused(store, 69, &["OOM"]);
        assert_eq!(store.server().keys(), Vec::<String>::new());
        store.server().ask(&["CONFIG", "SET", "maxmemory", "0"]);
        store.run(&["run", "k", "-n", "--", "echo", "in"]).is(0, "in\n", "");
    });
    on_each(&["--save", "3600 1000000"], |store| {
        // Once the server answers, it has read its file. A non-empty directory prevents it from writing a new one.
        store.server().ask(&["PING"]);
        fs::create_dir_all(store.server().path("dump.rdb/x")).expect("a folder");
        store.server().ask(&["BGSAVE"]);
        wait_for("a failed snapshot", || info(store, "persistence").contains("rdb_last_bgsave_status:err"));
        refused(store, 69, &["MISCONF"]);
        assert_eq!(store.server().keys(), Vec::<String>::new());
    });
}

#[test(ci(redis), calm)]
fn a_server_at_its_memory_limit_keeps_existing_locks() {
    on_both(|store| {
        let mut holder = store.holding("k", &["--ttl", "1s"], "echo ready; cat >/dev/null");
        let waiter = store.waiting("k", &[], "echo in");
        store.server().ask(&["CONFIG", "SET", "maxmemory", "100kb"]);
        let renewals = || store.server().calls("evalsha");
        let before = renewals();
        check(&store.run(&["run", "other", "-n", "--store-timeout", SHORT_TIMEOUT, "--", "echo", "in"]), 69, &["OOM"]);
        // The interval between renewals is a quarter of a second.
        wait_for("more renewals than a lease has", || renewals() > before + 12);
        holder.close_stdin();
        holder.finish().is(0, "", "");
        waiter.finish().is(0, "in\n", "");
    });
}

#[test(all(redis))]
fn dlock_retries_until_the_server_accepts_another_client() {
    on_each(&["--maxclients", "2"], |store| {
        let guests = [store.server().connection(), store.server().connection()];
        let done = store.run(&["run", "k", "--store-timeout", SHORT_TIMEOUT, "--", "echo", "in"]);
        // The server closes the connection without reading the request, so its error message may be lost.
        check(&done, 69, &["redis at"]);
        let mut args = store.dlock(&["run", "k", "-v", "--store-timeout", "60", "--", "echo", "in"]);
        let mut run = Running::start(&mut args);
        let mut message = String::new();
        let stderr = run.child.stderr.take().expect("it is piped");
        let mut lines = std::io::BufRead::lines(std::io::BufReader::new(stderr));
        while !message.contains("trying again") {
            message = lines.next().expect("dlock reports the retry").expect("it is text");
        }
        drop(guests);
        let done = run.finish();
        assert!(done.status.success() && done.stdout == "in\n", "{done:#?}");
    });
}

#[test(all(redis))]
fn a_cluster_url_for_a_single_server_is_a_configuration_error() {
    on_both(|store| {
        let url = store.url().replace("redis:", "redis+cluster:");
        let words = "it is not a node of a cluster; use 'redis://' for a single server";
        store.run(&["status", "-S", &url]).says(78, &[words]);
        let done = store.run(&["doctor", "--json", "-S", &url]);
        assert_eq!(done.status.code(), Some(78), "{done:#?}");
        assert!(done.stdout.contains(words), "{done:#?}");
    });
}

#[test(all(redis), calm)]
fn a_single_server_url_for_a_cluster_node_is_a_configuration_error() {
    for program in installed([REDIS, VALKEY]) {
        let cluster = ["--cluster-enabled", "yes", "--cluster-require-full-coverage", "no"];
        let (here, there) = (Server::start(program, &cluster), Server::start(program, &cluster));
        let store = Store::on(here);
        let list = || store.run(&["status", "--store-timeout", SHORT_TIMEOUT]);
        check(&list(), 69, &["CLUSTERDOWN"]);
        there.ask(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]);
        store.server().ask(&["CLUSTER", "MEET", &there.host, &crate::support::redis::PORT.to_string()]);
        let served =
            |store: &Store| matches!(store.server().ask(&["CLUSTER", "SLOTS"]), Value::Array(s) if !s.is_empty());
        wait_for("the other node's slots", || served(&store));
        wait_for("an answer that is MOVED", || list().status.code() != Some(69));
        check(&list(), 78, &["node of a cluster"]);
        refused(&store, 78, &["node of a cluster"]);
    }
}

#[test(all(redis))]
fn a_disabled_command_is_reported() {
    for name in ["EVALSHA", "EVAL"] {
        on_each(&["--rename-command", name, ""], |store| {
            refused(store, 77, &["unknown command", name]);
        });
    }
}

#[test(all(redis))]
fn a_redis_key_of_another_type_is_not_changed_and_no_lease_remains() {
    on_both(|store| {
        let parts = ["record", "queue", "life", "events"].map(|part| format!("dlock:{{k}}:{part}"));
        for name in parts.iter().map(|name| &**name).chain(["dlock:index", "dlock:in_use"]) {
            store.server().ask(&["FLUSHALL"]);
            store.server().ask(&["SET", name, "mine"]);
            refused(store, 78, &["has the wrong type", "?prefix="]);
            assert_eq!(store.server().ask(&["GET", name]), Value::BulkString(b"mine".into()));
            store.server().ask(&["DEL", name]);
            store.run(&["run", "k", "-n", "--", "echo", "in"]).is(0, "in\n", "");
        }
    });
}

#[test(all(redis))]
fn a_record_of_a_newer_dlock_is_reported_and_not_changed() {
    on_both(|store| {
        let server = store.server();
        server.ask(&["HSET", "dlock:{k}:record", "layout", "2", "fence", "7", "h:new", "?"]);
        server.ask(&["ZADD", "dlock:{k}:queue", "1", "new"]);
        let dump = || ["dlock:{k}:record", "dlock:{k}:queue"].map(|key| server.ask(&["DUMP", key]));
        let before = (dump(), server.keys());
        refused(store, 78, &["layout 2", "newer dlock"]);
        refuses_reads(store, 78, &["layout 2", "newer dlock"]);
        assert_eq!((dump(), server.keys()), before);
    });
}

#[test(all(redis))]
fn an_invalid_record_is_a_configuration_error() {
    on_both(|store| {
        for (field, value) in [("h:00", "no JSON"), ("h:00", "[1]"), ("fence", "x"), ("h:00", "{}"), ("layout", "y")] {
            store.server().ask(&["FLUSHALL"]);
            store.server().ask(&["HSET", "dlock:{k}:record", field, value]);
            refused(store, 78, &["redis at"]);
            refuses_reads(store, 78, &["redis at"]);
        }
    });
}

#[test(all(redis), calm)]
fn a_server_that_is_not_redis_is_reported() {
    let closing = Fake::new(drop);
    let silent = Fake::new(|mut stream| while hear(&mut stream) {});
    let hanging_up = Fake::new(|mut stream| while !hear(&mut stream) {});
    let all = [
        (&Fake::answering(b"HTTP/1.1 400 Bad Request\r\nServer: x\r\n\r\n"), "does not follow the protocol of Redis"),
        (&Fake::answering(b"\x15\x03\x01\x00\x02\x02\x46"), "does not follow the protocol of Redis"),
        (&Fake::answering(b"SSH-2.0-OpenSSH_9.2\r\n"), "does not follow the protocol of Redis"),
        (&Fake::answering(b"\xff\xfe\x00"), "does not follow the protocol of Redis"),
        (&Fake::answering(b"+\xff\r\n"), "does not follow the protocol of Redis"),
        (&Fake::answering(b"*3\r\n:1\r\n"), "did not answer"),
        (&closing, "redis at"),
        (&hanging_up, "closed the connection"),
        (&silent, "did not answer"),
    ];
    in_parallel(all, |(server, words)| {
        let begun = Instant::now();
        refused(&Store::new().at(&server.url()), 69, &["redis at 127.0.0.1", words]);
        assert_within!(begun, TIME_LIMIT, "{words}");
    });
}

#[test(all(redis))]
fn an_unknown_reply_to_the_lock_script_is_a_configuration_error() {
    for reply in ["+OK", ":7", "$-1", "*0", "*-1", "*1\r\n+granted", "*2\r\n+granted\r\n:-5", "%1\r\n+a\r\n+b", "_"] {
        let server = Fake::answering(format!("{reply}\r\n").as_bytes());
        refused(&Store::new().at(&server.url()), 78, &["redis at 127.0.0.1"]);
    }
}

#[test(all(redis))]
fn error_messages_of_the_server_are_escaped() {
    let words = "-ERR \x1b[31mred\x07\u{9b}2J \u{202e}end".to_owned() + &"x".repeat(10_000) + "\r\n";
    let server = Fake::answering(words.as_bytes());
    let store = Store::new().at(&server.url());
    refused(&store, 78, &["red", "end"]);
    let done = store.run(&["run", "k", "--", "true"]);
    assert!(!done.stderr.contains(['\u{1b}', '\u{9b}', '\u{202e}']), "{done:#?}");
}

/// Runs dlock, and returns the result and its peak memory in KiB.
fn peak(store: &Store, timeout: &str) -> (Done, u64) {
    let mut dlock = store.dlock(&["run", "k", "-n", "--store-timeout", timeout, "--", "echo", "in"]);
    let mut running = Running::start(dlock.stdin(Stdio::null()));
    let mut most = 0;
    while running.child.try_wait().expect("the process is a child").is_none() {
        let status = fs::read_to_string(format!("/proc/{}/status", running.pid())).unwrap_or_default();
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
        most = line.and_then(|line| line.trim().trim_end_matches(" kB").parse().ok()).unwrap_or(most);
        thread::sleep(Duration::from_millis(1));
    }
    (running.finish(), most)
}

#[test(all(redis), crowd)]
fn an_endless_reply_takes_little_memory_and_time() {
    let endless: [(&str, &[u8], &[u8]); 13] = [
        ("a text", b"$99999999999\r\n", b"xxxxxxxx"),
        ("a text as long as there can be", b"$9223372036854775807\r\n", b"xxxxxxxx"),
        ("a text of no length", b"$-9223372036854775808\r\n", b"$-1\r\n"),
        ("a line", b"+", b"xxxxxxxx"),
        ("an error", b"-ERR ", b"xxxxxxxx"),
        ("a number", b":", b"11111111"),
        ("an array", b"*99999999999\r\n", b":1\r\n"),
        ("an array of nothing", b"*99999999999\r\n", b"_\r\n"),
        ("an array of arrays", b"*9223372036854775807\r\n", b"*1\r\n_\r\n"),
        ("arrays in arrays", b"", b"*1\r\n"),
        ("arrays in arrays in arrays", b"", b"*9999\r\n"),
        ("a map", b"%4611686018427387903\r\n", b"_\r\n"),
        ("attributes", b"", b"|1\r\n+a\r\n+b\r\n"),
    ];
    in_parallel(endless, |(name, start, rest)| {
        let server = Fake::without_end(start, rest);
        let (code, timeout) = if name == "a text of no length" { (78, LONG_TIMEOUT) } else { (69, SHORT_TIMEOUT) };
        let begun = Instant::now();
        let (done, most) = peak(&Store::new().at(&server.url()), timeout);
        let took = begun.elapsed();
        check(&done, code, &["redis at 127.0.0.1"]);
        assert!(most < MEMORY_KIB, "{name}: {most} KiB");
        assert_shorter!(took, TIME_LIMIT, "{name}");
    });
}
