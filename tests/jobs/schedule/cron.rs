//! `dlock run --cron`.

use super::run_job;
use crate::support::night::Night;
use crate::support::{Running, Store};

#[test(quick(file, redis), all(every_store))]
fn it_skips_a_run_quietly_unless_other_options_take_its_place(store: &Store) {
    run_job(store, "job", "--cron", "exit 3").is(3, "", "");
    let holder = store.hold("k");
    store.run(&["run", "--cron", "k", "--", "false"]).is(0, "", "");
    store.run(&["run", "--cron", "-E", "9", "k", "--", "false"]).is(9, "", "");
    assert!(store.run(&["-v", "run", "--cron", "k", "--", "false"]).stderr.contains("'k' is held by"));
    let waiter = Running::start(&mut store.dlock(&["run", "--cron", "-w", "5m", "k", "--", "echo", "in"]));
    store.await_waiting("k", 1);
    holder.finish().is(0, "", "");
    waiter.finish().is(0, "in\n", "");
}

#[test]
fn it_replaces_a_holder_with_replace() {
    let store = Store::new();
    let holder = store.hold("k");
    store.run(&["run", "--cron", "--replace", "k", "--", "echo", "in"]).is(0, "in\n", "");
    holder.finish().says(76, &["was unlocked"]);
}

#[test]
fn it_takes_no_schedule() {
    let store = Store::new();
    for line in
        ["--cron,0 3 * * *,k", "k,--cron,*/5 * * * *", "--cron,@midnight", "--cron=@daily,k", "--cron,0,3,*,*,*,k"]
    {
        let words: Vec<&str> = line.split(',').collect();
        store.run(&[&["run"], &words[..], &["--", "true"]].concat()).says(64, &["takes no schedule", "--schedule"]);
    }
    store.run(&["run", "--cron", "42", "--", "echo", "--cron", "@daily"]).is(0, "--cron @daily\n", "");
}

#[test]
fn a_terminal_learns_why_a_run_is_skipped_and_what_to_do() {
    let night = Night::new();
    let line = "run --cron k --schedule 0_3_*_*_* --start-within 1h -c true";
    night.at("03-02 09:00").run("web1", line).is(0, "", "");
    let mut terminal = night.at_terminal(line, 200, &[]);
    let screen = terminal.screen();
    assert!(terminal.ends().success() && screen.contains("had to start") && screen.contains("--catch-up"), "{screen}");
}

#[test(quick(redis))]
#[cfg(feature = "redis")]
fn an_outage_is_an_error_only_if_the_job_could_have_started() {
    let store = Store::new();
    let url = format!("redis+unix://{}", store.path("gone.sock").display());
    let store = store.at_url(&url);
    let run = |options| run_job(&store, "k", &format!("--store-timeout 100ms {options}"), "false");
    run("--cron --start-within 1h").is(0, "", "");
    run("--cron --start-within 1h -w 1m -E 9").is(9, "", "");
    for options in [
        "--cron",
        "--cron --start-within 300d",
        "-n -q -E 0 --start-within 1h",
        "--cron --start-within 1h --catch-up",
        "--cron --start-within 1h --dry-run",
    ] {
        run(options).says(69, &["gone.sock"]);
    }
}
