//! The names that earlier versions gave to items, by module.

pub(crate) mod child {
    pub use crate::child::StopReason as Verdict;
}

pub(crate) mod cli {
    pub use crate::cli::{AcquireArgs as Terms, LeaseArgs as Mine, Parsed as Asked, Subcommand as Verb};
}

pub(crate) mod clock {
    pub use crate::clock::{BootInstant as Moment, jitter as some_of};
}

pub(crate) mod config {
    pub use crate::config::{
        AcquireOptions as Terms, EnclosingLeases as Held, parse_duration as span, script_lease as mine,
    };
}

pub(crate) mod exit {
    pub use crate::exit::{ExitError as Failure, ExitStatus as Ending};
}

pub(crate) mod holder {
    pub use crate::holder::{
        MAX_BACKOFF as PAUSE, REQUEST_TIMEOUT as REQUEST, Timeouts as Limits, WaitProgress as Meanwhile,
        backoff as pause, retry as patiently, timed_out as gave_up,
    };
}

pub(crate) mod model {
    pub use crate::model::{
        AcquireRequest as Ask, AcquireResult as Answer, CommandExit as Ending, FenceCheck as Passage, Holder as Hold,
        InvalidLeaseId as NotALease, LevelState as Standing, MAX_CLOCK_SKEW as AHEAD, OwnerInfo as Info,
        Timestamp as Stamp, WAITER_TTL as SIGN_OF_LIFE, WaitMode as Patience,
    };
}

pub(crate) mod output {
    pub use crate::output::{
        Terminal as Screen, escape as clean, escape_json as clean_json, print_message as say, truncate as clip,
    };
}

pub(crate) mod signal {
    pub use crate::signal::{PendingSignal as Asked, with_signals_blocked as unheard};
}

pub(crate) mod store {
    #[cfg(feature = "etcd")]
    pub use crate::store::EtcdBackend as EtcdRegister;
    #[cfg(feature = "nats")]
    pub use crate::store::NatsBackend as NatsRegister;
    #[cfg(feature = "postgres")]
    pub use crate::store::PostgresBackend as PostgresRegister;
    pub use crate::store::{
        Diagnosis as Examination, ErrorKind as Trouble, FileBackend as FileRegister, InvalidUrl as BadUrl,
        OpenMode as Intent, RecordBackend as Register, RecordStore as Ledger, SetupOutcome as SetUp, StoreUrl as Url,
        WaitFor as Watch,
    };
    #[cfg(feature = "redis")]
    pub use crate::store::{
        KeyHistory as Past, Membership as Roll, NodeList as List, NodeUptime as Tenure, ServerList as Nodes,
        StepReply as Told,
    };
}

pub(crate) mod sys {
    pub use crate::sys::{SignalState as Inherited, WaitStatus as Change};
}
