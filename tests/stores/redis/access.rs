//! Connections to Redis: passwords, ACL users and their permissions, databases, sockets and TLS. No message and no
//! other process may see a password.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use std::thread;
use std::time::Duration;

use dlock::model::{AcquireRequest, Decision, Key, LeaseId, OwnerInfo, Released, WaitMode};
use dlock::store::{Address, Changed, Cx, ErrorKind, RedisStore, Scope, Store as _, StoreError, StoreUrl, WaitFor};
use redis::Commands as _;

use crate::support::calls::Calls as _;
use crate::support::programs::installed;
use crate::support::redis::tls::{PORT as TLS_PORT, certify, with_tls};
use crate::support::redis::{REDIS, REDIS_6, Server, VALKEY, on_both};
use crate::support::{DLOCK, Done, Running, Store, ask, child_of, finish, has};

/// The ACL rule of a user for dlock, for `ACL SETUSER NAME on >PASSWORD …`. The manual contains the same rule.
///
/// A database other than 0 also needs `+select`.
pub(crate) const RULE: &str = "~dlock:* resetchannels &dlock:* -@all +evalsha +eval +time +info +hgetall +hmget +hget +hset +hdel +zadd +zrem +zrange \
                               +zrangebyscore +zrank +zscore +zcard +zremrangebyscore +rpush +lpush +ltrim +lrange \
                               +blpop +del +expire +publish +subscribe +psubscribe";

/// The additional permissions for `dlock doctor`. The manual contains the same rule.
pub(crate) const EXAMINE: &str = "+config|get";

const SECRET: &str = "s3cr3t-W0rd";

/// The timeout of a request. No request of these tests takes this long.
const WITHIN: Duration = Duration::from_secs(20);

/// How long a sign of life is valid in these tests. With `dlock run` it is valid for 24 s.
const SIGN_OF_LIFE_TTL: Duration = Duration::from_secs(2);

/// Checks that a store can be used to run, wait, unlock and show the status.
#[track_caller]
pub(super) fn works(store: &Store) {
    let mut holder = store.hold("k");
    let waiter = store.waiting("k", &["--note", "next"], "echo in");
    store.run(&["run", "k", "-n", "--", "true"]).says(75, &["'k' is held"]);
    assert_eq!(store.run(&["status"]).status.code(), Some(0));
    let fence = store.run(&["fence", "k"]);
    assert!(fence.status.success() && fence.stdout.trim() != "0", "{fence:#?}");
    store.run(&["unlock", "k", "--yes", "--force"]).is(0, "", "");
    waiter.finish().is(0, "in\n", "");
    holder.close_stdin();
    holder.finish();
}

/// Returns the lasting keys of a database, as seen with the login in `url`.
///
/// This leaves out wake-up messages that no client has read. They expire after a minute.
fn keys(url: &str) -> Vec<String> {
    let client = redis::Client::open(url).expect("a URL");
    let mut keys: Vec<String> =
        client.get_connection().expect("the server accepts connections").keys("*").expect("the server lists its keys");
    keys.retain(|key| !key.contains(":wake:"));
    keys.sort();
    keys
}

#[test(all(redis))]
fn dlock_supports_passwords_users_databases_and_prefixes() {
    on_both(|store| {
        let server = store.server();
        server.ask(&["ACL", "SETUSER", "bob", "on", &format!(">{SECRET}/@"), "~*", "+@all"]);
        let bob = server.url().replace("//", &format!("//bob:{SECRET}%2F%40@"));
        let expected_keys =
            |prefix: &str| ["index", "server", "{k}:events", "{k}:record"].map(|key| format!("{prefix}:{key}"));
        works(&Store::new().at(&format!("{bob}/3?prefix=team%20a")));
        assert_eq!(keys(&format!("{bob}/3")), expected_keys("team a"));
        assert_eq!(server.keys(), Vec::<String>::new(), "nothing is in database 0");
        works(&Store::new().at(&bob));
        assert_eq!(keys(&server.url()), expected_keys("dlock"));
        server.ask(&["ACL", "SETUSER", "default", "resetpass", &format!(">{SECRET}")]);
        works(&Store::new().at(&server.url().replace("//", &format!("//:{SECRET}@"))));
    });
}

#[test(all(redis))]
fn dlock_supports_unix_sockets() {
    for program in installed([REDIS, VALKEY]) {
        let server = Server::start(program, &["--unixsocket", "a b.sock"]);
        let socket = server.path("a b.sock").display().to_string().replace(' ', "%20");
        works(&Store::new().at(&format!("redis+unix://{socket}?db=1")));
        assert_eq!(
            keys(&format!("{}/1", server.url())),
            ["dlock:index", "dlock:server", "dlock:{k}:events", "dlock:{k}:record"]
        );
        server.ask(&["ACL", "SETUSER", "bob", "on", &format!(">{SECRET}"), "~*", "+@all"]);
        works(&Store::new().at(&format!("redis+unix://{socket}?user=bob&password={SECRET}")));
        assert_eq!(keys(&server.url()).len(), 4);
    }
}

/// Performs every operation on a lock, so that each permitted command is needed at least once.
///
/// This includes what `dlock run` does only after 16 s of waiting.
fn use_all_operations(store: &RedisStore, key: &Key) -> Result<(), StoreError> {
    let lease = |number| LeaseId::new([number; 16]);
    let ask = |number, wait_mode| AcquireRequest { wait_mode, ..ask::ask(lease(number), WITHIN) };
    let (holder, waiter, impatient) =
        (ask(1, WaitMode::None), ask(2, WaitMode::SignOfLife(SIGN_OF_LIFE_TTL)), ask(3, WaitMode::None));
    assert!(matches!(store.request(key, &holder, WITHIN)?, Decision::Granted { .. }));
    store.extend(key, holder.level, WITHIN, WITHIN)?;
    assert_eq!(store.request(key, &waiter, WITHIN)?, Decision::Queued { place: 0, kept: Some(Vec::new()) });
    assert!(matches!(store.request(key, &impatient, WITHIN)?, Decision::Busy { waiting: 1, .. }));
    // Wait for longer than a sign of life is valid. Without a new one after two thirds of that time, the queue would be
    // empty.
    store.wait(key, &WaitFor::Turn(waiter.level), Some(SIGN_OF_LIFE_TTL * 5 / 4))?;
    assert_eq!(store.record(key)?.map(|record| record.queue.len()), Some(1));
    assert!((store as &dyn dlock::store::Store).keys(Scope::Live)?.contains(key));
    // One observer for this key, and one for all keys.
    let observers = [store.observe(Some(key))?, store.observe(None)?];
    assert_eq!(store.release(Cx::within(WITHIN), key, holder.level, None)?, Released::Freed);
    for mut observer in observers {
        let change = observer.next(&[], Some(Duration::from_secs(2)))?;
        if !matches!(&change, Changed::Keys(keys) if keys.contains(key)) {
            return Err(StoreError::new(ErrorKind::Refused, "nobody was told: 'publish'"));
        }
    }
    store.wait(key, &WaitFor::Turn(waiter.level), Some(WITHIN))?;
    assert!(matches!(store.request(key, &waiter, WITHIN)?, Decision::Granted { .. }));
    store.revoke(key, &[waiter.lease], false, &OwnerInfo::default())?;
    store.wait(key, &WaitFor::Hold(waiter.level), Some(WITHIN))?;
    store.release(Cx::within(WITHIN), key, waiter.level, None).map(drop)
}

/// Performs every operation in a database as a new user with this rule.
fn use_all_operations_as(server: &Server, name: &str, rule: &[&str], db: u32) -> Result<(), StoreError> {
    let user = ["ACL", "SETUSER", name, "on", &format!(">{SECRET}")];
    server.ask(&[&user, rule].concat());
    let url = format!("{}/{db}", server.url().replace("//", &format!("//{name}:{SECRET}@")));
    let address = Address::parse(&url, "/".as_ref()).expect("a URL");
    use_all_operations(&RedisStore::new(&address, WITHIN), &Key::parse(name).expect("a key"))
}

#[test(all(redis), calm)]
fn the_acl_rule_is_sufficient_and_each_command_is_needed() {
    on_both(|store| {
        let server = store.server();
        let rule: Vec<&str> = RULE.split_whitespace().collect();
        use_all_operations_as(server, "all", &rule, 0).expect("the rule is enough");
        use_all_operations_as(server, "other", &[&rule[..], &["+select"]].concat(), 1).expect("the rule is enough");
        let refused = |name: &str, without: &str, db: u32| {
            let less: Vec<&str> = rule.iter().copied().filter(|word| *word != format!("+{without}")).collect();
            let error = use_all_operations_as(server, name, &less, db).expect_err(without);
            assert_eq!(error.kind, ErrorKind::Refused, "{without}: {error}");
            assert!(error.message.contains(&format!("'{without}'")), "{without}: {error}");
        };
        refused("no-select", "select", 1);
        server.ask(&["SCRIPT", "FLUSH"]);
        refused("no-eval", "eval", 0);
        use_all_operations_as(server, "all", &rule, 0).expect("the rule is enough where the script is not known yet");
        let commands: Vec<&str> = rule.iter().filter_map(|word| word.strip_prefix('+')).collect();
        thread::scope(|scope| {
            // Without `info`, dlock works, but has no grace.
            for command in commands.into_iter().filter(|command| !["eval", "info"].contains(command)) {
                let refused = &refused;
                scope.spawn(move || refused(&format!("no-{command}"), command, 0));
            }
        });
    });
}

#[test]
fn the_acl_rule_contains_all_commands_of_the_scripts() {
    let scripts = [
        include_str!("../../../src/store/redis/lock.lua"),
        include_str!("../../../src/store/redis/ring/membership.lua"),
    ];
    let calls = scripts.iter().flat_map(|script| script.split("call('").skip(1));
    let commands: BTreeSet<String> = calls.filter_map(|rest| Some(rest.split_once('\'')?.0.to_lowercase())).collect();
    assert!(commands.len() > 20, "{commands:?}");
    let missing = commands.iter().filter(|command| !RULE.contains(&format!("+{command} ")));
    assert_eq!(missing.collect::<Vec<_>>(), Vec::<&String>::new());
}

#[test(all(redis), calm)]
fn the_acl_rule_is_sufficient_on_the_oldest_redis() {
    if has(REDIS_6) {
        let rule: Vec<&str> = RULE.split_whitespace().collect();
        use_all_operations_as(&Server::start(REDIS_6, &[]), "all", &rule, 0).expect("the rule is enough");
    }
}

#[test(all(redis))]
fn a_user_with_the_acl_rule_can_run_wait_unlock_and_show_the_status() {
    on_both(|store| {
        let user = ["ACL", "SETUSER", "app", "on", &format!(">{SECRET}")];
        let rule: Vec<&str> = RULE.split_whitespace().collect();
        store.server().ask(&[&user[..], &rule].concat());
        let app = Store::new().at(&store.server().url().replace("//", &format!("//app:{SECRET}@")));
        works(&app);
        store.server().ask(&["ACL", "SETUSER", "app", "-rpush"]);
        let _holder = app.hold("k");
        let done = app.run(&["unlock", "k", "--yes"]);
        done.says(77, &["'rpush'"]);
    });
}

#[test(all(redis))]
fn a_user_who_may_only_use_some_keys_needs_no_access_to_the_list_of_pauses() {
    on_both(|store| {
        let prefix = store.prefix();
        let rule = RULE.replace("~dlock:*", &format!("~{prefix}:{{app/* ~{prefix}:index ~{prefix}:in_use"));
        let rule = rule.replace("&dlock:*", &format!("&{prefix}:*"));
        let user = ["ACL", "SETUSER", "part", "on", &format!(">{SECRET}")];
        store.server().ask(&[&user[..], &rule.split_whitespace().collect::<Vec<_>>()].concat());
        let part = Store::new().at(&store.server().url().replace("//", &format!("//part:{SECRET}@")));
        part.run(&["run", "app/1", "--", "echo", "in"]).is(0, "in\n", "");
        part.run(&["run", "-n", "app/1", "--", "echo", "in"]).is(0, "in\n", "");
    });
}

/// Starts a server with TLS. Its directory contains the authority in `ca.pem` and a client certificate.
fn tls_server(program: &'static str, name: Option<&str>, auth_clients: &str) -> Server {
    let server = Server::start(program, &[]);
    let name = name.map_or_else(|| format!("IP:{}", server.host), str::to_owned);
    certify(&server.path(""), &name);
    let files = ["tls-cert-file", "server.pem", "tls-key-file", "server.key", "tls-ca-cert-file", "ca.pem"];
    server.ask(&[&["CONFIG", "SET"], &files[..], &["tls-auth-clients", auth_clients]].concat());
    server.ask(&["CONFIG", "SET", "tls-port", &TLS_PORT.to_string()]);
    server
}

/// Returns a store that connects over TLS and trusts the authority `ca`.
fn over_tls(server: &Server, ca: &str, more: &str) -> Store {
    let ca = server.path(ca);
    Store::new().at(&format!("rediss://{}:{TLS_PORT}?ca={}{more}", server.host, ca.display()))
}

fn try_run(store: &Store) -> Done {
    store.run(&["run", "k", "-n", "--", "echo", "in"])
}

/// Tries a run with a short timeout, for errors that dlock retries.
fn try_briefly(store: &Store) -> Done {
    store.run(&["run", "k", "-n", "--store-timeout", "2", "--", "echo", "in"])
}

#[test(all(redis), calm)]
fn tls_accepts_only_servers_with_a_valid_certificate() {
    if !has("openssl") {
        return;
    }
    for program in with_tls() {
        let server = tls_server(program, None, "no");
        works(&over_tls(&server, "ca.pem", ""));
        let without_tls = Store::new().at(&format!("redis://{}:{TLS_PORT}", server.host));
        try_briefly(&without_tls).says(69, &["if it uses TLS, write 'rediss'"]);
        try_run(&over_tls(&server, "other.pem", "")).says(77, &["not from a trusted authority", "'?ca=FILE'"]);
        try_run(&over_tls(&server, "server.pem", "")).is(0, "in\n", "");
        try_run(&over_tls(&server, "client.pem", "")).says(77, &["not from a trusted authority"]);
        let system = Store::new().at(&format!("rediss://{}:{TLS_PORT}", server.host));
        let done = try_run(&system);
        assert!(
            matches!(done.status.code(), Some(77 | 78)) && done.stderr.starts_with("dlock: redis at "),
            "{done:#?}"
        );
        try_run(&over_tls(&server, "none.pem", "")).says(78, &["none.pem", "cannot read"]);
        try_run(&over_tls(&server, "ca.key", "")).says(78, &["ca.key", "no certificate"]);
        let elsewhere = tls_server(program, Some("DNS:elsewhere.example"), "no");
        try_run(&over_tls(&elsewhere, "ca.pem", "")).says(77, &["certificate", "not valid for name"]);
        try_run(&over_tls(&elsewhere, "ca.pem", "&tls_name=elsewhere.example")).is(0, "in\n", "");
    }
}

#[test(all(redis))]
fn tls_trusts_the_authorities_in_a_pipe_or_a_directory_that_a_variable_names() {
    if !has("openssl") {
        return;
    }
    for program in with_tls() {
        let server = tls_server(program, None, "no");
        let store = Store::new().at(&format!("rediss://{}:{TLS_PORT}", server.host));
        let [other, ca] = ["other.pem", "ca.pem"].map(|name| fs::read_to_string(server.path(name)).expect("a file"));
        fs::create_dir(store.path("certs")).expect("a directory");
        fs::write(store.path("certs/bundle"), other.repeat(500) + &ca).expect("a file");
        for variable in ["SSL_CERT_FILE=<(cat certs/bundle)", "SSL_CERT_FILE=none SSL_CERT_DIR=none:certs"] {
            let script = format!("env {variable} \"$0\" run k -- echo in");
            let mut bash = store.dlock_of("bash", &["-c", &script, crate::support::DLOCK.path()]);
            crate::support::finish(bash.current_dir(store.dir.path())).is(0, "in\n", "");
        }
    }
}

#[test(all(redis))]
fn tls_shows_a_client_certificate_on_request() {
    if !has("openssl") {
        return;
    }
    for program in with_tls() {
        let server = tls_server(program, None, "yes");
        let files =
            |cert: &str, key: &str| format!("&cert={}&key={}", server.path(cert).display(), server.path(key).display());
        works(&over_tls(&server, "ca.pem", &files("client.pem", "client.key")));
        try_run(&over_tls(&server, "ca.pem", "")).says(77, &["'?cert=FILE&key=FILE'"]);
        try_run(&over_tls(&server, "ca.pem", &files("other.pem", "other.key")))
            .says(77, &["does not know the authority of the client certificate"]);
        try_run(&over_tls(&server, "ca.pem", &files("client.pem", "other.key")))
            .says(78, &["does not match the first certificate"]);
        let read = |name: &str| fs::read_to_string(server.path(name)).expect("a certificate");
        fs::write(server.path("chain.pem"), read("ca.pem") + &read("client.pem")).expect("a file");
        try_run(&over_tls(&server, "ca.pem", &files("chain.pem", "client.key")))
            .says(78, &["put the client certificate before those of its authorities"]);
        try_run(&over_tls(&server, "ca.pem", &files("client.pem", "none"))).says(78, &["cannot read a key"]);
    }
}

#[test(all(redis))]
fn a_password_in_place_of_the_user_name_gets_a_hint() {
    on_both(|store| {
        let url = store.server().url();
        let (_, host) = url.rsplit_once('@').or_else(|| url.split_once("//")).expect("a host");
        let wrong = Store::new().at(&format!("redis://s3cret@{host}"));
        let done = try_run(&wrong);
        done.says(77, &["'redis://:PASSWORD@HOST'"]);
        assert!(!done.stderr.contains("s3cret"), "{done:#?}");
    });
}

#[test(all(redis))]
fn a_mismatch_of_tls_and_plain_text_is_reported_in_one_line() {
    if !has("openssl") {
        return;
    }
    for program in with_tls() {
        let server = tls_server(program, None, "no");
        let plain = Store::new().at(&format!("redis://{}:{TLS_PORT}", server.host));
        try_briefly(&plain).says(69, &["redis at"]);
        let ca = server.path("ca.pem");
        let tls =
            Store::new().at(&format!("rediss://{}:{}?ca={}", server.host, crate::support::redis::PORT, ca.display()));
        try_briefly(&tls).says(69, &["redis at"]);
    }
}

/// Returns a dlock command that reads the store's URL from the file `url`.
fn from_file(store: &Store, by_flag: bool, args: &[&str]) -> Command {
    let mut dlock = store.dlock(args);
    dlock.env_remove("DLOCK_STORE");
    let file = store.path("url");
    if by_flag {
        dlock.arg("--store-file").arg(file)
    } else {
        dlock.env("DLOCK_STORE_FILE", file)
    };
    dlock
}

#[test(all(redis), calm)]
fn no_other_process_sees_a_password_from_a_file() {
    on_both(|store| {
        store.server().ask(&["ACL", "SETUSER", "bob", "on", &format!(">{SECRET}"), "~*", "+@all"]);
        fs::write(store.path("url"), store.server().url().replace("//", &format!("//bob:{SECRET}@"))).expect("a file");
        for by_flag in [true, false] {
            let script = format!("'{DLOCK}' run -n k -- true && echo ready; cat >/dev/null");
            let mut dlock = from_file(store, by_flag, &["-v"]);
            let mut running = Running::start(dlock.args(["run", "k", "--", "sh", "-c", &script]));
            running.await_line("ready");
            let dlock = running.pid().as_raw();
            let guardian = child_of(dlock);
            for pid in [dlock, guardian, child_of(guardian)] {
                for file in ["cmdline", "environ"] {
                    let shown = fs::read(format!("/proc/{pid}/{file}")).expect("it runs");
                    let shown = String::from_utf8_lossy(&shown);
                    assert!(!shown.is_empty() && !shown.contains(SECRET), "{file}: {shown}");
                }
            }
            let waiter = from_file(store, by_flag, &["-v"]).args(["run", "k", "-w", "0.1", "--", "true"]).output();
            let waiter = String::from_utf8(waiter.expect("it starts").stderr).expect("it is text");
            let done = running.finish();
            assert!(done.status.success() && waiter.contains("held by"), "{done:#?} {waiter}");
            assert!(!done.stderr.contains(SECRET) && !waiter.contains(SECRET), "{done:#?} {waiter}");
        }
    });
}

#[test(all(redis))]
fn no_message_contains_a_password_from_a_file() {
    for program in installed([REDIS, VALKEY]) {
        let server = Server::start(program, &["--rename-command", "AUTH", ""]);
        let store = Store::on(server);
        let host = format!("{}:{}", store.server().host, crate::support::redis::PORT);
        let files = [
            (77, format!("redis://:{SECRET}@{host}")),
            (77, format!("redis://bob:{SECRET}@{host}/1")),
            (69, format!("redis://:{SECRET}@127.0.0.1:1")),
            (69, format!("redis+unix:///none?password={SECRET}")),
            (78, format!("rediss://:{SECRET}@{host}?ca=none")),
            (78, format!("redis://:{SECRET}@")),
            (78, format!("redis://u:{SECRET}/x@h")),
            (78, format!("redis://u:{SECRET}#x@h")),
            (78, format!("redis://u:12?{SECRET}@h")),
            (78, format!("redis://:{SECRET}@h/x")),
            (78, format!("redis://:{SECRET}@h?wait=1")),
            (78, format!("redis://:{SECRET}@h:port")),
            (78, format!("redis:{SECRET}@h")),
            (78, format!("redis//:{SECRET}@h")),
            (78, format!("gopher://:{SECRET}@h")),
            (78, format!("bob:{SECRET}@h")),
            (78, format!("{SECRET}@h")),
            (78, SECRET.to_owned()),
            (78, format!("redis://h\n{SECRET}")),
        ];
        for (code, text) in files {
            fs::write(store.path("url"), &text).expect("a file");
            let timeout = if code == 69 { "0.3" } else { "30" };
            let mut dlock = from_file(&store, true, &["-v", "--store-timeout", timeout]);
            let done = finish(dlock.args(["run", "k", "-n", "--", "echo", "in"]));
            assert_eq!((done.status.code(), &*done.stdout), (Some(code), ""), "{text}: {done:#?}");
            assert!(done.stderr.starts_with("dlock: ") && !done.stderr.contains(SECRET), "{text}: {done:#?}");
            // Other users can see a command line, but messages may reach more people.
            let done = store.run(&["status", "--store", &text, "--store-timeout", "0.3"]);
            assert!(text == SECRET || !done.stderr.contains(SECRET), "{text}: {done:#?}");
        }
    }
}

#[test]
fn no_debug_output_contains_a_password() {
    let text = format!("redis://bob:{SECRET}@h/1?prefix=p");
    let url = StoreUrl::parse(&text, "/".as_ref()).expect("a URL");
    let address = Address::parse(&text, "/".as_ref()).expect("a URL");
    let store = RedisStore::new(&address, WITHIN);
    for shown in [format!("{url:#?}"), format!("{address:?} {address}"), format!("{store:?}")] {
        assert!(shown.contains('h') && !shown.contains(SECRET), "{shown}");
    }
    assert!(!store.info().identity.contains(SECRET) && !store.info().name.contains(SECRET));
}
