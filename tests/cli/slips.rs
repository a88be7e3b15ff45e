//! A line that is valid, but probably not meant, gets a warning that does not come each minute.

use std::process::Command;

use crate::jobs::schedule::yearly;
use crate::support::night::Night;
use crate::support::terminal::Terminal;
use crate::support::{Store, finish};

/// Returns what a command prints at a terminal, without the line breaks.
fn at_terminal(store: &Store, command: &mut Command) -> String {
    let mut terminal = Terminal::start_sized(store, command, 30, 500);
    terminal.ends();
    terminal.screen()
}

#[test(quick(file, redis), ci(each_kind), all(every_store))]
fn a_slip_is_reported_once_for_a_key_and_always_at_a_terminal_and_in_a_dry_run(store: &Store) {
    let line = |key: &str, options: &[&str]| {
        let mut run = store.dlock(&["run", "--cron", key, "--max-run", "50"]);
        run.args(options).args(["--", "false"]);
        run
    };
    let warning = "--max-run '50' is in seconds; add a unit, such as '50h', '50m' or '50s'";
    assert!(finish(&mut line("k", &["--dry-run"])).stderr.contains(warning));
    assert!(at_terminal(store, &mut line("k", &[])).contains(warning));
    // Neither has used up the mail.
    finish(&mut line("k", &[])).says(1, &[warning]);
    finish(&mut line("k", &[])).is(1, "", "");
    assert!(finish(&mut line("k", &["--dry-run"])).stderr.contains(warning));
    assert!(at_terminal(store, &mut line("k", &[])).contains(warning));
    finish(&mut line("never-held", &[])).says(1, &[warning]);
    finish(&mut line("never-held", &[])).is(1, "", "");
}

#[test]
fn only_a_short_limit_without_a_unit_is_a_slip() {
    let store = Store::new();
    let run = |option: &str, value: &str| store.run(&["run", "--cron", value, &yearly(), option, value, "--", "true"]);
    run("--start-within", "3").says(0, &["--start-within '3' is in seconds"]);
    let limited = |seconds: &str| store.run(&["run", "k", "--max-run", seconds, "--", "true"]).stderr.is_empty();
    assert_eq!(["59", "58"].map(limited), [false, true]);
    for value in ["3s", "60", "3h"] {
        run("--start-within", value).is(0, "", "");
    }
}

#[test]
fn a_redirection_that_only_bash_knows_is_a_slip() {
    let store = Store::new();
    store.run(&["run", "--cron", "a", "-c", "true &>/dev/null"]).says(0, &["the command has '&>'", "'>FILE 2>&1'"]);
    store
        .run(&["run", "--cron", "b", "--", "nice", "sh", "-e", "-uc", "true &>>/dev/null"])
        .says(0, &["the command has '&>'"]);
    store.run(&["run", "c", "-c", "echo '&>' >/dev/null 2>&1"]).is(0, "", "");
    store.run(&["run", "c", "--", "bash", "-c", "true &>/dev/null"]).is(0, "", "");
}

#[test]
fn a_variable_that_is_named_after_an_option_is_a_slip_unless_the_line_has_that_option() {
    let store = Store::new();
    let with = |variables: &[&str], line: &str| {
        let mut dlock = store.dlock(&line.split(' ').collect::<Vec<_>>());
        dlock.envs(variables.iter().map(|name| (name, "1m")));
        dlock
    };
    let run = |variables: &[&str], line: &str| finish(&mut with(variables, line));
    run(&["DLOCK_TIME_ZONE"], "run a -- true")
        .says(0, &["the variable DLOCK_TIME_ZONE is not read; dlock takes that only from '--time-zone'"]);
    run(&["DLOCK_TTL", "DLOCK_STORE_TIMEOUT", "DLOCK_TIMEOUT", "DLOCK_MAXRUN"], "run -q b -- true")
        .says(0, &["DLOCK_MAXRUN, DLOCK_STORE_TIMEOUT, DLOCK_TIMEOUT, DLOCK_TTL are not read"]);
    run(&["DLOCK_TTL", "DLOCK_STORE_TIMEOUT", "DLOCK_TIMEOUT"], "--store-timeout 1m run c --ttl=1m -w 1m -- true")
        .is(0, "", "");
    run(&["DLOCK_VERSION", "DLOCK_COMMAND", "DLOCK_GRACE", "DLOCK_SLOT"], "run d -- true").is(0, "", "");
    run(&["DLOCK_QUIET"], "run --cron d -- true").is(0, "", "");
    let warns = || run(&["DLOCK_TTL"], "acquire e --shared --min-hold 1s").stderr.contains("DLOCK_TTL is not read");
    assert_eq!([warns(), warns()], [true, false]);
    // The alarm has no key that could remember the warning.
    run(&["DLOCK_GRACE"], "overdue").is(0, "", "");
    assert!(at_terminal(&store, &mut with(&["DLOCK_GRACE"], "overdue")).contains("DLOCK_GRACE is not read"));
}

#[test(quick(redis))]
#[cfg(feature = "redis")]
fn a_placeholder_or_a_stray_character_in_the_part_of_a_url_that_selects_the_locks_is_a_slip(store: &Store) {
    let (server, _) = store.url().split_once('?').unwrap_or((store.url(), ""));
    let run = |prefix: &str| {
        let url = format!("{server}?prefix={prefix}");
        finish(
            store
                .dlock_of(&crate::support::DLOCK.to_string(), &["run", "--cron", "k", "--", "true"])
                .env("DLOCK_STORE", url),
        )
    };
    for (prefix, mistake) in [
        ("app-$STAGE", "'$'"),
        ("app;", "';'"),
        ("a\u{200b}pp", "U+200B"),
        ("%3Cstage%3E", "placeholder"),
        ("app%20", "blank"),
    ] {
        run(prefix).says(0, &["DLOCK_STORE: '", "in the store's URL", mistake]);
        run(prefix).is(0, "", "");
    }
    run("app:prod-1").is(0, "", "");
}

#[test]
fn an_invisible_character_in_a_directory_is_a_slip_and_a_password_is_none() {
    let store = Store::new();
    let dry_run = |url: &str| {
        finish(store.dlock(&["run", "--dry-run", "--store-timeout", "1ms", "k", "--", "true"]).env("DLOCK_STORE", url))
            .stderr
    };
    assert!(dry_run(&format!("{}\u{2060}x", store.url())).contains("U+2060"));
    for url in ["redis://:$ecret;@127.0.0.1:1", "mysql://u@127.0.0.1:1/d&password=$ecret"] {
        assert!(!dry_run(url).contains("ecret"), "{url}");
    }
    assert!(dry_run("redis://127.0.0.1:1?prefix=a;password=x").contains("a part in the store's URL has a ';'"));
}

#[test(quick(file, redis), all(each_kind, quorum))]
fn a_catch_up_says_before_its_command_that_the_store_does_not_know_the_job(store: &Store) {
    let mut run = store.holding("k", &["-q", "--catch-up", &yearly()], "echo ready; cat; exit 3");
    run.await_message(&format!("{} does not know the job 'k'", store.identity()));
    assert_eq!(run.finish().status.code(), Some(3));
    let catch_up = || store.run(&["run", "k", "--catch-up", &yearly(), "--", "false"]);
    catch_up().says(1, &["does not know the job 'k'"]);
    store.run(&["run", "k", "--cron", &yearly(), "--", "false"]).is(1, "", "");
    catch_up().is(1, "", "");
}

#[test]
fn a_line_that_is_first_pasted_without_catch_up_does_not_make_the_job_known() {
    let store = Store::new();
    let line = |more: &[&str]| {
        store.dlock(&[&["run", "--cron", "k", &yearly(), "--start-within=1h"], more, &["--", "false"]].concat())
    };
    assert!(at_terminal(&store, &mut line(&[])).contains("add '--catch-up'"));
    finish(&mut line(&["--catch-up"])).says(1, &["does not know the job 'k'"]);
}

#[test]
fn jobs_that_share_a_key_are_told_to_share_a_further_key() {
    let night = Night::new();
    let run = |line: &str| night.at("03-02 06:00").run("web1", &format!("run --cron k --schedule {line}"));
    run("0_3_*_*_* -- sleep 0").is(0, "", "");
    run("0_3_*_*_* -- vacuum").says(0, &["with another command", "a key of its own", "'--also KEY'"]);
    run("0_2_*_*_* -- sleep 0").says(0, &["if these are two jobs", "a key of its own", "'--also KEY'"]);
}

#[test]
fn a_window_is_reported_once_if_no_run_meets_it_twice_in_a_row() {
    let night = Night::new();
    let line = "run --cron k --schedule 0_3_*_*_* --start-within 3m -c true";
    let warning = "'k' has not run, because no run came within 3m after its last scheduled times";
    let warns = |time: &str, line: &str| night.at(time).run("web1", line).stderr.contains(warning);
    // The line is installed at noon. Later the hosts are down for two nights.
    for time in
        ["03-01 12:00", "03-01 12:10", "03-02 03:00", "03-02 03:10", "03-04 12:00", "03-05 03:00", "03-06 03:05"]
    {
        assert!(!warns(time, line), "{time}");
    }
    assert_eq!(["03-07 03:05", "03-07 03:15", "03-08 03:05"].map(|time| warns(time, line)), [true, false, false]);
    assert!(warns("03-08 03:15", &line.replace("run", "run --dry-run")));
    assert!(night.at_terminal(line, 300, &[]).screen().contains(warning));
    assert_eq!(["03-09 03:00", "03-10 03:05", "03-11 03:05"].map(|time| warns(time, line)), [false, false, true]);
}

#[test(quick(redis))]
#[cfg(feature = "redis")]
fn a_slip_does_not_fail_a_skipped_run_while_the_store_takes_no_writes() {
    use crate::support::redis::{REDIS, Server};

    let store = Store::on(Server::start(REDIS, &[]));
    let run = || store.run(&["run", "--cron", "k", "--once-per", "1h", "--max-run", "30", "--", "true"]);
    run().says(0, &["is in seconds"]);
    store.server().ask(&["CONFIG", "SET", "min-replicas-to-write", "1"]);
    run().is(0, "", "");
}

#[test]
fn an_offset_whose_sign_posix_reverses_is_a_slip() {
    let store = Store::new();
    let run = |zone: &str| finish(store.dlock(&["run", "--cron", zone, &yearly(), "--", "true"]).env("CRON_TZ", zone));
    run("GMT+2").says(0, &["the time zone 'GMT+2' is -02:00"]);
    run("JST-9").is(0, "", "");
}

#[test]
fn a_pasted_line_that_redirects_its_output_does_not_make_the_job_known_either() {
    let store = Store::new();
    let line = format!("'{}' run --cron k '{}' -- false >/dev/null 2>&1", crate::support::DLOCK, yearly());
    at_terminal(&store, &mut store.dlock_of("sh", &["-c", &line]));
    store.run(&["run", "--catch-up", "k", "--", "false"]).says(1, &["does not know the job 'k'"]);
}
