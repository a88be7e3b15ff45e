//! A store that answers, but has no room for another client: a run waits for as long as `-w` allows, and no longer.

use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::slow::await_renewal;
use crate::jobs::crontab::{self, HOLD, Loop, due_job};
use crate::support::address::PORT;
use crate::support::postgres::{self, Pooler, has_pooler, has_postgres};
use crate::support::relay::{Connections, Relay, Verdict, end, pump};
use crate::support::slow::SlowProxy;
use crate::support::{Running, Store, has, mysql, nats, redis, wait_for};

/// Checks each kind of wait while the clients in `crowd` leave no room in `store`, and after they have left.
#[track_caller]
fn waits_for_room<T>(store: &Store, crowd: T, cause: &str) {
    let job = crate::support::address::new_prefix();
    let kinds: [&[&str]; 4] = [
        &["run", "k", "--", "true"],
        &["run", "a", "--or", "b", "--", "true"],
        &["run", "--once-per", "1h", &job, "--", "true"],
        &["wait", "c"],
    ];
    let start =
        |args: &[&str], options: &[&str]| Running::start(&mut store.dlock(&[&args[..1], options, &args[1..]].concat()));
    let patient = kinds.map(|args| start(args, &["-w", "50s", "--store-timeout", "1s"]));
    let started = Instant::now();
    for hasty in kinds.map(|args| start(args, &["-w", "3s"])) {
        hasty.finish().says(69, &[cause, "gave up after 3s"]);
    }
    assert!(started.elapsed() >= Duration::from_secs(3));
    assert_within!(started, Duration::from_millis(4500));
    drop(crowd);
    for waiter in patient {
        waiter.finish().is(0, "", "");
    }
}

/// Starts a client of PostgreSQL that has a session, or `None` if it gets none.
fn session(url: &str) -> Option<Running> {
    let mut psql = crate::support::command(postgres::program("psql")?.to_str()?);
    let mut client = Running::start(psql.args(["-XqAt", url]));
    client.write_line("SELECT 1;");
    client.read_line().map(|_| client)
}

#[test(all(postgres), calm)]
fn postgres_at_the_limit_of_a_user() {
    if has_postgres() {
        let admin = Store::on_own_postgres(postgres::Server::start(&[]));
        admin.postgres().ask("CREATE ROLE app LOGIN CONNECTION LIMIT 4; GRANT CREATE ON SCHEMA public TO app");
        let url = format!("postgres://app@{}:{PORT}/postgres", admin.postgres().host);
        let crowd: Vec<_> = (0..4).map(|_| session(&url).expect("there is room")).collect();
        waits_for_room(&Store::new().at_url(&url), crowd, "too many connections");
    }
}

#[test(all(postgres), calm)]
fn postgres_behind_a_pooler_at_its_limit_of_clients_or_sessions() {
    if !has_postgres() || !has_pooler() {
        return;
    }
    let server = postgres::Server::start(&[]);
    for (settings, cause) in [
        (["pool_mode = transaction", "max_client_conn = 4"], "max_client_conn"),
        (["pool_mode = session", "default_pool_size = 4"], "its pooler has no free session"),
    ] {
        let pooler = Pooler::before(&server, &settings);
        let crowd: Vec<_> = (0..4).map(|_| session(&pooler.url()).expect("there is room")).collect();
        waits_for_room(&Store::new().at_url(&pooler.url()), crowd, cause);
    }
}

#[test(all(postgres), calm)]
fn idle_sessions_of_a_pooler_of_postgres_keep_no_waiter_out() {
    if !has_postgres() || !has_pooler() {
        return;
    }
    let server = postgres::Server::start(&["max_connections=12"]);
    let pooler = Pooler::before(&server, &["pool_mode = transaction"]);
    let begin = |_| {
        let mut client = session(&pooler.url()).expect("there is room");
        client.write_line("BEGIN; SELECT 2;");
        client.await_line("2");
        client
    };
    for mut client in (0..10).map(begin).collect::<Vec<_>>() {
        client.write_line("COMMIT;");
        client.finish();
    }
    let store = Store::new().at_url(&pooler.url());
    let holder = store.hold("k");
    store.run(&["run", "-w", "1s", "k", "--", "true"]).says(75, &["'k' is held by"]);
    holder.finish().is(0, "", "");
}

#[test(all(postgres), calm)]
fn one_of_many_holders_disconnects_after_a_slow_renewal_too() {
    if !has_postgres() {
        return;
    }
    let store = Store::on_own_postgres(postgres::Server::start(&["max_connections=20"]));
    let like_dlock = format!("{}?application_name=dlock", store.postgres().url());
    let crowd: Vec<_> = (0..10).map(|_| session(&like_dlock).expect("there is room")).collect();
    let is_disconnected = || {
        store.postgres().ask("SELECT count(*) FROM pg_stat_activity WHERE application_name = 'dlock'")
            == crowd.len().to_string()
    };
    let proxy = SlowProxy::before(&store);
    let holder = proxy.store.holding("k", &["--ttl", "12"], "echo ready; cat");
    wait_for("the holder to disconnect", is_disconnected);
    proxy.delay(Duration::from_millis(1500));
    await_renewal(&store);
    wait_for("the holder to disconnect again", is_disconnected);
    holder.finish().is(0, "", "");
}

/// Opens connections to a server until dlock finds none.
fn fill(store: &Store, host: &str) -> Vec<TcpStream> {
    let mut crowd = Vec::new();
    wait_for("a full server", || {
        crowd.extend(TcpStream::connect((host, PORT)));
        store.run(&["status", "--store-timeout", "0.3"]).status.code() == Some(69)
    });
    // The connection of the last dlock may have counted.
    crowd.extend((0..4).flat_map(|_| TcpStream::connect((host, PORT))));
    crowd
}

#[test(quick(redis), calm)]
fn redis_at_its_limit_of_clients() {
    if has(redis::REDIS) {
        let store = Store::on(redis::Server::start(redis::REDIS, &["--maxclients", "8"]));
        waits_for_room(&store, fill(&store, &store.server().host), "max number of clients");
    }
}

/// Starts a Redis with these `options` that also speaks TLS.
fn redis_with_tls(options: &[&str]) -> Option<redis::Server> {
    let server = redis::Server::start(redis::tls::with_tls().pop().filter(|_| has("openssl"))?, options);
    redis::tls::certify(&server.path(""), &format!("IP:{}", server.host));
    let files = ["tls-cert-file", "server.pem", "tls-key-file", "server.key", "tls-auth-clients", "no"];
    server.ask(&[&["CONFIG", "SET"], &files[..], &["tls-port", &redis::tls::PORT.to_string()]].concat());
    Some(server)
}

fn over_tls(server: &redis::Server, port: u16) -> Store {
    Store::new().at_url(&format!("rediss://{}:{port}?ca={}", server.host, server.path("ca.pem").display()))
}

#[test(all(redis), calm)]
fn redis_over_tls_at_its_limit_of_clients() {
    let Some(server) = redis_with_tls(&["--maxclients", "8"]) else { return };
    let store = over_tls(&server, redis::tls::PORT);
    waits_for_room(&store, fill(&store, &server.host), "maxclients");
}

/// Checks that no kind of wait reports a busy key after `fail` has made the store look crowded for good.
#[track_caller]
fn ends_in_doubt(store: &Store, fail: impl FnOnce(), cause: &str) {
    for key in ["a", "b"] {
        assert!(store.run(&["acquire", key, "--ttl", "1h"]).status.success());
    }
    let kinds: [&[&str]; 3] =
        [&["run", "-E", "0", "a", "--", "true"], &["run", "-E", "0", "a", "--or", "b", "--", "true"], &["wait", "a"]];
    let mut waiters =
        kinds.map(|args| Running::start(&mut store.dlock(&[&args[..1], &["-v", "-w", "8s"], &args[1..]].concat())));
    for waiter in &mut waiters {
        waiter.await_message("held by");
    }
    fail();
    for done in waiters.map(Running::finish) {
        let last = done.stderr.lines().last().unwrap_or_default();
        assert!(done.status.code() == Some(69) && last.contains(cause) && last.contains("gave up after"), "{done:#?}");
    }
}

/// Starts a proxy that passes TLS on, and returns it with its store. It closes new connections once its health check `has_failed`.
fn tls_proxy(server: &redis::Server, has_failed: Arc<AtomicBool>) -> (Relay, Store) {
    let (host, port) = (server.host.clone(), redis::tls::PORT + 1);
    let proxy = Relay::at((host.clone(), port), (host, redis::tls::PORT), Connections::default(), move |pair| {
        if has_failed.load(Ordering::Relaxed) {
            return end([pair.client, pair.server]);
        }
        pump((&pair.client, &pair.server), |_| Verdict::Forward);
        pump((&pair.server, &pair.client), |_| Verdict::Forward);
    });
    (proxy, over_tls(server, port))
}

#[test(ci(redis), calm)]
fn a_dead_redis_behind_a_proxy_that_passes_tls_on_is_not_busy() {
    let Some(mut server) = redis_with_tls(&[]) else { return };
    let (_proxy, store) = tls_proxy(&server, Arc::default());
    ends_in_doubt(&store, || server.kill(), "TLS handshake");
}

#[test(ci(redis), calm)]
fn a_frozen_redis_behind_a_proxy_with_a_health_check_is_not_busy() {
    let Some(server) = redis_with_tls(&[]) else { return };
    let has_failed = Arc::<AtomicBool>::default();
    let (_proxy, store) = tls_proxy(&server, Arc::clone(&has_failed));
    let fail = || {
        server.freeze();
        has_failed.store(true, Ordering::Relaxed);
    };
    ends_in_doubt(&store, fail, "redis at");
}

#[test(all(postgres), calm)]
fn a_frozen_postgres_behind_a_pooler_of_sessions_is_not_busy() {
    if has_postgres() && has_pooler() {
        let server = postgres::Server::start(&[]);
        let pooler = Pooler::before(&server, &["pool_mode = session"]);
        ends_in_doubt(&Store::new().at_url(&pooler.url()), || server.freeze(), "postgres at");
    }
}

#[test(all(postgres), calm)]
fn a_postgres_that_has_no_room_for_its_waiters_any_more_is_not_busy() {
    if has_postgres() {
        let server = postgres::Server::start(&[]);
        server.ask("CREATE ROLE app LOGIN; GRANT CREATE ON SCHEMA public TO app");
        let store = Store::new().at_url(&format!("postgres://app@{}:{PORT}/postgres", server.host));
        let fail = || {
            server.ask("ALTER ROLE app CONNECTION LIMIT 0");
            server.ask("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'app'");
        };
        ends_in_doubt(&store, fail, "too many connections");
    }
}

/// Checks that no run gets a key from `other` while the first server of the URL, which has its holder, has no room.
#[track_caller]
fn stays_with_the_first_server<T>(both: &Store, other: &Store, fill: impl FnOnce() -> T) {
    other.run(&["setup"]).store_id();
    assert!(both.run(&["acquire", "k", "--ttl", "1h"]).status.success());
    let _crowd = fill();
    both.run(&["run", "-w", "2s", "k", "--", "echo", "in"])
        .says(69, &["connections", "was passed over", "gave up after 2s"]);
}

#[test(ci(postgres), calm)]
fn a_crowded_primary_of_postgres_is_not_left_for_another_one() {
    if !has_postgres() {
        return;
    }
    let [first, other] = [(); 2].map(|()| postgres::Server::start(&[]));
    let at = |hosts: &str| Store::new().at_url(&format!("postgres://app@{hosts}:{PORT}/postgres"));
    for server in [&first, &other] {
        server.ask("CREATE ROLE app LOGIN; GRANT CREATE ON SCHEMA public TO app");
    }
    let both = at(&format!("{}:{PORT},{}", first.host, other.host));
    stays_with_the_first_server(&both, &at(&other.host), || first.ask("ALTER ROLE app CONNECTION LIMIT 0"));
}

#[test(all(postgres), calm)]
fn a_crowded_standby_of_postgres_is_passed_over() {
    if !has_postgres() {
        return;
    }
    let primary = postgres::Server::start(&["wal_level=replica"]);
    primary.ask("CREATE ROLE app LOGIN CONNECTION LIMIT 4; GRANT CREATE ON SCHEMA public TO app");
    let standby = postgres::Server::standby_of(&primary);
    wait_for("the replication", || primary.ask("SELECT count(*) FROM pg_stat_replication") == "1");
    let url = |hosts: &str| format!("postgres://app@{hosts}:{PORT}/postgres");
    let _crowd: Vec<_> = (0..4).map(|_| session(&url(&standby.host)).expect("there is room")).collect();
    let both = Store::new().at_url(&url(&format!("{}:{PORT},{}", standby.host, primary.host)));
    both.run(&["run", "-n", "k", "--", "true"]).is(0, "", "");
}

#[test(ci(mysql), calm)]
fn a_crowded_primary_of_mysql_is_not_left_for_another_one() {
    if !mysql::has_mysql() {
        return;
    }
    let settings = ["max_connections=10", "connect_timeout=60", "max_connect_errors=1000"];
    let [first, other] = [(); 2].map(|()| Store::on_own_mysql(mysql::Server::start(&settings)));
    let (first_host, other_host) = (&first.mysql().host, &other.mysql().host);
    let both = Store::new().at_url(&other.url().replace(other_host, &format!("{first_host}:{PORT},{other_host}")));
    // Without the right PROCESS, a query of another user looks like a replica.
    let _query = Running::start(other.mysql_client().args(["-e", "DO SLEEP(60)"]));
    stays_with_the_first_server(&both, &other, || fill(&first, first_host));
}

#[test(all(mysql), calm)]
fn mysql_at_its_limit_of_connections() {
    if mysql::has_mysql() {
        let settings = ["max_connections=10", "connect_timeout=60", "max_connect_errors=1000"];
        let store = Store::on_own_mysql(mysql::Server::start(&settings));
        store.run(&["setup"]).store_id();
        waits_for_room(&store, fill(&store, &store.mysql().host), "Too many connections");
    }
}

#[test(all(mysql), calm)]
fn a_replacement_needs_no_room_among_the_waiters() {
    if !mysql::has_mysql() {
        return;
    }
    let settings = ["max_connections=40", "connect_timeout=60", "max_connect_errors=1000"];
    let store = Store::on_own_mysql(mysql::Server::start(&settings));
    let holder = store.hold("k");
    let _crowd: Vec<_> = (0..30).flat_map(|_| TcpStream::connect((&*store.mysql().host, PORT))).collect();
    store.run(&["run", "-w", "1s", "k", "--", "true"]).says(69, &["left for waiters"]);
    store.run(&["run", "-w", "30s", "--replace", "k", "--", "echo", "in"]).is(0, "in\n", "");
    assert_eq!(holder.finish().status.code(), Some(76));
}

#[test(all(nats), calm)]
fn nats_at_the_limit_of_an_account() {
    if !has(nats::usual_nats()) {
        return;
    }
    let account =
        "accounts { A { jetstream: enabled, limits { max_connections: 4 }, users: [{user: u, password: secret}] } }";
    let files = Store::new();
    let settings = format!("jetstream {{ store_dir: \"{}\" }}\n{account}", files.path("streams").display());
    let server = nats::Server::start(nats::usual_nats(), &settings);
    let store = Store::new().at_url(&format!("nats://u:secret@{}:{PORT}", server.host));
    store.run(&["setup"]).store_id();
    let mut crowd = Vec::new();
    wait_for("a full account", || {
        crowd.extend(TcpStream::connect((&*server.host, PORT)).inspect(|mut client| {
            let login = b"CONNECT {\"user\":\"u\",\"pass\":\"secret\"}\r\n";
            std::io::Write::write_all(&mut client, login).expect("the server reads");
        }));
        crowd.len() >= 8 && store.run(&["status", "--store-timeout", "0.3"]).status.code() == Some(69)
    });
    waits_for_room(&store, crowd, "connections exceeded");
}

/// Checks that 24 jobs of a crontab leave their connections at first, if a `crowd` leaves about 55 free.
///
/// They keep a third of these, and a few more if several holders decide at once. Later each has two.
fn jobs_make_way<T>(store: &Store, crowd: impl FnOnce() -> T, count_connections: impl Fn() -> usize) {
    let jobs: Vec<String> = (0..24).map(|job| due_job(store, &format!("k{job} --ttl 10m"), HOLD)).collect();
    crontab::write(store, &jobs.concat());
    let _crowd = crowd();
    let before = count_connections();
    let running = Loop::of(store, "loop", store.dlock(&["cron", "crontab"]).current_dir(store.dir.path()));
    (0..24).for_each(|job| running.await_log(&format!("'k{job}' has started")));
    wait_for("holders to disconnect", || count_connections() < before + 24);
    wait_for("all holders to come back", || count_connections() >= before + 46);
    std::fs::remove_file(store.path("hold")).expect("the jobs run");
    assert_eq!(running.stop().matches("has succeeded").count(), 24);
}

#[test(ci(postgres), calm)]
fn the_jobs_of_a_crontab_make_way_on_a_nearly_full_postgres() {
    if has_postgres() {
        let store = Store::on_own_postgres(postgres::Server::start(&["max_connections=240"]));
        let server = store.postgres();
        let crowd = || (0..182).map(|_| session(&server.url()).expect("there is room")).collect::<Vec<_>>();
        let count = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'dlock'";
        jobs_make_way(&store, crowd, || server.ask(count).parse().expect("a number"));
    }
}

#[test(ci(mysql), calm)]
fn the_jobs_of_a_crontab_make_way_on_a_nearly_full_mysql() {
    if mysql::has_mysql() {
        let settings = ["max_connections=240", "connect_timeout=600", "max_connect_errors=1000"];
        let store = Store::on_own_mysql(mysql::Server::start(&settings));
        let server = store.mysql();
        let crowd =
            || (0..185).map(|_| TcpStream::connect((&*server.host, PORT)).expect("there is room")).collect::<Vec<_>>();
        let count = "SELECT count(*) FROM information_schema.PROCESSLIST WHERE user <> 'unauthenticated user'";
        jobs_make_way(&store, crowd, || server.try_ask(count).expect("it answers").parse().expect("a number"));
    }
}
