//! Standbys and read-only servers: what they confirm, and what they may answer.

use crate::support::address::PORT;
use crate::support::postgres::{Server, has_postgres};
use crate::support::{Running, Store, wait_for};

const WAITING: &str = "FROM pg_stat_activity WHERE wait_event = 'SyncRep'";

/// Lets commits wait for a standby with this name, or for none.
fn demand_standby(store: &Store, name: &str) {
    store.sql(&format!("ALTER SYSTEM SET synchronous_standby_names = '{name}'"));
    store.sql("SELECT pg_reload_conf()");
    wait_for("the new setting", || store.sql("SHOW synchronous_standby_names") == name);
    // Another process of the server makes the setting effective.
    store.sql("CHECKPOINT");
}

/// Ends the wait of a commit with `function`, and waits until its client has sent another commit.
fn interrupt_commit(store: &Store, function: &str) {
    let commit = || store.sql(&format!("SELECT backend_xid {WAITING}"));
    wait_for("a commit that waits", || !commit().is_empty());
    let first = commit();
    store.sql(&format!("SELECT {function}(pid) {WAITING}"));
    wait_for("another commit", || !["", &first].contains(&&*commit()));
}

#[test(ci(postgres), calm)]
fn a_grant_and_a_success_count_only_after_a_confirmed_commit() {
    if !has_postgres() {
        return;
    }
    let store = Store::on_own_postgres(Server::start(&["wal_level=replica", "client_min_messages=error"]));
    store.run(&["setup"]).store_id();
    for function in ["pg_cancel_backend", "pg_terminate_backend"] {
        let args = ["run", "--store-timeout", "50", "--once-per", "1h", function, "--", "sh", "-c", "echo in; cat"];
        // The short first attempt of a run would end by itself.
        let holder = store.hold(function);
        let mut run = Running::start(&mut store.dlock(&args));
        store.await_waiting(function, 1);
        holder.signal(nix::sys::signal::Signal::SIGSTOP);
        demand_standby(&store, "missing");
        let unlock = format!("{}?options=-c%20synchronous_commit%3Dlocal", store.url());
        assert!(store.run(&["-S", &unlock, "unlock", function, "--yes", "--force"]).status.success());
        interrupt_commit(&store, function);
        assert!(!run.has_output_within(std::time::Duration::ZERO), "the command has started");
        demand_standby(&store, "");
        run.await_line("in");
        demand_standby(&store, "missing");
        run.close_stdin();
        interrupt_commit(&store, function);
        assert!(!run.has_ended());
        demand_standby(&store, "");
        run.finish().is(0, "", "");
        store.run(&args).says(75, &["has succeeded"]);
    }
}

#[test(ci(postgres), calm)]
fn read_write_passes_over_a_server_that_is_read_only_for_the_user() {
    if !has_postgres() {
        return;
    }
    let [live, copy] = [(); 2].map(|()| Store::on_own_postgres(Server::start(&[])));
    let holder = live.hold("k");
    let hosts = format!("{}:6390,{}", copy.postgres().host, live.postgres().host);
    let url = live.url().replace(&live.postgres().host, &hosts);
    copy.sql("ALTER ROLE postgres SET default_transaction_read_only = on");
    for url in [format!("{url}?target_session_attrs=read-write"), format!("jdbc:{url}?targetServerType=primary")] {
        live.run(&["-S", &url, "run", "-n", "k", "--", "true"]).says(75, &["is held by"]);
    }
    let alone = format!("{}?target_session_attrs=read-write", copy.url());
    live.run(&["-S", &alone, "run", "--store-timeout", "2s", "k", "--", "true"]).says(69, &["it is read-only"]);
    holder.finish().is(0, "", "");
}

#[test(ci(postgres), calm)]
fn read_write_leaves_a_server_that_becomes_read_only_under_a_holder_and_a_waiter() {
    if !has_postgres() {
        return;
    }
    let [old, new] = [(); 2].map(|()| Store::on_own_postgres(Server::start(&[])));
    let hosts = format!("{}:6390,{}", old.postgres().host, new.postgres().host);
    let url = old.url().replace(&old.postgres().host, &hosts);
    let both = Store::new().at_url(&format!("{url}?target_session_attrs=read-write"));
    let mut holder = both.holding("k", &["--ttl", "6"], "echo ready; cat");
    let mut waiter = both.waiting("k", &[], "echo ready; cat");
    old.sql("ALTER SYSTEM SET default_transaction_read_only = on");
    old.sql("SELECT pg_reload_conf()");
    wait_for("the end of the holder", || holder.has_ended());
    holder.finish().says(76, &["lost 'k'"]);
    waiter.await_line("ready");
    assert_eq!(new.status("k")["holders"][0]["pid"], waiter.pid().as_raw());
    waiter.finish().is(0, "", "");
}

#[test(all(postgres), calm)]
fn doctor_writes_nothing_to_a_subscriber_and_a_read_only_one_answers_no_verb() {
    if !has_postgres() {
        return;
    }
    let [publisher, copy] = [(); 2].map(|()| Store::on_own_postgres(Server::start(&["wal_level=logical"])));
    for store in [&publisher, &copy] {
        store.postgres().ask(&store.run(&["setup", "--print"]).stdout);
    }
    publisher.postgres().ask("CREATE PUBLICATION everything FOR ALL TABLES");
    copy.postgres().ask(&format!("CREATE SUBSCRIPTION copy CONNECTION '{}' PUBLICATION everything", publisher.url()));
    assert!(copy.run(&["doctor"]).stdout.contains("a subscription copies table 'dlock'"));
    assert_eq!(copy.sql("SELECT count(*) FROM dlock"), "0");
    // This server may have replaced its publisher.
    copy.run(&["run", "other", "--", "true"]).is(0, "", "");
    copy.sql("ALTER ROLE postgres SET default_transaction_read_only = on");
    for args in [&["run", "k", "--", "true"][..], &["wait", "k"], &["status"]] {
        copy.run(&[&args[..1], &["--store-timeout", "2s"], &args[1..]].concat()).says(69, &["read-only subscriber"]);
    }
}

/// Starts a server that the user `app` can use, and whose key `k` has had a run.
fn start_for_app(wal_level: &str) -> Store {
    let store = Store::on_own_postgres(Server::start(&[&format!("wal_level={wal_level}")]));
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    store.sql("CREATE ROLE app LOGIN; GRANT ALL ON dlock, dlock_life TO app");
    store
}

/// Starts a holder of `k` whose URL names a `later` server, too.
fn hold_on_both(first: &Store, later: &Server) -> Running {
    let url = format!("postgres://app@{}:{PORT},{}:{PORT}/postgres", first.postgres().host, later.host);
    first.holding("k", &["-S", &url, "--ttl", "9"], "echo ready; cat")
}

/// Lets a server refuse the user `app` as if it were full.
fn crowd_out(store: &Store) {
    store.sql("ALTER ROLE app CONNECTION LIMIT 0");
    store.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'app'");
}

fn record(server: &Server) -> String {
    server.ask("SELECT record FROM dlock WHERE key = 'k'")
}

#[test(ci(postgres), calm)]
fn a_holder_leaves_a_crowded_host_for_a_promoted_standby_with_its_lease() {
    if !has_postgres() {
        return;
    }
    let first = start_for_app("replica");
    let standby = Server::standby_of(first.postgres());
    let mut holder = hold_on_both(&first, &standby);
    wait_for("the copy of the lease", || record(&standby) == record(first.postgres()));
    standby.ask("SELECT pg_promote()");
    let copied = record(&standby);
    crowd_out(&first);
    wait_for("a renewal on the promoted server", || holder.has_ended() || record(&standby) != copied);
    holder.finish().is(0, "", "");
    assert_eq!(Store::new().at_url(&standby.url()).status("k")["held"], false);
}

#[test(ci(postgres), calm)]
fn a_script_leaves_a_crowded_host_for_a_promoted_standby_with_its_lease() {
    if !has_postgres() {
        return;
    }
    let first = start_for_app("replica");
    let lease = first.run(&["acquire", "k", "--ttl", "1h"]).stdout;
    let standby = Server::standby_of(first.postgres());
    standby.ask("SELECT pg_promote()");
    crowd_out(&first);
    let url = format!("postgres://app@{}:{PORT},{}:{PORT}/postgres", first.postgres().host, standby.host);
    let run = |verb| Running::start(first.dlock(&[verb, "-S", &url, "k"]).env("DLOCK_LEASE", lease.trim())).finish();
    for verb in ["check", "renew", "release"] {
        let done = run(verb);
        assert!(done.status.success(), "{done:#?}");
    }
    assert_eq!(Store::new().at_url(&standby.url()).status("k")["held"], false);
    // A release whose answer was lost is repeated like this.
    run("release").says(76, &["'k'"]);
}

#[test(ci(postgres), calm)]
fn a_later_host_that_has_the_lease_of_a_run_grants_it_no_further_key() {
    if !has_postgres() {
        return;
    }
    let first = start_for_app("replica");
    let standby = Server::standby_of(first.postgres());
    assert!(first.run(&["acquire", "other", "--ttl", "1h"]).status.success());
    let url = format!("postgres://app@{}:{PORT},{}:{PORT}/postgres", first.postgres().host, standby.host);
    let args = ["run", "-S", &url, "--ttl", "9", "-w", "15s", "k", "--also", "other", "--", "echo", "in"];
    let run = Running::start(&mut first.dlock(&args));
    first.await_waiting("other", 1);
    wait_for("the copy of the lease", || record(&standby) == record(first.postgres()));
    standby.ask("SELECT pg_promote()");
    standby.ask("DELETE FROM dlock WHERE key = 'other'");
    crowd_out(&first);
    run.finish().says(69, &["too many connections", "was passed over"]);
}

#[test(ci(postgres), calm)]
fn a_holder_does_not_leave_a_crowded_host_for_an_old_copy_or_a_subscriber() {
    for is_subscriber in [false, true].into_iter().filter(|_| has_postgres()) {
        let first = start_for_app("logical");
        let later = Server::standby_of(first.postgres());
        later.ask("SELECT pg_promote()");
        if is_subscriber {
            first.postgres().ask("CREATE PUBLICATION locks FOR TABLE dlock");
            later.ask(&format!(
                "CREATE SUBSCRIPTION copy CONNECTION '{}' PUBLICATION locks WITH (copy_data = false)",
                first.postgres().url()
            ));
        }
        let mut holder = hold_on_both(&first, &later);
        wait_for("the copy of the lease", || !is_subscriber || record(&later) == record(first.postgres()));
        crowd_out(&first);
        assert_eq!(holder.read_line(), None, "the command is stopped without being asked");
        holder
            .finish()
            .says(76, &["too many connections", &format!("{}:{PORT} takes writes, but was passed over", later.host)]);
    }
}

#[test(ci(postgres))]
fn a_lock_survives_a_crash_of_a_server_that_commits_late() {
    if !has_postgres() {
        return;
    }
    let mut store = Store::on_own_postgres(Server::start(&["synchronous_commit=off", "wal_writer_delay=10s"]));
    assert!(store.run(&["acquire", "--ttl", "1h", "k"]).status.success());
    store.postgres_mut().kill();
    store.postgres_mut().launch_again();
    store.postgres().await_ready();
    store.run(&["run", "-n", "k", "--", "echo", "in"]).says(75, &["is held"]);
}
