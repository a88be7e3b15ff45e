//! Errors of the server and invalid configuration. Each must lead to the right exit code and a clear message.

use std::thread;

use crate::support::fake::Fake;
use crate::support::postgres::{ADMIN, Server, has_postgres, shared_server};
use crate::support::{Running, Store, finish, wait_for};

/// Returns the name of a user that no other test on the shared server has.
fn user(store: &Store) -> String {
    format!("u_{}", store.prefix_of_tables())
}

/// Returns the same store with another user.
fn as_user(store: &Store, user: &str) -> Store {
    Store::new().at_url(&store.url().replace(&format!("//{ADMIN}@"), &format!("//{user}@")))
}

#[test(all(postgres), calm)]
fn an_unusable_server_is_reported_with_the_right_exit_code() {
    if !has_postgres() {
        return;
    }
    let store = Store::on_postgres();
    let run_within = |timeout: &str, url: &str| {
        let args = ["-S", url, "--store-timeout", timeout, "run", "k", "--", "echo", "started"];
        let done = store.run(&args);
        assert_eq!(done.stdout, "");
        done
    };
    // dlock does not retry a refusal.
    let run = |url: &str| run_within("10s", url);
    let url = store.url();
    run(&url.replace("/postgres?", "/nothing?")).says(78, &["it has no database 'nothing'"]);
    run_within("100ms", "postgres://127.0.0.1:1/db")
        .says(69, &["postgres at 127.0.0.1:1: connection refused", "gave up after 100ms"]);
    run(&url.replace("//postgres@", "//nobody_here@")).says(77, &["role \"nobody_here\" does not exist"]);
    run(&format!("{url}&sslmode=require")).says(77, &["it does not speak TLS, and 'sslmode' demands it"]);
    run(&format!("{url}&options=-c%20nonsense%3D1")).says(78, &["nonsense"]);
    run(&format!("{url}&sslmode=sometimes")).says(78, &["'sslmode' must be disable"]);
    // A server that is not PostgreSQL.
    let other = std::net::TcpListener::bind((&*crate::support::address::new_host(), 6390)).expect("an address");
    let address = other.local_addr().expect("it has one");
    thread::scope(|scope| {
        scope.spawn(|| {
            use std::io::Write as _;
            for client in other.incoming().flatten().take(2) {
                let mut client = client;
                let _ = client.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n");
            }
        });
        run_within("100ms", &format!("postgres://u@{address}/db"))
            .says(69, &["does not follow the protocol of PostgreSQL"]);
        let _ = std::net::TcpStream::connect(address);
        let _ = std::net::TcpStream::connect(address);
    });
}

#[test(all(postgres), calm)]
fn dlock_retries_if_the_server_has_no_free_connection() {
    if !has_postgres() {
        return;
    }
    let store = Store::on_postgres();
    store.run(&["setup"]).store_id();
    let user = user(&store);
    store.sql(&format!("CREATE ROLE {user} LOGIN CONNECTION LIMIT 0; GRANT ALL ON TABLE, TABLE_life TO {user}"));
    let limited = as_user(&store, &user);
    limited
        .run(&["--store-timeout", "0.5", "run", "k", "--", "true"])
        .says(69, &["too many connections", "gave up after"]);
    let run = Running::start(&mut limited.dlock(&["-v", "run", "k", "--", "echo", "in"]));
    let log = shared_server().path("log");
    let refused =
        || std::fs::read_to_string(&log).is_ok_and(|log| log.matches(&format!("role \"{user}\"")).count() > 2);
    wait_for("refused connections", refused);
    store.sql(&format!("ALTER ROLE {user} CONNECTION LIMIT -1"));
    assert_eq!(run.finish().stdout, "in\n");
}

#[test(all(postgres))]
fn a_user_needs_only_the_printed_permissions_and_missing_ones_are_reported() {
    if !has_postgres() {
        return;
    }
    let store = Store::on_postgres();
    let user = user(&store);
    store.sql(&format!("CREATE ROLE {user} LOGIN"));
    let limited = as_user(&store, &user);
    // Only the owner of the schema can create tables in it (since PostgreSQL 15).
    limited.run(&["run", "k", "--", "true"]).says(78, &["it has no table", "'dlock setup'", "permission denied"]);
    limited.run(&["setup"]).says(78, &["dlock may not create it"]);
    let report = limited.run(&["doctor"]);
    assert!(report.stdout.contains("may not create it"), "{report:#?}");
    limited.run(&["status"]).is(1, "", "");
    // An administrator runs the printed statements, which can be repeated.
    let script = limited.run(&["setup", "--print"]).stdout;
    assert!(script.contains(&format!("TO \"{user}\"")), "{script}");
    shared_server().ask(&script);
    shared_server().ask(&script);
    super::works(&limited);
    limited.run(&["setup"]).store_id();
    limited.run(&["history", "k"]);
    assert!(!limited.run(&["doctor"]).stdout.contains("user '"));
    store.sql(&format!("REVOKE UPDATE ON TABLE FROM {user}"));
    limited.run(&["run", "k", "--", "true"]).says(77, &["permission denied", "'dlock setup --print'"]);
    assert!(limited.run(&["doctor"]).stdout.contains("lacks rights that dlock needs on table"));
    assert_eq!(limited.run(&["status", "k"]).status.code(), Some(1), "reading is allowed");
    store.sql(&format!("DROP OWNED BY {user}; DROP ROLE {user}"));
}

#[test(ci(postgres))]
fn concurrent_first_runs_create_the_table_once() {
    if !has_postgres() {
        return;
    }
    let store = Store::on_postgres();
    thread::scope(|scope| {
        for _ in 0..12 {
            scope.spawn(|| store.run(&["run", "k", "--", "true"]).is(0, "", ""));
        }
    });
    assert_eq!(store.sql("SELECT record->'counters'->>'grants' FROM TABLE"), "12");
    store.run(&["setup"]).store_id();
}

#[test(all(postgres), calm)]
fn a_row_that_another_client_keeps_locked_is_reported() {
    if !has_postgres() {
        return;
    }
    let store = Store::on_own_postgres(Server::start(&[]));
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    let mut other = store.postgres().session();
    other.write_line("BEGIN; SELECT 'locked' FROM dlock FOR UPDATE;");
    other.await_line("locked");
    let run = finish(&mut store.dlock(&["--store-timeout", "3", "run", "k", "--", "true"]));
    run.says(69, &["another client keeps the key's row locked"]);
    // A client whose timeout outlasts the transaction gets the key.
    other.write_line("SELECT pg_sleep(2); COMMIT;");
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
}

#[test(all(postgres), calm)]
fn a_row_that_others_lock_one_after_the_other_is_worth_waiting_for() {
    if !has_postgres() {
        return;
    }
    let store = Store::on_own_postgres(Server::start(&[]));
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| store.sql("BEGIN; SELECT 1 FROM TABLE FOR UPDATE; SELECT pg_sleep(0.7); COMMIT"));
        }
        wait_for("a queue for the row", || store.sql("SELECT count(*) > 5 FROM pg_locks WHERE NOT granted") == "t");
        // They keep the row for longer than this. The time for one look at it must suffice on a busy machine.
        store.run(&["--store-timeout", "3", "run", "k", "--", "echo", "in"]).is(0, "in\n", "");
    });
}

#[test(all(postgres), calm)]
fn a_commit_that_waits_for_a_standby_keeps_no_key_from_others() {
    if !has_postgres() {
        return;
    }
    let store = Store::on_own_postgres(Server::start(&[]));
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    // No standby has this name, so each commit waits.
    let standbys_are = |names: &str| {
        store.postgres().ask(&format!("ALTER SYSTEM SET synchronous_standby_names = '{names}'"));
        store.postgres().ask("SELECT pg_reload_conf()");
        wait_for("the setting", || store.postgres().ask("SHOW synchronous_standby_names") == names);
    };
    standbys_are("missing_standby");
    let done = store.run(&["run", "k", "--ttl", "1h", "--store-timeout", "3", "--", "echo", "in"]);
    done.says(69, &["gave up after 3s"]);
    assert_eq!(done.stdout, "");
    standbys_are("");
    wait_for("the grant to be taken back", || store.status("k")["held"] == false);
    store.run(&["run", "k", "-n", "--", "true"]).is(0, "", "");
}

#[test(all(postgres))]
fn a_server_without_room_for_notifications_still_grants_locks() {
    if !has_postgres() {
        return;
    }
    let store = Store::on_postgres();
    store.run(&["setup"]).store_id();
    let user = user(&store);
    // These functions hide those of the server. As with a full queue, the error comes with the commit.
    store.sql(&format!(
        "CREATE ROLE {user} LOGIN; GRANT ALL ON TABLE, TABLE_life TO {user}; CREATE SCHEMA s_{user}; \
         GRANT USAGE ON SCHEMA s_{user} TO {user}; CREATE UNLOGGED table s_{user}.sent (); \
         GRANT ALL ON s_{user}.sent TO {user}; \
         CREATE FUNCTION s_{user}.fail() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
         RAISE 'too many notifications in the NOTIFY queue' USING ERRCODE = '54000'; END $$; \
         CREATE CONSTRAINT TRIGGER late AFTER INSERT ON s_{user}.sent DEFERRABLE INITIALLY DEFERRED \
         FOR EACH ROW EXECUTE FUNCTION s_{user}.fail(); \
         CREATE FUNCTION s_{user}.pg_notify(text, text) RETURNS int LANGUAGE sql AS \
         $$ INSERT INTO s_{user}.sent DEFAULT VALUES; SELECT 1 $$; \
         CREATE FUNCTION s_{user}.pg_notification_queue_usage() RETURNS float LANGUAGE sql AS 'SELECT 1.0'; \
         ALTER ROLE {user} SET search_path = s_{user}, pg_catalog, public"
    ));
    let limited = as_user(&store, &user);
    let holder = limited.hold("k");
    let waiter = limited.waiting("k", &["-w", "40"], "echo in");
    holder.finish().is(0, "", "");
    waiter.finish().is(0, "in\n", "");
    store.sql(&format!("DROP SCHEMA s_{user} CASCADE; DROP OWNED BY {user}; DROP ROLE {user}"));
}

#[test(all(postgres))]
fn a_proxy_that_lacks_a_feature_is_not_taken_for_a_standby() {
    const REFUSAL: &[u8] = b"SFATAL\0C0A000\0Mthis proxy does not support command-line options\0\0";
    let length = u32::try_from(REFUSAL.len() + 4).expect("it is short").to_be_bytes();
    let proxy = Fake::answering(&[b"E", &length[..], REFUSAL].concat());
    let url = format!("postgres://u@{}/d?sslmode=disable&options=-c%20work_mem%3D1MB", proxy.address());
    Store::new().run(&["-S", &url, "run", "k", "--", "true"]).says(78, &["does not support command-line options"]);
}

#[test(all(postgres))]
fn doctor_counts_the_connections_of_all_users() {
    if !has_postgres() {
        return;
    }
    let store = Store::on_own_postgres(Server::start(&[]));
    store.run(&["setup"]).store_id();
    store.sql("CREATE ROLE app LOGIN; GRANT ALL ON TABLE, TABLE_life TO app");
    let _holders = ["a", "b", "c", "d", "e"].map(|key| store.hold(key));
    let report = as_user(&store, "app").run(&["doctor", "--json"]).stdout;
    let report: serde_json::Value = serde_json::from_str(&report).expect("JSON");
    let connections = report["facts"]["connections"].as_str().unwrap_or_else(|| panic!("{report:#}")).to_owned();
    let used: u32 = connections.split(' ').next().and_then(|used| used.parse().ok()).expect("a number");
    assert!((6..=20).contains(&used), "{connections}");
}

#[test(ci(postgres))]
fn a_user_without_a_schema_gets_instructions() {
    if !has_postgres() {
        return;
    }
    let store = Store::on_postgres();
    let user = user(&store);
    let schema = format!("s_{user}");
    store.sql(&format!("CREATE ROLE {user} LOGIN; CREATE SCHEMA {schema}"));
    let path_is = |path: &str| store.sql(&format!("ALTER ROLE {user} SET search_path = {path}"));
    let limited = as_user(&store, &user);
    // A temporary table would be a store of its own for each session.
    for path in ["''", "nothing", &schema, "pg_temp", &format!("{schema}, pg_temp")] {
        path_is(path);
        for args in [&["run", "k", "--", "true"][..], &["setup"]] {
            limited.run(args).says(78, &["no schema for user", "'?prefix=SCHEMA.t", "search_path", "USAGE"]);
        }
        let report = limited.run(&["doctor"]).stdout;
        assert!(report.contains("no schema for user") && !report.contains("dlock setup"), "{report}");
    }
    store.run(&["setup"]).store_id();
    store.sql(&format!("GRANT ALL ON TABLE, TABLE_life TO {user}"));
    // A schema in the URL is used, and the printed statements grant access to it.
    let named = Store::new().at_url(&limited.url().replace("prefix=", &format!("prefix={schema}.")));
    named.run(&["run", "k", "--", "true"]).says(77, &["permission denied for schema", "'dlock setup --print'"]);
    shared_server().ask(&named.run(&["setup", "--print"]).stdout);
    super::works(&named);
    // An administrator also gets an error about a missing schema.
    for name in ["nothing", "pg_temp"] {
        let nowhere = store.url().replace("prefix=", &format!("prefix={name}."));
        let words = [format!("it has no table '{name}.t"), format!("no schema '{name}'")];
        store.run(&["-S", &nowhere, "setup"]).says(78, &[&words[0], &words[1]]);
        let report = store.run(&["-S", &nowhere, "doctor"]).stdout;
        assert!(report.contains("no schema for user"), "{report}");
    }
    path_is("public");
    super::works(&limited);
    store.sql(&format!("DROP SCHEMA {schema} CASCADE; DROP OWNED BY {user}; DROP ROLE {user}"));
}

#[test(all(postgres))]
fn a_parameter_that_no_session_can_change_is_not_tried_again() {
    if has_postgres() {
        let store = Store::on_postgres();
        let url = format!("{}&options=-c%20max_connections%3D5", store.url());
        let done = store.run(&["run", "-S", &url, "k", "--", "true"]);
        done.says(78, &["55P02"]);
        assert!(!done.stderr.contains("gave up"), "{done:#?}");
    }
}
