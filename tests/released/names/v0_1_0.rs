//! The public names of version 0.1.0, from its documentation (`cargo doc` at commit e6c9f06).
#![expect(unused_imports, reason = "to import a name is the test")]

use dlock::store::{
    EtcdAddress as _, EtcdRegister as _, NatsAddress as _, NatsRegister as _, PostgresAddress as _,
    PostgresRegister as _,
};
use dlock::{
    child as _,
    child::Verdict::{Lost as _, MaxRun as _, Revoked as _},
    child::{Environment as _, Guardian as _, Outcome as _, Policy as _, Program as _, Verdict as _},
    cli as _,
    cli::Asked::{Text as _, Verb as _},
    cli::LogFormat::{Json as _, Text as _},
    cli::OnLost::{Continue as _, Stop as _},
    cli::Verb::{
        Acquire as _, Check as _, Completions as _, Doctor as _, Fence as _, Guard as _, History as _, Keys as _,
        Man as _, Metrics as _, Release as _, Renew as _, Run as _, Setup as _, Status as _, Unlock as _,
    },
    cli::{
        Acquire as _, Asked as _, Cli as _, Completions as _, Doctor as _, Fence as _, Global as _, Guard as _,
        History as _, KEYS as _, KeyPlace as _, Keys as _, LogFormat as _, Man as _, Metrics as _, Mine as _,
        OnLost as _, Renew as _, Run as _, Setup as _, Status as _, Terms as _, Unlock as _, Verb as _,
        definition as _, key_place as _, log_format as _, parse as _,
    },
    clock as _,
    clock::{Deadline as _, Moment as _, some_of as _},
    command as _,
    command::main as _,
    config as _,
    config::Origin::{Default as _, File as _, Flag as _, Variable as _},
    config::{
        GuardPlan as _, Held as _, Origin as _, RunPlan as _, Setting as _, Settings as _, Terms as _, format as _,
        info as _, key as _, mine as _, span as _, verbosity as _,
    },
    event as _,
    event::ChildEvent::{Ended as _, Expired as _, Failed as _, Gone as _, Orphaned as _, Started as _},
    event::Event::{Child as _, Lost as _, Renewed as _, Revoked as _, Signal as _, Waited as _},
    event::Status::{Exited as _, Killed as _},
    event::{ChildEvent as _, Event as _, NOT_IN_TIME as _, Status as _},
    exit as _,
    exit::Code::{
        Bug as _, Busy as _, CannotCreate as _, CannotExecute as _, Config as _, Lost as _, MaxRun as _, NotFound as _,
        Os as _, Refused as _, Unreachable as _, Usage as _,
    },
    exit::Ending::{Code as _, Signal as _},
    exit::{Code as _, Ending as _, Failure as _, TABLE as _},
    holder as _,
    holder::Acquired::{Busy as _, Lease as _, Refused as _, Signal as _},
    holder::{
        Acquired as _, Lease as _, Limits as _, Meanwhile as _, PAUSE as _, REQUEST as _, acquire as _, gave_up as _,
        new_lease_id as _, patiently as _, pause as _, release as _,
    },
    model as _,
    model::Answer::{Busy as _, Granted as _, Queued as _, Refused as _},
    model::EventKind::{
        Cooled as _, Evicted as _, Expired as _, Granted as _, Other as _, Released as _, Revoked as _,
    },
    model::KeyError::{Blank as _, Control as _, Empty as _, TooLong as _},
    model::Mode::{Exclusive as _, Shared as _, Slots as _},
    model::Passage::{NotYours as _, Open as _, Stale as _},
    model::Patience::{Attended as _, None as _, SignOfLife as _},
    model::RecordError::{Corrupt as _, Newer as _},
    model::Refusal::{Ahead as _, Fence as _, Lost as _, Narrower as _, TooDeep as _},
    model::Released::{Cooling as _, Freed as _, Left as _, NotYours as _, Unqueued as _},
    model::Renewed::{NotYours as _, Revoked as _, Until as _},
    model::Role::{Holding as _, Waiting as _},
    model::Standing::{Gone as _, Holding as _, Waiting as _},
    model::{
        AHEAD as _, Answer as _, Ask as _, Clock as _, Counters as _, Ending as _, Event as _, EventKind as _,
        Fence as _, Grant as _, Hold as _, Info as _, Key as _, KeyError as _, LAYOUT as _, LeaseId as _, Level as _,
        LevelId as _, MAX_EVENTS as _, Mode as _, NotALease as _, OFFER as _, OFFERS as _, Passage as _, Patience as _,
        Proposal as _, Record as _, RecordError as _, Refusal as _, Released as _, Renewed as _, Role as _,
        SIGN_OF_LIFE as _, Stamp as _, Standing as _, Ticket as _, Unlocked as _, Waiter as _,
    },
    output as _,
    output::Fit::{Elastic as _, Fixed as _},
    output::Format::{Json as _, Text as _},
    output::Stream::{Stderr as _, Stdout as _},
    output::Verbosity::{Normal as _, Quiet as _, Verbose as _},
    output::live::{draw as _, forget as _, resized as _, wipe as _},
    output::{
        Column as _, Fit as _, Format as _, Level as _, Line as _, Screen as _, Stream as _, Table as _,
        Verbosity as _, clean as _, clean_json as _, clip as _, confirm as _, live as _, mute as _, open as _,
        print as _, say as _, width as _, wrap as _, write as _,
    },
    signal as _,
    signal::{Asked as _, listen as _, unheard as _},
    store as _,
    store::Changed::{Any as _, Keys as _},
    store::Intent::{Lock as _, Look as _},
    store::Scope::{All as _, Live as _},
    store::SetUp::{Held as _, NotNeeded as _, Ready as _},
    store::Severity::{Error as _, Note as _, Warning as _},
    store::Trouble::{
        Os as _, Refused as _, Stuck as _, Unfit as _, Unprepared as _, Unreachable as _, Untrusted as _,
    },
    store::Url::{Etcd as _, File as _, Nats as _, Postgres as _, Quorum as _, Redis as _, Ring as _},
    store::Watch::{Ends as _, Hold as _, Turn as _},
    store::{
        BadUrl as _, Capabilities as _, Changed as _, Examination as _, FileRegister as _, Finding as _,
        Inspected as _, Intent as _, Ledger as _, Listing as _, Observer as _, Register as _, Scope as _, SetUp as _,
        Severity as _, Store as _, StoreError as _, Trouble as _, Url as _, Watch as _, open as _, open_guards as _,
    },
    sys as _,
    sys::Change::{Continued as _, Ended as _, Stopped as _},
    sys::{
        Change as _, Inherited as _, adopt as _, die_of as _, fork as _, has_stdout as _, ignore as _, is_ignored as _,
        kill as _, restore_default as _, wait as _, words as _,
    },
};
use dlock::{
    store::Origin::{Founder as _, New as _, Restarted as _},
    store::Outcome::{Busy as _, Done as _, Taken as _},
    store::Step::{Close as _, Keep as _, Leave as _, Look as _, Open as _, Undo as _},
    store::{
        Address as _, Connect as _, List as _, Node as _, Nodes as _, Origin as _, Outcome as _, Past as _,
        Quorum as _, RedisStore as _, Ring as _, Roll as _, Step as _, Tenure as _, Told as _, Vote as _, Voter as _,
    },
};

/// Public methods keep their names, too. Methods with a parameter of any type are missing: nothing says which one is meant.
#[test]
fn public_methods_are_there() {
    name_methods! {
        dlock::child::Guardian: fork start;
        dlock::clock::Moment: now since_boot as_duration after before since left;
        dlock::clock::Deadline: GRAIN of_lease moment;
        dlock::config::GuardPlan: read;
        dlock::config::Held: VARIABLE read lease with;
        dlock::config::RunPlan: read;
        dlock::config::Terms: read;
        dlock::config::Settings: read ttl kill_after;
        dlock::exit::Code: ALL number;
        dlock::exit::Ending: OK;
        dlock::exit::Failure: os;
        dlock::holder::Lease: id level fence ttl deadline sign_of_life keep release;
        dlock::model::Fence: is_none;
        dlock::model::LeaseId: SHORT new parse secret short;
        dlock::model::Key: MAX_BYTES parse as_str;
        dlock::model::Mode: contains;
        dlock::model::Event: tells_the_same_as;
        dlock::model::EventKind: name;
        dlock::model::Hold: is_cooling ends_at;
        dlock::model::Record: acquire renew release withdraw unlock pass seen standing sign_of_life new
            decode encode hold is_timed events_after unlocked_by next_end differs_from moved must_last;
        dlock::model::Stamp: from_micros micros after moved since;
        dlock::output::Screen: of room;
        dlock::output::Column: fixed elastic;
        dlock::output::Table: new render lines;
        dlock::signal::Asked: signal;
        dlock::store::FileRegister: open guards;
        dlock::store::Ledger<dlock::store::FileRegister>: new pass register;
        dlock::store::Url: parse directory holds_password identity text;
        dlock::store::StoreError: before_anything;
        dlock::store::Listing: miss;
        dlock::store::Capabilities: allow;
        dlock::sys::Inherited: note hand_to;
        dlock::store::EtcdAddress: parse text;
        dlock::store::EtcdRegister: new set_clock;
        dlock::store::NatsAddress: text parse;
        dlock::store::NatsRegister: new set_clock;
        dlock::store::PostgresAddress: text parse;
        dlock::store::PostgresRegister: new set_clock;
        dlock::store::Tenure: is_beyond_doubt is_trusted;
        dlock::store::Address: text name parse;
        dlock::store::Nodes: parse text addresses other waits_for_replicas identity;
        dlock::store::RedisStore: node new voter set_clock;
        dlock::store::List: names has stamp;
        dlock::store::Ring: new;
        dlock::store::Roll: is_blank open by is_closed left_for list lists remembers silence;
    }
}
