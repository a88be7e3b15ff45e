//! `dlock hosts`: lists the loops of `dlock cron` that report to the store, by their groups.

use std::time::Duration;

use serde_json::{Value, json};

use super::host_groups::{headcount, selected};
use super::json::{SCHEMA, time};
use super::key_filter::KeyFilter;
use super::messages;
use super::scan::{Reader, Scan};
use crate::cli::args;
use crate::codes::{MessageCode, log_error};
use crate::config;
use crate::config::settings::Settings;
use crate::connect;
use crate::exit::{Code, ExitError, ExitStatus};
use crate::job::{HostEntry, HostGroup, HostState};
use crate::model::{Forgotten, Key, Record, matches};
use crate::output::{self, Column, Narrowing, Stream, Table, Terminal};
use crate::store::{Cx, Edit, OpenMode, Scope, Store, StoreError};

/// The exit status if a name matches no group.
const UNKNOWN: ExitStatus = ExitStatus::Code(1);

const COLUMNS: [Column; 6] = [
    Column::elastic("HOST"),
    Column::fixed("STATE"),
    Column::elastic("VERSION"),
    Column::fixed("STARTED"),
    Column::fixed("LAST REPORT"),
    Column::fixed("JOBS"),
];

const NARROWING: [Narrowing; 3] =
    [Narrowing::Drop("STARTED"), Narrowing::Drop("VERSION"), Narrowing::Drop("LAST REPORT")];

/// Lists the groups. Too few hosts do not change the exit code.
pub(crate) fn hosts(args: &args::Hosts, settings: &Settings) -> Result<ExitStatus, ExitError> {
    let names = config::patterns(&args.groups)?;
    let store = &*connect::open(settings, OpenMode::Look)?;
    let filter = KeyFilter::Matching(if names.is_empty() { vec!["*".into()] } else { names.clone() });
    let (records, gap) = read(Reader::new(settings, store), &names)?;
    let mut found: Vec<_> = records.iter().filter_map(|it| Some((selected(it, &filter, store.now())?, it))).collect();
    found.sort_by(|(one, _), (other, _)| one.name.cmp(&other.name));
    let mut status = ExitStatus::OK;
    for name in names.iter().filter(|name| gap.is_none() && !found.iter().any(|(it, _)| matches(name, &it.name))) {
        log_error!(
            NothingToShow,
            "no host has reported for '{name}' in {}; 'dlock hosts' lists all groups",
            store.describe()
        );
        status = UNKNOWN;
    }
    let groups = found.iter().map(|(group, _)| group);
    if args.forget {
        for (group, record) in &found {
            if !forget(settings, store, group, record)? {
                status = Code::Busy.into();
            }
        }
    } else if args.json {
        let groups: Vec<Value> = groups.map(group_json).collect();
        let report = json!({ "schema": SCHEMA, "store": store.identity(), "groups": groups });
        output::print_json(&report)?;
    } else if found.is_empty() && names.is_empty() && gap.is_none() {
        let advice = "add a line such as 'DLOCK_HOSTS=shop 3' to the crontab of 'dlock cron'";
        messages::report_nothing(&format!("no host has reported in {}; {advice}", store.describe()));
    } else {
        output::print(&groups.map(draw).collect::<Vec<_>>().join("\n"))?;
    }
    gap.map_or(Ok(status), |error| Err(error.into()))
}

/// Returns the records of the groups, and an error if some are missing. Lists the store unless all `names` are exact.
fn read(reader: Reader, names: &[String]) -> Result<(Vec<Record>, Option<StoreError>), StoreError> {
    let exact: Option<Vec<Key>> =
        names.iter().map(|name| Key::parse(name).ok().filter(|it| !it.is_pattern())).collect();
    if let Some(groups) = exact.filter(|groups| !groups.is_empty()) {
        let mut keys: Vec<Key> = groups.iter().map(Key::of_hosts).collect();
        keys.sort_unstable();
        keys.dedup();
        let found = KeyFilter::Named(keys).fold(reader, Scope::All, Some)?;
        return Ok((found.records, found.gaps.missing()));
    }
    let mut scan = Scan::new(reader, Scope::All, &Key::is_of_hosts);
    let (mut records, mut gap) = (Vec::new(), None);
    while let Some(batch) = scan.next_batch()? {
        for (_, record) in batch {
            match record {
                Ok(record) => records.extend(record),
                Err(error) => gap = Some(error),
            }
        }
    }
    Ok((records, scan.unseen.take().or(gap)))
}

/// Removes a group from all views. Returns `false` if it still has a host.
fn forget(settings: &Settings, store: &dyn Store, group: &HostGroup, record: &Record) -> Result<bool, StoreError> {
    let name = &group.name;
    let state = Forgotten { fence: record.fence, at: group.now };
    let is_gone =
        connect::retry(settings, store, || store.edit(Cx::default(), &record.key, &Edit::Forget(state)))?.has_effect;
    if is_gone {
        messages::report(MessageCode::Forgotten, &format!("the group '{name}' is forgotten"));
    } else {
        log_error!(Busy, "the group '{name}' still has hosts; remove DLOCK_HOSTS from their crontabs first");
    }
    Ok(is_gone)
}

/// Returns a line about a group, and the table of its loops and its silent hosts.
fn draw(group: &HostGroup) -> String {
    let warning = if group.is_short() { "only " } else { "" };
    let heading = output::escape(&format!("'{}' has {warning}{}", group.name, headcount(group))) + "\n";
    if group.loops.is_empty() && group.silent().next().is_none() {
        return heading;
    }
    let mut table = Table::new(&COLUMNS).narrowed_by(&NARROWING);
    for entry @ HostEntry { info, report, state, last_report } in group.loops.iter().chain(group.silent()) {
        let is_live = *state != HostState::Silent;
        let mark = if is_live && group.differs(entry) { " differs" } else { "" };
        let has_other_minimum = is_live && report.minimum as usize != group.minimum;
        let minimum = if has_other_minimum { format!(", minimum {}", report.minimum) } else { String::new() };
        table.push([
            info.host.clone(),
            word(*state).into(),
            report.version.clone(),
            messages::local_time(report.since),
            format!("{} ago", messages::span(Duration::from_secs(group.now.since(*last_report).as_secs()))),
            format!("{:04x}{mark}{minimum}", report.checksum),
        ]);
    }
    heading + &table.render(Terminal::of(Stream::Stdout))
}

const fn word(state: HostState) -> &'static str {
    match state {
        HostState::Running => "running",
        HostState::Broken => "broken",
        HostState::Ending => "ending",
        HostState::Late => "late",
        HostState::Silent => "silent",
        HostState::Ended => "ended",
    }
}

fn group_json(group: &HostGroup) -> Value {
    let entry_json = |entry @ HostEntry { info, report, state, last_report }: &HostEntry| {
        json!({
            "host": info.host,
            "pid": info.pid,
            "user": info.user,
            "state": word(*state),
            "version": report.version,
            "started": time(report.since),
            "last_report": time(*last_report),
            "minimum": report.minimum,
            "checksum": format!("{:04x}", report.checksum),
            "differs": *state != HostState::Silent && group.differs(entry),
            "broken": report.is_broken,
            "ending": report.is_ending,
        })
    };
    json!({
        "group": group.name.as_str(),
        "hosts": group.hosts().len(),
        "minimum": group.minimum,
        "loops": group.loops.iter().map(entry_json).collect::<Vec<_>>(),
        "silent": group.silent().map(entry_json).collect::<Vec<_>>(),
    })
}
