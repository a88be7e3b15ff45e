//! Credentials that change while jobs run. A holder and a waiter connect again with the new ones.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::support::{Running, Store, wait_for};

/// Returns a dlock command that reads the store's URL from the file `url`.
fn dlock(store: &Store, args: &[&str]) -> Command {
    let mut dlock = store.dlock(args);
    dlock.env_remove("DLOCK_STORE").env("DLOCK_STORE_FILE", store.path("url"));
    dlock
}

/// Checks that a holder and a waiter outlive a change of the credentials.
///
/// `store` shows the state of the key. The URL in the file is `old`, and `new` after `rotate` has changed the credentials
/// on the server and closed all connections that used the old ones.
fn check(store: &Store, old: &str, new: &str, rotate: impl FnOnce()) {
    fs::write(store.path("url"), old).expect("a file");
    fs::set_permissions(store.path("url"), Permissions::from_mode(0o600)).expect("it is ours");
    let script = "echo ready; cat >/dev/null; exit 7";
    let mut holder = Running::start(&mut dlock(store, &["run", "k", "--ttl", "4s", "--", "sh", "-c", script]));
    holder.await_line("ready");
    let waiter = Running::start(&mut dlock(store, &["run", "k", "-w", "60s", "--", "echo", "in"]));
    store.await_waiting("k", 1);
    rotate();
    fs::write(store.path("url"), new).expect("a file");
    let rotated = Instant::now();
    wait_for("the lease to be renewed with the new credentials", || rotated.elapsed() > Duration::from_secs(6));
    assert!(!holder.has_ended(), "{:#?}", holder.finish());
    holder.close_stdin();
    holder.finish().is(7, "", "");
    waiter.finish().is(0, "in\n", "");
}

#[cfg(feature = "redis")]
mod redis {
    use super::check;
    use crate::support::certificates::certify;
    use crate::support::redis::tls::{PORT as TLS_PORT, with_tls};
    use crate::support::redis::{REDIS, Server, ServerList, on_both};
    use crate::support::{Running, Store, has, wait_for};

    #[test(all(redis), calm)]
    fn a_new_password_in_the_url_file_reaches_running_jobs() {
        on_both(|store| {
            let server = store.server();
            server.ask(&["ACL", "SETUSER", "app", "on", ">first", "~*", "&*", "+@all"]);
            let url = |password: &str| server.url().replace("//", &format!("//app:{password}@"));
            check(&Store::new().at(&server.url()), &url("first"), &url("second"), || {
                server.ask(&["ACL", "SETUSER", "app", "resetpass", ">second"]);
                server.ask(&["CLIENT", "KILL", "USER", "app"]);
            });
        });
    }

    /// Starts a holder with this `ttl`, and changes the password of its user on the server alone.
    fn with_old_password(store: &Store, ttl: &str) -> Running {
        store.server().ask(&["ACL", "SETUSER", "app", "on", ">first", "~*", "&*", "+@all"]);
        let url = store.url().replace("//", "//app:first@");
        let holder = store.holding("k", &["-S", &url, "--ttl", ttl], "echo ready; cat");
        store.server().ask(&["ACL", "SETUSER", "app", "resetpass", ">second"]);
        holder
    }

    fn wrong_logins(store: &Store) -> u32 {
        let errors: String = store.server().try_ask(&["INFO", "errorstats"]).expect("it answers");
        errors.lines().find_map(|line| line.strip_prefix("errorstat_WRONGPASS:count=")?.parse().ok()).unwrap_or(0)
    }

    #[test(all(redis), calm)]
    fn a_holder_with_an_old_password_makes_fewer_than_ten_logins() {
        if has(REDIS) {
            let store = Store::on(Server::start(REDIS, &[]));
            let mut holder = with_old_password(&store, "30");
            store.server().ask(&["CLIENT", "KILL", "USER", "app"]);
            assert_eq!(holder.read_line(), None, "the command is stopped without being asked");
            holder.finish().says(76, &["lost 'k'", "WRONGPASS"]);
            assert!((2..10).contains(&wrong_logins(&store)), "{}", wrong_logins(&store));
        }
    }

    #[test(all(redis), calm)]
    fn a_holder_with_an_old_password_keeps_the_session_that_it_has() {
        if has(REDIS) {
            let store = Store::on(Server::start(REDIS, &[]));
            let holder = with_old_password(&store, "3");
            for _ in 0..12 {
                let before = store.server().record("k");
                wait_for("a renewal", || store.server().record("k") != before);
            }
            holder.finish().is(0, "", "");
            assert!(wrong_logins(&store) <= 4, "{}", wrong_logins(&store));
        }
    }

    #[test(all(redis), calm)]
    fn a_quorum_with_a_dead_node_and_one_with_a_new_password_goes_on() {
        if !has(REDIS) {
            return;
        }
        let mut nodes = ServerList::start(REDIS, 3, &[]);
        let ask = |nodes: &ServerList, words: &[&str]| nodes.0.iter().for_each(|node| drop(node.ask(words)));
        // The first node accepts both passwords all the time.
        ask(&nodes, &["ACL", "SETUSER", "app", "on", ">first", ">second", "~*", "&*", "+@all"]);
        let all = nodes.url("quorum", &[0, 1, 2]);
        let url = |password: &str| all.replace("//", &format!("//app:{password}@"));
        check(&Store::new().at(&all), &url("first"), &url("second"), || {
            nodes.0[1].ask(&["ACL", "SETUSER", "app", "<first"]);
            nodes.0[1].ask(&["CLIENT", "KILL", "USER", "app"]);
            nodes.0[2].kill();
        });
    }

    #[test(all(redis), calm)]
    fn new_certificates_reach_running_jobs() {
        if !has("openssl") {
            return;
        }
        for program in with_tls() {
            let server = Server::start(program, &[]);
            let reload = || {
                // All certificates are new, and the authority that signs them, too.
                certify(&server.path(""), &format!("IP:{}", server.host));
                let files = ["tls-cert-file", "server.pem", "tls-key-file", "server.key", "tls-ca-cert-file", "ca.pem"];
                server.ask(&[&["CONFIG", "SET"], &files[..], &["tls-auth-clients", "yes"]].concat());
            };
            reload();
            server.ask(&["CONFIG", "SET", "tls-port", &TLS_PORT.to_string()]);
            let file = |name: &str| server.path(name).display().to_string();
            let (ca, cert, key) = (file("ca.pem"), file("client.pem"), file("client.key"));
            let url = format!("rediss://{}:{TLS_PORT}?ca={ca}&cert={cert}&key={key}", server.host);
            check(&Store::new().at(&server.url()), &url, &url, || {
                reload();
                server.ask(&["CLIENT", "KILL", "TYPE", "normal"]);
            });
        }
    }
}

#[cfg(feature = "postgres")]
#[test(all(postgres), calm)]
fn a_new_password_in_the_url_file_reaches_running_jobs_on_postgres() {
    use crate::support::postgres::{ADMIN, Server, has_postgres};
    if !has_postgres() {
        return;
    }
    let store = Store::on_own_postgres(Server::start(&[]));
    store.run(&["setup"]).store_id();
    store.sql("CREATE ROLE app LOGIN PASSWORD 'first'; GRANT ALL ON TABLE, TABLE_life TO app");
    let server = store.postgres();
    let rules = format!("host all {ADMIN} all trust\nhost all app all scram-sha-256\n");
    fs::write(server.path("data/pg_hba.conf"), rules).expect("the file belongs to the test");
    server.ask("SELECT pg_reload_conf()");
    let url = |password: &str| store.url().replace(&format!("//{ADMIN}@"), &format!("//app:{password}@"));
    check(&store, &url("first"), &url("second"), || {
        server.ask("ALTER ROLE app PASSWORD 'second'");
        server.ask("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'app'");
    });
}

#[cfg(feature = "nats")]
#[test(all(nats), calm)]
fn a_new_password_in_the_url_file_reaches_running_jobs_on_nats() {
    crate::support::nats::on_both(|program| {
        let users = "authorization { users: [ { user: admin, password: a }, { user: app, password: first } ] }";
        let server = crate::support::nats::Server::start(program, users);
        let url = |login: &str| server.url().replace("//", &format!("//{login}@"));
        // The server closes the connections of a user whose password has changed.
        check(&Store::new().at_url(&url("admin:a")), &url("app:first"), &url("app:second"), || {
            server.reconfigure("password: first", "password: second");
        });
    });
}

#[cfg(feature = "etcd")]
#[test(all(etcd), calm)]
fn a_new_password_in_the_url_file_reaches_running_jobs_on_etcd() {
    crate::support::etcd::on_both(|program| {
        let server = crate::support::etcd::Server::start(program, &[]);
        server.enable_auth("root");
        let as_root = |words: &[&str]| server.must(&[&["--user", "root:root"], words].concat());
        let add_app = |password: &str| {
            as_root(&["user", "add", &format!("app:{password}")]);
            as_root(&["user", "grant-role", "app", "root"]);
        };
        add_app("first");
        let url = |login: &str| server.url().replace("//", &format!("//{login}@"));
        check(&Store::new().at_url(&url("root:root")), &url("app:first"), &url("app:second"), || {
            as_root(&["user", "delete", "app"]);
            add_app("second");
        });
    });
}
