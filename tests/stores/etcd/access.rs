//! Authentication, TLS and permissions in etcd. The permissions that `dlock setup --print` lists must be sufficient and
//! necessary.

use std::fs;

use crate::support::address::{PORT, new_host};
use crate::support::etcd::client::metric;
use crate::support::etcd::{ETCD_3_5, Server, certify_since_yesterday, on_both};
use crate::support::{Done, Store, command, finish, has, wait_for};

/// Enables the roles that `dlock setup --print` lists, and creates users with different permissions.
fn set_up_users(server: &Server) {
    let script = Store::new().at_url("etcd://h").run(&["setup", "--print"]).stdout;
    for line in script.lines().filter(|line| !line.starts_with('#')) {
        let words: Vec<&str> = line.split(' ').skip(1).collect();
        server.must(&[&["--user", "root:s3cret"], &words[..]].concat());
    }
    for words in [
        &["user", "add", "locks:t0p"][..],
        &["user", "grant-role", "locks", "dlock"],
        &["user", "add", "nobody:n0"],
        &["role", "add", "reader"],
        &["role", "grant-permission", "reader", "read", "--prefix=true", "dlock/"],
        &["user", "add", "reader:r0"],
        &["user", "grant-role", "reader", "reader"],
    ] {
        server.must(&[&["--user", "root:s3cret"], words].concat());
    }
}

/// Returns a store on a server with this login.
fn store_as(server: &Server, login: &str) -> Store {
    Store::new().at_url(&server.url().replace("//", &format!("//{login}@")))
}

#[test(all(etcd))]
fn a_user_with_the_printed_permissions_can_use_all_commands() {
    on_both(|program| {
        let server = Server::start(program, &[]);
        server.enable_auth("s3cret");
        set_up_users(&server);
        let locks = store_as(&server, "locks:t0p");
        let holder = locks.holding("k", &[], "echo ready; sleep 60");
        let waiter = locks.waiting("k", &["-w", "60"], "echo in");
        assert_eq!(locks.run(&["status"]).status.code(), Some(0));
        locks.run(&["history", "k"]);
        locks.run(&["unlock", "k", "--yes"]).is(0, "", "");
        assert_eq!(holder.finish().status.code(), Some(76));
        waiter.finish().is(0, "in\n", "");
        // Current versions do not tell every user their status.
        let done = locks.run(&["doctor"]);
        assert!(done.status.code() <= Some(1), "{done:#?}");
        locks.run(&["setup"]).store_id();
    });
}

#[test(all(etcd))]
fn a_user_without_permission_gets_an_error_and_no_command_starts() {
    on_both(|program| {
        let server = Server::start(program, &[]);
        server.enable_auth("s3cret");
        set_up_users(&server);
        let run = |login: &str| {
            let done = store_as(&server, login).run(&["run", "k", "--", "echo", "started"]);
            assert!(done.stdout.is_empty() && !done.stderr.contains(login), "{done:#?}");
            done
        };
        run("locks:wrong").says(77, &["authentication failed"]);
        run("stranger:wrong").says(77, &["authentication failed"]);
        run("nobody:n0").says(77, &["permission denied", "'dlock/'", "'dlock setup --print'"]);
        run("reader:r0").says(77, &["permission denied", "'dlock/'", "'dlock setup --print'"]);
        let no_login = Store::new().at_url(&server.url());
        no_login.run(&["run", "k", "--", "echo", "started"]).says(77, &["it requires a login"]);
        // A store with another prefix needs other permissions.
        let other = Store::new().at_url(&format!("{}?prefix=other", store_as(&server, "locks:t0p").url()));
        other.run(&["run", "k", "--", "echo", "started"]).says(77, &["permission denied", "'other/'"]);
        // Read permission is enough for commands that only read.
        store_as(&server, "locks:t0p").run(&["run", "k", "--", "true"]).is(0, "", "");
        let reader = store_as(&server, "reader:r0");
        assert_eq!(reader.run(&["history", "k"]).status.code(), Some(0));
    });
}

#[test(all(etcd))]
fn a_login_is_ignored_by_a_server_without_authentication() {
    on_both(|program| {
        let server = Server::start(program, &[]);
        store_as(&server, "locks:t0p").run(&["run", "k", "--", "echo", "in"]).is(0, "in\n", "");
    });
}

/// Starts a server whose authentication tokens expire after this many seconds.
///
/// Version 3.4 supports that for signed tokens only.
fn with_short_tokens(program: &'static str, seconds: u32, store: &Store) -> Server {
    if program == ETCD_3_5 {
        return Server::start(program, &["--auth-token-ttl", &seconds.to_string()]);
    }
    with_signed_tokens(program, seconds, store)
}

/// Starts a server that issues signed tokens.
fn with_signed_tokens(program: &'static str, seconds: u32, store: &Store) -> Server {
    let [private, public] = ["private.pem", "public.pem"].map(|name| store.path(name).display().to_string());
    for words in [&["genrsa", "-out", &private, "2048"][..], &["rsa", "-in", &private, "-pubout", "-out", &public]] {
        let done = finish(command("openssl").args(words));
        assert!(done.status.success(), "{done:#?}");
    }
    let token = format!("jwt,pub-key={public},priv-key={private},sign-method=RS256,ttl={seconds}s");
    Server::start(program, &["--auth-token", &token])
}

#[test(all(etcd), calm)]
fn clients_with_an_expired_token_log_in_again_and_keep_their_locks_and_places() {
    if !has("openssl") {
        return;
    }
    on_both(|program| {
        let store = Store::new();
        let server = with_short_tokens(program, 1, &store);
        server.enable_auth("s3cret");
        set_up_users(&server);
        let locks = store_as(&server, "locks:t0p");
        // The time between renewals is longer than the lifetime of a token.
        let holder = locks.holding("k", &["--ttl", "6", "-k", "0.5"], "echo ready; sleep 8; exit 7");
        let waiter = locks.waiting("k", &["-w", "60"], "echo in");
        holder.finish().is(7, "", "");
        waiter.finish().is(0, "in\n", "");
        let holder = locks.holding("k", &["--ttl", "6"], "echo ready; sleep 60");
        std::thread::sleep(std::time::Duration::from_secs(3));
        let start = std::time::Instant::now();
        locks.run(&["unlock", "k", "--yes"]).is(0, "", "");
        assert_within!(start, std::time::Duration::from_secs(2));
        holder.finish().says(76, &["unlocked by"]);
    });
}

#[test(all(etcd), calm)]
fn changes_to_users_cost_no_holder_its_lock() {
    if !has("openssl") {
        return;
    }
    on_both(|program| {
        // Both versions issue signed tokens here. Such a token is only valid until the next change to any user.
        let store = Store::new();
        let server = with_signed_tokens(program, 60, &store);
        let locks = store_as(&server, "locks:t0p");
        // Authentication is not enabled yet.
        let holder = locks.holding("k", &["--ttl", "10", "-k", "0.5"], "echo ready; sleep 11; exit 7");
        let waiter = locks.waiting("k", &["-w", "60"], "echo in");
        server.enable_auth("s3cret");
        set_up_users(&server);
        std::thread::sleep(std::time::Duration::from_secs(3));
        server.etcdctl(&["--user", "root:s3cret", "user", "add", "another:one"]);
        holder.finish().is(7, "", "");
        waiter.finish().is(0, "in\n", "");
    });
}

/// Certificates for a server and its clients.
pub(super) struct Certificates {
    store: Store,
    pub(super) host: String,
}

impl Certificates {
    pub(super) fn new() -> Self {
        let (store, host) = (Store::new(), new_host());
        certify_since_yesterday(store.dir.path(), &host);
        Self { store, host }
    }

    pub(super) fn file(&self, name: &str) -> String {
        self.store.path(name).display().to_string()
    }

    /// Starts a server with these certificates. With `is_strict` it demands one of each client.
    pub(super) fn start(&self, program: &'static str, is_strict: bool, settings: &[&str]) -> Server {
        let [cert, key, ca] = ["server.pem", "server.key", "ca.pem"].map(|name| self.file(name));
        let strict = ["--client-cert-auth", "--trusted-ca-file", &ca];
        let strict = if is_strict { &strict[..] } else { &[] };
        Server::start_at(program, &self.host, &[&["--cert-file", &cert, "--key-file", &key], strict, settings].concat())
    }

    /// Starts a server whose user `client` may use dlock. Returns it with the URL of a client that only has a certificate.
    pub(super) fn start_with_users(&self, program: &'static str, is_strict: bool) -> (Server, String) {
        let server = self.start(program, is_strict, &[]);
        let [ca, cert, key] = ["ca.pem", "client.pem", "client.key"].map(|name| self.file(name));
        let host = format!("https://{}:{PORT}", self.host);
        let at = ["--endpoints", &host, "--cacert", &ca, "--cert", &cert, "--key", &key];
        for words in [
            "user add root:s3cret",
            "user grant-role root root",
            "role add dlock",
            "role grant-permission dlock readwrite --prefix=true dlock/",
            "user add client:c1",
            "user grant-role client dlock",
            "auth enable",
        ] {
            let mut etcdctl = command(&program.replace("etcd", "etcdctl"));
            let done = finish(etcdctl.env("ETCDCTL_API", "3").args(at).args(words.split(' ')));
            assert!(done.status.success(), "{words}: {done:#?}");
        }
        let url = format!("{}?ca={ca}&cert={cert}&key={key}", server.url().replace("etcd:", "etcds:"));
        (server, url)
    }
}

#[test(all(etcd))]
fn the_name_in_a_client_certificate_is_a_login_if_the_server_demands_certificates() {
    if !has("openssl") {
        return;
    }
    on_both(|program| {
        let certificates = Certificates::new();
        let (server, url) = certificates.start_with_users(program, true);
        let locks = Store::new().at_url(&url);
        let holder = locks.hold("k");
        let waiter = locks.waiting("k", &["-w", "60"], "echo in");
        holder.finish().is(0, "", "");
        waiter.finish().is(0, "in\n", "");
        let other = Store::new().at_url(&format!("{url}&prefix=other"));
        other.run(&["run", "k", "--", "true"]).says(77, &["permission denied", "'other/'"]);
        drop(server);
        let (_server, url) = certificates.start_with_users(program, false);
        let done = Store::new().at_url(&url).run(&["run", "k", "--", "true"]);
        done.says(77, &["accepts a certificate as a login only with '--client-cert-auth'", "'USER:PASSWORD@'"]);
    });
}

#[test(all(etcd), calm)]
fn tls_checks_the_server_and_shows_a_client_certificate_on_request() {
    if !has("openssl") {
        return;
    }
    on_both(|program| {
        let certificates = Certificates::new();
        let (store, host) = (&certificates.store, &certificates.host);
        let file = |name: &str| certificates.file(name);
        let url = |server: &Server, ca: &str, more: &str| {
            format!("{}?ca={}{more}", server.url().replace("etcd:", "etcds:"), file(ca))
        };
        let run = |url: &str| -> Done { store.run(&["-S", url, "run", "k", "--", "echo", "in"]) };
        let identity = format!("&cert={}&key={}", file("client.pem"), file("client.key"));
        let strict = certificates.start(program, true, &[]);
        run(&url(&strict, "ca.pem", &identity)).is(0, "in\n", "");
        run(&url(&strict, "other.pem", &identity)).says(77, &["not from a trusted authority", "?ca=FILE"]);
        let done = run(&url(&strict, "ca.pem", ""));
        assert_eq!((done.status.code(), &*done.stdout), (Some(77), ""), "{done:#?}");
        store
            .run(&["-S", &strict.url(), "--store-timeout", "1", "run", "k", "--", "echo", "in"])
            .says(69, &["it closed the connection"]);
        drop(strict);
        let metrics = format!("http://{host}:{}", PORT + 1);
        let open = certificates.start(program, false, &["--listen-metrics-urls", &metrics]);
        run(&url(&open, "ca.pem", "")).is(0, "in\n", "");
        // A holder and a waiter use TLS as well.
        let far = Store::new().at_url(&url(&open, "ca.pem", ""));
        let holder = far.hold("k");
        let waiter = far.waiting("k", &["-w", "60"], "echo in");
        let watches = || metric(host, PORT + 1, "etcd_debugging_mvcc_watcher_total");
        wait_for("the waiter to watch", || watches() > 0.0);
        holder.finish().is(0, "", "");
        waiter.finish().is(0, "in\n", "");
        fs::remove_file(store.path("ca.pem")).expect("it is there");
        run(&url(&open, "ca.pem", "")).says(78, &["ca.pem"]);
    });
}
