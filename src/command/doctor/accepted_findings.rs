//! Determines which findings of `dlock doctor` the user accepts.

use crate::cli::args;
use crate::codes::{FindingId, StableIds as _, log_warn};
use crate::config;
use crate::config::settings::Settings;
use crate::store::Severity;
use crate::store::diagnosis::Finding;

/// The ids of the findings that the user accepts.
pub(crate) struct AcceptedFindings(Vec<FindingId>);

impl AcceptedFindings {
    /// Reads the ids from the flags and the config file. Warns about unknown ids, which another version may know.
    pub(crate) fn read(doctor: &args::Doctor, settings: &Settings) -> Self {
        let flags = doctor.accept.iter().map(|id| (id.as_str(), "--accept"));
        let all = flags.chain(settings.accept.iter().map(|(id, source)| (id.as_str(), source.as_str())));
        let parse = |(text, source): (&str, &str)| {
            let id = FindingId::ALL.iter().find(|id| id.text() == text.trim()).copied();
            if id.is_none() {
                // Text that is not an id may be a secret in the wrong place.
                let is_id = !text.is_empty() && text.chars().all(|c| c.is_ascii_lowercase() || c == '-');
                let shown = if is_id { format!("no finding '{text}'") } else { "no such finding".into() };
                let nearest = config::nearest(text, FindingId::ALL.iter().map(|id| id.text())).filter(|_| is_id);
                let hint = nearest.map_or_default(|id| format!("; did you mean '{id}'?"));
                log_warn!(UnknownFinding, "{source}: this dlock knows {shown}{hint}");
            }
            id
        };
        Self(all.filter_map(parse).collect())
    }

    /// Returns whether the user accepts a finding.
    ///
    /// An error cannot be accepted, because no lock can be taken while it lasts.
    pub(crate) fn has(&self, finding: &Finding) -> bool {
        finding.severity != Severity::Error && self.0.contains(&finding.id)
    }

    /// Warns if the user tries to accept an error.
    pub(crate) fn warn_of(&self, error: &Finding) {
        if self.0.contains(&error.id) {
            log_warn!(NotAcceptable, "'{}' is an error, which cannot be accepted: no lock can be acquired", error.id);
        }
    }
}
