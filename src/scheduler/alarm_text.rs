//! Writes what an alarm command or a recovery command gets on stdin, and its summary.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::env;
use std::ffi::OsStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::file::CrontabFile;
use super::jobs::{HOSTS, Job};
use super::reload::Refusal;
use crate::cli::args;
use crate::config;
use crate::job::{
    Alarm, Attempt, Calendar, HostGroup, HostState, HostsMessageKind, JobState, Message, Reason, SHORTAGE_GRACE, Sent,
    SilentLoop,
};
use crate::model::{Event, Fence, Key, OwnerInfo, Timestamp};
use crate::output;
use crate::view::history::outcome_of;
use crate::view::hosts::headcount;
use crate::view::job_state::LastAttempt;
use crate::view::messages::{self, MAX_NAMES, names, quote};

/// How many bytes of a job's output an alarm has.
pub(super) const MAX_OUTPUT: usize = 4 << 10;

/// The loop that sends an alarm.
#[derive(Clone)]
pub(super) struct Sender {
    host: String,
    user: String,
    /// The line of shell that starts `dlock cron` as this loop was started.
    command: String,
}

/// The text of a notification. Each part but the summary has whole lines.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Text {
    pub(super) summary: String,
    facts: String,
    pub(super) remedy: String,
    pub(super) output: String,
}

impl Text {
    pub(super) fn new(summary: &str, facts: &str) -> Self {
        Self { summary: output::escape(&output::redact(summary)), facts: plain(facts), ..Self::default() }
    }

    /// Returns the input of the command.
    pub(super) fn whole(&self) -> String {
        let heading = if self.output.is_empty() { "" } else { "\nThe end of its output:\n" };
        [&self.facts, &self.remedy, heading, &self.output].concat()
    }

    /// Returns the text of an alarm whose job has succeeded before the alarm could be sent.
    pub(super) fn after_success(self) -> Self {
        let summary = format!("{}, but has succeeded since", self.summary.replacen("' is ", "' was ", 1));
        Self { summary, remedy: "The job has succeeded since.\n".into(), ..self }
    }

    /// Returns the text of an alarm whose store may have lost the result of a job.
    pub(super) fn after_loss(self) -> Self {
        let doubt = "The store has restarted or failed over since that time, and may have lost a success. See in the logs of all \
                     hosts whether the work is done before you run a job again.\n";
        Self { facts: self.facts + doubt, ..self }
    }

    /// Returns a text that gives a command no reason to fail again: it has only ASCII, and no output.
    pub(super) fn for_retry(self) -> Self {
        let ascii = |text: &str| -> String {
            text.chars().map(|c| if c.is_ascii() { c.into() } else { c.escape_unicode().to_string() }).collect()
        };
        let hint = if self.output.is_empty() { "" } else { "The log of dlock cron has the job's output.\n" };
        Self {
            summary: ascii(&self.summary),
            facts: ascii(&self.facts),
            remedy: ascii(&self.remedy) + hint,
            output: String::new(),
        }
    }
}

/// Returns what has happened to a job, where and when.
pub(super) fn of_message(job: &Job, state: JobState, message: Message) -> Text {
    match message {
        Message::Alarm(alarm) => of_alarm(job, state, alarm),
        Message::Recovery(sent) => of_recovery(job, state, sent),
    }
}

fn of_alarm(job: &Job, state: JobState, alarm: Alarm) -> Text {
    let key = &job.key;
    let calendar = &job.timetable().calendar;
    let results = if alarm.is_past { state.results() } else { Vec::new() };
    let past_failure = results.into_iter().find(|end| Some(end.fence) == alarm.failure);
    let why = match alarm.reason {
        Reason::Attempts => "no attempt is left",
        Reason::Window => "it is too late for a start",
        Reason::Grace => "its grace is over",
        Reason::Running => "its attempt still runs",
        Reason::RanOn => "its command had run on without its key",
    };
    let mut lines = vec![format!("'{key}' has no success for {}, and {why}.", calendar.format(alarm.time))];
    if alarm.due < alarm.time {
        lines.push(format!("It has had no success since it was due at {}.", calendar.format(alarm.due)));
    }
    match past_failure {
        Some(end) => lines.push(failure("Its last attempt", end, state, calendar)),
        None => lines.extend(attempts(state, calendar, alarm)),
    }
    if alarm.reason == Reason::RanOn {
        return Text::new(&format!("'{key}' has failed"), &lines.join("\n"));
    }
    if alarm.is_reminder {
        lines.push("This is a reminder. The next one comes in a week.".into());
    }
    let still = if alarm.is_reminder { "still " } else { "" };
    Text::new(&format!("'{key}' is {still}overdue"), &lines.join("\n"))
}

/// Returns the lines about the last failure, and about the last try if that is another one.
fn attempts(state: JobState, calendar: &Calendar, alarm: Alarm) -> Vec<String> {
    let name = |fence: Fence| match state.starts().filter(|starts| starts.fence == fence) {
        Some(starts) => format!("Attempt {}", starts.count),
        None => "An earlier attempt".into(),
    };
    let mut lines = Vec::new();
    lines.extend(state.due_failure().map(|end| failure(&name(end.fence), end, state, calendar)));
    if let Some(success) = state.success().filter(|success| alarm.is_unstarted && success.end.at >= alarm.due) {
        lines.push(format!("Its run for an earlier time went on until {}.", calendar.format(success.end.at)));
    }
    match state.last_attempt().zip(LastAttempt::of(state)) {
        Some((Attempt::Running(holder), LastAttempt { at, info, .. })) => {
            lines.push(format!(
                "{} began on {} at {}, and still runs.",
                name(holder.fence),
                info.host,
                calendar.format(at)
            ));
        }
        Some((Attempt::Refused(_), LastAttempt { at, info, words, .. })) if at >= alarm.due => {
            lines.push(format!("The last try was on {} at {}: {words}.", info.host, calendar.format(at)));
        }
        _ if lines.is_empty() && alarm.is_unstarted => {
            lines.push("No host has started it. The log of dlock cron may tell why.".into());
        }
        _ => {}
    }
    lines
}

/// Returns the line about the `end` of the attempt with this `name`.
fn failure(name: &str, end: &Event, state: JobState, calendar: &Calendar) -> String {
    let took = end.duration_of_run().map_or_default(|took| format!(" after {}", messages::span(took)));
    let began = calendar.format(end.began());
    format!("{name} began on {} at {began}, and has failed{took}: {}.", end.info.host, outcome_of(state.record, end))
}

fn of_recovery(job: &Job, state: JobState, sent: Sent) -> Text {
    let key = &job.key;
    let calendar = &job.timetable().calendar;
    let (summary, how) = if let Some(success) = sent.success(state) {
        let time = calendar.format(success.occurrence.time);
        let (host, at) = (&success.end.info.host, calendar.format(success.end.at));
        (format!("'{key}' has succeeded"), format!(" for {time}, on {host} at {at}"))
    } else {
        let how = state.last_dismissal().map(|it| format!(" by {} at {}", it.by.with_note(), calendar.format(it.at)));
        (format!("'{key}' was dismissed"), how.unwrap_or_default())
    };
    let time = calendar.format(Message::Recovery(sent).time());
    Text::new(&summary, &format!("{summary}{how}.\nThat ends its alarm for {time}."))
}

/// Returns the end of the `output` of a job, without secrets.
pub(super) fn of_output(output: &[u8]) -> String {
    // An alarm has more readers than a log, so this also hides the job's own secrets. In a longer text, all from a URL up to
    // an '@' in a later line would count as a login.
    let text = String::from_utf8_lossy(output);
    let text = plain(&text.lines().map(|line| output::without_secrets(line) + "\n").collect::<String>());
    let start = text.ceil_char_boundary(text.len().saturating_sub(MAX_OUTPUT));
    // The cut may have moved a tilde to the start of a line.
    plain(&text[start..])
}

impl Sender {
    pub(super) fn new(file: &CrontabFile, global: &args::Global) -> Self {
        let word = |text: &OsStr| quote(&output::without_secrets(&text.to_string_lossy()));
        // The jobs, and the paths in the file, may depend on the directory.
        let mut words: Vec<String> =
            env::current_dir().iter().map(|it| format!("cd {} &&", word(it.as_ref()))).collect();
        words.push("dlock cron".into());
        words.push(if file.is_stream() { "FILE".into() } else { word(file.path().as_ref()) });
        for (flag, value) in
            [("--store", &global.store), ("--store-file", &global.store_file), ("--config", &global.config)]
        {
            words.extend(value.as_ref().map(|value| format!("{flag} {}", word(value))));
        }
        let OwnerInfo { host, user, .. } = config::info(None, None);
        Self { host, user, command: words.join(" ") }
    }

    /// Returns the lines that say what to do about a job.
    pub(super) fn remedy(&self, key: &Key, Alarm { reason, is_expired, .. }: Alarm) -> String {
        let Self { host, user, command } = self;
        let key = quote(key.as_str());
        let stop = if reason == Reason::Running {
            format!("To stop it, with DLOCK_STORE as for the crontab: dlock unlock {key}\n")
        } else {
            String::new()
        };
        if reason == Reason::RanOn {
            let doubt = if is_expired { "Its result is unknown, so check whether it has done its work.\n" } else { "" };
            return plain(&format!(
                "{doubt}To run it again, as {user} on {host}: {command} --run {key} --again\n\
                 To give it up, with DLOCK_STORE as for the crontab: dlock dismiss {key}"
            ));
        }
        plain(&format!(
            "{stop}To run it again, as {user} on {host}: {command} --run {key}\n\
             To give it up until its next time, with DLOCK_STORE as for the crontab: dlock dismiss {key}"
        ))
    }

    /// Returns the text about overdue jobs that no host has started. Some may have `succeeded` since.
    pub(super) fn of_group(&self, alarms: &[(&Job, Message)], succeeded: &BTreeSet<Key>) -> Text {
        let Self { host, user, command } = self;
        let count = messages::count(alarms.len() as u64, "job");
        let summary = format!("{count} {} overdue without any attempt", if alarms.len() == 1 { "is" } else { "are" });
        let shown = &alarms[..alarms.len().min(MAX_NAMES)];
        let mut lines = vec![format!("{summary}:")];
        for (job, message) in shown {
            let news = if succeeded.contains(&job.key) { ", but it has succeeded by now" } else { "" };
            lines.push(format!("  '{}' since {}{news}", job.key, job.timetable().calendar.format(message.time())));
        }
        if alarms.len() > shown.len() {
            lines.push(format!("  and {} more, which 'dlock overdue' lists", alarms.len() - shown.len()));
        }
        let keys: Vec<String> = shown.iter().map(|(job, _)| quote(job.key.as_str())).collect();
        lines.push(format!("To run one now, as {user} on {host}: {command} --run NAME"));
        lines.push(format!(
            "To give them up until their next times, with DLOCK_STORE as for the crontab: dlock dismiss {}",
            keys.join(" ")
        ));
        Text::new(&summary, &lines.join("\n"))
    }

    /// Returns the text about a job that another crontab has had, too, `since` a scheduled time.
    pub(super) fn of_conflict(&self, job: &Job, since: Timestamp) -> Text {
        let summary = format!("two crontabs have a job '{}'", job.key);
        let facts = format!(
            "{summary}, with different programs or directories. One of them is on {}.\n\
             Since {}, each time has got only one of the two commands. 'dlock history' shows their hosts.\n\
             Give each job a name of its own, or each crontab its own 'prefix' in the URL of the store.",
            self.host,
            job.timetable().calendar.format(since)
        );
        Text::new(&summary, &facts)
    }

    /// Returns the text about a store that has failed for `span`.
    pub(super) fn of_outage(&self, span: Duration, error: &str, due: &[Key]) -> Text {
        let host = &self.host;
        let facts = format!(
            "dlock cron on {host} has not been able to use its store for {}: {error}\nJobs that are due: {}\n\
             dlock keeps trying. Jobs that are still overdue afterwards get an alarm then.",
            messages::span(span),
            names(due)
        );
        Text::new(&format!("dlock cron on {host} cannot use its store"), &facts)
    }

    pub(super) fn of_ended_outage(&self) -> Text {
        let summary = format!("dlock cron on {} can use its store again", self.host);
        Text::new(&summary, &format!("{summary}.\n'dlock overdue' lists the jobs that have had no success since."))
    }

    /// Returns the text about jobs that the store has lost.
    pub(super) fn of_loss(&self, lost: &[Key]) -> Text {
        let Self { host, user, command } = self;
        let summary = format!("dlock cron on {host} has found that its store has lost data");
        let facts = format!(
            "{summary}.\nJobs that the store has lost: {}\n\
             They run again at their next times. Their last runs and their pauses may be missing, so see in the log whether they have done their work.\n\
             To run one now, as {user} on {host}: {command} --run NAME",
            names(lost)
        );
        Text::new(&summary, &facts)
    }

    /// Returns the text about a file that the loop cannot load.
    pub(super) fn of_file(&self, refusal: &Refusal, kept: &[Key]) -> Text {
        let Self { host, user, command } = self;
        let outlook = if refusal.has_other_store {
            "Do not restart dlock on this host alone: it would use the new store while other hosts use the old one, and each job \
             would run twice. Change the store back, or stop dlock on all hosts before you start it again."
                .into()
        } else {
            format!("dlock would not start with this file. To check it, as {user} on {host}: {command} --dry-run")
        };
        let summary = format!("dlock cron on {host} cannot load its crontab");
        Text::new(
            &summary,
            &format!("{summary}: {}\nJobs that go on as before: {}\n{outlook}", refusal.why, names(kept)),
        )
    }

    pub(super) fn of_mended_file(&self) -> Text {
        let summary = format!("dlock cron on {} has loaded its crontab again", self.host);
        Text::new(&summary, &format!("{summary}."))
    }

    /// Returns the text that tries the command in a `variable`.
    pub(super) fn of_test(&self, variable: &str, keys: &[Key]) -> Text {
        let Self { host, user, .. } = self;
        let facts = format!(
            "This is a test of {variable}, which {user} has started on {host}. It says nothing about the jobs.\n\
             Jobs with this command: {}",
            names(keys)
        );
        Text::new(&format!("a test of {variable} on {host}"), &facts)
    }
}

/// Returns whole lines without secrets and control characters.
fn plain(text: &str) -> String {
    let mut plain = String::new();
    for line in output::redact(text).lines() {
        // mail(1) may take a line with a tilde for a command, and a dot for the end.
        if line.starts_with('~') || line == "." {
            plain.push(' ');
        }
        plain += &line.split('\t').map(output::escape).collect::<Vec<_>>().join("\t");
        plain.push('\n');
    }
    plain
}

// Writes the text of an alarm or a recovery about a group of hosts.

/// Returns which hosts the `group` has, which are gone, and what to do.
pub(super) fn of_hosts(group: &HostGroup, kind: HostsMessageKind) -> Text {
    let name = &group.name;
    let hosts = Vec::from_iter(group.hosts());
    let more = if hosts.len() > MAX_NAMES { ", and more" } else { "" };
    let live = format!("Hosts that run dlock cron: {}{more}", hosts[..hosts.len().min(MAX_NAMES)].join(", "));
    if kind == HostsMessageKind::Recovery {
        let summary = format!("'{name}' has enough hosts again");
        return Text::new(&summary, &format!("{summary}: {}.\n{live}", headcount(group)));
    }
    let span = messages::span(SHORTAGE_GRACE);
    let mut lines = vec![format!("'{name}' has had too few hosts for at least {span}: {}.", headcount(group)), live];
    // The history also has the hosts that rollouts have replaced, so only the last ones to leave are of interest.
    let mut ended: Vec<_> = group.gone.iter().filter(|entry| entry.state == HostState::Ended).collect();
    ended.sort_by_key(|entry| Reverse(entry.last_report));
    ended.truncate(group.minimum.saturating_sub(hosts.len()));
    let mut gone: Vec<_> = group.silent().chain(ended).collect();
    gone.sort_by_key(|entry| Reverse(entry.last_report));
    for entry in gone {
        let (host, at) = (&entry.info.host, messages::local_time(entry.last_report));
        lines.push(match entry.state {
            HostState::Silent => format!("{host} has been silent since {at}."),
            _ => format!("{host} has left the group at {at}."),
        });
    }
    if kind == HostsMessageKind::Reminder {
        lines.push("This is a reminder. The next one comes in a week.".into());
    }
    lines.push(format!("Start dlock cron on each missing host, or lower the number in {HOSTS} on all hosts."));
    let word = messages::quote(name.as_str());
    lines.push(format!("To list the hosts, with DLOCK_STORE as for the crontab: dlock hosts {word}"));
    let still = if kind == HostsMessageKind::Reminder { "still " } else { "" };
    Text::new(&format!("'{name}' {still}has only {}", headcount(group)), &lines.join("\n"))
}

/// Returns the text about a silent loop, whose own jobs have these `keys`.
pub(super) fn of_silence(SilentLoop { host, last_report, .. }: &SilentLoop, keys: &[Key]) -> Text {
    let summary = format!("dlock cron on {host} has fallen silent");
    let words: Vec<String> = keys.iter().take(MAX_NAMES).map(|key| quote(key.as_str())).collect();
    let facts = format!(
        "{summary}. Its last report was at {}.\nJobs that no other host runs: {}\n\
         Start dlock cron there. If the host is gone for good, with DLOCK_STORE as for the crontab: dlock forget {}",
        messages::local_time(*last_report),
        names(keys),
        words.join(" ")
    );
    Text::new(&summary, &facts)
}
