//! Tables as administrators change them: other schemas, restores, publications, policies and encodings.

use crate::stores::common::doctor::read;
use crate::support::postgres::{Pooler, Server, has_pooler, has_postgres};
use crate::support::{Running, Store, wait_for};

const RUN: [&str; 6] = ["run", "-n", "k", "--", "echo", "in"];

/// Returns a store on a server of its own, or `None` if PostgreSQL is not installed.
fn own_store() -> Option<Store> {
    has_postgres().then(|| Store::on_own_postgres(Server::start(&[])))
}

/// Returns the store as a new user with this name has it.
fn as_new_user(admin: &Store, user: &str) -> Store {
    admin.postgres().ask(&format!("CREATE ROLE {user} LOGIN"));
    Store::new().at_url(&admin.url().replace("//postgres@", &format!("//{user}@")))
}

/// Checks that `doctor` has one warning besides that of the test server's `fsync`, with these words. Returns the report.
#[track_caller]
fn warns(store: &Store, words: &str) -> serde_json::Value {
    let report = read(&store.run(&["doctor", "--json"]));
    let mut findings = report["findings"].as_array().expect("a list").clone();
    findings.retain(|finding| finding["id"] != "unsafe-writes");
    assert!(
        matches!(&findings[..], [one] if one["severity"] == "warning" && one.to_string().contains(words)),
        "{findings:#?}"
    );
    report
}

fn script(store: &Store) -> String {
    store.run(&["setup", "--print"]).stdout
}

fn schemas(admin: &Store) -> String {
    admin
        .postgres()
        .ask("SELECT string_agg(schemaname, ' ' ORDER BY schemaname) FROM pg_tables WHERE tablename = 'dlock'")
}

#[test(ci(postgres))]
fn no_client_creates_or_reports_a_second_store_in_another_schema() {
    let Some(admin) = own_store() else { return };
    let [web, cron] = ["web", "cron"].map(|user| as_new_user(&admin, user));
    admin.postgres().ask("CREATE SCHEMA AUTHORIZATION web; CREATE SCHEMA AUTHORIZATION cron");
    let holder = web.hold("k");
    for args in [&RUN[..], &["setup"], &["status"], &["wait", "k"], &["overdue"], &["unlock", "k", "--yes"]] {
        cron.run(args).says(78, &["is in schema 'web'", "?prefix=web.dlock"]);
    }
    assert!(admin.postgres().try_ask(&script(&cron)).is_err_and(|error| error.contains("is in schema 'web'")));
    warns(&cron, "is in schema 'web'");
    assert_eq!(schemas(&admin), "web");
    Store::new().at_url(&format!("{}?prefix=cron.dlock", cron.url())).run(&RUN).is(0, "in\n", "");
    cron.run(&RUN).is(0, "in\n", "");
    let report = warns(&cron, "another table 'dlock' in schema 'web'");
    assert_eq!(report["facts"]["schema"], "cron");
    holder.finish().is(0, "", "");
}

/// For a moment after its creation, a table is in `pg_class` although `to_regclass` does not find it. A function with the
/// same name makes that moment last.
#[test(ci(postgres))]
fn a_table_that_another_client_has_just_created_is_not_taken_for_a_second_store() {
    let Some(store) = own_store() else { return };
    let created = store.run(&["setup"]);
    store.postgres().ask(
        "CREATE FUNCTION public.to_regclass(text) RETURNS regclass LANGUAGE sql AS 'SELECT NULL::regclass'; \
         ALTER ROLE postgres SET search_path = front, public, pg_catalog; CREATE SCHEMA front",
    );
    assert_eq!(store.postgres().ask("SELECT to_regclass('dlock') IS NULL"), "t");
    assert_eq!(store.run(&["setup"]).store_id(), created.store_id());
    assert_eq!(schemas(&store), "public");
}

#[test(ci(postgres))]
fn those_who_wait_for_the_creation_of_the_table_use_it_even_if_it_is_late_in_their_path() {
    let Some(admin) = own_store() else { return };
    let server = admin.postgres();
    let [with_schema, without] = ["cron", "web"].map(|user| as_new_user(&admin, user));
    server.ask("CREATE SCHEMA AUTHORIZATION cron; ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO PUBLIC");
    server.ask("CREATE SCHEMA front");
    let [mut creator, mut late] = [(); 2].map(|()| server.session());
    creator.write_line(&script(&admin).replace("COMMIT;", "SELECT 'created';"));
    creator.await_line("created");
    late.write_line(&format!("SET search_path = front, public; SELECT to_regclass('dlock'); {}", script(&admin)));
    let runs = [with_schema, without].map(|store| {
        let run = Running::start(&mut store.dlock(&["run", "k", "--", "echo", "in"]));
        (store, run)
    });
    wait_for("three that wait", || server.ask("SELECT count(*) >= 3 FROM pg_locks WHERE NOT granted") == "t");
    creator.write_line("COMMIT;");
    assert_eq!(late.finish().stderr, "");
    let runs = runs.map(|(_store, run)| run.finish());
    assert_rule_eq!(schemas(&admin), "public");
    for run in runs {
        run.is(0, "in\n", "");
    }
}

#[test(ci(postgres))]
fn first_runs_of_users_with_a_schema_each_create_one_table() {
    let Some(admin) = own_store() else { return };
    let users = ["a", "b", "c", "d"].map(|user| {
        let store = as_new_user(&admin, user);
        admin.postgres().ask(&format!("CREATE SCHEMA AUTHORIZATION {user}"));
        store
    });
    let runs = users.each_ref().map(|store| Running::start(&mut store.dlock(&RUN))).map(Running::finish);
    assert_eq!(runs.iter().filter(|run| run.status.success()).count(), 1, "{runs:#?}");
    assert_eq!(schemas(&admin).len(), 1);
}

#[test(ci(postgres))]
fn two_scripts_at_once_create_one_table_whatever_the_default_isolation() {
    let Some(store) = own_store() else { return };
    let server = store.postgres();
    server.ask("CREATE SCHEMA other; ALTER ROLE postgres SET default_transaction_isolation = 'repeatable read'");
    let [mut first, mut second] = [(); 2].map(|()| server.session());
    first.write_line(&script(&store).replace("COMMIT;", "SELECT 'created';"));
    first.await_line("created");
    second.write_line(&format!("SET search_path = other; {}", script(&store)));
    wait_for("the second script", || server.ask("SELECT count(*) FROM pg_locks WHERE NOT granted") == "1");
    first.write_line("COMMIT;");
    assert!(second.finish().stderr.contains("is in schema 'public'"));
    assert_eq!(schemas(&store), "public");
}

#[test(ci(postgres))]
fn a_new_schema_in_front_of_the_path_gets_no_table_and_a_table_of_an_application_does_not_count() {
    let Some(store) = own_store() else { return };
    store.postgres().ask("CREATE SCHEMA app; CREATE TABLE app.dlock (id int); CREATE SCHEMA front");
    store.run(&RUN).is(0, "in\n", "");
    store
        .postgres()
        .ask("DROP TABLE app.dlock; DROP TABLE dlock_life; ALTER ROLE postgres SET search_path = front, public");
    store.run(&RUN).is(0, "in\n", "");
    store.postgres().ask(&script(&store));
    assert_eq!(schemas(&store), "public");
}

#[test(ci(postgres))]
fn the_search_path_of_another_client_of_a_pooler_gives_no_second_holder() {
    let Some(admin) = own_store().filter(|_| has_pooler()) else { return };
    admin.postgres().ask("CREATE SCHEMA tenant");
    let pooler = Pooler::before(admin.postgres(), &["pool_mode = transaction", "default_pool_size = 1"]);
    let store = Store::new().at_url(&pooler.url());
    assert!(store.run(&["acquire", "--ttl=30s", "k"]).status.success());
    pooler.ask("SET search_path = tenant");
    store.run(&RUN).says(78, &["is in schema 'public'"]);
}

#[test(ci(postgres))]
fn the_setup_script_creates_no_temporary_tables() {
    let Some(store) = own_store() else { return };
    store.postgres().ask("ALTER ROLE postgres SET search_path = missing, pg_temp");
    let error = store.postgres().try_ask(&script(&store)).expect_err("the script must fail");
    assert!(error.contains("would be temporary"), "{error}");
}

#[test(ci(postgres))]
fn doctor_finds_temporary_tables_in_the_session_of_a_pooler() {
    let Some(admin) = own_store().filter(|_| has_pooler()) else { return };
    admin.run(&RUN).is(0, "in\n", "");
    let pooler = Pooler::before(admin.postgres(), &["pool_mode = transaction", "default_pool_size = 1"]);
    for table in ["dlock", "dlock_life"] {
        pooler.ask(&format!("CREATE TEMP TABLE {table} (LIKE public.{table} INCLUDING ALL)"));
        pooler.ask(&format!("DROP TABLE public.{table}"));
    }
    let report = Store::new().at_url(&pooler.url()).run(&["doctor"]).stdout;
    assert!(report.contains("table 'dlock' is temporary"), "{report}");
}

#[test(ci(postgres))]
fn a_table_without_its_primary_key_grants_nothing_and_keeps_its_holder() {
    let Some(store) = own_store() else { return };
    store.run(&RUN).is(0, "in\n", "");
    let holder = store.hold("held");
    store.postgres().ask("ALTER TABLE dlock DROP CONSTRAINT dlock_pkey");
    for key in ["k", "new"] {
        store.run(&["run", key, "--", "true"]).says(78, &["has no primary key"]);
    }
    warns(&store, "has no primary key");
    holder.finish().is(0, "", "");
    store
        .postgres()
        .ask("ALTER TABLE dlock ADD PRIMARY KEY (key); ALTER TABLE dlock_life DROP CONSTRAINT dlock_life_pkey");
    warns(&store, "'dlock_life' with (key, lease)");
    store.run(&RUN).is(0, "in\n", "");
}

#[test(all(postgres))]
fn only_setup_creates_tables_that_a_publication_includes() {
    if !has_postgres() {
        return;
    }
    let store = Store::on_own_postgres(Server::start(&["wal_level=logical"]));
    for tables in ["ALL TABLES", "TABLES IN SCHEMA public"] {
        store.postgres().ask(&format!("CREATE PUBLICATION orders FOR {tables}"));
        for args in [&RUN[..], &["pause", "k", "--for", "1h"]] {
            store.run(args).says(78, &["publication 'orders'", "dlock setup"]);
        }
        warns(&store, "publication 'orders'");
        assert_eq!(schemas(&store), "");
        let setup = store.run(&["setup"]);
        assert!(setup.status.success() && setup.stderr.contains("publication 'orders' includes"), "{setup:#?}");
        store.run(&RUN).is(0, "in\n", "");
        store.postgres().ask("DROP PUBLICATION orders; DROP TABLE dlock, dlock_life");
    }
}

#[test(ci(postgres), calm)]
fn a_waiter_that_demands_an_id_creates_no_table_during_a_restore() {
    let Some(store) = own_store() else { return };
    let setup = store.run(&["setup"]);
    assert!(store.run(&["acquire", "k", "--ttl", "6"]).status.success());
    let waiter = Running::start(store.dlock(&["run", "k", "--", "echo", "in"]).env("DLOCK_STORE_ID", setup.store_id()));
    store.await_waiting("k", 1);
    store.postgres().ask("DROP TABLE dlock, dlock_life");
    waiter.finish().says(78, &["lacks the id"]);
    assert_eq!(schemas(&store), "");
}

#[test(all(postgres), calm)]
fn a_user_who_is_read_only_by_default_needs_no_right_to_see_subscriptions_or_sessions() {
    let Some(admin) = own_store() else { return };
    let user = as_new_user(&admin, "app");
    admin.postgres().ask(&script(&user));
    admin.postgres().ask("REVOKE SELECT ON pg_subscription_rel, pg_stat_activity FROM PUBLIC");
    admin.postgres().ask("ALTER ROLE app SET default_transaction_read_only = on");
    user.run(&RUN).is(0, "in\n", "");
    assert!(user.run(&["acquire", "k", "--ttl", "3s"]).status.success());
    user.run(&["wait", "k"]).is(0, "", "");
}

#[test(all(postgres))]
fn the_script_does_not_wait_for_a_backup() {
    let Some(store) = own_store() else { return };
    store.postgres().ask(&script(&store));
    let mut backup = store.postgres().session();
    backup.write_line("BEGIN; LOCK dlock, dlock_life IN ACCESS SHARE MODE; SELECT 1;");
    backup.await_line("1");
    store.postgres().ask(&format!("SET lock_timeout = '1s'; {}", script(&store)));
}

#[test(ci(postgres))]
fn row_level_security_fails_a_verb_unless_it_hides_nothing() {
    let Some(admin) = own_store() else { return };
    let user = as_new_user(&admin, "app");
    admin.postgres().ask(&script(&user));
    let lease = admin.run(&["acquire", "k", "--ttl", "1h"]).stdout;
    admin.postgres().ask("ALTER TABLE dlock ENABLE ROW LEVEL SECURITY");
    let verbs = [
        &RUN[..],
        &["status"],
        &["wait", "k"],
        &["check", "k", lease.trim()],
        &["release", "k", lease.trim()],
        &["overdue"],
    ];
    for policy in ["none ON dlock TO postgres USING (true)", "some ON dlock USING (key <> 'k') WITH CHECK (true)"] {
        admin.postgres().ask(&format!("CREATE POLICY p_{policy}"));
        for args in verbs {
            user.run(args).says(77, &["row-level security"]);
        }
    }
    let visible = user.run(&["acquire", "--ttl=30s", "other"]).stdout;
    user.run(&["release", "other", visible.trim()]).is(0, "", "");
    admin.postgres().ask("CREATE POLICY reading ON dlock FOR SELECT USING (true)");
    assert!(user.run(&["status"]).status.success());
    for args in [&["unlock", "k", "--yes"], &["release", "k", lease.trim()]] {
        user.run(args).says(77, &["row-level security"]);
    }
    let advice = r#"CREATE POLICY dlock ON dlock TO "app" USING (true)"#;
    user.run(&["unlock", "k", "--yes"]).says(77, &[advice]);
    admin.postgres().ask(advice);
    assert!(user.run(&["check", "k", lease.trim()]).status.success());
    assert!(!user.run(&["doctor"]).stdout.contains("row-level security"));
    admin.postgres().ask("CREATE POLICY fixed ON dlock AS RESTRICTIVE FOR UPDATE USING (key <> 'k')");
    admin.postgres().ask("CREATE POLICY short ON dlock AS RESTRICTIVE WITH CHECK (length(key) < 99)");
    let mut run = user.dlock(&["run", "new", "--", "true"]);
    crate::support::finish(run.env("DLOCK_STORE_ID", admin.run(&["setup"]).store_id())).is(0, "", "");
    admin.postgres().ask("CREATE POLICY narrow ON dlock AS RESTRICTIVE USING (key <> 'k')");
    user.run(&["wait", "k"]).says(77, &["row-level security"]);
}

#[test(all(postgres))]
fn a_database_in_another_encoding_takes_each_note() {
    let Some(admin) = own_store() else { return };
    for encoding in ["latin1", "win1251"] {
        admin
            .postgres()
            .ask(&format!("CREATE DATABASE {encoding} ENCODING '{encoding}' TEMPLATE template0 LOCALE 'C'"));
        let store = Store::new().at_url(&format!("{}/{encoding}", admin.url().rsplit_once('/').expect("a database").0));
        let holder = store.holding("k", &["--note", "fix – 日"], "echo ready; cat");
        let waiter = store.waiting("k", &["--note", "日"], "echo in");
        assert!(store.run(&["status"]).stdout.contains("{65e5}"));
        holder.finish().is(0, "", "");
        waiter.finish().is(0, "in\n", "");
        store.run(&["run", "日", "--", "true"]).says(78, &["a database in UTF8"]);
        warns(&store, "the encoding of the database");
    }
}

#[test(all(postgres), calm)]
fn waiters_leave_room_under_each_limit_of_connections() {
    if !has_postgres() {
        return;
    }
    let admin = Store::on_own_postgres(Server::start(&["max_connections=24"]));
    let [member, other] = ["member", "other"].map(|user| as_new_user(&admin, user));
    admin.postgres().ask("CREATE ROLE owner; GRANT owner TO member; GRANT ALL ON SCHEMA public TO owner; ALTER ROLE member SET role = owner");
    assert!(member.run(&["acquire", "k", "--ttl", "1h"]).status.success());
    let sessions = |count| -> Vec<Running> {
        let start = |_| {
            let psql = crate::support::postgres::program("psql").expect("it is installed");
            let mut client =
                Running::start(crate::support::command(psql.to_str().expect("text")).args(["-XqAt", other.url()]));
            client.write_line("SELECT 1;");
            client.await_line("1");
            client
        };
        (0..count).map(start).collect()
    };
    for (limit, others) in
        [("DATABASE postgres CONNECTION LIMIT 8", 0), ("ROLE member CONNECTION LIMIT 8", 0), ("ROLE member", 13)]
    {
        admin.postgres().ask(&format!(
            "ALTER DATABASE postgres CONNECTION LIMIT -1; ALTER ROLE member CONNECTION LIMIT -1; ALTER {limit}"
        ));
        let _others = sessions(others);
        let mut waiters = Vec::new();
        while !member.run(&["run", "-w", "1", "k", "--", "true"]).stderr.contains("too few of its connections") {
            // Of eight free connections, four are half.
            assert!(waiters.len() < 4, "{limit}");
            waiters.push(member.waiting("k", &[], "true"));
        }
        assert!(!waiters.is_empty(), "{limit}");
    }
}
