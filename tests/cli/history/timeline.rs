//! `dlock history --timeline` and the last line of `dlock status`, for nights that real runs play on a clock which jumps.

use nix::sys::signal::Signal;

use crate::project::manual::{blocks_in, page};
use crate::support::night::{Night, end};
use crate::support::{Running, Store, wait_for};

/// Plays a night with three hosts, retries, a pause, a killed holder and a queue. Returns the run that still goes on.
fn play(night: &Night) -> Running {
    let nightly = "nightly --schedule 0_1_*_*_* --attempts 3";
    let backup = "backup@db1 --schedule 0_2_*_*_*";
    for key in [nightly, backup, "warehouse", "deploy"] {
        night.at("03-01 03:00").run("web1", &format!("run {key} -c true")).is(0, "", "");
    }
    night.at("03-01 21:10").run("web1", "run deploy -c true").is(0, "", "");
    night.at("03-01 22:30").run("admin", "pause deploy --for 8h").is(0, "", "");
    let load = night.at("03-01 23:00").start("web1", "warehouse");
    let report = night.at("03-02 00:40").start("web2", "warehouse");
    let first = night.at("03-02 01:00").start("web1", nightly);
    night.at("03-02 01:25");
    end(first, 3);
    let second = night.at("03-02 02:00").start("web3", nightly);
    night.at("03-02 02:12");
    end(load, 0);
    wait_for("the hand-over", || !night.run("admin", "status warehouse").stdout.contains("waiting"));
    second.signal(Signal::SIGKILL);
    second.finish();
    wait_for("the end of the guardian", || !night.run("admin", "status nightly").status.success());
    let third = night.at("03-02 03:00").start("web2", nightly);
    night.at("03-02 03:50");
    end(report, 0);
    night.at("03-02 04:30");
    end(third, 0);
    night.run("admin", "resume deploy").is(0, "", "");
    let running = night.at("03-02 06:45").start("web3", "deploy");
    night.at("03-02 07:50");
    running
}

#[test(calm)]
fn the_manual_shows_the_timeline_of_a_night() {
    let night = Night::new();
    let _running = play(&night);
    let timeline = night.timeline(" --since 11h");
    let blocks = blocks_in(&page("monitoring"), "text");
    assert!(blocks.iter().any(|block| block.trim_end() == timeline.trim_end()), "\n{timeline}");
    // The manual explains each symbol.
    let legend = timeline.split("\n\n").nth(1).expect("a legend");
    for entry in legend.lines().filter(|line| !line.starts_with("From")).flat_map(|line| line.split("   ")) {
        assert!(page("reference/output").contains(&format!("`{}`", &entry[..1])), "{entry}");
    }
}

#[test]
fn a_timeline_fits_each_terminal_with_and_without_colour() {
    let night = Night::new();
    let _running = play(&night);
    let mut widest = 0;
    for columns in [60, 80, 160] {
        let mut coloured = night.at_terminal("history --timeline", columns, &[("LANG", "C.UTF-8")]);
        let mut plain = night.at_terminal("history --timeline", columns, &[("LANG", "C.UTF-8"), ("NO_COLOR", "1")]);
        let mut ascii = night.at_terminal("history --timeline", columns, &[("LANG", "C.UTF-8"), ("LC_ALL", "C")]);
        assert!(coloured.shown.contains("\u{1b}[1;31mx") && !plain.shown.contains('\u{1b}'));
        assert_eq!(coloured.screen(), plain.screen());
        assert!(plain.screen().contains('█') && ascii.screen().is_ascii());
        let width = plain.shown.lines().map(|line| line.chars().count()).max().expect("a line");
        assert!(widest < width && width < columns.into(), "{}", plain.shown);
        widest = width;
    }
    assert!(night.timeline("").lines().all(|line| line.is_ascii() && line.len() <= 80));
}

#[test]
fn no_success_hides_a_failure_and_one_without_events_fills_its_hour() {
    let night = Night::new();
    night.at("03-02 01:00").run("web1", "run k -c exit_1").is(1, "", "");
    night.at("03-02 02:00").run("admin", "pause k --for 1h").is(0, "", "");
    night.run("admin", "resume k").is(0, "", "");
    for code in [0; 14].into_iter().chain([1, 0]) {
        night.at("03-02 06:05").run("web1", &format!("run k -c exit_{code}")).is(code, "", "");
    }
    let (columns, summary) = night.at("03-02 08:00").line(" --since 8h");
    assert_eq!(columns, "????xxxx=...............x........");
    assert_eq!(summary, "ok on web1, 2 failed before");
}

#[test]
fn each_scheduled_time_without_a_success_is_marked_but_none_before_the_first_attempt() {
    let night = Night::new();
    let job = |time, code| {
        let done = night.at(time).run("web1", &format!("run k --schedule 0_*_*_*_* -c exit_{code}"));
        assert_eq!(done.status.code(), Some(code));
    };
    job("03-02 01:20", 1);
    job("03-02 03:00", 0);
    job("03-02 04:30", 0);
    job("03-02 06:00", 0);
    // The time of 08:00 still has its grace.
    let (columns, summary) = night.at("03-02 08:20").line(" --since 8h");
    assert_eq!(columns, "???!x..!...#.....#.!...#...!.....");
    assert!(summary.starts_with("overdue since 07:00"), "{summary}");
}

#[test]
fn times_that_the_first_success_passes_over_are_marked_but_none_of_an_earlier_schedule() {
    let night = Night::new();
    let hourly = "run k --schedule 0_*_*_*_* -q -n -c true";
    let holder = night.at("03-02 01:30").start("web1", "k");
    night.run("web2", hourly).is(75, "", "");
    end(holder, 0);
    assert!(night.at("03-02 04:00").run("web2", hourly).status.success());
    let (columns, summary) = night.at("03-02 04:20").line(" --since 8h");
    assert_eq!((columns.matches('!').count(), &*summary), (3, "ok on web2, first miss 01:00"), "{columns}");
    assert!(night.at("03-02 20:00").run("web2", "run k --schedule 0_20_*_*_* -c true").status.success());
    assert!(!night.at("03-02 20:10").line(" --since 16h").0.contains('!'));
}

#[test]
fn the_summary_names_the_last_command_that_has_ended() {
    let night = Night::new();
    let long = night.at("03-02 01:00").start("web1", "k --slots 2");
    night.at("03-02 02:00").run("web2", "run k --slots 2 -c true").is(0, "", "");
    night.at("03-02 03:00");
    end(long, 3);
    // This run gets the key, and gives it back.
    let _holder = night.at("03-02 04:00").start("web2", "other");
    night.run("web3", "run k --also other -n -q -c true").is(75, "", "");
    let (columns, summary) = night.line(" --since 8h k");
    assert!(summary.starts_with("exit 3 on web1") && !columns.contains('+'), "{columns} {summary}");
}

#[test]
fn the_summary_does_not_take_another_run_for_the_success_of_an_overdue_job() {
    let night = Night::new();
    night.at("03-01 03:00").run("web1", "run k --schedule 0_3_*_*_* -c true").is(0, "", "");
    night.at("03-02 05:00").run("web2", "run k -c true").is(0, "", "");
    let (_, summary) = night.line(" --since 8h k");
    assert_eq!(summary, "overdue since 03:00");
}

#[test]
fn a_long_success_covers_no_refusal_and_no_failure() {
    let night = Night::new();
    let long = night.at("03-02 01:00").start("web1", "k -s");
    night.at("03-02 02:00").run("web2", "run k -s -c exit_1").is(1, "", "");
    for _ in 0..16 {
        night.at("03-02 04:00").run("web2", "run k -s -c true").is(0, "", "");
    }
    night.at("03-02 05:00").run("web3", "run k -n -q -c true").is(75, "", "");
    night.at("03-02 06:00");
    end(long, 0);
    let (columns, _) = night.at("03-02 08:00").line(" --since 8h");
    assert_eq!(columns, "????????xxxx########o####........");
}

#[test]
fn a_key_is_not_idle_during_its_minimum_hold() {
    let store = Store::new();
    store.run(&["run", "k", "--min-hold", "1h", "--", "true"]).is(0, "", "");
    wait_for("a second column", || store.run(&["history", "--timeline", "--since=20s"]).stdout.contains("#_"));
}

#[test]
fn the_axis_follows_the_local_clock_when_that_is_changed() {
    let night = Night::in_zone("CET-1CEST,M3.5.0,M10.5.0/3");
    night.at("03-29 04:00").run("web1", "run k -c true").is(0, "", "");
    let timeline = night.at("03-29 06:10").timeline(" --since 9h");
    let lines: Vec<&str> = timeline.lines().collect();
    assert_eq!(lines[0].find("|06:00"), lines[1].find('#'), "{timeline}");
    assert_eq!(lines[0].find("|06:00").zip(lines[0].find("|00:00")).map(|(six, zero)| six - zero), Some(5 * 6));
}

#[test]
fn keys_and_hosts_stay_text_at_any_width_and_for_any_time() {
    let night = Night::new();
    let key = format!("\u{202e}{}/end", "漢字".repeat(20));
    night.at("03-02 01:00").run("web\u{1b}[2J", &format!("run {key} -c true")).says(0, &["direction"]);
    for (columns, since) in [(1, "0"), (12, "1s"), (30, "1h"), (80, "1y"), (500, "30days")] {
        let mut terminal =
            night.at_terminal(&format!("history --timeline --since {since} {key}"), columns, &[("NO_COLOR", "1")]);
        assert!(terminal.ends().success() && !terminal.shown.contains(['\u{1b}', '\u{202e}']), "{}", terminal.shown);
        assert!(columns < 80 || terminal.shown.contains("/end  "), "{}", terminal.shown);
    }
}

#[test(quick(file, redis), all(every_store))]
fn a_timeline_shows_how_runs_have_ended(store: &Store) {
    store.run(&["run", "a", "--", "true"]).is(0, "", "");
    store.run(&["run", "b", "--", "false"]).is(1, "", "");
    assert_eq!(store.run(&["run", "c", "--max-run", "0.1s", "--", "sleep", "100"]).status.code(), Some(124));
    let _holder = store.hold("d");
    let timeline = store.run(&["history", "--timeline"]).stdout;
    let lines: Vec<Vec<&str>> = timeline.lines().skip(1).take(4).map(|line| line.split("  ").collect()).collect();
    for (line, (shape, words)) in lines.iter().zip([('#', "ok"), ('x', "exit 1"), ('x', "exit 124"), ('>', "running")])
    {
        assert!(line[1].trim_start_matches('?').starts_with(shape) && line[2].starts_with(words), "{timeline}");
    }
    assert_eq!(lines.len(), 4);
}

#[test]
fn status_at_a_terminal_ends_with_the_overdue_jobs() {
    let night = Night::new();
    for key in ["job/a", "job/b", "other"] {
        night.at("03-01 03:00").run("web1", &format!("run {key} --schedule 0_2_*_*_* -c true")).is(0, "", "");
    }
    let last_line = |line| {
        let mut terminal = night.at_terminal(line, 60, &[]);
        (terminal.ends().code(), terminal.screen().lines().last().unwrap_or_default().to_owned())
    };
    assert!(!last_line("status").1.contains("overdue"));
    night.at("03-02 08:00");
    assert_eq!(last_line("status"), (Some(1), "3 jobs are overdue: job/a, job/b, oth…; see 'dlock overdue'".into()));
    assert_eq!(last_line("status --all --prefix job/").1, "2 jobs are overdue: job/a, job/b; see 'dlock overdue'");
    assert_eq!(last_line("status job/*").1, "2 jobs are overdue: job/a, job/b; see 'dlock overdue'");
    assert_eq!(last_line("status --json").1, "}");
    night.run("admin", "status").is(1, "", "");
    let _holder = night.start("web1", "other");
    assert_eq!(last_line("status other"), (Some(0), "1 job is overdue: other; see 'dlock overdue'".into()));
}
