//! Output on a terminal: the progress line of waiters, tables, and `status --watch`.

use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};

use crate::support::terminal::Terminal;
use crate::support::{DLOCK, Running, Store, command, host_name};

/// Starts dlock on a terminal with this many columns.
fn on_terminal(store: &Store, columns: u16, args: &[&str]) -> Terminal {
    let mut dlock = command(DLOCK.path());
    Terminal::start_sized(store, dlock.args(args), 24, columns)
}

/// Returns the width of a terminal that has this many columns beside the name of this host.
fn beside_host(columns: u16) -> u16 {
    columns + u16::try_from(host_name().len()).expect("a host name is short")
}

/// Returns whether a progress line shows for how long dlock has waited. It does so after a second.
fn shows_waiting_time(screen: &str) -> bool {
    screen.split("; waiting ").skip(1).any(|rest| rest.starts_with(|c: char| c.is_ascii_digit()))
}

#[test(quick(file, redis))]
fn the_progress_line_names_the_holder_and_counts_the_waiters_ahead(store: &Store) {
    let holder = store.holding("deploy", &["--note", "build 41"], "echo ready; cat >/dev/null");
    let other = store.waiting("deploy", &[], "true");
    let mut terminal = on_terminal(store, beside_host(120), &["run", "deploy", "--", "echo", "got it"]);
    let line = terminal.await_screen(shows_waiting_time);
    let holder_text = format!("pid {} (", holder.child.id());
    assert!(line.starts_with("dlock: held by "), "{line}");
    for part in [&holder_text, ") sh 'build 41' for ", "s for 'deploy', 1 ahead"] {
        assert!(line.contains(part), "{part:?} is not in {line}");
    }
    other.signal(Signal::SIGTERM);
    other.finish();
    terminal.await_screen(|screen| screen.contains("'deploy', next in line"));
    holder.finish().is(0, "", "");
    assert!(terminal.ends().success());
    assert_eq!(terminal.screen(), "got it");
}

#[test(quick(file, redis), ci(file, redis))]
fn the_progress_line_fits_the_terminal_after_a_resize(store: &Store) {
    let holder = store.holding("deploy/prod", &["--note", &"long ".repeat(30)], "echo ready; cat >/dev/null");
    let mut terminal = on_terminal(store, beside_host(80), &["run", "deploy/prod", "--", "true"]);
    let one_row = |screen: &str| screen.lines().filter(|line| !line.is_empty()).count() == 1;
    // Who holds the key comes first. The note is cut.
    let is_complete =
        |screen: &str| one_row(screen) && screen.starts_with("dlock: held by ") && screen.ends_with("next in line");
    let wide = terminal.await_screen(is_complete);
    assert!(wide.contains(&format!("pid {} (", holder.child.id())) && wide.contains(" 'long"), "{wide}");
    terminal.resize(24, 40);
    let narrow =
        terminal.await_screen(|screen| screen.lines().all(|line| line.chars().count() < 40) && one_row(screen));
    assert!(narrow.starts_with("dlock: held by "), "{narrow}");
    terminal.resize(24, beside_host(80));
    terminal.await_screen(is_complete);
}

#[test(quick(file, redis), calm)]
fn the_progress_line_is_cleared_when_the_wait_ends(store: &Store) {
    let holder = store.hold("k");
    // The wait ends with a signal, with its time limit, and with the grant of the key.
    let mut terminal = on_terminal(store, beside_host(80), &["run", "k", "--", "true"]);
    terminal.await_screen(|screen| screen.contains("waiting"));
    terminal.types("\u{3}");
    terminal.ends();
    assert!(matches!(&*terminal.screen(), "" | "^C"), "{}", terminal.screen());
    let mut terminal = on_terminal(store, beside_host(160), &["run", "-w", "2s", "k", "--", "true"]);
    terminal.await_screen(|screen| screen.contains("waiting"));
    assert_rule_eq!(terminal.ends().code(), Some(75));
    let screen = terminal.screen();
    assert!(screen.starts_with("dlock: 'k' is held by ") && screen.lines().count() == 1, "{screen}");
    let mut terminal = on_terminal(store, beside_host(80), &["acquire", "--ttl=30s", "k"]);
    terminal.await_screen(|screen| screen.contains("waiting"));
    holder.finish().is(0, "", "");
    assert!(terminal.ends().success());
    let screen = terminal.screen();
    assert!(screen.len() == 32 && screen.bytes().all(|byte| byte.is_ascii_hexdigit()), "{screen:?}");
}

#[test(quick(file, redis))]
fn the_progress_line_respects_quiet_json_and_dumb_terminals(store: &Store) {
    let holder = store.hold("k");
    let mut quiet = on_terminal(store, beside_host(80), &["run", "-q", "k", "--", "true"]);
    let mut json = on_terminal(store, beside_host(80), &["run", "--log-format", "json", "k", "--", "true"]);
    let mut dumb = Terminal::start(store, command(DLOCK.path()).args(["run", "k", "--", "true"]).env("TERM", "dumb"));
    let mut plain = command(DLOCK.path());
    plain.args(["run", "k", "--", "true"]).env("NO_COLOR", "1");
    let mut plain = Terminal::start_sized(store, &mut plain, 24, beside_host(80));
    store.await_waiting("k", 4);
    plain.await_screen(shows_waiting_time);
    holder.finish().is(0, "", "");
    for terminal in [&mut quiet, &mut json, &mut dumb] {
        assert!(terminal.ends().success());
        assert_eq!(terminal.shown, "", "nothing was drawn, and nothing was cleared");
    }
    assert!(plain.ends().success());
    assert!(!plain.shown.contains("[1m"), "{:?}", plain.shown);
}

#[test(quick(file, redis))]
fn notes_cannot_control_the_terminal(store: &Store) {
    let nasty = "\u{1b}[2J\u{1b}]0;owned\u{7}\u{9b}5A\u{202e}\r\n";
    let _holder = store.holding("k", &["--note", nasty], "echo ready; cat >/dev/null");
    let tricks = |shown: &str| {
        let ours = ["\u{1b}[J", "\u{1b}[1A", "\u{1b}[2A", "\u{1b}[1m", "\u{1b}[0m"];
        let rest = ours.iter().fold(shown.to_owned(), |text, ours| text.replace(ours, ""));
        rest.chars().any(|c| c.is_control() && !matches!(c, '\r' | '\n') || c == '\u{202e}')
    };
    let mut waiter = on_terminal(store, 200, &["run", "k", "--", "true"]);
    waiter.await_screen(|screen| screen.contains("owned"));
    assert!(!tricks(&waiter.shown), "{:?}", waiter.shown);
    let mut status = on_terminal(store, 200, &["status"]);
    status.ends();
    assert!(status.shown.contains("owned") && !tricks(&status.shown), "{:?}", status.shown);
    let mut watched = on_terminal(store, 200, &["status", "--watch"]);
    watched.await_screen(|screen| screen.contains("owned"));
    assert!(!tricks(&watched.shown), "{:?}", watched.shown);
    watched.types("\u{3}");
    watched.ends();
}

#[test(quick(file, redis))]
fn verbose_reports_a_wait_without_a_terminal(store: &Store) {
    let holder = store.holding("k", &["--note", "why"], "echo ready; cat >/dev/null");
    let silent = store.waiting("k", &[], "true");
    let mut waiter = store.dlock(&["run", "-v", "k", "--", "true"]).stderr(Stdio::piped()).spawn().expect("it starts");
    let mut stderr = std::io::BufReader::new(waiter.stderr.take().expect("stderr is piped"));
    let mut line = String::new();
    std::io::BufRead::read_line(&mut stderr, &mut line).expect("it says something");
    assert!(line.contains(" sh 'why' for ") && line.ends_with("; waiting for 'k', 1 ahead\n"), "{line}");
    holder.finish().is(0, "", "");
    silent.finish().is(0, "", "");
    assert!(waiter.wait().expect("it ends").success());
}

#[test(quick(file, redis))]
fn status_tables_fit_the_terminal(store: &Store) {
    let _holder = store.holding("deploy/prod", &["--note", "build 4711 of main"], "echo ready; cat >/dev/null");
    let _waiter = store.waiting("deploy/prod", &[], "true");
    let shown = |columns: u16| {
        let mut terminal = on_terminal(store, columns, &["status"]);
        assert!(terminal.ends().success());
        let bold = terminal.emulator().cell(0, 0).is_some_and(vt100::Cell::bold);
        assert!(bold, "the header stands out");
        let screen = terminal.screen();
        assert_eq!(screen.lines().count(), 3, "{screen}");
        screen
    };
    for (columns, headers) in [
        (160, "KEY STATE FOR WHO LEFT PROGRAM NOTE LEASE FENCE"),
        (60, "KEY STATE FOR WHO NOTE"),
        (32, "KEY STATE FOR"),
    ] {
        let screen = shown(columns);
        let header: Vec<&str> = screen.lines().next().unwrap_or_default().split_whitespace().collect();
        assert_eq!(header.join(" "), headers, "{screen}");
    }
}

/// Waits until the table of `status --watch` meets a condition.
///
/// If dlock was stopped and continued, it has begun a new table below the old one. Only then the old one may remain.
#[track_caller]
fn await_table(terminal: &mut Terminal, condition: impl Fn(&str) -> bool) {
    terminal.await_screen(|screen| {
        let last = ["KEY ", "no key is held"].into_iter().filter_map(|start| screen.rfind(start)).max();
        condition(screen) || harness::has_stalled() && last.is_some_and(|last| condition(&screen[last..]))
    });
}

#[test(quick(file, redis), all(ordered_stores), calm)]
fn status_watch_updates_its_table(store: &Store) {
    let mut terminal = on_terminal(store, 160, &["status", "--watch"]);
    await_table(&mut terminal, |screen| screen == "no key is held");
    let holder = store.hold("k");
    await_table(&mut terminal, |screen| screen.lines().count() == 2 && screen.contains("exclusive"));
    let waiter = store.waiting("k", &[], "echo ready; cat >/dev/null");
    await_table(&mut terminal, |screen| screen.lines().nth(2).is_some_and(|line| line.contains("waiting")));
    // The durations advance although nothing changes.
    let held_for = |screen: &str| screen.lines().nth(1)?.split_whitespace().nth(2)?.strip_suffix('s')?.parse().ok();
    await_table(&mut terminal, |screen| held_for(screen) >= Some(2_u32));
    holder.finish().is(0, "", "");
    await_table(&mut terminal, |screen| screen.lines().count() == 2 && !screen.contains("waiting"));
    // The table must also change when a holder is killed or a lease expires, although no client writes to the store.
    kill(waiter.pid(), Signal::SIGKILL).expect("it runs");
    if !store.beats() {
        await_table(&mut terminal, |screen| screen == "no key is held");
    }
    store.run(&["acquire", "short", "--ttl", "3s"]);
    await_table(&mut terminal, |screen| screen.contains("short"));
    await_table(&mut terminal, |screen| !screen.contains("short"));
    terminal.types("\u{3}");
    assert_eq!(std::os::unix::process::ExitStatusExt::signal(&terminal.ends()), Some(Signal::SIGINT as i32));
}

#[test(quick(file, redis))]
fn unlock_shows_that_it_waits_for_a_holder(store: &Store) {
    let stubborn = "trap '' TERM; echo ready; cat >/dev/null";
    let mut holder = store.holding("k", &["--ttl", "2m", "--kill-after", "30s"], stubborn);
    let mut terminal = on_terminal(store, 100, &["unlock", "--yes", "k"]);
    let line = terminal.await_screen(|screen| screen.contains("waiting"));
    assert!(line.starts_with("dlock: waiting for the holder of 'k' to stop, "), "{line}");
    holder.close_stdin();
    assert!(terminal.ends().success());
    assert_eq!(terminal.screen(), "");
    holder.finish();
}

#[test(quick(file, redis))]
fn unlock_shows_the_holder_and_asks_for_confirmation(store: &Store) {
    let holder = store.holding("k", &["--note", "why"], "echo ready; cat >/dev/null");
    let mut asked = on_terminal(store, 120, &["unlock", "k"]);
    let screen = asked.await_screen(|screen| screen.contains("stop the holder and unlock the key? [y/N]"));
    let holder_text = format!("pid {} (", holder.child.id());
    assert!(
        screen.starts_with("dlock: 'k' is held by ") && screen.contains(&holder_text) && screen.contains("'why'"),
        "{screen}"
    );
    asked.types("\n");
    assert_eq!(asked.ends().code(), Some(75), "Enter alone is no confirmation");
    assert_eq!(store.status("k")["holders"][0]["revoked"], false);
    let mut asked = on_terminal(store, 120, &["unlock", "k"]);
    asked.await_screen(|screen| screen.contains("[y/N]"));
    asked.types("y\n");
    assert!(asked.ends().success());
    holder.finish().says(76, &["'k' was unlocked by"]);
    let mut free = on_terminal(store, 120, &["unlock", "k"]);
    assert_eq!(free.ends().code(), Some(1));
    assert_eq!(free.screen(), "dlock: 'k' is free");
}

mod watched_by_programs {
    use nix::fcntl::{FcntlArg, OFlag, fcntl};
    use serde_json::Value;

    use super::{Duration, Running, Signal, Stdio, Store, kill};

    fn next(watcher: &mut Running) -> Value {
        let line = watcher.read_line().expect("it goes on");
        serde_json::from_str(&line).expect("a line is an object")
    }

    /// Reads changes until `matches` accepts the state of `key`, and returns that state.
    fn await_key(watcher: &mut Running, key: &str, matches: impl Fn(&Value) -> bool) -> Value {
        loop {
            let object = next(watcher);
            assert_eq!(object["schema"], 1);
            let keys = object["keys"].as_array().expect("a list");
            assert!(!keys.is_empty(), "a change concerns at least one key");
            if let Some(key) = keys.iter().find(|seen| seen["key"] == key && matches(seen)) {
                return key.clone();
            }
        }
    }

    #[test(quick(file, redis), all(every_store, pooler), calm)]
    fn status_watch_json_prints_one_object_per_change(store: &Store) {
        let mut watcher = Running::start(&mut store.dlock(&["status", "--watch", "--json"]));
        assert_eq!(next(&mut watcher)["keys"], serde_json::json!([]), "it begins with how it is");
        let holder = store.hold("k");
        let held = await_key(&mut watcher, "k", |key| key["held"] == true);
        assert_eq!(held["holders"][0]["pid"], holder.child.id());
        let waiter = store.waiting("k", &[], "true");
        await_key(&mut watcher, "k", |key| key["queue"].as_array().is_some_and(|queue| queue.len() == 1));
        holder.finish().is(0, "", "");
        waiter.finish().is(0, "", "");
        let free = await_key(&mut watcher, "k", |key| key["held"] == false && key["queue"] == serde_json::json!([]));
        assert_eq!(free["fence"].to_string(), store.run(&["fence", "k"]).stdout.trim());
        assert!(store.run(&["acquire", "k", "--ttl", "600ms"]).status.success());
        // On a busy machine, this lease may end before the watcher has seen it.
        await_key(&mut watcher, "k", |key| key["held"] == false && key["fence"] != free["fence"]);
        kill(watcher.pid(), Signal::SIGTERM).expect("it runs");
        let done = watcher.finish();
        assert_eq!(std::os::unix::process::ExitStatusExt::signal(&done.status), Some(Signal::SIGTERM as i32));
        assert_eq!((&*done.stdout, &*done.stderr), ("", ""));
    }

    #[test(quick(file, redis), all(every_store, pooler))]
    fn status_watch_json_reports_short_holds_as_events(store: &Store) {
        store.run(&["run", "old", "--", "true"]).is(0, "", "");
        let mut watcher = Running::start(&mut store.dlock(&["status", "--watch", "--json"]));
        next(&mut watcher);
        let mut expected = Vec::new();
        for number in 0..10 {
            store.run(&["run", "k", "--", "sh", "-c", &format!("exit {number}")]);
            expected.extend([("granted".to_owned(), None), ("released".to_owned(), Some(number))]);
        }
        let mut events = Vec::new();
        while events.len() < expected.len() {
            for key in next(&mut watcher)["keys"].as_array().expect("a list") {
                assert_eq!(key["key"], "k", "the other key has not changed");
                for event in key["events"].as_array().expect("a list") {
                    events.push((event["event"].as_str().expect("a name").to_owned(), event["exit"].as_u64()));
                }
            }
        }
        assert_eq!(events, expected, "each once and in order");
    }

    #[test(quick(file, redis), all(every_store, pooler))]
    fn status_watch_json_filters_by_key_and_prefix(store: &Store) {
        let mut by_key = Running::start(&mut store.dlock(&["status", "--watch", "--json", "app/a"]));
        let mut by_prefix = Running::start(&mut store.dlock(&["status", "--watch", "--json", "--prefix", "app/"]));
        assert_eq!(next(&mut by_key)["keys"][0]["held"], false);
        assert_eq!(next(&mut by_prefix)["keys"], serde_json::json!([]));
        store.run(&["run", "web/c", "--", "true"]).is(0, "", "");
        let _b = store.hold("app/b");
        assert_eq!(next(&mut by_prefix)["keys"][0]["key"], "app/b");
        let _a = store.hold("app/a");
        assert_eq!(next(&mut by_key)["keys"][0]["key"], "app/a");
        // More changes of `app/b` may come first.
        loop {
            let key = next(&mut by_prefix)["keys"][0]["key"].clone();
            if key == "app/a" {
                break;
            }
            assert_eq!(key, "app/b");
        }
    }

    #[test(quick(file, redis), all(every_store))]
    fn status_watch_json_ends_on_a_signal_if_its_reader_is_blocked(store: &Store) {
        let (reader, writer) = std::io::pipe().expect("a pipe");
        fcntl(&writer, FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).expect("it is ours");
        while nix::unistd::write(&writer, &[b' '; 4096]).is_ok() {}
        fcntl(&writer, FcntlArg::F_SETFL(OFlag::empty())).expect("it is ours");
        let mut watcher = store.dlock(&["status", "--watch", "--json"]);
        let mut watcher = watcher.stdin(Stdio::null()).stdout(writer).spawn().expect("it starts");
        let pid = nix::unistd::Pid::from_raw(watcher.id().cast_signed());
        let wchan = || std::fs::read_to_string(format!("/proc/{pid}/wchan")).unwrap_or_default();
        crate::support::wait_for("it writes", || wchan().contains("pipe_write"));
        kill(pid, Signal::SIGTERM).expect("it runs");
        let status = watcher.wait().expect("it ends");
        assert_eq!(std::os::unix::process::ExitStatusExt::signal(&status), Some(Signal::SIGTERM as i32));
        drop(reader);
    }

    #[test(quick(file, redis), all(every_store))]
    fn status_watch_json_leaks_no_file_or_thread_per_key(store: &Store) {
        let _held = store.hold("held");
        let mut watcher = Running::start(&mut store.dlock(&["status", "--watch", "--json"]));
        next(&mut watcher);
        let count =
            |folder: &str| std::fs::read_dir(format!("/proc/{}/{folder}", watcher.pid())).expect("it runs").count();
        let (files, threads) = (count("fd"), count("task"));
        for number in 0..20 {
            // The first key is also the name of its file. The second one is too long for a file name.
            for key in [format!("k{number}"), "é".repeat(60) + &number.to_string()] {
                store.hold(&key).finish().is(0, "", "");
            }
        }
        crate::support::wait_for("files and threads to be closed", || {
            count("fd") < files + 6 && count("task") < threads + 6
        });
    }

    #[test(quick(file, redis), all(every_store))]
    fn status_watch_json_ends_when_its_reader_closes_the_pipe(store: &Store) {
        if !crate::support::has("bash") {
            return;
        }
        let _holder = store.hold("k");
        let mut command = crate::support::command("bash");
        let script = format!(
            "'{}' status --watch --json | head -n 1 >/dev/null; exit ${{PIPESTATUS[0]}}",
            crate::support::DLOCK.path()
        );
        command.args(["-c", &script]).env("DLOCK_STORE", store.url());
        let start = std::time::Instant::now();
        crate::support::finish(&mut command).is(0, "", "");
        assert_within!(start, Duration::from_secs(10), "it must end although nothing changes");
    }
}

#[cfg(feature = "redis")]
mod without_a_server {
    use super::{Running, Store, on_terminal};
    use crate::support::redis::{REDIS, Server};

    #[test(quick(redis))]
    fn status_watch_reports_an_outage_and_recovers() {
        if !crate::support::has(REDIS) {
            return;
        }
        let mut store = Store::on(Server::start(REDIS, &[]));
        let _holder = store.holding("k", &["--ttl", "1h"], "echo ready; cat >/dev/null");
        let mut terminal = on_terminal(&store, 120, &["status", "--watch", "--store-timeout", "30s"]);
        terminal.await_screen(|screen| screen.contains("exclusive"));
        store.server_mut().kill();
        let screen = terminal.await_screen(|screen| screen.contains("connection refused; trying for "));
        assert!(screen.contains("exclusive"), "what was seen stays:\n{screen}");
        store.server_mut().start_again();
        terminal.await_screen(|screen| screen == "no key is held");
        let _other = store.hold("other");
        terminal.await_screen(|screen| screen.contains("other"));
    }

    #[test(quick(redis), calm)]
    fn status_watch_reports_a_silent_store() {
        if !crate::support::has(REDIS) {
            return;
        }
        let store = Store::on(Server::start(REDIS, &[]));
        let _holder = store.holding("k", &["--ttl", "1h"], "echo ready; cat >/dev/null");
        let mut terminal = on_terminal(&store, 120, &["status", "--watch"]);
        terminal.await_screen(|screen| screen.contains("exclusive"));
        store.server().freeze();
        terminal.await_screen(|screen| screen.contains("did not answer in time; trying for "));
        store.server().thaw();
        terminal.await_screen(|screen| screen.starts_with("KEY") && screen.contains("exclusive"));
    }

    #[test(quick(redis), calm)]
    fn status_watch_exits_with_69_if_the_store_stays_unreachable() {
        if !crate::support::has(REDIS) {
            return;
        }
        let mut store = Store::on(Server::start(REDIS, &[]));
        let mut watcher = Running::start(&mut store.dlock(&["status", "--watch", "--json", "--store-timeout", "2s"]));
        watcher.read_line().expect("it begins with how it is");
        store.server_mut().kill();
        let done = watcher.finish();
        assert_eq!((done.status.code(), &*done.stdout), (Some(69), ""));
        let words: Vec<&str> = done.stderr.lines().collect();
        assert!(words[0].ends_with("; trying again") && words[1].ends_with("; gave up after 2s"), "{words:?}");
        assert_eq!(words.len(), 2, "{words:?}");
    }
}
