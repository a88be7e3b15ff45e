//! Draws `dlock jobs --html`: one page with a summary, the table of the jobs, and the holders, waiters and pauses.
//!
//! The readers may have no access to the store. So the page has no lease id, and no error of the store, which names its address.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::time::Duration;

use maud::{DOCTYPE, Markup, PreEscaped, html};

use super::search::{Day, Found, Job, Search, Today, colour_of, last_days, short_host, short_span, word};
use crate::exit::ExitError;
use crate::job::{HostEntry, HostGroup, HostState, Month, Standing};
use crate::model::{Failure, Holder, Key, OwnerInfo, Record, Timestamp, Unit};
use crate::output::{self, print_parts};
use crate::view::key_filter::Gaps;
use crate::view::lease_end::cause;
use crate::view::picture::Activity;
use crate::view::status::WaitingHolders;
use crate::view::{hosts, json, messages};

/// Lets the browser run no script and load nothing.
const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; base-uri 'none'; form-action 'none'";

const DAYS: usize = Unit::Day.kept();

/// The height of the chart, in its own units. A day is one unit wide.
const CHART_HEIGHT: u64 = 24;

/// The place of the rows of the jobs. No text of a user has these brackets on the page.
const ROWS: &str = "<!--rows-->";

/// What `dlock jobs` has found.
struct Page<'a> {
    found: &'a Found<Box<str>>,
    /// The records of the keys that are held or waited for, and one for each pause.
    records: &'a [Record],
    /// The activities of all days.
    used: &'a BTreeSet<Activity>,
    patterns: &'a [String],
    today: &'a Today,
}

/// Prints the page. Returns what it lacks.
pub(crate) fn print(search: &Search) -> Result<Gaps, ExitError> {
    let (mut used, mut records, mut pauses) = (BTreeSet::new(), Vec::new(), BTreeSet::new());
    let dates = OnceCell::new();
    let to_row = |job: &Job| {
        let today = search.today();
        (today.job_row(job, dates.get_or_init(|| today.dates()), &mut used).into_string() + "\n").as_str().into()
    };
    let keep_locks = |record: Record| {
        let is_news = |hold: &Holder| hold.pause.is_none() || pauses.insert(hold.lease);
        if record.holders.iter().any(is_news) || !record.queue.is_empty() || record.key == Key::pauses() {
            records.push(record.without_history());
        }
    };
    let found = search.read(to_row, keep_locks)?;
    records.sort_unstable_by(|one, other| one.key.cmp(&other.key));
    let page = Page { found: &found, records: &records, used: &used, patterns: search.patterns, today: search.today() };
    let page = page.draw();
    let (start, end) = page.split_once(ROWS).unwrap_or((&page, ""));
    print_parts([start].into_iter().chain(found.rows.iter().map(|(_, row)| &**row)).chain([end]))?;
    Ok(found.gaps)
}

impl Page<'_> {
    /// Returns the document without the rows of the jobs.
    fn draw(&self) -> String {
        let (tone, headline) = self.headline();
        let (local, offset) = self.today.local.split_at("2027-12-31 03:00:00".len());
        let long = |time: jiff::civil::DateTime| time.strftime("%a %-d %b %Y, %H:%M").to_string();
        let made =
            html! { (local.parse().map_or_else(|_| local.into(), long)) " UTC" @if offset != "+00" { (offset) } };
        let page = html! {
            (DOCTYPE)
            html lang="en" {
                head {
                    meta charset="utf-8";
                    meta http-equiv="Content-Security-Policy" content=(POLICY);
                    meta name="viewport" content="width=device-width, initial-scale=1";
                    title { (headline) " · " (made) }
                    style { (PreEscaped(include_str!("page.css"))) }
                }
                body {
                    header { b { "dlock jobs" } p { "As of " time datetime=(json::time(self.today.now)) { (made) } } }
                    main {
                        div.top {
                            h1 class=(class(tone)) { i aria-hidden="true" { (symbol(tone).0) } (headline) }
                            @if !self.found.rows.is_empty() { a href="#locks" { "Who holds and who waits" } }
                        }
                        (self.gaps())
                        @for group in &self.found.groups { (host_line(group)) }
                        @if !self.found.rows.is_empty() { (self.job_table()) }
                        (self.lock_table())
                    }
                    footer { "This page does not update itself." }
                }
            }
        };
        page.into_string() + "\n"
    }

    /// Returns the first sentence of the page, and the activity whose colour it has.
    fn headline(&self) -> (Activity, String) {
        let all = messages::count(self.found.rows.len() as u64, "job");
        let Found { gaps, unmatched, .. } = self.found;
        let is_whole = gaps.unseen.is_none() && gaps.unreadable.is_empty() && unmatched.is_empty();
        match self.found.rows.iter().filter(|(standing, _)| standing.needs_attention()).count() {
            0 if self.found.groups.iter().any(HostGroup::is_short) => (Activity::Missed, "Hosts are missing".into()),
            0 if !is_whole => (Activity::Unknown, "Jobs may be missing".into()),
            0 if self.found.rows.is_empty() => (Activity::Idle, "No jobs yet".into()),
            0 => (Activity::Succeeded, "No job needs attention".into()),
            1 => (Activity::Missed, format!("1 of {all} needs attention")),
            count => (Activity::Missed, format!("{count} of {all} need attention")),
        }
    }

    /// Returns what the page lacks.
    fn gaps(&self) -> Markup {
        let Found { gaps: Gaps { unseen, unreadable, .. }, unmatched, .. } = self.found;
        html! {
            @if !self.patterns.is_empty() { p.scope { "Only keys that match " (list(self.patterns)) } }
            @if unseen.is_some() { p.gap { b { "A part of the store did not answer." } " Its keys are missing here." } }
            @if !unreadable.is_empty() {
                p.gap { b { "These keys cannot be read: " } (list(unreadable.keys().map(Key::as_str))) }
            }
            @if !unmatched.is_empty() { p.gap { b { "No job matches " } (list(unmatched)) } }
        }
    }

    /// Returns the number of jobs in each state, the legend and the table.
    fn job_table(&self) -> Markup {
        html! {
            ul.counts {
                @for same in self.found.rows.chunk_by(|(one, _), (other, _)| one == other) {
                    @if let Some((standing, _)) = same.first() { li { b { (same.len()) } " " (state(colour_of(*standing), word(*standing))) } }
                }
            }
            ul.legend aria-label="Legend" {
                @for (activity, _, meaning) in Activity::legend().filter(|(activity, ..)| self.used.contains(activity)) {
                    li { span.days aria-hidden="true" { (day_box(activity, None)) } (meaning) }
                }
                li { "A box is a day in UTC. A bar is its longest successful run." }
            }
            table.jobs aria-label="Jobs" {
                thead { tr {
                    th { "Job" } th { "State" } th { "Last run" }
                    th { (DAYS) " days " small { "today" } }
                    th { "Duration" } th { "Next" }
                } }
                tbody { (PreEscaped(ROWS)) }
            }
        }
    }

    /// Returns the holders and waiters of all selected keys, also of those that are no jobs, and then the pauses.
    fn lock_table(&self) -> Markup {
        let records = self.records;
        let waiting = WaitingHolders::find(records, |_| None);
        // Each paused key has a copy of its pause. Only the list of pauses knows whether that is unfinished, so it comes last.
        let list = records.iter().filter(|record| record.key == Key::pauses());
        let holds = records.iter().chain(list).flat_map(|record| &record.holders);
        let pauses: BTreeMap<_, _> =
            holds.filter_map(|hold| Some(((hold.pause.as_deref()?, hold.lease), hold))).collect();
        let rows = html! {
            @for record in records {
                @for hold in record.holders.iter().filter(|hold| hold.pause.is_none()) {
                    @let standing = html! {
                        (state(if hold.is_cooling() { Activity::Cooling } else { Activity::Running }, &messages::hold_state(hold)))
                        @if let Some(key) = waiting.awaited_by(hold) { small { "waits for " (text(key.as_str())) } }
                    };
                    @let until = hold.hold_until.filter(|_| hold.is_cooling());
                    (self.today.lock_row(record.key.as_str(), &standing, hold.granted_at, until, &hold.info))
                }
                @for waiter in &record.queue {
                    (self.today.lock_row(record.key.as_str(), &state(Activity::Waiting, "waiting"), waiter.asked_at, None, &waiter.info))
                }
            }
            @for ((pattern, _), hold) in pauses {
                @let standing = state(Activity::Paused, &messages::hold_state(hold));
                (self.today.lock_row(pattern, &standing, hold.granted_at, hold.hold_until, &hold.info))
            }
        };
        html! {
            h2 #locks { "Who holds and who waits" }
            @if rows.0.is_empty() { p.help { "No key on this page is held or paused." } } @else {
                table.locks aria-labelledby="locks" {
                    thead { tr { th { "Key" } th { "State" } th { "Since" } th { "Who" } th { "Note" } } }
                    tbody { (rows) }
                }
            }
        }
    }
}

impl Today {
    /// Returns the dates of the days in a row.
    fn dates(&self) -> Vec<String> {
        let date = |start| json::time(start).chars().take("2027-12-31".len()).collect();
        Unit::Day.last(DAYS, self.now).map(|day| date(day.start())).collect()
    }

    /// Returns the row of a job, and adds the activities of its days to `used`.
    fn job_row(&self, job: &Job, dates: &[String], used: &mut BTreeSet<Activity>) -> Markup {
        let month = Month::of(job.state);
        let days = last_days(job, &month, DAYS, self.now);
        used.extend(days.iter().map(|day| day.activity));
        let record = job.state.record;
        let last_run = job.run.as_ref().and_then(|run| run.end.as_ref());
        html! {
            tr.trouble[job.standing.needs_attention()] {
                th scope="row" {
                    (text(job.key.as_str()))
                    @if let Some(schedule) = job.state.schedule() {
                        small { (text(&schedule.expression)) " " (text(&schedule.zone)) }
                    }
                }
                td.standing {
                    (state(colour_of(job.standing), word(job.standing)))
                    @if let Some(due) = job.state.due().filter(|_| job.standing == Standing::Overdue) {
                        small { "due " (self.short_time(due)) }
                    }
                }
                td.last data-title="Last run" {
                    @if let Some(run) = &job.run {
                        @if run.end.is_none() { "since " }
                        (self.short_time(run.began))
                        @if let Some(cause) = last_run.and_then(cause) { " " strong { (cause) } }
                        small { @if let Some(took) = run.took { (short_span(took)) " " } "on " (text(short_host(&run.host))) }
                    } @else { "–" }
                }
                td.month {
                    (strip(&days, dates))
                    (self.failures(month.failures()))
                    @if let Some(run) = job.state.last_skip(last_run) {
                        small { (self.short_time(run.at)) " " (text(&messages::refusal(run))) }
                    }
                    @for pause in record.pauses() {
                        small { a href="#locks" { "Paused" } @if let Some(note) = &pause.info.note { ": " (text(note)) } }
                    }
                    @if !record.queue.is_empty() { small { a href="#locks" { (record.queue.len()) " waiting" } } }
                }
                td.chart { (chart(&days)) }
                td.next data-title="Next" { @if let Some(next) = job.state.next_time() { (self.short_time(next)) } @else { "–" } }
            }
        }
    }

    /// Returns the last failed runs, newest first. Each has the time of its start, as the last run does.
    fn failures(&self, failures: &[Failure]) -> Markup {
        html! {
            @if !failures.is_empty() {
                ul.failures {
                    li { "Last failures:" }
                    @for end in failures.iter().rev().map(Failure::to_event) {
                        @let host = text(short_host(&end.info.host));
                        li { (self.short_time(end.began())) " " b { (cause(&end).unwrap_or_default()) } " on " (host) }
                    }
                }
            }
        }
    }

    fn lock_row(
        &self,
        key: &str,
        state: &Markup,
        since: Timestamp,
        until: Option<Timestamp>,
        info: &OwnerInfo,
    ) -> Markup {
        html! {
            tr {
                th scope="row" { (text(key)) }
                td.standing { (state) }
                td data-title="Since" {
                    (self.short_time(since))
                    @if let Some(until) = until { small { "until " (self.short_time(until)) } }
                    @else { small { "for " (short_span(self.now.since(since))) } }
                }
                td { (text(&info.to_string())) @if let Some(program) = &info.program { small { (text(program)) } } }
                td { @if let Some(note) = messages::note(info) { (text(&note)) } }
            }
        }
    }
}

/// Returns a text of a user or a store. It has no password and no invisible character, and its direction stays inside it.
fn text(text: &str) -> Markup {
    html! { bdi { (output::escape(&output::without_secrets(text))) } }
}

fn list(texts: impl IntoIterator<Item = impl AsRef<str>>) -> Markup {
    html! { @for (index, item) in texts.into_iter().enumerate() { @if index > 0 { ", " } (text(item.as_ref())) } }
}

/// Returns the line about a group of hosts. It names the hosts that need attention.
fn host_line(group: &HostGroup) -> Markup {
    let tone = if group.is_short() { Activity::Missed } else { Activity::Succeeded };
    let hosts = |is_meant: &dyn Fn(&HostEntry) -> bool| -> BTreeSet<&str> {
        group.loops.iter().filter(|entry| is_meant(entry)).map(|entry| &*entry.info.host).collect()
    };
    let remarks = [
        ("silent", group.silent().map(|entry| &*entry.info.host).collect()),
        ("late", hosts(&|entry| entry.state == HostState::Late)),
        ("broken file", hosts(&|entry| entry.report.is_broken)),
        ("other jobs", hosts(&|entry| group.differs(entry))),
    ];
    html! {
        p.scope {
            b { (text(group.name.as_str())) } " " (state(tone, &hosts::headcount(group)))
            @for (remark, hosts) in remarks { @if !hosts.is_empty() { " · " (remark) ": " (list(hosts)) } }
        }
    }
}

/// Returns the class of the style sheet that has the colour of an activity.
const fn class(activity: Activity) -> &'static str {
    match activity {
        Activity::Succeeded => "ok",
        Activity::Missed | Activity::Failed | Activity::Lost => "bad",
        Activity::Running => "run",
        Activity::Waiting | Activity::Refused | Activity::Unknown => "warn",
        Activity::Paused => "pause",
        Activity::Idle | Activity::Cooling | Activity::Held => "idle",
    }
}

/// Returns the symbol and the meaning of an activity. They are those of the table, except where a font has a clearer symbol.
fn symbol(activity: Activity) -> (char, &'static str) {
    let found = Activity::legend().find(|(other, ..)| *other == activity);
    let (_, symbol, meaning) = found.unwrap_or((activity, '?', ""));
    match activity {
        Activity::Succeeded => ('✓', meaning),
        Activity::Failed => ('×', meaning),
        Activity::Held => ('+', meaning),
        _ => (symbol, meaning),
    }
}

fn state(activity: Activity, word: &str) -> Markup {
    html! { span class={ "state " (class(activity)) } { (word) } }
}

/// Returns the box of a day. Most days are good or idle, and their boxes are short, so that a page of many jobs stays small.
fn day_box(activity: Activity, date: Option<&str>) -> Markup {
    html! {
        @match activity {
            Activity::Succeeded => i {},
            Activity::Idle => s {},
            _ => {
                @let (symbol, meaning) = symbol(activity);
                b class=(class(activity)) title=[date.map(|date| [date, meaning].join(": "))] { (symbol) }
            }
        }
    }
}

/// Returns the boxes of the days. A screen reader gets the number of days of each kind.
fn strip(days: &[Day], dates: &[String]) -> Markup {
    let mut label = String::from("Days");
    for (activity, _, meaning) in Activity::legend() {
        let count = days.iter().filter(|day| day.activity == activity).count();
        if count > 0 {
            let _ = write!(label, "; {meaning}: {count}");
        }
    }
    html! {
        div.days role="img" aria-label=(label) {
            @for (day, date) in days.iter().zip(dates) { (day_box(day.activity, Some(date))) }
        }
    }
}

/// Returns a bar for the longest successful run of each day, or nothing if no run has succeeded.
fn chart(days: &[Day]) -> Markup {
    let good = || days.iter().map(|day| day.counts).enumerate().filter(|(_, counts)| counts.ok > 0);
    let Some(longest) = good().map(|(_, counts)| counts.longest_ms).max() else { return html! {} };
    let height = |ms: u64| ms.saturating_mul(CHART_HEIGHT).div_ceil(longest.max(1)).max(1);
    html! {
        svg viewBox={ "-.5 0 " (DAYS) " " (CHART_HEIGHT) } preserveAspectRatio="none" aria-hidden="true" {
            path d={ @for (day, counts) in good() { "M" (day) " " (CHART_HEIGHT) "v-" (height(counts.longest_ms)) } } {}
        }
        small { "up to " (short_span(Duration::from_millis(longest))) }
    }
}
