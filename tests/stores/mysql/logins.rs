//! The methods of a login, and logins that cannot succeed.

use std::fs;

use super::{counter, lease_end, runs_on};
use crate::support::certificates::certify;
use crate::support::mysql::{Server, has_mysql, is_mariadb};
use crate::support::{Store, has, wait_for};

/// Returns the store on this server for another login, with these parameters.
fn as_user(store: &Store, login: &str, parameters: &str) -> Store {
    Store::new().at_url(&format!("{}?{parameters}", store.url().replace("dlock:pass%20word", login)))
}

#[test(all(mysql))]
fn each_method_of_a_login_works_with_and_without_tls() {
    if !has_mysql() {
        return;
    }
    let store = Store::on_own_mysql(Server::start(if is_mariadb() { &["plugin-load-add=auth_ed25519"] } else { &[] }));
    let methods: &[&str] = if is_mariadb() {
        &["VIA ed25519 USING PASSWORD('$')", "VIA mysql_native_password USING PASSWORD('$')"]
    } else {
        &["WITH caching_sha2_password BY '$'", "WITH sha256_password BY '$'"]
    };
    let socket = format!("socket={}", store.mysql().path("socket").display());
    // It is longer than the challenge that masks it.
    let password = "a-password-of-more-than-twenty-bytes";
    for method in methods {
        for parameters in ["ssl-mode=DISABLED", "ssl-mode=PREFERRED", &socket] {
            // The server has no hash of a new user in its cache.
            let method = method.replace('$', password);
            store.mysql_sql(&format!(
                "DROP USER IF EXISTS u; CREATE USER u IDENTIFIED {method}; GRANT ALL ON locks.* TO u"
            ));
            let run = |password| as_user(&store, &format!("u:{password}"), parameters).run(&["run", "k", "--", "true"]);
            run("wrong").says(77, &["Access denied for user 'u'"]);
            (0..2).for_each(|_| run(password).is(0, "", ""));
        }
    }
}

#[test(all(mysql))]
fn a_holder_without_tls_logs_in_again_after_a_restart() {
    if !has_mysql() {
        return;
    }
    let mut store = Store::on_own_mysql(Server::start(&[]));
    // A login with TLS puts the hash of the password into the cache of MySQL. A restart empties it.
    store.run(&["setup"]).store_id();
    let plain = as_user(&store, "dlock:pass%20word", "ssl-mode=DISABLED");
    let holder = plain.holding("k", &["--ttl", "60"], "echo ready; cat >/dev/null; exit 7");
    let before = lease_end(&store);
    store.mysql_mut().restart_with(&[]);
    wait_for("a renewal", || lease_end(&store) > before);
    holder.finish().is(7, "", "");
}

#[test(all(mysql))]
fn a_password_in_clear_text_goes_only_to_a_verified_server() {
    if !runs_on("MariaDB") || !has("openssl") {
        return;
    }
    let files = Store::new();
    certify(files.dir.path(), "IP:127.0.0.1");
    for name in ["", "server.key"] {
        fs::set_permissions(files.path(name), std::os::unix::fs::PermissionsExt::from_mode(0o755)).expect("it is ours");
    }
    let file = |option: &str, name: &str| format!("{option}={}", files.path(name).display());
    let tls = [file("ssl-cert", "server.pem"), file("ssl-key", "server.key")];
    // PAM refuses this user, but only after dlock has sent the password.
    let pam = ["plugin-load-add=auth_pam_v1", "pam-use-cleartext-plugin"];
    let store = Store::on_own_mysql(Server::start(&[&pam[..], &[&tls[0], &tls[1]]].concat()));
    store.mysql_sql("CREATE USER u IDENTIFIED VIA pam USING 'dlock-test'");
    let run = |parameters: &str| as_user(&store, "u:token", parameters).run(&["status", "--store-timeout", "30"]);
    for mode in ["ssl-mode=DISABLED", "ssl-mode=REQUIRED"] {
        run(mode).says(77, &["clear text", "ssl-mode=VERIFY_IDENTITY"]);
    }
    run(&file("ca", "ca.pem")).says(77, &["Access denied for user 'u'"]);
}

#[test(all(mysql), calm)]
fn a_login_that_the_server_refuses_is_not_repeated_quickly() {
    if !has_mysql() {
        return;
    }
    let store = Store::on_own_mysql(Server::start(&[]));
    let mut holder = store.holding("k", &["--ttl", "18", "-k", "1"], "echo ready; cat >/dev/null");
    let waiter = store.waiting("k", &["--store-timeout", "12"], "echo never");
    let before = counter(&store, "Aborted_connects");
    // A new password would not do: MySQL may accept the old one as long as its hash is in the cache.
    store.mysql_sql("ALTER USER dlock REQUIRE X509");
    for session in store.mysql_sql("SELECT ID FROM information_schema.PROCESSLIST WHERE USER = 'dlock'").lines() {
        // It may have ended by itself.
        let _ = store.mysql().try_ask(&format!("KILL CONNECTION {session}"));
    }
    waiter.finish().says(77, &["Access denied"]);
    wait_for("the end of the holder", || holder.has_ended());
    holder.finish().says(76, &["Access denied"]);
    // By default, a server blocks a host after 100 abandoned logins.
    let logins = counter(&store, "Aborted_connects") - before;
    assert!(logins < 70, "{logins} logins");
}

#[test(all(mysql))]
fn a_blocked_account_is_not_tried_again() {
    if !has_mysql() {
        return;
    }
    let store = Store::on_own_mysql(Server::start(if is_mariadb() { &["max-password-errors=1"] } else { &[] }));
    let limit = if is_mariadb() { "" } else { "FAILED_LOGIN_ATTEMPTS 1 PASSWORD_LOCK_TIME 1" };
    store.mysql_sql(&format!("CREATE USER cron IDENTIFIED BY 'right' {limit}; GRANT ALL ON *.* TO cron"));
    assert!(!as_user(&store, "cron:wrong", "").run(&["status"]).status.success());
    let done = as_user(&store, "cron:right", "").run(&["run", "k", "--", "true"]);
    done.says(78, &["blocked"]);
    assert!(!done.stderr.contains("gave up"), "{done:#?}");
}
