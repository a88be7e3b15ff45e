//! The facts that a request and an exit have gained since their types were released.
//!
//! A released struct gets no further field. So these facts are stored among the `unknown` fields of [`OwnerInfo`] and
//! [`CommandExit`], which older versions keep unchanged. Only this file and the script of Redis know that form.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::unknown::Unknown;
use super::{CommandExit, HostReport, Key, Occurrence, OwnerInfo, Terms};

/// How the terms begin in JSON. Quotes in strings are escaped, so no text of a user looks like this.
pub(super) const TERMS_START: &str = r#""terms":{"#;

/// What a request says besides its host, process and user.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub(crate) struct Details {
    pub(crate) terms: Terms,
    /// Whether the request is that of a scheduled run for the key of its job.
    pub(crate) is_scheduled: bool,
    /// Whether the key is only a resource for the request: a script acquires it, or a run needs it for `--also`.
    pub(crate) is_resource: bool,
    /// The further key that a run did not get, in its trace at its own key.
    pub(crate) busy_key: Option<Key>,
    /// The key of the job, in the request of a scheduled run for a further key of `--also`.
    pub(crate) job_of: Option<Key>,
    /// The main key and the number of a build, in its request for a further key of `--also`.
    pub(crate) build_of: Option<(Key, u64)>,
    /// The key that a run with `--also` requests after this one.
    pub(crate) next_key: Option<Key>,
    /// Whether a keeper makes the request, for the process of `dlock acquire --while`.
    pub(crate) has_keeper: bool,
    /// The processes of a keeper's request. Version 0.3.0 does not name them.
    pub(crate) keeper_processes: Option<KeeperProcesses>,
    /// Whether this is an entry in the list of pauses that may not have reached all its keys.
    pub(crate) is_unfinished_pause: bool,
    /// Whether a user takes a key out of pauses that go on for other keys.
    pub(crate) is_exemption: bool,
    /// A checksum of the programs of a crontab's job, with their paths. Version 0.6.0 has none.
    pub(crate) paths: Option<u16>,
    /// The report of a loop, in its request for the key of its group.
    pub(crate) host_report: Option<HostReport>,
}

/// A keeper and the process that it guards, each as the text of its `ProcessIdentity`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeeperProcesses {
    pub(crate) keeper: String,
    pub(crate) guarded: String,
}

/// The build that a request belongs to.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Build {
    /// The key for which the number counts, if that is not the requested one.
    pub(crate) main: Option<Key>,
    pub(crate) number: u64,
}

/// What an exit says besides its code and its signal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ExitDetails {
    /// Whether the command could not be started. The exit code is then that of dlock.
    pub(crate) is_not_started: bool,
    /// Whether the command still ran when its job with `--overlap` released the key. The exit code is then 0.
    pub(crate) has_run_on: bool,
    /// The scheduled time that the command has run for.
    pub(crate) occurrence: Option<Occurrence>,
}

impl Details {
    /// Returns the build of the request, if it has a number.
    pub(crate) fn build(&self) -> Option<Build> {
        match &self.build_of {
            Some((main, number)) => Some(Build { main: Some(main.clone()), number: *number }),
            None => Some(Build { main: None, number: self.terms.sequence? }),
        }
    }
}

impl OwnerInfo {
    /// Returns [`Details::is_scheduled`] without the cost of the other details.
    pub(super) fn is_scheduled(&self) -> bool {
        self.unknown.contains_key("scheduled")
    }

    /// Returns [`Details::has_keeper`] without the cost of the other details.
    pub(super) fn has_keeper(&self) -> bool {
        self.unknown.contains_key("keeper")
    }

    /// Reads the details from their stored form.
    pub(crate) fn details(&self) -> Details {
        let fields = &self.unknown;
        Details {
            terms: read(fields, "terms").unwrap_or_default(),
            is_scheduled: self.is_scheduled(),
            is_resource: fields.contains_key("resource"),
            busy_key: read(fields, "busy_key"),
            job_of: read(fields, "job_of"),
            build_of: read(fields, "build_of"),
            next_key: read(fields, "next_key"),
            has_keeper: self.has_keeper(),
            keeper_processes: read(fields, "keeper_processes"),
            is_unfinished_pause: fields.contains_key("unfinished"),
            is_exemption: fields.contains_key("exemption"),
            paths: read(fields, "paths"),
            host_report: read(fields, "host_report"),
        }
    }

    /// Writes the details in their stored form, in place of the earlier ones.
    pub(crate) fn with_details(mut self, new: &Details) -> Self {
        let old = self.details();
        let fields = &mut self.unknown;
        write(fields, "terms", &old.terms, &new.terms);
        write(fields, "scheduled", &old.is_scheduled, &new.is_scheduled);
        write(fields, "resource", &old.is_resource, &new.is_resource);
        write(fields, "busy_key", &old.busy_key, &new.busy_key);
        write(fields, "job_of", &old.job_of, &new.job_of);
        write(fields, "build_of", &old.build_of, &new.build_of);
        write(fields, "next_key", &old.next_key, &new.next_key);
        write(fields, "keeper", &old.has_keeper, &new.has_keeper);
        write(fields, "keeper_processes", &old.keeper_processes, &new.keeper_processes);
        write(fields, "unfinished", &old.is_unfinished_pause, &new.is_unfinished_pause);
        write(fields, "exemption", &old.is_exemption, &new.is_exemption);
        write(fields, "paths", &old.paths, &new.paths);
        write(fields, "host_report", &old.host_report, &new.host_report);
        self
    }

    /// Returns whether the request has any terms, even if only a newer version knows them.
    pub(crate) fn has_terms(&self) -> bool {
        self.unknown.contains_key("terms")
    }
}

impl CommandExit {
    /// Reads the details from their stored form.
    pub(crate) fn details(&self) -> ExitDetails {
        let fields = &self.unknown;
        ExitDetails {
            is_not_started: fields.contains_key("not_started"),
            has_run_on: fields.contains_key("ran_on"),
            occurrence: read(fields, "scheduled"),
        }
    }

    /// Writes the details in their stored form, in place of the earlier ones.
    pub(crate) fn with_details(mut self, new: ExitDetails) -> Self {
        let old = self.details();
        write(&mut self.unknown, "not_started", &old.is_not_started, &new.is_not_started);
        write(&mut self.unknown, "ran_on", &old.has_run_on, &new.has_run_on);
        write(&mut self.unknown, "scheduled", &old.occurrence, &new.occurrence);
        self
    }
}

/// Returns the value of a field, or `None` if it is missing or damaged. A damaged field is no reason to refuse a lock.
fn read<T: DeserializeOwned>(fields: &Unknown, name: &str) -> Option<T> {
    T::deserialize(fields.get(name)?).ok()
}

/// Sets a field, or removes it if the value is the default. Released versions take the presence of a field as a yes.
///
/// A field whose value stays is not touched, because a newer version may have stored more in it.
fn write<T: Default + PartialEq + Serialize>(fields: &mut Unknown, name: &str, old: &T, new: &T) {
    if new == old {
        return;
    }
    if *new == T::default() {
        fields.remove(name);
    } else {
        fields.insert(name.into(), serde_json::json!(new));
    }
}

#[cfg(test)]
mod tests {
    use super::{Details, ExitDetails};
    use crate::model::{CommandExit, OwnerInfo};

    #[test]
    fn details_keep_the_released_form_and_the_fields_of_newer_versions() {
        let stored = concat!(
            r#"{"host":"h","pid":1,"user":"u","build_of":["main",7],"job_of":"main","keeper":true,"#,
            r#""keeper_processes":{"guarded":"g","keeper":"k"},"newer":[1],"next_key":"z","scheduled":true,"#,
            r#""terms":{"first":true,"replace":true,"sequence":"8"},"unfinished":true}"#
        );
        let info: OwnerInfo = serde_json::from_str(stored).expect("JSON");
        let details = info.details();
        let plain = info.with_details(&Details::default());
        assert_eq!(serde_json::to_string(&plain).expect("JSON"), r#"{"host":"h","pid":1,"user":"u","newer":[1]}"#);
        assert_eq!(serde_json::to_string(&plain.with_details(&details)).expect("JSON"), stored);

        let stored = r#"{"exit":127,"newer":[1],"not_started":true,"scheduled":{"next":2,"time":1}}"#;
        let exit: CommandExit = serde_json::from_str(stored).expect("JSON");
        let details = exit.details();
        let plain = exit.with_details(ExitDetails::default());
        assert_eq!(serde_json::to_string(&plain).expect("JSON"), r#"{"exit":127,"newer":[1]}"#);
        assert_eq!(serde_json::to_string(&plain.with_details(details)).expect("JSON"), stored);
    }

    #[test]
    fn a_change_of_one_detail_keeps_what_a_newer_version_has_added_to_others() {
        let stored = r#"{"host":"h","pid":1,"user":"u","scheduled":{"until":7},"terms":{"first":true,"rank":5}}"#;
        let info: OwnerInfo = serde_json::from_str(stored).expect("JSON");
        let changed = info.of_unfinished_pause(true).of_unfinished_pause(false);
        assert_eq!(serde_json::to_string(&changed).expect("JSON"), stored);
    }

    #[test]
    fn a_damaged_detail_hides_no_other() {
        let stored = r#"{"host":"h","pid":1,"user":"u","next_key":"","terms":{"first":true}}"#;
        let details = serde_json::from_str::<OwnerInfo>(stored).expect("JSON").details();
        assert_eq!((details.next_key, details.terms.first), (None, true));
    }
}
