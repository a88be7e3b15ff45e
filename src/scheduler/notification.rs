//! What the loop hands to an alarm command or to a recovery command.

use std::ffi::OsStr;
use std::mem::discriminant;

use super::alarm_text::Text;
use super::fault::FaultKind;
use super::jobs::{Job, Jobs};
use crate::job::{HostsMessage, Message, Sequel};
use crate::model::{Key, Timestamp};

/// An alarm, or the recovery that follows it.
#[derive(Clone)]
pub(super) struct Notification {
    pub(super) subject: Subject,
    pub(super) is_recovery: bool,
    /// The jobs that it is about. It goes to the present command of the first one that still has a command.
    pub(super) keys: Vec<Key>,
    pub(super) text: Text,
}

/// What a notification is about.
#[derive(Clone)]
pub(super) enum Subject {
    Job(Message),
    /// Many jobs that no host has started. Each key has its message.
    Group(Vec<Message>),
    Hosts(HostsNotice),
    Incident(Incident),
    Store(FaultKind),
    Loss,
    File,
    Test,
}

/// A message about a group of hosts, for the alarm command with this lock.
#[derive(Clone)]
pub(super) struct HostsNotice {
    pub(super) group: Key,
    pub(super) lock: Key,
    pub(super) message: HostsMessage,
}

/// A fault that gets one alarm from any host, and no recovery.
#[derive(Clone)]
pub(super) struct Incident {
    /// The lock for the alarm. Its record tells whether an alarm has come `since` the fault has begun.
    pub(super) lock: Key,
    pub(super) since: Timestamp,
    pub(super) kind: IncidentKind,
}

#[derive(Clone)]
pub(super) enum IncidentKind {
    /// The loop on this host has fallen silent.
    Silence(String),
    /// Two crontabs have the job.
    Conflict,
}

impl Notification {
    pub(super) const fn alarm(subject: Subject, keys: Vec<Key>, text: Text) -> Self {
        Self { subject, is_recovery: false, keys, text }
    }

    pub(super) fn of_job(key: Key, message: Message, text: Text) -> Self {
        let is_recovery = matches!(message, Message::Recovery(_));
        Self { subject: Subject::Job(message), is_recovery, keys: vec![key], text }
    }

    /// Returns the value of `DLOCK_REASON`.
    pub(super) const fn reason(&self) -> &'static str {
        match self.subject {
            Subject::Job(_) | Subject::Group(_) => "overdue",
            Subject::Hosts(_) | Subject::Incident(Incident { kind: IncidentKind::Silence(_), .. }) => "hosts",
            Subject::Incident(_) => "conflict",
            Subject::Store(_) => "store",
            Subject::Loss => "lost",
            Subject::File => "file",
            Subject::Test => "test",
        }
    }

    /// Returns its name in the log.
    pub(super) fn name(&self) -> String {
        let noun = if self.is_recovery { "recovery" } else { "alarm" };
        match &self.subject {
            Subject::Job(_) => format!("the {noun} for '{}'", self.keys[0]),
            Subject::Group(_) => format!("the {noun} for a group of jobs"),
            Subject::Hosts(notice) => format!("the {noun} about the hosts of '{}'", notice.group),
            Subject::Incident(Incident { kind: IncidentKind::Silence(host), .. }) => format!("the {noun} about {host}"),
            Subject::Incident(_) => format!("the {noun} about the name '{}'", self.keys[0]),
            Subject::Store(_) | Subject::Loss => format!("the {noun} about the store"),
            Subject::File => format!("the {noun} about the crontab"),
            Subject::Test => format!("the {noun}"),
        }
    }

    /// Returns the messages that the records of the jobs have to keep, in the order of the keys.
    pub(super) fn messages(&self) -> &[Message] {
        match &self.subject {
            Subject::Job(message) => std::slice::from_ref(message),
            Subject::Group(messages) => messages,
            _ => &[],
        }
    }

    /// Returns whether a recovery follows this alarm of a `job`.
    pub(super) fn sequel(&self, job: &Job) -> Sequel {
        match self.subject {
            Subject::Group(_) => Sequel::Never,
            _ if job.notifier(true).is_some() => Sequel::Promised,
            _ => Sequel::Possible,
        }
    }

    /// Returns the job whose command and variables it gets, and that command.
    pub(super) fn receiver<'a>(&self, jobs: &'a Jobs) -> Option<(&'a Job, &'a OsStr)> {
        let mut with_command = jobs.all.iter().filter_map(|job| Some((job, job.notifier(self.is_recovery)?)));
        with_command.find(|(job, _)| self.keys.contains(&job.key))
    }

    /// Returns whether both are about the same job, or the same kind of fault of the same first job.
    pub(super) fn has_subject_of(&self, other: &Self) -> bool {
        if let (Subject::Incident(own), Subject::Incident(other)) = (&self.subject, &other.subject) {
            return own.lock == other.lock;
        }
        discriminant(&self.subject) == discriminant(&other.subject) && self.keys[0] == other.keys[0]
    }
}
