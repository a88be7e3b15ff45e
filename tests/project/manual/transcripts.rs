//! Runs the commands of a page, and compares the page with what they print.

use std::fs;
use std::iter::Peekable;
use std::vec::IntoIter;

use super::hosts::Hosts;
use super::{blocks_in, page};
use crate::jobs::schedule::has_zones;
use crate::support::{Running, command, finish, wait_for};

/// A page that is being written again, with the real output below each prompt.
struct Transcript<'a> {
    name: &'static str,
    hosts: &'a Hosts,
    unread: Peekable<IntoIter<String>>,
    written: Vec<String>,
    last_code: i32,
}

/// Returns the host and the command of a line such as `web1$ dlock status`.
fn prompt(line: &str) -> Option<(&str, &str)> {
    line.split_once("$ ").filter(|(host, _)| ["web1", "web2", "web3"].contains(host))
}

impl<'a> Transcript<'a> {
    fn of(name: &'static str, hosts: &'a Hosts) -> Self {
        let lines: Vec<String> = page(name).lines().map(String::from).collect();
        Self { name, hosts, unread: lines.into_iter().peekable(), written: Vec::new(), last_code: 0 }
    }

    /// Returns the host and the command of the next prompt, which must contain `words`. Drops its old output.
    #[track_caller]
    fn next_command(&mut self, words: &str) -> (String, String) {
        loop {
            let line = self.unread.next().expect("the page has a further command");
            self.written.push(line.clone());
            let Some((host, script)) = prompt(&line) else { continue };
            assert!(script.contains(words), "the next command is {script}");
            while self.unread.next_if(|line| line != "```" && prompt(line).is_none()).is_some() {}
            return (host.into(), script.into());
        }
    }

    /// Runs the next command, and checks its exit code.
    #[track_caller]
    fn types(&mut self, words: &str, code: i32) {
        let (host, script) = self.next_command(words);
        let store = &self.hosts.night.store;
        let done = self.hosts.run(&host, &format!("(exit {}); {script} 2>&1", self.last_code));
        assert_eq!(done.status.code(), Some(code), "{script}\n{}", done.stdout);
        self.last_code = code;
        let output = done
            .stdout
            .replace(store.url(), "redis://redis.example:6379/0?prefix=dlock")
            .replace(&*store.dir.path().to_string_lossy(), "/usr/local");
        // The history is too wide for a page. A narrow terminal omits these columns, too.
        let width = if script.contains("history") { output.find("WAITED") } else { None };
        for line in output.lines() {
            let shown: String = line.chars().take(width.unwrap_or(usize::MAX)).collect();
            self.written.push(shown.trim_end().to_owned());
        }
    }

    /// Fails if the page shows other output. The message names a file with the corrected page.
    #[track_caller]
    fn compare(mut self) {
        for line in self.unread {
            assert!(prompt(&line).is_none(), "no test runs {line}");
            self.written.push(line);
        }
        let real = self.written.join("\n") + "\n";
        if stable_words(&real) != stable_words(&page(self.name)) {
            let path = format!("{}/{}.md", env!("CARGO_TARGET_TMPDIR"), self.name);
            fs::write(&path, real).expect("a file");
            let diff = finish(command("diff").arg(super::root(&format!("man/{}.md", self.name))).arg(&path));
            panic!("the page is out of date; if this output is right, copy {path} over it\n{}", diff.stdout);
        }
    }
}

/// Returns the words of a text without what differs between two runs: process ids, users, leases, tokens and seconds.
fn stable_words(text: &str) -> Vec<String> {
    let mut stable = Vec::new();
    let mut words = text.split_whitespace();
    while let Some(word) = words.next() {
        if word == "pid" {
            words.nth(1);
        }
        let is_id = word.len() >= 8 && word.chars().all(|c| c.is_ascii_hexdigit());
        let number = word.trim_end_matches([',', ';', ')']).strip_suffix('s').map(|rest| rest.trim_end_matches('m'));
        let is_short_time = number.is_some_and(|number| number.parse::<f64>().is_ok());
        if let Some((minute, _)) = word.strip_suffix("+00").and_then(|time| time.rsplit_once(':')) {
            stable.push(minute.to_owned());
        } else if !is_id && !is_short_time {
            stable.push(word.to_owned());
        }
    }
    stable
}

#[test(quick, calm)]
fn the_guide_shows_what_its_commands_print() {
    let hosts = Hosts::new();
    let mut guide = Transcript::of("guide", hosts.at("03-01 14:00"));
    guide.types("run backup", 0);
    let (host, sleep) = guide.next_command("sleep");
    let holder = Running::start(&mut hosts.shell(&host, &format!("exec {sleep}")));
    wait_for("the holder", || hosts.run("web1", "dlock status").status.success());
    guide.types("status", 0);
    guide.types("run -n", 75);
    guide.types("echo", 0);
    guide.types("unlock", 0);
    holder.finish().says(76, &["backup"]);

    // The guide goes on with a new store.
    fs::remove_dir_all(hosts.night.store.path("locks")).expect("it is ours");
    hosts.install("curl", "true");
    hosts.install("mail", "cat >/dev/null");
    hosts.write_crontab(&blocks_in(&page("guide"), "crontab")[0]);
    guide.types("--dry-run", 0);
    hosts.start_loop("web1", "nightly").stop();
    // One loop runs at a time, so that the same hosts always get the job.
    hosts.run_loop("03-02 03:00", "web2", "nightly", "'nightly' has succeeded");
    hosts.at("03-02 08:05");
    guide.types("jobs", 0);

    hosts.install("nightly-report", "echo no database; exit 3");
    for (time, host) in [("03-03 03:00", "web2"), ("03-03 03:01", "web1"), ("03-03 03:02", "web3")] {
        hosts.run_loop(time, host, "nightly", "'nightly' has failed");
    }
    hosts.at("03-03 08:05");
    guide.types("jobs", 0);
    guide.types("history", 0);
    hosts.install("nightly-report", "echo report written");
    guide.types("--run", 0);
    guide.types("jobs", 0);
    guide.compare();
}

#[test(quick, calm)]
fn the_page_on_lines_for_cron_shows_what_its_commands_print() {
    if !has_zones() {
        return;
    }
    let hosts = Hosts::new();
    let mut page = Transcript::of("system-cron", hosts.at("03-27 03:00"));
    page.types("nightly", 0);
    page.types("nightly", 75);
    page.types("false", 1);
    page.types("billed", 75);
    page.types("--dry-run", 0);
    page.types("overdue", 1);
    page.types("--catch-up", 0);
    hosts.run("web1", "dlock overdue billing").is(0, "", "");
    page.compare();
}
