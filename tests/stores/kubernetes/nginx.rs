//! The API server behind nginx, which by default writes its own `Date` and holds watches back.

use std::fs;
use std::net::TcpStream;

use serde_json::json;

use super::{await_renewal, hold_at, run_at};
use crate::support::address::{PORT, new_host};
use crate::support::kubernetes::{TOKEN, on_a_share};
use crate::support::wall_clock::WallClock;
use crate::support::{Running, Store, command, finish, has, wait_for};

/// Starts nginx with a clock that is so many seconds ahead. Returns it, and the URL of the store through it.
fn behind_nginx(store: &Store, seconds: i64, settings: &str) -> (Running, String) {
    let (host, place) = (new_host(), store.kubernetes());
    let folder = store.path(&host);
    let at = folder.display();
    let paths =
        ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path {at}/{kind};"));
    let config = format!(
        "daemon off; master_process off; pid {at}/pid; events {{}} http {{ access_log off; {} server {{ listen {host}:{PORT}; \
         location / {{ proxy_pass https://{}:{PORT}; proxy_set_header Authorization 'Bearer {TOKEN}'; {settings} }} }} }}",
        paths.concat(),
        place.api.host
    );
    fs::create_dir(&folder).and_then(|()| fs::write(folder.join("config"), config)).expect("a file");
    let mut nginx = command("nginx");
    nginx.arg("-e").arg(folder.join("errors")).arg("-c").arg(folder.join("config"));
    let nginx = Running::start(WallClock::new(store).shift(&mut nginx, seconds));
    wait_for("nginx", || TcpStream::connect((&*host, PORT)).is_ok());
    (nginx, place.url_with(&format!("{host}.json"), &json!({ "server": format!("http://{host}:{PORT}") }), &json!({})))
}

#[test(ci(kubernetes), calm)]
fn a_client_behind_a_proxy_with_a_wrong_clock_gets_no_key_and_stops_no_holder() {
    on_a_share(|store| {
        if !has("nginx") {
            return;
        }
        let (_ahead, ahead) = behind_nginx(store, 40, "");
        let holder = hold_at(store, store.url());
        run_at(store, &ahead).says(78, &["'Date' is", "ahead of the API server", "proxy_pass_header Date"]);
        await_renewal(store);
        holder.finish().is(0, "", "");
        let (_behind, behind) = behind_nginx(store, -40, "");
        for key in ["k", "new"] {
            store.run(&["run", "-S", &behind, key, "--", "echo", "in"]).says(78, &["behind the API server"]);
        }
        // This renewal would write nothing, since the lease seems to last longer already.
        let lease = store.run(&["acquire", "lease", "--ttl", "30s"]).stdout;
        store
            .run(&["renew", "-S", &behind, "lease", lease.trim(), "--ttl", "30s"])
            .says(78, &["behind the API server"]);
        for args in
            [&["pause", "untouched", "--for", "1m"][..], &["acquire", "--ttl=30s", "untouched"], &["wait", "lease"]]
        {
            store.run(&[args, &["-S", &ahead]].concat()).says(78, &["ahead of the API server"]);
        }
        assert!(!store.kubernetes().keys().iter().any(|key| key == "untouched" || key == "dlock:pauses"));
        // The host has the clock of the proxy, so nothing is in doubt before the write.
        let (clock, holder) = (WallClock::new(store), hold_at(store, store.url()));
        for (url, seconds, key) in [(&ahead, 40, "k"), (&behind, -40, "other")] {
            let mut run = store.dlock(&["run", "-S", url, key, "--", "echo", "in"]);
            finish(clock.shift(&mut run, seconds)).says(78, &["the API server"]);
        }
        await_renewal(store);
        holder.finish().is(0, "", "");
        let report = store.run(&["doctor", "-S", &behind]);
        assert!(report.status.code() == Some(78) && report.stdout.contains("'Date' is"), "{report:#?}");
        let (_passing, passing) = behind_nginx(store, 40, "proxy_pass_header Date;");
        run_at(store, &passing).is(0, "", "");
    });
}

#[test(ci(kubernetes), calm)]
fn a_wrong_clock_renews_no_lease_if_the_dry_run_is_refused() {
    on_a_share(|store| {
        if !has("nginx") {
            return;
        }
        // A full quota gives this answer.
        let refusal = r#"default_type application/json; if ($args ~ dryRun) { return 403 '{"kind":"Status"}'; }"#;
        let lease = store.run(&["acquire", "lease", "--ttl", "30s"]).stdout;
        let renew = |url: &str| store.run(&["renew", "-S", url, "lease", lease.trim(), "--ttl", "30s"]);
        let (_behind, behind) = behind_nginx(store, -40, refusal);
        renew(&behind).says(78, &["behind the API server"]);
        let (_right, right) = behind_nginx(store, 0, refusal);
        renew(&right).is(0, "", "");
    });
}

#[test(all(kubernetes))]
fn clients_poll_behind_a_proxy_that_holds_watches_back() {
    on_a_share(|store| {
        if !has("nginx") {
            return;
        }
        let (_nginx, url) = behind_nginx(store, 0, "");
        let start = |args: &[&str]| Running::start(store.dlock(args).env("DLOCK_STORE", &url));
        // Without polling, it would notice the unlock only with its next heartbeat.
        let mut holder = start(&["run", "--ttl", "1h", "k", "--", "sh", "-c", "echo ready; cat"]);
        holder.await_line("ready");
        let mut watcher = start(&["status", "--watch", "--json"]);
        let waiter = start(&["run", "k", "--", "echo", "in"]);
        store.await_waiting("k", 1);
        wait_for("the watch to show the waiter", || {
            watcher.read_line().is_some_and(|line| line.contains("\"queue\":[{"))
        });
        let patient = start(&["wait", "k"]);
        assert!(store.run(&["unlock", "k", "--yes", "--wait", "30"]).status.success());
        holder.finish().says(76, &["unlocked"]);
        waiter.finish().is(0, "in\n", "");
        patient.finish().is(0, "", "");
        assert_eq!(start(&["doctor"]).finish().status.code(), Some(0));
    });
}
