//! Follows the steps by which the manual converts a crontab.

use std::fs;

use super::hosts::Hosts;
use super::{blocks_in, page, root};
use crate::support::wait_for;

#[test]
fn the_steps_of_the_manual_run_a_crontab_on_two_hosts_with_an_alarm() {
    let readme = fs::read_to_string(root("README.md")).expect("README.md is there");
    let page = page("dlock-cron");
    let steps = page.split("\n## ").find(|section| section.starts_with("Convert")).expect("the section");
    let step = |words| steps.split(['`', '\n']).find(|span| span.contains(words)).expect("the step");
    let example = blocks_in(&readme, "crontab").remove(0);
    let (variables, _) = example.split_once("\n\n").expect("the jobs follow the variables");
    let hosts = Hosts::new();
    hosts.install("crontab", "echo '0 3 * * * nightly-report'; echo '0 3 * * * rotate'");
    hosts.at("03-02 02:00").run("web1", r"crontab -l | sed 's/\* \* \*/& app/' >system").is(0, "", "");
    hosts.install("nightly-report", "echo attempt >>attempts; echo no database >&2; exit 3");
    hosts.install("rotate", "echo rotated");
    hosts.install("mail", r#"{ echo "$*"; cat; } >>mails"#);

    let [of_user, of_system] = ["crontab -l", "/etc/cron.d/"].map(|words| {
        hosts.run("web1", &step(words).replace("/etc/cron.d/app", "system")).says(0, &["named 2 jobs"]);
        hosts.read("app.crontab")
    });
    assert_eq!(of_user, of_system);
    let jobs = of_user.replace("dlock: rotate", "dlock: rotate@%H");
    hosts.write_crontab(&format!("{variables}\n{jobs}"));
    assert!(hosts.run("web1", step("--test-alarm")).status.success());
    assert!(hosts.read("mails").contains("ops@example.org"));
    hosts.run("web1", "rm mails").is(0, "", "");
    let loops = ["web1", "web2"].map(|host| {
        let check = hosts.run(host, step("--dry-run"));
        assert!(check.status.success(), "{check:#?}");
        hosts.start_loop(host, &format!("rotate@{host}"))
    });
    hosts.at("03-02 03:00");
    loops[0].await_log("'rotate@web1' has succeeded");
    loops[1].await_log("'rotate@web2' has succeeded");
    wait_for("the alarm", || hosts.read("mails").contains("no database"));
    for running in loops {
        running.stop();
    }
    assert!(hosts.read("mails").starts_with("-s 'nightly-report' is overdue ops@example.org\n"));
    assert_eq!(hosts.read("attempts"), "attempt\n");
}
