//! The result of [`Store::examine`](crate::store::Store::examine), as version 0.4.0 has released it.
//!
//! Its ids cannot grow. So dlock itself uses the types of [`diagnosis`], and converts them for other crates.

use super::diagnosis::{self, Severity};
use crate::codes::{self, released_ids};
use crate::store::StoreError;

released_ids! {
    /// The id of a kind of finding. man/reference/doctor.md explains them all. A finding of a later version has the id `Unfit`.
    FindingId of codes::FindingId:
    Unreachable HeldUp Refused NotSetUp Unfit Untrusted SystemError UnreadConfig HiddenStore StateHome ClockOff
    ClockDiffers SlowAnswers UnreadableRecords OldVersion UntestedVersion NotEncrypted AlmostFull InMemory SilentNode
    Replica NoReplica UnconfirmedReplicas ReadOnly NoDirectory CannotMakeDirectory CannotWriteDirectory PrivateDirectory
    SharedByGroup ForeignOwner UnusableKeyFiles NoPassword NotTold Loading ClusterNode EvictsKeys EvictsFreeKeys
    UnboundScripts NotPersistent NoSync SyncEverySecond CannotWriteDisk LateFailover UnseenReplica ReplicaClock
    ReplicaRefuses SilentSentinel UnknownMaster SentinelNotTold SentinelsDisagree OneSentinelInUrl FewSentinels
    QuorumOfOne QuorumTooLarge FewMasters UnservedSlots ClusterDown FullCoverage ClocksApart SameServer NotInRing
    OtherRing LateCommit UnsafeWrites FewConnections NoTable NoSchema TableRights CannotMakeTable Pooler
    SeveralPrimaries StatementLog TableEngine SlowCompare OneCopy LostCopies LateSync UnknownSync NoBucket NoUsers
    SeveralClusters DatabaseFull Alarm FaultyVersion FewMembers OneHostInUrl NeverCompacted
}

/// The facts and the findings about a store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Diagnosis {
    /// What the store is and how it is configured, as names in `snake_case` and values.
    pub facts: Vec<(&'static str, String)>,
    /// The problems of the store.
    pub findings: Vec<Finding>,
    /// An id of the running server process. It is new after each start and differs between servers.
    pub run: Option<String>,
}

/// A problem of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The kind of finding.
    pub id: FindingId,
    /// The severity.
    pub severity: Severity,
    /// The problem itself.
    pub what: String,
    /// What the problem means for locks.
    pub why: String,
    /// How to solve the problem.
    pub remedy: String,
}

impl Diagnosis {
    /// Adds a fact.
    pub fn know(&mut self, name: &'static str, value: impl Into<String>) {
        self.facts.push((name, value.into()));
    }

    pub(in crate::store) fn of(diagnosis::Diagnosis { facts, findings, run }: diagnosis::Diagnosis) -> Self {
        Self { facts, findings: findings.into_iter().map(Finding::of).collect(), run }
    }

    pub(super) fn successor(self) -> diagnosis::Diagnosis {
        let Self { facts, findings, run } = self;
        diagnosis::Diagnosis { facts, findings: findings.into_iter().map(Finding::successor).collect(), run }
    }
}

impl Finding {
    /// Creates a finding that a lock may be lost.
    pub fn warning(id: FindingId, what: impl Into<String>, why: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::of(diagnosis::Finding::warning(id.successor(), what, why, remedy))
    }

    /// Creates a finding that is good to know.
    pub fn note(id: FindingId, what: impl Into<String>, why: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::of(diagnosis::Finding::note(id.successor(), what, why, remedy))
    }

    fn of(diagnosis::Finding { id, severity, what, why, remedy }: diagnosis::Finding) -> Self {
        Self { id: FindingId::of(id).unwrap_or(FindingId::Unfit), severity, what, why, remedy }
    }

    fn successor(self) -> diagnosis::Finding {
        let Self { id, severity, what, why, remedy } = self;
        diagnosis::Finding { id: id.successor(), severity, what, why, remedy }
    }
}

/// The finding for a store that does not answer or cannot be used.
impl From<&StoreError> for Finding {
    fn from(error: &StoreError) -> Self {
        Self::of(error.into())
    }
}
