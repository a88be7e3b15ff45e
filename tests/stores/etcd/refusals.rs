//! Errors of the server and invalid configuration. Each must lead to the right exit code and a clear message.

use serde_json::json;

use crate::support::etcd::client::encoded;
use crate::support::etcd::{Server, on_both, usual_etcd};
use crate::support::fake::Fake;
use crate::support::{Store, has};

#[test(all(etcd), calm)]
fn an_unusable_server_is_reported_with_the_right_exit_code() {
    if !has(usual_etcd()) {
        return;
    }
    let store = Store::on_etcd(usual_etcd());
    let run = |url: &str| {
        let args = ["-S", url, "--store-timeout", "300ms", "run", "k", "--", "echo", "started"];
        let done = store.run(&args);
        assert_eq!(done.stdout, "");
        done
    };
    let url = store.url();
    run("etcd://127.0.0.1:1").says(69, &["etcd at 127.0.0.1:1: connection refused", "gave up after 300ms"]);
    run("etcd://127.0.0.1:1,127.0.0.2:1").says(69, &["connection refused", "gave up after 300ms"]);
    run(&url.replace("etcd:", "etcds:")).says(69, &["if it does not use TLS", "'etcd:'"]);
    for (more, words) in [
        ("&prefix=a", "twice"),
        ("&nowhere=1", "unknown parameter 'nowhere'"),
        ("&ca=f", "require 'etcds://'"),
        ("*", "'prefix' is"),
        ("#x", "'#'"),
    ] {
        run(&format!("{url}{more}")).says(78, &["invalid 'etcd:' URL", words]);
    }
    run("etcd://h/x").says(78, &["only '?' may follow"]);
    run("etcds://h?cert=f").says(78, &["'cert' and 'key' must be used together"]);
    run(&format!("{}&ca=/nowhere", url.replace("etcd:", "etcds:"))).says(78, &["/nowhere"]);
}

#[test(all(etcd), calm)]
fn a_server_that_is_not_etcd_is_reported() {
    let store = Store::new();
    for (answer, words) in [
        (&b"+PONG\r\n"[..], "not follow the protocol of etcd"),
        (b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n", "no gateway"),
        (b"HTTP/1.1 503 Away\r\nContent-Length: 5\r\n\r\n\x1b[1mx", "status 503"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{]", "not follow the protocol of etcd"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 99999999999\r\n\r\n", "not follow the protocol of etcd"),
        (b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n", "not follow the protocol of etcd"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n{", "did not answer in time"),
    ] {
        let url = format!("etcd://{}", Fake::answering(answer).address());
        let done = store.run(&["-S", &url, "--store-timeout", "300ms", "run", "k", "--", "echo", "started"]);
        assert!([69, 78].contains(&done.status.code().expect("it ends")) && done.stdout.is_empty(), "{done:#?}");
        done.says(if words == "no gateway" { 78 } else { 69 }, &[words]);
        assert!(!done.stderr.contains('\x1b'), "{done:#?}");
    }
    let endless = Fake::without_end(b"HTTP/1.1 200 OK\r\n\r\n", b"[");
    let url = format!("etcd://{}", endless.address());
    store.run(&["-S", &url, "--store-timeout", "2", "run", "k", "--", "true"]).says(69, &["etcd at"]);
}

#[test(all(etcd), calm)]
fn a_learner_in_the_url_is_passed_over() {
    if !has(usual_etcd()) {
        return;
    }
    // etcd 3.6 answers a client of a learner with this code (its `rpctypes/error.go`). Earlier versions use another one.
    let body = r#"{"code":9,"message":"etcdserver: rpc not supported for learner"}"#;
    let answer = format!("HTTP/1.1 400 Bad Request\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let learner = Fake::answering(answer.as_bytes());
    let store = Store::on_etcd(usual_etcd());
    let url = store.url().replace("//", &format!("//{},", learner.address()));
    store.run(&["-S", &url, "run", "k", "--", "echo", "in"]).is(0, "in\n", "");
    let alone = format!("etcd://{}", learner.address());
    store.run(&["-S", &alone, "--store-timeout", "2s", "run", "k", "--", "true"]).says(69, &["it is a learner"]);
}

#[test(ci(etcd))]
fn a_holder_loses_a_deleted_key_and_its_fence_rises() {
    on_both(|program| {
        let store = Store::on_etcd(program);
        let fence = || {
            let done = store.run(&["run", "k", "--", "sh", "-c", "echo $DLOCK_FENCE"]);
            done.stdout.trim().parse::<u64>().unwrap_or_else(|_| panic!("{done:#?}"))
        };
        let before = fence();
        let holder = store.holding("k", &[], "echo ready; sleep 60");
        store.etcd().etcdctl(&["del", &store.etcd().record("k")]);
        holder.finish().says(76, &["lost 'k'", "no longer has this lease"]);
        assert_rule!(before < fence());
    });
}

#[test(ci(etcd), calm)]
fn a_full_database_starts_no_commands_and_ends_none() {
    on_both(|program| {
        let store = Store::on_own_etcd(Server::start(program, &["--quota-backend-bytes", "2000000"]));
        let mut holder = store.holding("k", &["--ttl", "3"], "echo ready; cat >/dev/null; exit 7");
        let host = store.etcd().host().to_owned();
        let put = json!({ "key": encoded("filling"), "value": encoded(&"x".repeat(200_000)) });
        let mut refused = None;
        for _ in 0..30 {
            let answer = crate::support::etcd::client::try_ask(&host, "kv/put", &put).expect("the server answers");
            refused = refused.or_else(|| answer["message"].as_str().map(str::to_owned));
        }
        assert!(refused.is_some_and(|words| words.contains("space exceeded")));
        let run = ["run", "--store-timeout", "1", "other", "--", "echo", "started"];
        store.run(&run).says(69, &["its database is full", "space exceeded"]);
        // Wait for longer than the holder's lease.
        let start = std::time::Instant::now();
        crate::support::wait_for("the time of a lease", || start.elapsed() > std::time::Duration::from_secs(4));
        assert!(holder.child.try_wait().expect("the process is a child").is_none(), "the holder continues");
        let done = holder.finish();
        assert_eq!(done.status.code(), Some(7), "{done:#?}");
        // Free space as etcd's documentation describes it.
        let last = crate::support::etcd::client::ask(&host, "kv/range", &json!({ "key": "eA==" }));
        let revision = last["header"]["revision"].as_str().expect("a number").to_owned();
        for words in [&["compact", &revision][..], &["defrag"], &["alarm", "disarm"]] {
            store.etcd().etcdctl(words);
        }
        store.run(&["run", "other", "--", "echo", "started"]).is(0, "started\n", "");
        store.run(&["run", "k", "-w", "10", "--", "echo", "in"]).is(0, "in\n", "");
    });
}
