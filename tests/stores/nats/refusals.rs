//! Errors of the server and invalid configuration. Each must lead to the right exit code and a clear message.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use dlock::model::{AcquireRequest, Decision, Key, LeaseId, WaitMode};
use dlock::store::{NatsAddress, NatsBackend, Transact as _};
use serde_json::json;

use crate::support::address::{PORT, new_host};
use crate::support::ask::ask;
use crate::support::calls::Calls as _;
use crate::support::nats::{Server, on_both, usual_nats};
use crate::support::relay::{Connections, Pair, Relay, Verdict, pump};
use crate::support::{Store, has, wait_for};

#[test(all(nats), calm)]
fn an_unusable_server_is_reported_with_the_right_exit_code() {
    if !has(usual_nats()) {
        return;
    }
    let store = Store::on_nats(usual_nats());
    let run_within = |timeout: &str, url: &str| {
        let done = store.run(&["-S", url, "--store-timeout", timeout, "run", "k", "--", "echo", "started"]);
        assert_eq!(done.stdout, "");
        done
    };
    let run = |url: &str| run_within("100ms", url);
    // dlock does not retry a refusal, and a busy server may need a while for it.
    let refused = |url: &str| run_within("1m", url);
    let url = store.url();
    run("nats://127.0.0.1:1").says(69, &["nats at 127.0.0.1:1: connection refused", "gave up after 100ms"]);
    refused(&url.replace("nats:", "nats+tls:")).says(77, &["it does not speak TLS"]);
    run(&format!("{url}&replicas=2")).says(78, &["'replicas' must be 1, 3 or 5"]);
    refused(&format!("{url}&replicas=3")).says(78, &["replicas > 1 not supported", "?replicas="]);
    run(&format!("{url}&creds=/nowhere")).says(78, &["cannot read '/nowhere'"]);
    run(&format!("{url}&domain=nowhere")).says(69, &["JetStream domain 'nowhere' does not answer"]);
    // A server that is not NATS.
    let other = TcpListener::bind((&*new_host(), 6390)).expect("an address");
    let address = other.local_addr().expect("it has one");
    thread::scope(|scope| {
        scope.spawn(|| {
            for mut client in other.incoming().flatten().take(2) {
                let _ = client.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n");
            }
        });
        run(&format!("nats://{address}")).says(69, &["does not follow the protocol of NATS"]);
        let _ = TcpStream::connect(address);
        let _ = TcpStream::connect(address);
    });
}

#[test(all(nats), calm)]
fn a_distant_server_is_reported_with_its_error_although_the_last_attempt_is_cut_short() {
    if !has(usual_nats()) {
        return;
    }
    let server = Server::start(usual_nats(), "");
    let distant = Relay::before(&server.host, PORT, Connections::default(), |Pair { client, server }| {
        pump((&client, &server), |_| Verdict::Forward);
        pump((&server, &client), |_| {
            thread::sleep(Duration::from_millis(300));
            Verdict::Forward
        });
    });
    let store = Store::new().at_url(&format!("nats://{}:{PORT}?domain=nowhere", distant.host()));
    let done = store.run(&["run", "--store-timeout", "5", "k", "--", "true"]);
    done.says(69, &["JetStream domain 'nowhere' does not answer"]);
}

#[test(all(nats))]
fn a_client_is_not_refused_for_the_size_of_a_record_that_has_changed_since() {
    if !has(usual_nats()) {
        return;
    }
    // This leaves no room for a waiter.
    let store = Store::on_own_nats(Server::start(usual_nats(), "max_payload: 32KB"));
    let mut holder = Some(store.hold("k"));
    let minute = Duration::from_secs(60);
    let backend = NatsBackend::new(&NatsAddress::parse(store.url(), "/".as_ref()).expect("a URL"), true, minute);
    let request = AcquireRequest { wait_mode: WaitMode::SignOfLife(minute), ..ask(LeaseId::new([7; 16]), minute) };
    let result = backend.transact(&Key::parse("k").expect("a key"), Some(request.level), |record, clock| {
        // The holder leaves between the read and the write.
        if let Some(holder) = holder.take() {
            holder.finish().is(0, "", "");
        }
        record.acquire(clock, &request)
    });
    assert!(matches!(result, Ok(Decision::Granted { .. })), "{result:?}");
}

#[test(all(nats), calm)]
fn data_that_arrives_before_the_tls_handshake_is_not_trusted() {
    let server = TcpListener::bind((&*new_host(), 6390)).expect("an address");
    let url = format!("nats+tls://{}", server.local_addr().expect("it has one"));
    let greeting = json!({ "version": "2.15.0", "headers": true, "jetstream": true, "tls_required": true });
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || {
        for mut client in server.incoming().flatten() {
            let _ = client.write_all(format!("INFO {greeting}\r\nPONG\r\nPONG\r\n").as_bytes());
            let _ = sender.send(client.read(&mut [0]).unwrap_or_default());
        }
    });
    let args = ["-S", &url, "--store-timeout", "100ms", "run", "k", "--", "echo", "started"];
    Store::new().run(&args).says(69, &["does not follow the protocol of NATS"]);
    assert_eq!(receiver.recv(), Ok(0), "the client disconnects without sending anything");
}

#[test(all(nats))]
fn a_server_without_jetstream_is_reported() {
    on_both(|program| {
        let store = Store::on_own_nats(Server::start(program, "# no jetstream"));
        for args in [&["run", "k", "--", "true"][..], &["status"], &["setup"]] {
            store.run(args).says(78, &["it has no JetStream for this account"]);
        }
    });
}

#[test(all(nats))]
fn an_account_that_has_lost_jetstream_may_get_it_back() {
    on_both(|program| {
        // The server reads the names of settings without regard to case. The other spelling would replace the usual settings.
        let accounts = "accounts { A { JetStream: enabled, users: [ { user: a, password: a } ] } }";
        let server = Server::start(program, accounts);
        let url = server.url().replace("//", "//a:a@");
        Store::new().at_url(&url).run(&["run", "k", "--", "true"]).is(0, "", "");
        let (store, key) = (super::ledger(&url), Key::parse("k").expect("a key"));
        store.record(&key).expect("it answers");
        server.reconfigure("JetStream: enabled", "JetStream: disabled");
        wait_for("an error", || store.record(&key).is_err());
        let error = store.record(&key).expect_err("there is no JetStream");
        assert!(error.is_temporary() && error.message.contains("no JetStream"), "{error:?}");
        server.reconfigure("JetStream: disabled", "JetStream: enabled");
        wait_for("an answer", || store.record(&key).is_ok());
    });
}

#[test(ci(nats))]
fn a_bucket_that_would_lose_locks_is_refused() {
    on_both(|program| {
        for (change, words) in [
            (json!({ "storage": "memory" }), "it is in memory, so a restart loses all locks"),
            (json!({ "max_bytes": 1_000_000, "discard": "old" }), "'discard' must be 'new'"),
            (json!({ "max_age": 60_000_000_000_u64 }), "'max_age' (ttl) must be 0"),
            (json!({ "max_msgs_per_subject": 5 }), "history (max_msgs_per_subject) is 5"),
        ] {
            let store = Store::on_nats(program);
            let stream = store.bucket().stream();
            let bucket = stream.trim_start_matches("KV_");
            let mut settings = json!({ "name": stream, "subjects": [format!("$KV.{bucket}.>")], "storage": "file",
                "max_msgs_per_subject": 1, "discard": "new", "allow_rollup_hdrs": true });
            change.as_object().expect("settings").iter().for_each(|(name, value)| settings[name] = value.clone());
            let made = store.bucket().client().api(&format!("STREAM.CREATE.{stream}"), &settings);
            assert!(made["error"].is_null(), "{made}");
            for args in [&["run", "k", "--", "true"][..], &["status"], &["setup"]] {
                store.run(args).says(78, &[&format!("bucket '{bucket}': "), words]);
            }
        }
    });
}

#[test(all(nats))]
fn a_bucket_in_memory_is_accepted_on_request() {
    if !has(usual_nats()) {
        return;
    }
    let store = Store::on_nats(usual_nats());
    let url = format!("{}&storage=memory", store.url());
    store.run(&["-S", &url, "run", "k", "--", "echo", "in"]).is(0, "in\n", "");
    assert_eq!(store.run(&["-S", &url, "fence", "k"]).status.code(), Some(0));
    store.run(&["run", "k", "--", "true"]).says(78, &["it is in memory"]);
}

#[test(ci(nats), calm)]
fn a_holder_loses_a_deleted_key_and_its_fence_rises_also_after_a_purge() {
    on_both(|program| {
        let store = Store::on_nats(program);
        let fence = || {
            let done = store.run(&["run", "k", "--", "sh", "-c", "echo $DLOCK_FENCE"]);
            done.stdout.trim().parse::<u64>().unwrap_or_else(|_| panic!("{done:#?}"))
        };
        let before = fence();
        let holder = store.holding("k", &["--ttl", "3"], "echo ready; sleep 60");
        store.bucket().delete("key.k");
        holder.finish().says(76, &["lost 'k'", "no longer has this lease"]);
        let after = fence();
        assert_rule!(before < after);
        let purge = format!("STREAM.PURGE.{}", store.bucket().stream());
        assert_eq!(store.bucket().client().api(&purge, &json!({}))["success"], true);
        assert_rule!(after < fence());
    });
}

#[test(all(nats))]
fn a_waiter_that_does_not_fit_into_the_record_is_refused_and_the_holder_continues() {
    if !has(usual_nats()) {
        return;
    }
    let store = Store::on_own_nats(Server::start(usual_nats(), "max_payload: 16KB"));
    let holder = store.holding("k", &["--ttl", "10"], "echo ready; cat >/dev/null; exit 7");
    let note = "n".repeat(900);
    let mut waiters = Vec::new();
    let refused = loop {
        let mut run = store.dlock(&["run", "k", "-w", "60", "--note", &note, "--", "true"]);
        let waiter = crate::support::Running::start(&mut run);
        let pid = waiter.pid().as_raw();
        let mut is_over = false;
        crate::support::wait_for("the client to wait or to end", || {
            is_over = !crate::support::is_alive(pid);
            is_over || store.queue("k").contains(&pid)
        });
        if is_over {
            break waiter.finish();
        }
        waiters.push(waiter);
        assert!(waiters.len() < 40);
    };
    refused.says(78, &["too many clients wait for the key: its record has", "'max_payload'"]);
    let before = super::lease_end(&store);
    crate::support::wait_for("a renewal", || super::lease_end(&store) > before);
    holder.finish().is(7, "", "");
    for waiter in waiters {
        waiter.finish().is(0, "", "");
    }
}

#[test(ci(nats), calm)]
fn a_full_server_starts_no_commands_and_ends_running_ones_in_time() {
    on_both(|program| {
        let store = Store::new();
        let settings = format!("jetstream {{ store_dir: \"{}\", max_file_store: 40KB }}", store.path("js").display());
        let store = Store::on_own_nats(Server::start(program, &settings));
        let tree = store.holding_tree(&["--ttl", "4", "-k", "0.5"]);
        let full = "its JetStream is full; raise its 'max_file_store'";
        let refused = (0..200).find_map(|number| {
            let key = number.to_string();
            let done = store.run(&["run", "--store-timeout", "300ms", &key, "--", "true"]);
            (!done.status.success()).then_some(done)
        });
        refused.expect("the server runs full").says(69, &["insufficient resources", full]);
        store.await_end_of_tree();
        tree.is_gone();
        tree.dlock.finish().without_kill_warning().says(76, &["lost 'k': its lease of", full]);
        // An error advises `dlock prune` only if that works.
        let refused = store.run(&["run", "--store-timeout", "300ms", "new", "--", "true"]);
        let pruned = store.run(&["prune", "--store-timeout", "2s", "*", "--unused-for", "1d", "--yes"]);
        if refused.stderr.contains("'dlock prune' deletes") {
            assert!(pruned.status.success(), "{pruned:#?}");
        } else {
            pruned.says(69, &[full, "a full server also refuses"]);
        }
    });
}
