//! Turns the arguments of `run` and `acquire` into the options of a request and of a run.

use std::env;
use std::ffi::OsString;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::num::NonZeroU32;
use std::path::Path;
use std::time::Duration;

use nix::unistd::{Uid, User, geteuid, gethostname};

use super::duration::{parse_duration, parse_period, positive};
use super::job_rule;
use super::keys::key;
use super::origin::{Setting, flag};
use super::settings::{LeaseTimes, Settings, brief_ttl};
use crate::child::{Awaited, MAX_SIGNS_OF_LIFE, Policy, Program};
use crate::cli::args::{self, OnLost};
use crate::codes::log_warn;
use crate::exit::{Code, ExitError};
use crate::holder::Timeouts;
use crate::model::{Fence, Key, Mode, OwnerInfo};
use crate::os::process::ProcessIdentity;
use crate::output;

/// The longest note in bytes. The notes of all waiters are stored in one record.
const MAX_NOTE: usize = 1000;

/// The longest name of a program, in characters.
const MAX_PROGRAM: usize = 255;

/// The maximum number of keys of a run.
const MAX_KEYS: usize = MAX_SIGNS_OF_LIFE;

/// The options of a request for a key.
#[derive(Clone, Debug)]
pub(crate) struct RequestOptions {
    pub(crate) key: Key,
    pub(crate) mode: Mode,
    pub(crate) ttl: Duration,
    pub(crate) limits: Timeouts,
    /// The exit code if the key cannot be acquired.
    pub(crate) conflict: u8,
    /// The fencing token that the key must still have, if any.
    pub(crate) if_fence: Option<Fence>,
    pub(crate) min_hold: Duration,
    /// Whether the request enters the lease of the script around this process.
    pub(crate) is_in_script: bool,
    /// The host, process and user that others see as the holder, and the terms of the request.
    pub(crate) requester: OwnerInfo,
}

/// The parsed arguments and settings of `dlock run`.
#[derive(Clone, Debug)]
pub(crate) struct RunOptions {
    /// The request for the main key.
    pub(crate) request: RequestOptions,
    /// The other keys that the run needs, in the byte order of their names.
    pub(crate) also: Vec<Key>,
    pub(crate) program: Program,
    /// The run is skipped if a run has succeeded within this time.
    pub(crate) once_per: Option<Duration>,
    /// How many nested runs may hold the key besides the outermost one.
    pub(crate) max_reentry: u32,
    pub(crate) policy: Policy,
}

impl RequestOptions {
    /// Parses the options of a request. `program` is the name of the command, if one is run.
    ///
    /// # Errors
    /// An [`ExitError`] with code 64 if an option is invalid.
    pub(crate) fn from_args(
        key: Key,
        args: args::AcquireArgs,
        program: Option<String>,
        settings: &Settings,
    ) -> Result<Self, ExitError> {
        let ttl = settings.ttl(args.ttl.as_deref())?;
        Self::with_ttl(key, args, &ttl, program, settings)
    }

    /// Parses the options of a request whose ttl is already known.
    fn with_ttl(
        key: Key,
        args: args::AcquireArgs,
        ttl: &Setting<Duration>,
        program: Option<String>,
        settings: &Settings,
    ) -> Result<Self, ExitError> {
        let terms = super::terms::read(&args, settings)?;
        let mode = match (args.shared, args.slots) {
            (true, _) => Mode::Shared,
            (_, Some(slots)) => {
                Mode::Slots(NonZeroU32::new(slots).ok_or_else(|| ExitError::usage("--slots needs at least 1"))?)
            }
            _ => Mode::Exclusive,
        };
        let wait = match (args.nonblock, args.wait) {
            (true, _) => Some(Duration::ZERO),
            (_, Some(text)) => Some(parse_duration("--wait", &text)?),
            _ => None,
        };
        let note = parse_note(args.note.or_else(|| env::var("DLOCK_NOTE").ok()));
        let process = ProcessIdentity::own().map(|own| own.to_string());
        Ok(Self {
            key,
            mode,
            ttl: ttl.value,
            limits: Timeouts { wait, store: settings.store_timeout.value, release: brief_ttl(ttl) },
            conflict: args.conflict_exit_code.unwrap_or(Code::Busy.number()),
            if_fence: args.if_fence.map(Fence),
            min_hold: args.min_hold.map_or(Ok(Duration::ZERO), |text| parse_duration("--min-hold", &text))?,
            is_in_script: false,
            requester: OwnerInfo { process, terms, ..info(program, note) },
        })
    }
}

impl RunOptions {
    /// Returns all keys that the run needs, in the byte order of their names.
    pub(crate) fn keys(&self) -> Vec<&Key> {
        let mut keys: Vec<&Key> = self.also.iter().chain([&self.request.key]).collect();
        keys.sort_unstable();
        keys
    }

    /// Resolves the arguments of `run` with `settings`.
    ///
    /// # Errors
    /// An [`ExitError`] with code 64 if an argument is invalid.
    pub(crate) fn from_args(run: args::Run, settings: &Settings) -> Result<Self, ExitError> {
        let key = key(&run.key)?;
        let also = other_keys(&key, &run.also)?;
        let once_per = job_rule::period(&run)?;
        let awaited = match (run.close, run.wait_for_background) {
            (true, _) => Awaited::Command,
            (_, true) => Awaited::All,
            _ => Awaited::Work,
        };
        let mut command = run.command.into_iter();
        let name = command.next().filter(|name| !name.is_empty());
        let name = name.ok_or_else(|| ExitError::usage("the command has no name"))?;
        let program = Program { name, args: command.collect() };
        let program_name = Path::new(&program.name).file_name().unwrap_or(&program.name);
        let LeaseTimes { ttl, kill_after } =
            settings.lease_times(run.terms.ttl.as_deref(), run.kill_after.as_deref())?;
        // A longer name cannot be started, but would fill the record.
        let program_name = Some(program_name.to_string_lossy().chars().take(MAX_PROGRAM).collect());
        let request = RequestOptions::with_ttl(key, run.terms, &ttl, program_name, settings)?;
        Ok(Self {
            request,
            also,
            program,
            once_per,
            max_reentry: run.max_reentry.unwrap_or(16),
            policy: Policy {
                stop_when_lost: run.on_lost.unwrap_or_default() == OnLost::Stop,
                kill_after: kill_after.value,
                max_run: flag("--max-run", run.max_run.as_deref(), positive)?.map(|max_run| max_run.value),
                awaited,
            },
        })
    }
}

/// Parses the keys of `--also`. Leaves out repeated ones, and `first`, the key of the run itself.
fn other_keys(first: &Key, also: &[OsString]) -> Result<Vec<Key>, ExitError> {
    let mut keys = also.iter().map(|name| key(name)).collect::<Result<Vec<_>, _>>()?;
    keys.retain(|key| key != first);
    keys.sort_unstable();
    keys.dedup();
    if keys.len() >= MAX_KEYS {
        return Err(ExitError::usage(format!("a run can hold at most {MAX_KEYS} keys, not {}", keys.len() + 1)));
    }
    Ok(keys)
}

/// Parses a note for others. It loses the passwords in its URLs, and what is too long.
fn parse_note(text: Option<String>) -> Option<String> {
    let typed = text.filter(|note| !note.is_empty())?;
    let mut note = output::redact(&typed);
    if note.len() > MAX_NOTE {
        log_warn!(NoteCut, "the note has {} bytes; dlock keeps the first {MAX_NOTE}", typed.len().max(note.len()));
        note.truncate(note.floor_char_boundary(MAX_NOTE));
    }
    Some(note)
}

/// Parses the duration of a pause.
///
/// # Errors
/// An [`ExitError`] with code 64 if it is invalid.
pub(crate) fn pause_duration(text: &str) -> Result<Duration, ExitError> {
    let duration = flag("--for", Some(text), parse_period)?;
    Ok(duration.map_or_default(|duration| duration.value))
}

/// Returns who unlocks or pauses a key, with a note on the reason.
pub(crate) fn operator(note: Option<String>) -> OwnerInfo {
    let info = info(None, parse_note(note));
    // root is many people. These variables tell who has become root.
    let person = ["SUDO_USER", "DOAS_USER"].iter().find_map(|name| env::var(name).ok());
    OwnerInfo { sudo_user: person.filter(|person| !person.is_empty() && *person != info.user), ..info }
}

/// Returns the host, process and user of this dlock, which others see as the holder.
pub(crate) fn info(program: Option<String>, note: Option<String>) -> OwnerInfo {
    let uid = geteuid();
    let user = user_name(uid).unwrap_or_else(|| format!("uid {uid}"));
    let host = gethostname().map_or_else(|_| "?".into(), |host| host.to_string_lossy().into_owned());
    OwnerInfo { host, pid: std::process::id(), user, program, note, ..OwnerInfo::default() }
}

/// Returns the working directory of this process, or `None` if that has been deleted.
pub(crate) fn working_directory() -> Option<String> {
    Some(std::env::current_dir().ok()?.to_string_lossy().into_owned())
}

// Finds the name of a user, for display.

/// Returns the name of a user, or `None` if the user has none.
///
/// The C library also knows the users of directories such as LDAP. But it needs more time to find a local user.
pub(super) fn user_name(uid: Uid) -> Option<String> {
    let local = File::open("/etc/passwd").ok().and_then(|file| find_account(BufReader::with_capacity(2048, file), uid));
    local.or_else(|| Some(User::from_uid(uid).ok()??.name))
}

/// Returns the first name for `uid` in a file with the format of passwd(5).
fn find_account(accounts: impl BufRead, uid: Uid) -> Option<String> {
    accounts.lines().map_while(Result::ok).find_map(|line| {
        let mut fields = line.trim_start().split(':');
        // Such lines are comments, or refer to users of NIS.
        let name = fields.next().filter(|name| !name.starts_with(['#', '+', '-']))?;
        (fields.nth(1)?.parse() == Ok(uid.as_raw())).then(|| name.to_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::{Uid, User, find_account, user_name};

    #[test]
    fn the_first_account_with_an_id_gives_the_name() {
        let accounts = " #old:x:7:7::/:\n\n+nis::7:7:::\nbroken\nother:x:70:7::/:\nfirst:x:7:8::/:\nsecond:x:7:7::/:";
        let name = |uid| find_account(accounts.as_bytes(), Uid::from_raw(uid));
        assert_eq!((name(7).as_deref(), name(8)), (Some("first"), None));
    }

    #[test]
    fn the_name_is_the_one_that_the_c_library_finds() {
        for uid in [0, 1, 33, 1000, 54321, 65534].map(Uid::from_raw) {
            assert_eq!(user_name(uid), User::from_uid(uid).ok().flatten().map(|user| user.name));
        }
    }
}
