//! The ids of all findings of `dlock doctor`. Users accept findings by their id.

use super::stable_ids::stable_ids;

stable_ids! {
    /// The id of a kind of finding. man/reference/doctor.md explains them all.
    FindingId
    // Errors: no lock can be taken.
    Unreachable "unreachable"
    HeldUp "held-up"
    Refused "refused"
    NotSetUp "not-set-up"
    Unfit "unfit"
    Untrusted "untrusted"
    SystemError "system-error"
    // The configuration.
    UnreadConfig "unread-config"
    HiddenStore "hidden-store"
    StateHome "state-home"
    // Any store.
    ClockOff "clock-off"
    ClockDiffers "clock-differs"
    SlowAnswers "slow-answers"
    UnreadableRecords "unreadable-records"
    // Several kinds of stores.
    OldVersion "old-version"
    UntestedVersion "untested-version"
    NotEncrypted "not-encrypted"
    AlmostFull "almost-full"
    InMemory "in-memory"
    SilentNode "silent-node"
    Replica "replica"
    NoReplica "no-replica"
    UnconfirmedReplicas "unconfirmed-replicas"
    // Directories.
    ReadOnly "read-only"
    NoDirectory "no-directory"
    CannotMakeDirectory "cannot-make-directory"
    CannotWriteDirectory "cannot-write-directory"
    PrivateDirectory "private-directory"
    SharedByGroup "shared-by-group"
    ForeignOwner "foreign-owner"
    UnusableKeyFiles "unusable-key-files"
    SharedFileSystem "shared-file-system"
    // Redis and Valkey.
    NoPassword "no-password"
    NotTold "not-told"
    Loading "loading"
    ClusterNode "cluster-node"
    EvictsKeys "evicts-keys"
    EvictsFreeKeys "evicts-free-keys"
    ForeignKeys "foreign-keys"
    UnboundScripts "unbound-scripts"
    NotPersistent "not-persistent"
    NoSync "no-sync"
    SyncEverySecond "sync-every-second"
    CannotWriteDisk "cannot-write-disk"
    LateFailover "late-failover"
    UnseenReplica "unseen-replica"
    ReplicaClock "replica-clock"
    ReplicaRefuses "replica-refuses"
    // Sentinels.
    SilentSentinel "silent-sentinel"
    UnknownMaster "unknown-master"
    SentinelNotTold "sentinel-not-told"
    SentinelsDisagree "sentinels-disagree"
    OneSentinelInUrl "one-sentinel-in-url"
    FewSentinels "few-sentinels"
    QuorumOfOne "quorum-of-one"
    QuorumTooLarge "quorum-too-large"
    // Redis Cluster.
    FewMasters "few-masters"
    UnservedSlots "unserved-slots"
    ClusterDown "cluster-down"
    FullCoverage "full-coverage"
    // Rings and quorums.
    ClocksApart "clocks-apart"
    SameServer "same-server"
    NotInRing "not-in-ring"
    OtherRing "other-ring"
    // PostgreSQL.
    LateCommit "late-commit"
    UnsafeWrites "unsafe-writes"
    FewConnections "few-connections"
    NoTable "no-table"
    NoSchema "no-schema"
    TableRights "table-rights"
    CannotMakeTable "cannot-make-table"
    Pooler "pooler"
    // MySQL.
    SeveralPrimaries "several-primaries"
    StatementLog "statement-log"
    TableEngine "table-engine"
    // NATS.
    SlowCompare "slow-compare"
    OneCopy "one-copy"
    LostCopies "lost-copies"
    LateSync "late-sync"
    UnknownSync "unknown-sync"
    NoBucket "no-bucket"
    // etcd.
    NoUsers "no-users"
    SeveralClusters "several-clusters"
    DatabaseFull "database-full"
    Alarm "alarm"
    FaultyVersion "faulty-version"
    FewMembers "few-members"
    OneHostInUrl "one-host-in-url"
    NeverCompacted "never-compacted"
    // NFS.
    GracePeriod "grace-period"
    MixedDirectory "mixed-directory"
    DirectoryDelegations "directory-delegations"
}
