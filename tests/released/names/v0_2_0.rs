//! The public names that version 0.2.0 has added, from its documentation (`cargo doc` at commit d865ae4).

use std::iter::Empty;

use dlock::{
    child, cli, clock, config, event, event_loop, exit, holder, joint_deadline, message_code, model, output, process,
    secret, signal, stdio, store, sys, user_file,
};

/// Imports items of modules and variants of enums.
macro_rules! name_items {
    ($($($owner:ident)::+: $($item:ident)+;)+) => { $(use $($owner)::+::{$($item as _),+};)+ };
}

/// Reads fields of structs.
macro_rules! name_fields {
    ($($owner:ty: [$($field:tt)+];)+) => { $(let _ = |value: &$owner| { $(let _ = &value.$field;)+ };)+ };
}

/// Names methods of traits.
macro_rules! name_trait_methods {
    ($($owner:path: $($method:ident)+;)+) => {
        $({
            fn _name<T: $owner>() {
                $(let _ = <T as $owner>::$method;)+
            }
        })+
    };
}

#[test]
#[expect(unused_imports, reason = "to import a name is the test")]
fn public_items_and_variants_are_there() {
    name_items! {
        child: MAX_SIGNS_OF_LIFE StopReason;
        cli: AcquireArgs LeaseArgs Parsed Pause Resume Subcommand is_option;
        cli::Subcommand: Pause Resume;
        clock: BootInstant jitter;
        config: AcquireOptions EnclosingLeases STATE_HOME home_directory nearest operator overlooked parse_duration
            pause_duration script_lease;
        event::ChildEvent: Protected;
        event_loop: EventLoop EventSender Woken;
        event_loop::Woken: Event Ready Due;
        exit: ExitError ExitStatus;
        holder: LeaseSet MAX_BACKOFF REQUEST_TIMEOUT Timeouts WaitProgress backoff pauses retry timed_out;
        holder::pauses: list;
        joint_deadline: JointDeadline LeaseNumber;
        message_code: MessageCode;
        message_code::MessageCode: Usage Unreachable Bug SystemError CannotCreate Busy Lost Refused Config MaxRun
            CannotExecute NotFound Waiting Done Acquired Released NotReleased Revoked Killed GuardianKilled NotStopped
            RenewalFailed Retry TtlRaised ReentryRefused FenceChanged StaleFence ClockOff ReportNotWritten NothingToShow
            Question Holder WasFree OtherLease Unlocked Paused Resumed NotPaused ScriptGoesOn StillHeld Ready KeysHeld
            UnknownFinding NotAcceptable UnknownVariable AmbiguousDuration NoteCut OddDirectory OddKey UnreadableConfig
            HiddenStore ReadableSecret UselessSetting PassfileIgnored NotEncrypted CertificateNotChecked DamagedRecord
            UnreadableRecord ForeignEntry NotNotified NodeClosed;
        model: AcquireRequest AcquireResult CommandExit EventLog FenceCheck Holder InvalidLeaseId Lazy LevelState
            MAX_CLOCK_SKEW MAX_INTERVENTIONS OwnerInfo Pause RefusedRun Rest Timestamp WAITER_TTL WaitMode matches;
        model::EventKind: Paused Resumed;
        output: Terminal escape escape_json hide_arguments print_message redact secrets truncate;
        process: EnclosingRun GUARDIAN_NAME ProcessIdentity Stat boot_id enclosing_runs program;
        secret: Secret;
        signal: PendingSignal SignalReader with_signals_blocked;
        stdio: StdioWatch;
        store: Diagnosis ErrorKind EtcdBackend FileBackend FindingId InvalidUrl KeyHistory Membership MysqlAddress
            MysqlBackend NatsBackend NodeList NodeUptime OpenMode PostgresBackend ReadUrl RecordBackend RecordStore
            RefreshingStore ServerList SetupOutcome StepReply StoreUrl WaitFor;
        store::ErrorKind: Contended Crowded;
        store::FindingId: Unreachable HeldUp Refused NotSetUp Unfit Untrusted SystemError UnreadConfig HiddenStore
            StateHome ClockOff ClockDiffers SlowAnswers UnreadableRecords OldVersion UntestedVersion NotEncrypted
            AlmostFull InMemory SilentNode Replica NoReplica UnconfirmedReplicas ReadOnly NoDirectory
            CannotMakeDirectory CannotWriteDirectory PrivateDirectory SharedByGroup ForeignOwner UnusableKeyFiles
            NoPassword NotTold Loading ClusterNode EvictsKeys EvictsFreeKeys UnboundScripts NotPersistent NoSync
            SyncEverySecond CannotWriteDisk LateFailover UnseenReplica ReplicaClock ReplicaRefuses SilentSentinel
            UnknownMaster SentinelNotTold SentinelsDisagree OneSentinelInUrl FewSentinels QuorumOfOne QuorumTooLarge
            FewMasters UnservedSlots ClusterDown FullCoverage ClocksApart SameServer NotInRing OtherRing LateCommit
            UnsafeWrites FewConnections NoTable NoSchema TableRights CannotMakeTable Pooler SeveralPrimaries
            StatementLog SlowCompare OneCopy LostCopies LateSync UnknownSync NoBucket NoUsers SeveralClusters
            DatabaseFull Alarm FaultyVersion FewMembers OneHostInUrl NeverCompacted;
        store::StoreUrl: Mysql;
        sys: SignalState WaitStatus from_other_group hide_in_arguments replace_arguments start stop utc_offset;
        user_file: Contents read;
    }
}

#[test]
fn public_fields_are_there() {
    name_fields! {
        child::Outcome: [status verdict failed orphaned started];
        child::Policy: [stop_when_lost kill_after max_run wait_for_background];
        child::Program: [name args];
        cli::Acquire: [key terms json];
        cli::AcquireArgs: [nonblock wait conflict_exit_code if_fence shared slots ttl min_hold note];
        cli::Cli: [global verb];
        cli::Completions: [shell];
        cli::Doctor: [json accept];
        cli::Fence: [key];
        cli::Global: [store store_file config store_timeout quiet verbose log_format];
        cli::Guard: [resource command fence];
        cli::History: [key json];
        cli::KeyPlace: [verb global];
        cli::Keys: [bash words];
        cli::LeaseArgs: [key lease];
        cli::Man: [verb];
        cli::Metrics: [prefix];
        cli::Pause: [keys duration note];
        cli::Renew: [mine ttl];
        cli::Resume: [keys note];
        cli::Run: [key command terms also max_reentry kill_after once_per max_run on_lost wait_for_background report];
        cli::Setup: [wait print];
        cli::Status: [keys prefix all json watch];
        cli::Unlock: [key lease wait force note yes];
        config::AcquireOptions: [key mode ttl limits conflict if_fence min_hold info];
        config::GuardPlan: [run fence directory settings];
        config::RunPlan: [terms also program once_per max_reentry policy];
        config::Setting<u8>: [value from];
        config::Settings: [store handed_on store_timeout config default_by hidden accept];
        exit::ExitError: [code error];
        holder::Timeouts: [wait store];
        model::AcquireRequest: [lease level mode ttl patience if_fence proposal min_hold max_reentry attended info];
        model::CommandExit: [exit signal stopped also pauses_seen once_per unknown];
        model::Counters: [grants expiries evictions];
        model::Event: [at kind lease fence info micros ending by withdrawn];
        model::Fence: [0];
        model::Grant: [fence depth waited may_be_paused];
        model::Holder: [lease mode levels fence granted_at asked_at hold_until attended revoked info pause];
        model::Level: [id ticket until];
        model::OwnerInfo: [host pid user sudo_user program note process unknown];
        model::Pause: [lease since pattern left info];
        model::Proposal: [fence again];
        model::Record: [layout key fence last_ticket holders events counters interventions passed queue];
        model::RefusedRun: [at reason info by];
        model::Unlocked: [ended told];
        model::Waiter: [lease mode ticket asked_at until offered_at info reads_offer];
        output::Column: [title fit];
        output::Line: [text bold];
        output::Terminal: [columns rows colours];
        process::EnclosingRun: [dlock];
        process::Stat: [parent];
        store::Capabilities: [shared slots fifo beats least_ttl];
        store::Diagnosis: [facts findings run];
        store::Finding: [id severity what why remedy];
        store::KeyHistory: [key fence fields events];
        store::Listing: [keys unseen];
        store::Membership: [0];
        store::NodeUptime: [life origin age longest];
        store::StepReply: [outcome now roll];
        store::StoreError: [trouble maybe_done refused words];
        store::Vote: [answer tenure];
    }
    let _ = |state| matches!(state, model::LevelState::Holding { revoked: true });
}

#[test]
fn public_methods_are_there() {
    name_methods! {
        config::EnclosingLeases: HOLDERS_VARIABLE;
        config::RunPlan: keys;
        config::Settings: read_store_again;
        event_loop::EventLoop: new listen_to_signals listen_to_signals_without_thread sender wait;
        event_loop::EventSender: send;
        holder::Lease: key;
        holder::LeaseSet: new store add is_empty iter deadlines key_of keep keep_later apply lost check_earlier
            signs_of_life;
        joint_deadline::JointDeadline: add includes extend earliest;
        joint_deadline::LeaseNumber: unique;
        message_code::MessageCode: ALL text;
        model::CommandExit: is_success;
        model::Event: is_success;
        model::Holder: as_pause;
        model::Key: pauses;
        model::OwnerInfo: with_note;
        model::Record: decode_for encode_with pause may_miss_pauses pauses is_free last_change last_success known_events
            note_refusal refused_runs refusals;
        model::RefusedRun: new;
        model::Rest: is_needed_by;
        process::EnclosingRun: may_end_first;
        process::ProcessIdentity: own pid has_ended;
        process::Stat: read;
        secret::Secret<String>: new expose;
        signal::SignalReader: take;
        stdio::StdioWatch: new connected lose is_abandoned;
        store::FileBackend: clean_up;
        store::FindingId: ALL text;
        store::MysqlBackend: new set_clock;
        store::RefreshingStore: new;
        store::StoreError: is_temporary;
        store::StoreUrl: is_store;
        user_file::Contents: bytes metadata text;
    }
    name_trait_methods! {
        holder::WaitProgress: hear;
        model::Clock: now attends;
        store::Node: name step past adopt;
        store::Observer: next;
        store::RecordBackend: identity describe use_credentials capabilities read read_head read_all now
            refusal_interval ask_clock clock_grain examine set_up set_up_script keys observe await_change close
            sign_of_life prepare_release;
        store::Store: identity describe use_credentials capabilities acquire renew release revoke pause note_refusal
            inspect inspect_head inspect_pauses now inspect_all ask_clock clock_grain examine set_up set_up_script list
            observe await_change close sign_of_life;
        store::Voter: vote found withdraw await_word hurry;
    }
}

/// The type of a function pointer selects an instance of each of these methods.
#[test]
#[expect(clippy::type_complexity, reason = "each type is used once")]
fn public_generic_methods_are_there() {
    let _: fn(_, _, _, fn(&child::StopReason)) -> _ = child::Guardian::supervise;
    let _: fn(_, _, fn() -> _) -> _ = event_loop::EventLoop::postpone;
    let _: fn(_, fn(&event::Event) -> _) -> _ = event_loop::EventLoop::extract;
    let _: fn(_, String) -> _ = exit::ExitError::new;
    let _: fn(String) -> _ = exit::ExitError::usage;
    let _: fn(_, _, fn(&holder::Lease, Option<&model::CommandExit>, _)) -> _ = holder::LeaseSet::release;
    let _: fn(_, Empty<_>) -> _ = model::Mode::fits;
    let _: fn(_, Vec<_>) -> _ = output::Table::push;
    let _: fn(_, _, String) -> _ = store::Diagnosis::know;
    let _: fn(_, String, String, String) -> _ = store::Finding::warning;
    let _: fn(_, String, String, String) -> _ = store::Finding::note;
    let _: fn(Vec<_>) -> _ = store::NodeList::new;
    let _: fn(Vec<_>, _, _, _) -> _ = store::Quorum::new;
    let _: fn(_, _, _, _, fn(&mut model::Record, &dyn model::Clock)) -> _ =
        <store::FileBackend as store::RecordBackend>::transact;
    let _: fn(_, String) -> _ = store::StoreError::new;
}
