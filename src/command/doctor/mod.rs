//! `dlock doctor`: checks whether a store can be trusted with locks. It changes only a key of its own.

mod findings;
mod trial;

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::{Map, Value, json};

use self::findings::AcceptedFindings;
use crate::cli::args;
use crate::codes::FindingId;
use crate::config::settings::{LeaseTimes, Settings, brief_ttl};
use crate::config::{self, Origin, Setting};
use crate::connect::{self, StoredId};
use crate::exit::{Code, ExitError, ExitStatus};
use crate::holder::{RequestLimits, heartbeat_interval};
use crate::model::Timestamp;
use crate::os::clock::{self, BootInstant};
use crate::output::{self, Stream, Terminal};
use crate::store::diagnosis::{Diagnosis, Finding, Severity};
use crate::store::{Cx, ErrorKind, OpenMode, Scope, Store, StoreError};
use crate::view::json::SCHEMA;
use crate::view::messages;

/// How many times the clock of the store is read.
const CLOCK_SAMPLES: usize = 50;

/// The maximum number of records to read. Other records were probably written by the same versions of dlock.
const MAX_RECORDS: usize = 200;

/// The clock differences above which `doctor` reports a note and a warning.
const CLOCK_DIFFERENCES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(10));

/// The findings that already say why no run works, and that of a ring which a lock would set up.
const NO_TRIAL: [FindingId; 12] = [
    FindingId::Replica,
    FindingId::Loading,
    FindingId::ClusterNode,
    FindingId::CannotWriteDisk,
    FindingId::UnservedSlots,
    FindingId::ClusterDown,
    FindingId::OtherRing,
    FindingId::TableRights,
    FindingId::CannotMakeTable,
    FindingId::NoSchema,
    FindingId::DatabaseFull,
    FindingId::NotInRing,
];

/// A setting and its source.
struct SettingOrigin {
    name: &'static str,
    value: String,
    from: Origin,
    /// What determines the default value, if anything does.
    by: Option<&'static str>,
}

/// The latency of the store, and the difference between its clock and the local one.
struct Timing {
    /// The round-trip times in ascending order.
    round_trips: Vec<Duration>,
    /// The number of microseconds by which the clock of the store is ahead.
    offset: i64,
    /// The possible error of `offset`: the network delay and the resolution of the clock.
    bound: Duration,
}

/// The results of all checks.
struct Report {
    store: String,
    store_id: Option<String>,
    settings: Vec<SettingOrigin>,
    error: Option<StoreError>,
    timing: Option<Timing>,
    facts: Vec<(&'static str, String)>,
    findings: Vec<Finding>,
    accepted: AcceptedFindings,
}

/// Checks the store and prints the results.
///
/// Returns code 1 if there are warnings, because a lock may be lost. If no lock can be taken, returns the code of the
/// error.
pub(super) fn doctor(doctor: &args::Doctor, settings: &Settings) -> Result<ExitStatus, ExitError> {
    let times = settings.lease_times(None, None)?;
    settings.time_zone.as_ref().map(|name| config::load_zone(Some(name))).transpose()?;
    let mut report = Report {
        store: settings.store.value.identity(),
        settings: settings_with_origin(settings, &times.ttl, &times.kill_after),
        store_id: None,
        error: None,
        timing: None,
        facts: Vec::new(),
        findings: findings::of_configuration(settings),
        accepted: AcceptedFindings::read(doctor, settings),
    };
    if let Err(error) = report.run_checks(settings, &times) {
        let finding = Finding::from(&error);
        report.accepted.warn_of(&finding);
        report.findings.push(finding);
        report.error = Some(error);
    }
    let accepted = &report.accepted;
    report.findings.sort_by_key(|finding| (accepted.has(finding), finding.severity));
    let text = if doctor.json {
        output::escape_json(&format!("{:#}", report.json())) + "\n"
    } else {
        report.text(Terminal::of(Stream::Stdout).map_or(usize::MAX, |terminal| terminal.room()))
    };
    output::print(&text)?;
    Ok(match report.error {
        Some(error) => Code::from(error.kind).into(),
        None if report.count(Severity::Warning) > 0 => ExitStatus::Code(1),
        None => ExitStatus::OK,
    })
}

/// Returns a finding if records of keys in use cannot be read, for example because a newer dlock wrote them.
fn unreadable_records(store: &dyn Store) -> Option<Finding> {
    // The diagnosis of the store already reports missing permissions.
    let mut keys = store.keys(Scope::Live).ok()?;
    keys.truncate(MAX_RECORDS);
    let errors: Vec<StoreError> = store.inspect_all(&keys).ok()?.into_iter().filter_map(Result::err).collect();
    let first = errors.first()?;
    Some(Finding::warning(
        FindingId::UnreadableRecords,
        format!("{} of {} keys in use cannot be read: {first}", errors.len(), keys.len()),
        "dlock cannot determine who holds these keys, and does not grant them",
        "upgrade dlock to the newest version that uses this store",
    ))
}

/// Returns the settings and their sources.
fn settings_with_origin(
    settings: &Settings,
    ttl: &Setting<Duration>,
    kill_after: &Setting<Duration>,
) -> Vec<SettingOrigin> {
    let new = |name, value, from: &Origin| SettingOrigin { name, value, from: from.clone(), by: None };
    let span = |name, setting: &Setting<Duration>| new(name, messages::span(setting.value), &setting.from);
    let config = settings.config.as_ref();
    let config = config.map(|path| new("config", path.value.display().to_string(), &path.from));
    let others = [
        SettingOrigin {
            by: settings.default_by,
            ..new("store", settings.store.value.to_string(), &settings.store.from)
        },
        span("store_timeout", &settings.store_timeout),
        span("ttl", ttl),
        span("kill_after", kill_after),
    ];
    let zone = settings.time_zone.as_ref().map(|zone| new("time_zone", zone.value.clone(), &zone.from));
    config.into_iter().chain(others).chain(zone).collect()
}

impl Report {
    /// Runs all checks that need the store.
    fn run_checks(&mut self, settings: &Settings, times: &LeaseTimes) -> Result<(), StoreError> {
        let (ttl, kill_after) = (times.ttl.value, times.kill_after.value);
        // The store may fail just before a heartbeat.
        let silence = clock::least_elsewhere(ttl).saturating_sub(kill_after + heartbeat_interval(ttl, kill_after));
        let store = connect::open_store(settings, OpenMode::Look)?;
        store.identity().clone_into(&mut self.store);
        store.connections().log_in()?;
        // The first request opens the connection and may be retried, so it is not measured.
        connect::retry(settings, &*store, || store.clock(Cx::default()))?;
        let timing = Timing::measure(&*store)?;
        self.findings.extend(timing.latency_finding(RequestLimits::slowest_renewal(ttl, kill_after)));
        self.findings.extend(timing.clock_finding());
        self.timing = Some(timing);
        let Diagnosis { facts, findings, .. } = connect::retry(settings, &*store, || store.admin().diagnose(silence))?;
        self.facts = facts;
        self.findings.extend(findings);
        match StoredId::read(&*store, Cx::default(), None) {
            Ok(found) => {
                self.store_id = found.id().map(str::to_owned);
                // Clients can notice the loss of a store that has an id.
                self.findings.retain(|finding| finding.id != FindingId::ForeignKeys || found.id().is_none());
                found.check_agreement(&*store)?;
                // With the setting, that is an error.
                self.findings.extend(found.gap().filter(|_| settings.store_id.is_none()));
            }
            // The trial reports the cause.
            Err(error) => log::debug!("{error}"),
        }
        connect::check_id(settings, &*store, Cx::default(), None)?;
        // The diagnosis of a directory already reads its files.
        if !self.findings.iter().any(|finding| finding.id == FindingId::UnusableKeyFiles) {
            self.findings.extend(unreadable_records(&*store));
            match findings::of_old_keys(&*store) {
                Ok(finding) => self.findings.extend(finding),
                // The diagnosis of the store already reports missing permissions.
                Err(error) => log::debug!("{error}"),
            }
        }
        self.try_lock(settings, &*store, brief_ttl(&times.ttl))
    }

    /// Tries a lock on a server. The diagnosis of a directory has tried all that a lock needs.
    fn try_lock(&mut self, settings: &Settings, store: &dyn Store, ttl: Duration) -> Result<(), StoreError> {
        if settings.store.value.directory().is_some() || self.findings.iter().any(|it| NO_TRIAL.contains(&it.id)) {
            return Ok(());
        }
        let finding = trial::run(settings, store, ttl, &self.findings)?;
        let is_split = |new: &Finding| new.id == FindingId::SeveralPrimaries || new.id == FindingId::SeveralClusters;
        let finding = finding.filter(|new| !is_split(new) || self.findings.iter().all(|known| known.id != new.id));
        self.findings.extend(finding);
        Ok(())
    }

    /// Returns the timing, unless the store tells no time, so that the local clock was compared with itself.
    fn clock(&self) -> Option<&Timing> {
        self.timing.as_ref().filter(|_| self.facts.iter().all(|(name, _)| *name != Diagnosis::UNKNOWN_CLOCK))
    }

    fn count(&self, severity: Severity) -> usize {
        self.not_accepted().filter(|finding| finding.severity == severity).count()
    }

    /// Returns the findings that the user does not accept.
    fn not_accepted(&self) -> impl Iterator<Item = &Finding> {
        self.findings.iter().filter(|finding| !self.accepted.has(finding))
    }

    /// Returns the report as text in lines of at most `columns` columns.
    fn text(&self, columns: usize) -> String {
        let mut facts = Vec::new();
        for SettingOrigin { name, value, from, by } in &self.settings {
            let by = by.map_or_default(|by| format!(", by {by}"));
            facts.push((*name, format!("{value} ({from}{by})")));
        }
        facts.extend(self.store_id.clone().map(|id| ("store_id", id)));
        if let Some(timing) = &self.timing {
            facts.push(("latency", timing.to_string()));
        }
        facts.extend(self.clock().map(|timing| ("clock", timing.clock_text())));
        facts.extend(self.facts.iter().map(|(name, value)| (*name, value.clone())));
        let widest = facts.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
        let mut text = String::new();
        for (name, value) in facts {
            let name = name.replace('_', " ");
            text += &block(&format!("{name:widest$}  "), widest + 2, &value, columns);
        }
        for finding in &self.findings {
            let accepted = if self.accepted.has(finding) { "accepted " } else { "" };
            text += "\n";
            text += &block(&format!("{accepted}{}: ", finding.severity), 2, &finding.what, columns);
            text += &block("  why: ", 7, &finding.why, columns);
            text += &block("  do:  ", 7, &finding.remedy, columns);
            text += &block("  id:  ", 7, finding.id.text(), columns);
        }
        format!("{text}\n{}\n", self.summary())
    }

    /// Returns the last line, which counts the findings.
    fn summary(&self) -> String {
        let counted =
            [Severity::Error, Severity::Warning, Severity::Note].map(|severity| (severity, self.count(severity)));
        let mut parts = Vec::new();
        for (severity, count) in counted.into_iter().filter(|(_, count)| *count > 0) {
            parts.push(messages::count(count as u64, &severity.to_string()));
        }
        if self.not_accepted().all(|finding| finding.severity == Severity::Note) {
            parts.insert(0, "sound".into());
        }
        let accepted = self.findings.len() - self.not_accepted().count();
        if accepted > 0 {
            parts.push(messages::count(accepted as u64, "accepted finding"));
        }
        parts.join(", ")
    }

    /// Returns the report as JSON.
    fn json(&self) -> Value {
        let facts: Map<String, Value> =
            self.facts.iter().map(|(name, value)| ((*name).to_owned(), json!(value))).collect();
        let setting = |SettingOrigin { name, value, from, by }: &SettingOrigin| {
            let from = match from {
                Origin::File(path) => path.display().to_string(),
                from => from.to_string(),
            };
            let mut setting = json!({ "name": name, "value": value, "from": from });
            if let Some(by) = by {
                setting["by"] = json!(by);
            }
            setting
        };
        let finding = |finding: &Finding| {
            let Finding { id, severity, what, why, remedy } = finding;
            json!({
                "id": id.text(),
                "severity": severity.to_string(),
                "accepted": self.accepted.has(finding),
                "what": what,
                "why": why,
                "do": remedy,
            })
        };
        let is_reachable =
            self.error.as_ref().is_none_or(|error| !error.is_temporary() && error.kind != ErrorKind::Stuck);
        json!({
            "schema": SCHEMA,
            "store": self.store,
            "store_id": self.store_id,
            "reachable": is_reachable,
            "error": self.error.as_ref().map(ToString::to_string),
            "latency_us": self.timing.as_ref().map(Timing::json),
            "clock_offset_ms": self.clock().map(|timing| timing.offset / 1000),
            "clock_bound_ms": self.clock().map(|timing| timing.bound.as_micros().div_ceil(1000)),
            "facts": facts,
            "settings": self.settings.iter().map(setting).collect::<Vec<_>>(),
            "findings": self.findings.iter().map(finding).collect::<Vec<_>>(),
        })
    }
}

/// Returns a label and a text, wrapped to `columns` columns. The lines after the first one are indented.
fn block(label: &str, indent: usize, text: &str, columns: usize) -> String {
    let text = format!("{label}{}", output::escape(text));
    let (label, text) = text.split_at(label.len());
    let lines = output::wrap(text, columns.saturating_sub(label.len().max(indent)));
    let lines = lines.iter().enumerate().map(|(index, line)| {
        let before = if index == 0 { label.to_owned() } else { " ".repeat(indent) };
        format!("{before}{line}\n")
    });
    lines.collect()
}

impl Timing {
    /// Reads the clock of the store repeatedly.
    fn measure(store: &dyn Store) -> Result<Self, StoreError> {
        let mut samples = Vec::with_capacity(CLOCK_SAMPLES);
        for _ in 0..CLOCK_SAMPLES {
            let (wall, sent) = (SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default(), BootInstant::now());
            let store_time = store.clock(Cx::default())?;
            let round_trip = BootInstant::now().since(sent);
            let local_time = Timestamp::default().after(wall + round_trip / 2);
            let signed = |stamp: Timestamp| i64::try_from(stamp.micros()).unwrap_or(i64::MAX);
            samples.push((round_trip, signed(store_time).saturating_sub(signed(local_time))));
        }
        samples.sort_unstable();
        // The fastest response gives the best estimate of the clock (RFC 5905, section 10).
        let (fastest, offset) = samples.first().copied().unwrap_or_default();
        Ok(Self {
            round_trips: samples.into_iter().map(|(round_trip, _)| round_trip).collect(),
            offset,
            bound: fastest / 2 + Duration::from_micros(1) + store.connections().clock_grain(),
        })
    }

    /// Returns a percentile of the round-trip times.
    fn percentile(&self, percent: usize) -> Duration {
        let rank = (self.round_trips.len() * percent).div_ceil(100).max(1);
        self.round_trips.get(rank - 1).copied().unwrap_or_default()
    }

    fn json(&self) -> Value {
        let micros = |percent| u64::try_from(self.percentile(percent).as_micros()).unwrap_or(u64::MAX);
        json!({ "min": micros(0), "median": micros(50), "p99": micros(99), "count": self.round_trips.len() })
    }

    /// Returns the difference between the clocks.
    fn distance(&self) -> Duration {
        Duration::from_micros(self.offset.unsigned_abs())
    }

    /// Returns the direction of the difference, as seen from the store.
    fn direction(&self) -> &'static str {
        if self.offset > 0 { "ahead of" } else { "behind" }
    }

    /// Describes the difference between the clocks.
    fn clock_text(&self) -> String {
        let bound = millis(self.bound);
        if self.distance() <= self.bound {
            return format!("same as the local clock, give or take {bound}");
        }
        format!("{} {} the local clock, give or take {bound}", millis(self.distance()), self.direction())
    }

    /// Returns a finding if the clocks differ too much.
    fn clock_finding(&self) -> Option<Finding> {
        let excess = self.distance().saturating_sub(self.bound);
        let (note, warning) = CLOCK_DIFFERENCES;
        (excess > note).then(|| {
            let (new, id): (fn(_, _, _, _) -> _, _) = if excess > warning {
                (Finding::warning, FindingId::ClockOff)
            } else {
                (Finding::note, FindingId::ClockDiffers)
            };
            new(
                id,
                format!(
                    "the store's clock is {} {} the local clock",
                    messages::span(self.distance()),
                    self.direction()
                ),
                "one of the clocks is wrong: after a failover between servers with different clocks, fencing tokens \
                 may not increase, and '--min-hold' may end too early",
                "synchronize the clocks of all machines with NTP (chrony, systemd-timesyncd)",
            )
        })
    }

    /// Returns a finding if the store takes longer than the `limit` for a renewal.
    fn latency_finding(&self, limit: Duration) -> Option<Finding> {
        let slow = self.percentile(99);
        (slow > limit).then(|| {
            Finding::warning(
                FindingId::SlowAnswers,
                format!(
                    "some responses of the store take {}, but a holder is only safe with up to {}",
                    millis(slow),
                    millis(limit)
                ),
                "a lease that cannot be renewed in time is lost, and dlock stops its command",
                "use a longer --ttl, or a store that is closer or less loaded",
            )
        })
    }
}

impl fmt::Display for Timing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [min, median, p99] = [0, 50, 99].map(|percent| millis(self.percentile(percent)));
        write!(f, "min {min}, median {median}, p99 {p99} of {}", self.round_trips.len())
    }
}

/// Formats a latency.
fn millis(span: Duration) -> String {
    match span.as_micros() {
        micros @ ..1000 => format!("{micros}µs"),
        micros @ ..1_000_000 => format!("{}.{}ms", micros / 1000, micros / 100 % 10),
        _ => messages::span(span),
    }
}
