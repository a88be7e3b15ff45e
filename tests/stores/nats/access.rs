//! Authentication, TLS and permissions in NATS. The permissions that `dlock setup --print` lists must be sufficient.

use std::fs;

use serde_json::{Value, json};

use crate::stores::common::doctor::{finds, read};
use crate::support::address::new_host;
use crate::support::certificates::certify;
use crate::support::nats::operator::Operator;
use crate::support::nats::{NATS_2_15, Server, on_both, usual_nats};
use crate::support::{Store, has};

/// Returns the permissions that `dlock setup --print` lists, in the format of the server's configuration.
fn printed(store: &Store) -> String {
    let script = store.run(&["setup", "--print"]).stdout;
    let lines = script.lines().filter_map(|line| line.strip_prefix("#   "));
    lines.collect::<Vec<_>>().join("\n")
}

#[test(all(nats))]
fn a_user_with_the_printed_permissions_can_use_all_commands_but_create_no_bucket() {
    let page = include_str!("../../../man/stores/nats.md");
    for line in printed(&Store::new().at_url("nats://h")).lines() {
        assert!(page.contains(&format!("\n{line}\n")), "{line}");
    }
    on_both(|program| {
        let rights = printed(&Store::new().at_url("nats://h"));
        let users = format!(
            "authorization {{ users: [ {{ user: admin, password: s3cret }}, {{ user: locks, password: t0p, {rights} }}, \
             {{ user: nobody, password: n0, permissions: {{ publish: [\"x\"], subscribe: [\"_INBOX.>\"] }} }} ] }}"
        );
        let server = Server::start(program, &users);
        let store_as = |login: &str| Store::new().at_url(&server.url().replace("//", &format!("//{login}@")));
        let (admin, locks) = (store_as("admin:s3cret"), store_as("locks:t0p"));
        locks
            .run(&["run", "k", "--", "true"])
            .says(78, &["no bucket 'dlock', and dlock may not create it", "dlock setup"]);
        let report = locks.run(&["doctor", "--json"]);
        finds(&report, "error", &["no bucket 'dlock' yet, and does not report its time without one"]);
        assert_eq!(report.status.code(), Some(78));
        assert_eq!(read(&admin.run(&["doctor", "--json"]))["error"], Value::Null);
        admin.run(&["setup"]).store_id();
        let holder = locks.holding("k", &[], "echo ready; sleep 60");
        let waiter = locks.waiting("k", &["-w", "60"], "echo in");
        assert_eq!(locks.run(&["status"]).status.code(), Some(0));
        locks.run(&["history", "k"]);
        locks.run(&["unlock", "k", "--yes"]).is(0, "", "");
        assert_eq!(holder.finish().status.code(), Some(76));
        waiter.finish().is(0, "in\n", "");
        let code = locks.run(&["doctor"]).status.code();
        assert!(code <= Some(1), "{code:?}");
        store_as("nobody:n0")
            .run(&["run", "k", "--", "true"])
            .says(77, &["Permissions Violation", "'dlock setup --print'"]);
        for login in ["locks:wrong", "t0ken"] {
            let done = store_as(login).run(&["run", "k", "--", "true"]);
            done.says(77, &["Authorization Violation"]);
            assert!(!done.stderr.contains(login), "{done:#?}");
        }
    });
}

#[test(all(nats))]
fn a_token_and_an_nkey_are_accepted_as_logins() {
    if !has(usual_nats()) {
        return;
    }
    let token = Server::start(usual_nats(), "authorization { token: t0ken }");
    let store_as =
        |server: &Server, login: &str| Store::new().at_url(&server.url().replace("//", &format!("//{login}")));
    store_as(&token, "t0ken@").run(&["run", "k", "--", "echo", "in"]).is(0, "in\n", "");
    store_as(&token, "").run(&["run", "k", "--", "echo", "in"]).says(77, &["Authorization Violation"]);
    // This key pair is the example in the documentation of nkeys.
    let public = "UDXU4RCSJNZOIQHZNWXHXORDPRTGNJAHAHFRGZNEEJCPQTT2M7NLCNF4";
    let nkey = Server::start(usual_nats(), &format!("authorization {{ users: [ {{ nkey: {public} }} ] }}"));
    let store = Store::new();
    fs::write(store.path("seed"), "SUACSSL3UAHUDXKFSNVUZRF5UHPMWZ6BFDTJ7M6USDXIEDNPPQYYYCU3VY\n").expect("a file");
    let url = format!("{}?nkey={}", nkey.url(), store.path("seed").display());
    store.run(&["-S", &url, "run", "k", "--", "echo", "in"]).is(0, "in\n", "");
    // As an editor on Windows saves it.
    fs::write(
        store.path("seed"),
        "\u{feff}# the key of ci\r\n\r\nSUACSSL3UAHUDXKFSNVUZRF5UHPMWZ6BFDTJ7M6USDXIEDNPPQYYYCU3VY\r\n",
    )
    .expect("a file");
    store.run(&["-S", &url, "run", "k", "--", "echo", "in"]).is(0, "in\n", "");
    store_as(&nkey, "").run(&["run", "k", "--", "echo", "in"]).says(77, &["Authorization Violation"]);
    // Reading a pipe without a writer would block for ever.
    nix::unistd::mkfifo(&store.path("pipe"), nix::sys::stat::Mode::S_IRUSR).expect("a pipe");
    let piped = format!("{}?nkey={}", nkey.url(), store.path("pipe").display());
    store.run(&["-S", &piped, "run", "k", "--", "echo", "in"]).says(78, &["it is not a regular file"]);
}

#[test(all(nats))]
fn tls_checks_the_server_and_a_client_certificate_can_be_the_login() {
    if !has("openssl") {
        return;
    }
    on_both(|program| {
        let store = Store::new();
        let host = new_host();
        certify(store.dir.path(), &format!("IP:{host}"));
        let file = |name: &str| store.path(name).display().to_string();
        let tls = format!(
            "tls {{ cert_file: \"{}\", key_file: \"{}\", ca_file: \"{}\", verify: true }}",
            file("server.pem"),
            file("server.key"),
            file("ca.pem")
        );
        let server = Server::start_at(program, &host, &tls);
        let url = |ca: &str| {
            let url = server.url().replace("nats:", "nats+tls:");
            format!("{url}?ca={}&cert={}&key={}", file(ca), file("client.pem"), file("client.key"))
        };
        let run = |url: &str| store.run(&["-S", url, "run", "k", "--", "echo", "in"]);
        run(&url("ca.pem")).is(0, "in\n", "");
        run(&url("other.pem")).says(77, &["not from a trusted authority", "?ca=FILE"]);
        let done = run(&format!("{}?ca={}", server.url().replace("nats:", "nats+tls:"), file("ca.pem")));
        // The old version reports a missing certificate as a bad one.
        done.says(
            77,
            &[if program == NATS_2_15 {
                "it requires a client certificate"
            } else {
                "refuses the client certificate, or requires one"
            }],
        );
        run(&server.url()).says(77, &["not from a trusted authority"]);
    });
}

#[test(all(nats), calm)]
fn tls_can_start_before_the_greeting_of_the_server() {
    if !has(usual_nats()) || !has("openssl") {
        return;
    }
    let store = Store::new();
    let host = new_host();
    certify(store.dir.path(), &format!("IP:{host}"));
    let file = |name: &str| store.path(name).display().to_string();
    let server = |host: &str, more: &str| {
        let files = format!("cert_file: \"{}\", key_file: \"{}\"", file("server.pem"), file("server.key"));
        Server::start_at(usual_nats(), host, &format!("tls {{ {files}, timeout: 1, {more} }}"))
    };
    let run = |server: &Server, more: &str, timeout: &str| {
        let url = format!("{}?ca={}{more}", server.url().replace("nats:", "nats+tls:"), file("ca.pem"));
        store.run(&["-S", &url, "--store-timeout", timeout, "run", "k", "--", "echo", "in"])
    };
    let mut first = server(&host, "handshake_first: true");
    run(&first, "&tls_first=true", "10").is(0, "in\n", "");
    run(&first, "", "1").says(69, &["it sends nothing before TLS begins", "'?tls_first=true'"]);
    first.kill();
    let second = server(&host, "handshake_first: false");
    run(&second, "", "10").is(0, "in\n", "");
    run(&second, "&tls_first=true", "10").says(78, &["it does not begin with TLS", "'?tls_first=true'"]);
}

#[test(all(nats))]
fn a_credentials_file_of_nsc_is_accepted_in_operator_mode() {
    on_both(|program| {
        let operator = Operator::new();
        let server = Server::start(program, &operator.settings());
        let store = Store::new();
        let url = |name: &str, creds: &str| {
            fs::write(store.path(name), creds).expect("a file");
            format!("{}?creds={}", server.url(), store.path(name).display())
        };
        let run = |url: &str| store.run(&["-S", url, "run", "k", "--", "echo", "in"]);
        // A user with exactly the listed permissions.
        let script = store.run(&["-S", &server.url(), "setup", "--print"]).stdout;
        let allowed = |kind: &str| {
            let line = script.lines().find_map(|line| line.strip_prefix(&format!("#     {kind}: "))).expect("a line");
            json!({ "allow": serde_json::from_str::<serde_json::Value>(line).expect("a list") })
        };
        let rights = json!({ "pub": allowed("publish"), "sub": allowed("subscribe") });
        let locks = url("locks", &operator.creds(&rights, None));
        run(&locks).says(78, &["no bucket 'dlock', and dlock may not create it"]);
        run(&url("all", &operator.creds(&json!({}), None))).is(0, "in\n", "");
        run(&locks).is(0, "in\n", "");
        // A server that delegates logins may want a user and a password, too. This one ignores them.
        run(&locks.replace("nats://", "nats://bob:s3cret@")).is(0, "in\n", "");
        let locks = Store::new().at_url(&locks);
        let holder = locks.hold("k");
        let waiter = locks.waiting("k", &["-w", "60"], "echo next");
        holder.finish().is(0, "", "");
        waiter.finish().is(0, "next\n", "");
        // An expired JWT, and one with an invalid signature.
        let late = operator.creds(&json!({}), Some(1000));
        let good = operator.creds(&json!({}), None);
        let forged = good.replacen("eyJ", "eyJ0", 1);
        for bad in [&late, &forged] {
            let done = run(&url("bad", bad));
            done.says(77, &["Authorization Violation"]);
        }
        run(&url("none", "nothing")).says(78, &["it has no seed"]);
        run(&server.url()).says(77, &["Authorization Violation"]);
    });
}

#[test(all(nats), calm)]
fn the_domain_selects_the_jetstream_behind_a_leaf_node() {
    on_both(|program| {
        let (host, dir) = (new_host(), Store::new());
        let jetstream = |domain: &str| {
            let files = dir.path(domain).display().to_string();
            format!("jetstream {{ store_dir: \"{files}\", domain: {domain}, max_file: 1G }}")
        };
        let hub = format!("{}\nleafnodes {{ listen: \"{host}:7422\" }}", jetstream("hub"));
        let hub = Server::start_at(program, &host, &hub);
        let remote = format!("leafnodes {{ remotes: [ {{ url: \"nats-leaf://{host}:7422\" }} ] }}");
        let leaf = Server::start(program, &format!("{}\n{remote}", jetstream("leaf")));
        let far = Store::new().at_url(&format!("{}?domain=hub", leaf.url()));
        let near = Store::new().at_url(&hub.url());
        // Wait until the two servers are connected.
        crate::support::wait_for("a connection to the hub", || far.run(&["run", "k", "--", "true"]).status.success());
        let holder = far.hold("k");
        near.run(&["run", "k", "-n", "--", "true"]).says(75, &["'k' is held"]);
        let waiter = near.waiting("k", &["-w", "60"], "echo in");
        holder.finish().is(0, "", "");
        waiter.finish().is(0, "in\n", "");
        let holder = near.holding("k", &[], "echo ready; sleep 60");
        let waiter = far.waiting("k", &["-w", "60"], "echo in");
        far.run(&["unlock", "k", "--yes"]).is(0, "", "");
        assert_eq!(holder.finish().status.code(), Some(76));
        waiter.finish().is(0, "in\n", "");
        // The leaf node has its own JetStream.
        let own = Store::new().at_url(&leaf.url());
        own.run(&["fence", "k"]).is(0, "0\n", "");
        let nowhere = format!("{}?domain=none", leaf.url());
        own.run(&["-S", &nowhere, "--store-timeout", "1", "run", "k", "--", "true"])
            .says(69, &["JetStream domain 'none' does not answer"]);
    });
}
