//! Diagnoses stores that are made of several servers: each server by itself, and all of them together.

use std::io;
use std::time::Duration;

use super::clocks::{ClockReading, clock_difference, read_clock};
use crate::codes::FindingId;
use crate::store::diagnosis::{Diagnosis, Finding};
use crate::store::redis::fan_out::fan_out;
use crate::store::{ErrorKind, Store, StoreError};

/// Examines all stores in parallel. `impact` says what it means for locks if one of them does not answer.
///
/// # Errors
/// [`StoreError`] if none of them can be used.
pub(in crate::store::redis) fn examine(
    stores: &[&dyn Store],
    silence: Duration,
    impact: &str,
) -> Result<Diagnosis, StoreError> {
    let examine_one = |store: &&dyn Store| Ok((read_clock(*store)?, store.admin().diagnose(silence)?));
    let results = fan_out(stores, examine_one).map_err(|error: io::Error| StoreError::new(ErrorKind::Os, error))?;
    let mut found = Diagnosis::default();
    let mut answered = Vec::new();
    let mut failed = None;
    for (store, result) in stores.iter().zip(results) {
        match result {
            Ok((clock, examined)) => answered.push((store.info().name.clone(), clock, examined)),
            Err(error) => {
                let Finding { what, remedy, .. } = Finding::from(&error);
                found.findings.push(Finding::warning(FindingId::SilentNode, what, impact, remedy));
                failed = Some(error);
            }
        }
    }
    if let Some(error) = failed.filter(|_| answered.is_empty()) {
        return Err(error);
    }
    found.know("servers", format!("{} of {} answer", answered.len(), stores.len()));
    merge_facts(&mut found, &answered);
    let clocks: Vec<(&str, ClockReading)> = answered.iter().map(|(name, clock, _)| (&**name, *clock)).collect();
    found.findings.extend(clock_difference(&clocks));
    found.findings.extend(repeated_servers(&answered));
    found
        .findings
        .extend(each_once(answered.into_iter().map(|(name, _, examined)| (name, examined.findings)).collect()));
    Ok(found)
}

/// The facts that are listed for each server if they differ.
const LISTED_FACTS: [&str; 3] = ["version", "memory", "persistence"];

/// Adds the facts that are the same for all servers. Some of the others are listed for each server.
fn merge_facts(found: &mut Diagnosis, answered: &[(String, ClockReading, Diagnosis)]) {
    let Some((_, _, first)) = answered.first() else { return };
    for (name, value) in &first.facts {
        let of = |examined: &Diagnosis| examined.facts.iter().find(|fact| fact.0 == *name).map(|fact| fact.1.clone());
        let all: Vec<String> = answered.iter().map(|(_, _, examined)| of(examined).unwrap_or_default()).collect();
        if all.iter().all(|other| other == value) {
            found.know(name, value);
        } else if LISTED_FACTS.contains(name) {
            found.know(name, all.join("; "));
        }
    }
}

/// Returns a finding for each server that has a second name.
fn repeated_servers(answered: &[(String, ClockReading, Diagnosis)]) -> Vec<Finding> {
    let same = |index: usize| {
        let (name, _, examined) = &answered[index];
        let run = examined.run.as_ref()?;
        let (other, _, _) = answered[..index].iter().find(|(_, _, other)| other.run.as_ref() == Some(run))?;
        Some(Finding::warning(
            FindingId::SameServer,
            format!("{other} and {name} are the same server"),
            "the server counts as two nodes, and both fail at the same time",
            "name each server only once in the URL",
        ))
    };
    (0..answered.len()).filter_map(same).collect()
}

/// Merges the findings of several servers.
///
/// A finding that all servers share is listed once. The others begin with the names of the servers.
pub(super) fn each_once(found: Vec<(String, Vec<Finding>)>) -> Vec<Finding> {
    let all = found.len();
    let mut merged: Vec<(Finding, Vec<String>)> = Vec::new();
    for (name, findings) in found {
        for finding in findings {
            match merged.iter_mut().find(|(known, _)| *known == finding) {
                Some((_, names)) => names.push(name.clone()),
                None => merged.push((finding, vec![name.clone()])),
            }
        }
    }
    let add_names = |(finding, names): (Finding, Vec<String>)| {
        if names.len() == all {
            return finding;
        }
        Finding { what: format!("{}: {}", names.join(", "), finding.what), ..finding }
    };
    merged.into_iter().map(add_names).collect()
}
