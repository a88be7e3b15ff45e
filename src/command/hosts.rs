//! `dlock hosts`: lists the loops of `dlock cron` that report to the store, by their groups.

use serde_json::{Value, json};

use crate::cli::args;
use crate::codes::{MessageCode, log_error};
use crate::config;
use crate::config::settings::Settings;
use crate::connect;
use crate::exit::{Code, ExitError, ExitStatus};
use crate::job::HostGroup;
use crate::model::{Forgotten, Key, Record, matches};
use crate::output;
use crate::store::{Cx, Edit, OpenMode, Scope, Store, StoreError};
use crate::view::hosts::{draw, group_json, selected};
use crate::view::json::SCHEMA;
use crate::view::key_filter::KeyFilter;
use crate::view::messages;
use crate::view::scan::{Reader, Scan};

/// The exit status if a name matches no group.
const UNKNOWN: ExitStatus = ExitStatus::Code(1);

/// Lists the groups. Too few hosts do not change the exit code.
pub(super) fn hosts(args: &args::Hosts, settings: &Settings) -> Result<ExitStatus, ExitError> {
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
    let mut scan = Scan::new(reader, Scope::All, &Key::has_only_entries);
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
