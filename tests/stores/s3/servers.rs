//! Which servers dlock accepts, and how it reaches them.

use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use std::{io, thread};

use dlock::store::{S3Address, S3Backend};

use super::Fronted;
use crate::model::lock_rules::differential::agree;
use crate::support::address::PORT;
use crate::support::journal::Journal;
use crate::support::s3::front::{Front, Request, error};
use crate::support::s3::{GARAGE, SEAWEEDFS, SEAWEEDFS_4_09, Server, shared_server};
use crate::support::wall_clock::WallClock;
use crate::support::{Running, Store, finish};

const RUN: [&str; 5] = ["run", "k", "--", "echo", "ran"];

#[test(ci(s3), crowd)]
fn a_bucket_agrees_with_the_model() {
    let Some(store) = shared_server().map(Store::on_s3) else { return };
    let address = S3Address::parse(store.url(), "/".as_ref()).expect("a URL");
    let bucket = S3Backend::new(&address, Duration::from_secs(30));
    // MinIO accepts `If-Match` for a deleted object, so a level of the last sequence could bring its record back.
    let key = dlock::model::Key::parse("k").expect("a key");
    let clear = || {
        let empty = |record: &mut dlock::model::Record, _: &dyn dlock::model::Clock| {
            *record = dlock::model::Record::new(key.clone());
        };
        dlock::store::Transact::transact(&bucket, &key, None, empty).expect("the server answers");
    };
    agree(&bucket, &|now| bucket.set_clock(Some(now)), &clear, 10);
}

#[test(ci(s3))]
fn a_server_that_ignores_conditions_grants_no_lock() {
    let Some(server) = Server::start(GARAGE) else { return };
    let store = Store::on_s3(&server);
    for _ in 0..2 {
        let done = store.run(&RUN);
        done.says(78, &["the server ignores conditional writes"]);
        assert_eq!(done.stdout, "");
    }
    assert!(store.is_untouched());
    assert!(store.run(&["doctor", "--json"]).stdout.contains("ignores conditional writes"));
}

#[test(ci(s3))]
fn each_condition_is_checked() {
    for name in ["if-match", "if-none-match"] {
        let accept = move |request: &Request, host: &str| match request.header(name) {
            Some(_) => crate::support::s3::front::answer(200, ""),
            None => request.forward(host),
        };
        let Some(it) = Fronted::new(accept) else { return };
        it.store.run(&RUN).says(78, &["the server ignores conditional writes"]);
    }
}

#[test(ci(s3))]
fn a_good_result_counts_for_a_day_and_for_one_endpoint() {
    let Some(it) = Fronted::new(Request::forward) else { return };
    let checks = |key| {
        it.store.run(&["run", key, "--", "true"]).is(0, "", "");
        it.take_requests().iter().any(|line| line.starts_with("PUT") && line.contains("/checks/"))
    };
    let direct = it.store.url().replace(&it.front.endpoint(), &it.server.endpoint());
    it.store.run(&["run", "-S", &direct, "a", "--", "true"]).is(0, "", "");
    assert_eq!([checks("a"), checks("a"), checks("b")], [true, false, false]);
    for name in it
        .store
        .s3()
        .objects("checks")
        .iter()
        .filter(|name| !name.starts_with("probe"))
        .map(|name| format!("checks/{name}"))
    {
        let mut result: serde_json::Value = serde_json::from_str(&it.store.s3().ask(&[], &name)).expect("JSON");
        result["at"] = (result["at"].as_u64().expect("a time") - 86_402_000_000).into();
        it.store.s3().ask(&["-X", "PUT", "--data-binary", &result.to_string()], &name);
    }
    assert_eq!([checks("c"), checks("d")], [true, false]);
}

#[test(all(s3), calm)]
fn the_doctor_finds_a_server_whose_conditions_fail_in_a_race() {
    let Some(server) = Server::start(SEAWEEDFS_4_09) else { return };
    let done = Store::on_s3(&server).run(&["doctor", "--json"]);
    assert!(done.status.code() == Some(78) && done.stdout.contains("that arrive at the same time"), "{done:#?}");
}

#[test(all(s3), crowd)]
fn seaweedfs_keeps_runs_apart_and_passes_the_race() {
    let Some(server) = Server::start(SEAWEEDFS) else { return };
    let store = Store::on_s3(&server);
    let journal = Journal::new(&store);
    let start = |name: usize| {
        Running::start(&mut store.dlock(&[
            "run",
            "--store-timeout",
            "1m",
            "a/b",
            "--",
            "sh",
            "-c",
            &journal.visit(&name.to_string(), ":"),
        ]))
    };
    (0..16).map(start).collect::<Vec<_>>().into_iter().for_each(|run| run.finish().is(0, "", ""));
    assert_eq!((journal.entered().len(), journal.most_at_once()), (16, 1));
    assert!(store.run(&["status", "--all"]).stdout.contains("a/b"));
    assert!(store.run(&["doctor"]).stdout.contains("obeyed, also in a race"));
}

#[test(ci(s3))]
fn a_server_that_wants_etags_without_quotes_can_be_used() {
    let strict = |request: &Request, host: &str| match request.header("if-match") {
        Some(etag) if etag.starts_with('"') => error(412, "PreconditionFailed"),
        _ => request.forward(host),
    };
    let Some(it) = Fronted::new(strict) else { return };
    for _ in 0..2 {
        it.store.run(&RUN).is(0, "ran\n", "");
    }
}

#[test(ci(s3))]
fn a_clock_may_be_ten_minutes_wrong_but_not_twenty() {
    let Some(store) = shared_server().map(Store::on_s3) else { return };
    let (clock, holder) = (WallClock::new(&store), store.hold("k"));
    let run = |seconds| finish(clock.shift(&mut store.dlock(&["run", "-n", "k", "--", "true"]), seconds));
    for sign in [1, -1] {
        run(sign * 600).says(75, &[]);
        run(sign * 1200).says(78, &["20 minutes apart", "set the clock of this host"]);
    }
    holder.finish().is(0, "", "");
}

#[test(all(s3))]
fn a_missing_bucket_and_a_wrong_region_are_named() {
    let moved =
        |_: &Request, _: &str| error(400, "AuthorizationHeaderMalformed</Code><Region>eu-west-1</Region><Code>");
    let Some(it) = Fronted::new(moved) else { return };
    it.store.run(&RUN).says(78, &["add '?region=eu-west-1'"]);
    let url = Store::on_s3(it.server).url().replace("s3://locks", "s3://other");
    it.store.run(&["run", "-S", &url, "k", "--", "true"]).says(78, &["it has no bucket 'other'"]);
}

#[test(all(s3))]
fn the_variables_name_the_endpoint_the_authority_and_the_proxy() {
    let Some(server) = Server::start_with_tls() else { return };
    let (store, host, tunnels) = (Store::on_s3(&server), server.host.clone(), Arc::new(AtomicUsize::new(0)));
    let count = Arc::clone(&tunnels);
    let proxy = Front::start(move |request| {
        assert_eq!(
            (request.target(), request.header("proxy-authorization")),
            (&*format!("{host}:{PORT}"), Some("Basic dTpwQA=="))
        );
        count.fetch_add(1, Ordering::Relaxed);
        let server = TcpStream::connect((&*host, PORT)).expect("the server runs");
        let _ = io::Write::write_all(&mut &request.client, b"HTTP/1.1 200 OK\r\n\r\n");
        thread::scope(|scope| {
            scope.spawn(|| io::copy(&mut &server, &mut &request.client));
            let _ = io::copy(&mut &request.client, &mut &server);
            let _ = server.shutdown(std::net::Shutdown::Both);
        });
        Vec::new()
    });
    let run = |ca: &str, exceptions: &str| {
        let mut run = store.dlock(&RUN);
        run.env("DLOCK_STORE", store.url().split('&').next().expect("a URL"))
            .env("AWS_ENDPOINT_URL", server.endpoint());
        run.env_remove("https_proxy").env("HTTPS_PROXY", proxy.endpoint().replace("//", "//u:p%40@"));
        finish(run.env_remove("no_proxy").env("NO_PROXY", exceptions).env("AWS_CA_BUNDLE", server.file(ca)))
    };
    run("other.pem", "*").says(77, &["not from a trusted authority", "AWS_CA_BUNDLE"]);
    run("ca.pem", "127.0.0.0/8").is(0, "ran\n", "");
    assert_eq!(tunnels.load(Ordering::Relaxed), 0);
    run("ca.pem", "").is(0, "ran\n", "");
    assert!(tunnels.load(Ordering::Relaxed) > 0);
}
