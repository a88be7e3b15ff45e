//! The cost of locks in Redis: commands, connections and keys. Unusual key names cost no more.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::process::{Child, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use redis::{Commands as _, Connection, Value};

use crate::support::journal::Journal;
use crate::support::programs::installed;
use crate::support::redis::{REDIS, Server, VALKEY, on_both};
use crate::support::{Running, Store, has, wait_for};

/// Records the commands that clients send to a server.
struct Monitor {
    stream: TcpStream,
    lines: Arc<Mutex<Vec<String>>>,
}

impl Monitor {
    fn on(server: &Server) -> Self {
        let mut stream =
            TcpStream::connect((&*server.host, crate::support::redis::PORT)).expect("the server accepts data");
        stream.write_all(b"MONITOR\r\n").expect("the server accepts data");
        let mut reader = BufReader::new(stream.try_clone().expect("a descriptor"));
        let mut ok = String::new();
        reader.read_line(&mut ok).expect("the server answers");
        assert_eq!(ok, "+OK\r\n");
        let lines = Arc::<Mutex<Vec<String>>>::default();
        let received = Arc::clone(&lines);
        thread::spawn(move || {
            for line in reader.lines().map_while(Result::ok) {
                received.lock().unwrap_or_else(PoisonError::into_inner).push(line);
            }
        });
        Self { stream, lines }
    }

    /// Returns the words of each command that other clients have sent so far, the command's name in lower case.
    ///
    /// Commands in scripts are left out.
    fn received(&self, server: &Server) -> Vec<Vec<String>> {
        static MARKS: std::sync::atomic::AtomicUsize = std::sync::atomic::AtomicUsize::new(0);
        let mark = format!("mark{}", MARKS.fetch_add(1, std::sync::atomic::Ordering::Relaxed));
        server.ask(&["ECHO", &mark]);
        let mut lines = Vec::new();
        wait_for("the rest of the output", || {
            lines.clone_from(&self.lines.lock().unwrap_or_else(PoisonError::into_inner));
            lines.iter().any(|line| line.contains(&mark))
        });
        // A line has the format `+TIME [DB CLIENT] "COMMAND" "WORD" …`.
        let client =
            |line: &str| line.split(['[', ']']).nth(1).and_then(|from| from.split(' ').nth(1)).map(str::to_owned);
        let ours: BTreeSet<_> =
            lines.iter().filter(|line| line.contains("\"mark")).filter_map(|line| client(line)).collect();
        let others =
            lines.iter().filter(|line| client(line).is_some_and(|from| from != "lua" && !ours.contains(&from)));
        let words = |line: &String| {
            let (_, command) = line.split_once("] ").expect("a command");
            let mut words: Vec<String> = command.split(' ').map(|word| word.trim_matches('"').to_owned()).collect();
            words[0].make_ascii_lowercase();
            words
        };
        others.map(words).collect()
    }

    fn names(&self, server: &Server) -> Vec<String> {
        self.received(server).into_iter().map(|mut words| words.swap_remove(0)).collect()
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        let _ = self.stream.shutdown(std::net::Shutdown::Both);
    }
}

fn info(connection: &mut Connection, section: &str) -> String {
    redis::cmd("INFO").arg(section).query(connection).expect("the server answers")
}

#[test(all(redis), calm)]
fn an_uncontended_run_takes_two_scripts_on_one_connection() {
    on_both(|store| {
        let server = store.server();
        store.run(&["run", "k", "--", "true"]).is(0, "", "");
        let monitor = Monitor::on(server);
        store.run(&["run", "k", "--", "true"]).is(0, "", "");
        assert_eq!(monitor.names(server), ["evalsha", "evalsha"]);
        drop(monitor);
        server.ask(&["ACL", "SETUSER", "bob", "on", ">pw", "~*", "+@all"]);
        let monitor = Monitor::on(server);
        let bob = Store::new().at(&format!("{}/2", server.url().replace("//", "//bob:pw@")));
        bob.run(&["run", "k", "--", "true"]).is(0, "", "");
        let received = monitor.names(server);
        let received: Vec<&str> = received.iter().map(|name| &**name).filter(|name| *name != "auth").collect();
        assert_eq!(received, ["select", "evalsha", "evalsha"]);
        let connections = |connection: &mut Connection| {
            let stats = info(connection, "stats");
            let count = stats.lines().find_map(|line| line.strip_prefix("total_connections_received:"));
            count.and_then(|count| count.trim().parse::<u64>().ok()).expect("a number")
        };
        let mut own = server.connection();
        let before = connections(&mut own);
        store.run(&["run", "k", "--", "sleep", "0.2"]).is(0, "", "");
        assert_eq!(connections(&mut own) - before, 1);
    });
}

#[test(all(redis), calm)]
fn a_holder_renews_and_listens_once_per_heartbeat() {
    on_both(|store| {
        let server = store.server();
        let monitor = Monitor::on(server);
        // The interval between renewals is 1.2 s.
        let mut holder = store.holding("k", &["--ttl", "6s", "-k", "2.4s"], "echo ready; cat >/dev/null");
        let started = Instant::now();
        let mut received = Vec::new();
        wait_for("some renewals", || {
            thread::sleep(Duration::from_millis(200));
            received = monitor.received(server);
            received.iter().filter(|words| words[0] == "blpop").count() >= 4
        });
        let beats = started.elapsed().as_secs_f64() / 1.2;
        let names: Vec<&str> = received.iter().map(|words| &*words[0]).skip_while(|name| *name != "blpop").collect();
        for pair in names.windows(2) {
            assert_ne!(pair[0], pair[1], "{names:?}");
        }
        assert!(names.iter().all(|name| ["blpop", "evalsha"].contains(name)), "{names:?}");
        assert!(f64::from(u32::try_from(names.len()).expect("a few")) <= 2.0 * beats + 2.0, "{beats}: {names:?}");
        for listen in received.iter().filter(|words| words[0] == "blpop") {
            let span: f64 = listen.last().and_then(|span| span.parse().ok()).expect("a span");
            assert!(span > 0.0 && span < 1.2, "{listen:?}");
        }
        holder.close_stdin();
        holder.finish().is(0, "", "");
    });
}

/// A process without pipes. It is killed when the test ends.
struct QuietProcess(Child);

impl QuietProcess {
    fn start(store: &Store, args: &[&str]) -> Self {
        let mut dlock = store.dlock(args);
        Self(dlock.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it starts"))
    }

    fn kill(mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Drop for QuietProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts a command that waits for `k`, and returns when it is in the queue. This causes no scripts besides those of
/// the waiter.
fn enqueue(store: &Store, own: &mut Connection, script: &str) -> QuietProcess {
    let waiting = |own: &mut Connection| own.zcard::<_, usize>("dlock:{k}:queue").expect("a number");
    let before = waiting(own);
    // After a long wait, a waiter with a short TTL would renew its lease first, which takes another script.
    let waiter = QuietProcess::start(store, &["run", "--ttl", "10m", "k", "--", "sh", "-c", script]);
    wait_for("one more in the queue", || waiting(own) > before);
    waiter
}

/// Checks that `many` waiters get the key once each and in order. Each may cost two scripts and a release.
fn wait_in_order(store: &Store, many: u32) {
    let server = store.server();
    let journal = Journal::new(store);
    let mut own = server.connection();
    let mut holder = store.holding("k", &["--ttl", "10m"], "echo ready; cat >/dev/null");
    let before = server.calls("evalsha");
    let names: Vec<String> = (0..many).map(|number| number.to_string()).collect();
    let waiters: Vec<QuietProcess> =
        names.iter().map(|name| enqueue(store, &mut own, &journal.visit(name, ":"))).collect();
    let started = Instant::now();
    holder.close_stdin();
    for mut waiter in waiters {
        assert!(waiter.0.wait().expect("it ends").success());
    }
    let took = started.elapsed();
    holder.finish().is(0, "", "");
    journal.assert_order(&names);
    assert_eq!(journal.most_at_once(), 1);
    // The release by the first holder is not counted.
    let scripts =
        f64::from(u32::try_from(server.calls("evalsha") - before - 1).expect("not so many")) / f64::from(many);
    assert!(scripts - 1.0 <= 2.1, "{many} waiters: {scripts} scripts each, in {took:?}");
}

#[test(all(redis), calm)]
fn fifty_waiters_take_two_scripts_each_and_get_the_key_in_order() {
    on_both(|store| wait_in_order(store, 50));
}

#[test(all(redis), alone)]
fn five_hundred_waiters_take_two_scripts_each_as_well() {
    if has(REDIS) {
        wait_in_order(&Store::on(Server::start(REDIS, &[])), 500);
    }
}

/// Returns how many commands the server has executed, without those of the test.
fn commands(own: &mut Connection) -> u64 {
    let stats = info(own, "commandstats");
    let others = stats.lines().filter(|line| line.starts_with("cmdstat_") && !line.contains("_info:"));
    let calls = |line: &str| line.split("calls=").nth(1)?.split(',').next()?.parse::<u64>().ok();
    others.filter_map(calls).sum()
}

#[test(all(redis), calm)]
fn a_waiter_sends_almost_no_requests() {
    const WAITERS: u32 = 20;
    // Waiters give two signs of life in this time.
    const SPAN: Duration = Duration::from_secs(33);
    if !has(REDIS) {
        return;
    }
    let store = Store::on(Server::start(REDIS, &[]));
    let mut own = store.server().connection();
    // This lease has no heartbeat.
    assert!(store.run(&["acquire", "k", "--ttl", "10m"]).status.success());
    let waiters: Vec<_> = (0..WAITERS).map(|_| enqueue(&store, &mut own, "true")).collect();
    wait_for("all waiters to listen", || info(&mut own, "clients").contains(&format!("blocked_clients:{WAITERS}")));
    let (before, started) = (commands(&mut own), Instant::now());
    thread::sleep(SPAN);
    let each = f64::from(u32::try_from(commands(&mut own) - before).expect("not so many")) / f64::from(WAITERS);
    let rate = each / started.elapsed().as_secs_f64();
    assert!(rate <= 0.2, "{rate} commands per second and waiter");
    assert!(rate > 0.05, "{rate}: the waiters sent no signs of life");
    assert_eq!(own.zcard::<_, u32>("dlock:{k}:queue").expect("a number"), WAITERS);
    drop(waiters);
}

#[test(all(redis), crowd)]
fn status_shows_unusual_keys_and_notes_unchanged() {
    let long = "é{%}".repeat(40);
    let keys = [
        "a",
        "{a}",
        "a}",
        "{a",
        "}{",
        "{}",
        "%7B%7D",
        "%7Ba%7D",
        "%257B",
        "a b",
        "a  b",
        "a\u{a0}b",
        "a:record",
        "a\"b",
        "a'b",
        "a\\b",
        "a%b",
        "a%25b",
        "*",
        "[a]",
        "a?b",
        "\u{e9}",
        "e\u{301}",
        "𝕜 ключ 鍵",
        "$(x)",
        &long,
    ];
    on_both(|store| {
        let note = |key: &str| format!("{key}\r\n\t\"quoted\" 'too' {{%s}} \\ 100% \u{1b}[31m \u{202e}é𝕜");
        let script = "echo ready; cat >/dev/null";
        // All keys are held at once: two names that the server could not tell apart would conflict.
        let holders: Vec<Running> =
            keys.iter().map(|key| store.holding(key, &["-qn", "--note", &note(key)], script)).collect();
        // A name with a star is a pattern.
        for key in keys.into_iter().filter(|key| !key.contains('*')) {
            let status = store.status(key);
            assert_eq!(status["key"], key);
            assert_eq!(status["holders"][0]["note"], note(key), "{key}");
        }
        let done = store.run(&["status", "--json"]);
        let all: serde_json::Value = serde_json::from_str(&done.stdout).expect("status prints JSON");
        let listed = all["keys"].as_array().expect("a list").iter().filter_map(|key| key["key"].as_str());
        assert_eq!(listed.collect::<BTreeSet<_>>(), BTreeSet::from(keys));
        let mut tags = BTreeSet::new();
        for name in store.server().keys().iter().filter(|name| !["dlock:index", "dlock:in_use"].contains(&&***name)) {
            let tag = name.strip_prefix("dlock:{").and_then(|rest| rest.split_once("}:"));
            let (tag, part) = tag.unwrap_or_else(|| panic!("{name} has no tag"));
            assert!(!tag.contains(['{', '}']) && !part.contains(['{', '}', ':']), "{name} has one tag");
            tags.insert(tag.to_owned());
        }
        assert_eq!(tags.len(), keys.len());
        for mut holder in holders {
            holder.close_stdin();
            holder.finish().is(0, "", "");
        }
    });
}

#[test(all(redis), calm)]
fn a_million_other_keys_on_the_server_cause_no_extra_commands() {
    for program in installed([REDIS, VALKEY]) {
        let start = || Store::on(Server::start(program, &["--enable-debug-command", "yes"]));
        let (empty, full) = (start(), start());
        full.server().ask(&["DEBUG", "POPULATE", "1000000", "dlock-of-others", "8"]);
        assert!(matches!(full.server().ask(&["DBSIZE"]), Value::Int(1_000_000)));
        let [of_empty, of_full] = [&empty, &full].map(|store| {
            store.server().ask(&["CONFIG", "RESETSTAT"]);
            store.run(&["run", "k", "--", "true"]).is(0, "", "");
            assert_eq!(store.run(&["status", "--all"]).status.code(), Some(1));
            store.server().all_calls()
        });
        // Each of these commands would look at all keys of the server.
        let looks_at_all = ["keys", "scan", "randomkey", "dbsize"].iter().any(|command| of_full.contains_key(*command));
        assert!(of_empty == of_full && !looks_at_all, "{of_empty:?} {of_full:?}");
    }
}

#[test(all(redis), crowd)]
fn status_shows_all_held_keys_and_reads_no_others() {
    on_both(|store| {
        let server = store.server();
        thread::scope(|scope| {
            for tens in 0..30 {
                scope.spawn(move || {
                    for number in 0..10 {
                        let key = format!("held/{tens}{number}");
                        assert!(store.run(&["acquire", "--ttl", "1h", &key]).status.success());
                    }
                });
            }
        });
        // These keys were released long ago, and are not listed.
        for number in 0..50 {
            server.ask(&["ZADD", "dlock:index", "1700000000000000", &format!("free/{number}")]);
        }
        server.ask(&["CONFIG", "RESETSTAT"]);
        let done = store.run(&["status"]);
        assert_eq!(done.stdout.lines().count(), 301);
        assert_eq!(["evalsha", "zrangebyscore", "time"].map(|command| server.calls(command)), [300, 2, 301]);
    });
}

#[test(all(redis))]
fn checking_a_lease_takes_one_request() {
    on_both(|store| {
        let server = store.server();
        let id = store.run(&["acquire", "--ttl=30s", "k"]).stdout;
        server.ask(&["CONFIG", "RESETSTAT"]);
        assert!(store.run(&["check", "k", id.trim()]).status.success());
        assert_eq!(["evalsha", "eval"].map(|command| server.calls(command)), [1, 0]);
    });
}

/// Checks that a server has only the data that is kept for free keys, and that all of it expires.
#[track_caller]
fn check_leftovers(server: &Server) {
    let mut own = server.connection();
    for name in server.keys() {
        let is_known = name == "dlock:index" || name.ends_with("}:record") || name.ends_with("}:events");
        assert!(is_known, "{name} remains: {:?}", server.keys());
        assert!(own.ttl::<_, i64>(&name).expect("a number") > 0, "{name} never expires");
        if name.ends_with("}:record") {
            let fields: Vec<String> = own.hkeys(&name).expect("a hash");
            assert!(!fields.iter().any(|field| field.starts_with("h:") || field.starts_with("o:")), "{fields:?}");
        }
    }
}

#[test(all(redis), calm)]
fn killed_waiters_leave_no_data_after_the_next_grant() {
    on_both(|store| {
        let mut own = store.server().connection();
        let mut holder = store.hold("k");
        let waiters = [(); 4].map(|()| enqueue(store, &mut own, "true"));
        let [first, mut second, third, mut last] = waiters;
        first.kill();
        third.kill();
        holder.close_stdin();
        holder.finish().is(0, "", "");
        assert!(second.0.wait().expect("it ends").success() && last.0.wait().expect("it ends").success());
        store.run(&["run", "k", "--", "true"]).is(0, "", "");
        check_leftovers(store.server());
    });
}

/// Runs dlock once. `number` selects the key and one of many kinds of runs.
fn run_once(store: &Store, number: usize) {
    let key = ["a", "b", "c", "d"][number % 4];
    let run = |options: &[&str]| {
        let code = store.run(&[&["run", key], options, &["--", "true"]].concat()).status.code();
        assert!(matches!(code, Some(0 | 75)), "{options:?}: {code:?}");
    };
    match number % 25 {
        0 => {
            // The killed process may be a holder or a waiter.
            let victim = QuietProcess::start(store, &["run", key, "--ttl", "500ms", "--", "sleep", "60"]);
            thread::sleep(Duration::from_millis(number as u64 % 80));
            victim.kill();
        }
        1 => run(&["--min-hold", "0.1"]),
        2..=7 => run(&["-n"]),
        8..=10 => run(&["-w", "0.02"]),
        11..=13 => run(&["-s"]),
        14..=16 => run(&["--slots", "2"]),
        17 => run(&["-n", "--if-fence", "1"]),
        _ => run(&[]),
    }
}

#[test(all(redis), alone)]
fn hundreds_of_runs_leave_only_the_data_of_free_keys() {
    on_both(|store| {
        thread::scope(|scope| {
            for thread in 0..8 {
                scope.spawn(move || (0..64).for_each(|number| run_once(store, thread * 64 + number)));
            }
        });
        for key in ["a", "b", "c", "d"] {
            store.run(&["run", key, "--", "true"]).is(0, "", "");
        }
        check_leftovers(store.server());
    });
}
