//! Turns the arguments of `run` and `acquire` into the options of a request and the plan of a run.

use std::env;
use std::ffi::OsString;
use std::num::NonZeroU32;
use std::path::Path;
use std::time::Duration;

use nix::unistd::{geteuid, gethostname};

use super::duration::{parse_duration, parse_period, positive};
use super::settings::Settings;
use super::user_name::user_name;
use super::{flag, key, once};
use crate::child::{MAX_SIGNS_OF_LIFE, Policy, Program};
use crate::cli::args::{self, OnLost};
use crate::codes::log_warn;
use crate::exit::{Code, ExitError};
use crate::holder::Timeouts;
use crate::model::{Fence, Key, Mode, OwnerInfo};
use crate::output;
use crate::process::ProcessIdentity;

/// The longest note in bytes. The notes of all waiters are stored in one record.
const MAX_NOTE: usize = 1000;

/// The maximum number of keys of a run.
const MAX_KEYS: usize = MAX_SIGNS_OF_LIFE;

/// The options of a request for a key.
#[derive(Clone, Debug)]
pub struct AcquireOptions {
    /// The key.
    pub key: Key,
    /// Whether the lease is exclusive, shared or one of several slots.
    pub mode: Mode,
    /// How long the lease lasts without a renewal.
    pub ttl: Duration,
    /// How long to wait for the key and for the store.
    pub limits: Timeouts,
    /// The exit code if the key cannot be acquired.
    pub conflict: u8,
    /// The fencing token that the key must still have, if any.
    pub if_fence: Option<Fence>,
    /// The minimum time for which the key stays taken.
    pub min_hold: Duration,
    /// The host, process and user that others see as the holder.
    pub info: OwnerInfo,
}

/// The parsed arguments and settings of `dlock run`.
#[derive(Clone, Debug)]
pub struct RunPlan {
    /// The options of the request for the key.
    pub terms: AcquireOptions,
    /// The other keys that the run needs, in the byte order of their names.
    pub also: Vec<Key>,
    /// The command.
    pub program: Program,
    /// Skip the run if a run has succeeded within this time.
    pub once_per: Option<Duration>,
    /// How many nested runs may hold the key besides the outermost one.
    pub max_reentry: u32,
    /// When and how to stop the command.
    pub policy: Policy,
}

impl AcquireOptions {
    /// Parses the options of a request. `program` is the name of the command, if one is run.
    ///
    /// # Errors
    /// An [`ExitError`] with code 64 if an option is invalid.
    pub(crate) fn from_args(
        key: Key,
        terms: args::AcquireArgs,
        program: Option<String>,
        settings: &Settings,
    ) -> Result<Self, ExitError> {
        let ttl = settings.ttl(terms.ttl.as_deref())?.value;
        Self::with_ttl(key, terms, ttl, program, settings)
    }

    /// Parses the options of a request whose ttl is already known.
    fn with_ttl(
        key: Key,
        terms: args::AcquireArgs,
        ttl: Duration,
        program: Option<String>,
        settings: &Settings,
    ) -> Result<Self, ExitError> {
        let wanted = super::terms::read(&terms)?;
        let mode = match (terms.shared, terms.slots) {
            (true, _) => Mode::Shared,
            (_, Some(slots)) => {
                Mode::Slots(NonZeroU32::new(slots).ok_or_else(|| ExitError::usage("--slots needs at least 1"))?)
            }
            _ => Mode::Exclusive,
        };
        let wait = match (terms.nonblock, terms.wait) {
            (true, _) => Some(Duration::ZERO),
            (_, Some(text)) => Some(parse_duration("--wait", &text)?),
            _ => None,
        };
        let note = parse_note(terms.note.or_else(|| env::var("DLOCK_NOTE").ok()));
        let mut info = OwnerInfo { process: ProcessIdentity::own().map(|own| own.to_string()), ..info(program, note) };
        info.change_terms(|terms| *terms = wanted);
        Ok(Self {
            key,
            mode,
            ttl,
            limits: Timeouts { wait, store: settings.store_timeout.value },
            conflict: terms.conflict_exit_code.unwrap_or(Code::Busy.number()),
            if_fence: terms.if_fence.map(Fence),
            min_hold: terms.min_hold.map_or(Ok(Duration::ZERO), |text| parse_duration("--min-hold", &text))?,
            info,
        })
    }
}

impl RunPlan {
    /// Returns all keys that the run needs, in the byte order of their names.
    #[must_use]
    pub fn keys(&self) -> Vec<&Key> {
        let mut keys: Vec<&Key> = self.also.iter().chain([&self.terms.key]).collect();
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
        let once_per = once::period(&run)?;
        let mut command = run.command.into_iter();
        let name = command.next().filter(|name| !name.is_empty());
        let name = name.ok_or_else(|| ExitError::usage("the command has no name"))?;
        let program = Program { name, args: command.collect() };
        let program_name = Path::new(&program.name).file_name().unwrap_or(&program.name);
        let ttl = settings.ttl(run.terms.ttl.as_deref())?;
        let kill_after = settings.kill_after(run.kill_after.as_deref(), &ttl)?.value;
        let program_name = Some(program_name.to_string_lossy().into_owned());
        let terms = AcquireOptions::with_ttl(key, run.terms, ttl.value, program_name, settings)?;
        Ok(Self {
            terms,
            also,
            program,
            once_per,
            max_reentry: run.max_reentry.unwrap_or(16),
            policy: Policy {
                stop_when_lost: run.on_lost.unwrap_or_default() == OnLost::Stop,
                kill_after,
                max_run: flag("--max-run", run.max_run.as_deref(), positive)?.map(|max_run| max_run.value),
                wait_for_background: run.wait_for_background,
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
    let mut note = output::redact(&text.filter(|note| !note.is_empty())?);
    if note.len() > MAX_NOTE {
        log_warn!(NoteCut, "the note has {} bytes; dlock keeps the first {MAX_NOTE}", note.len());
        let end = (0..=MAX_NOTE).rev().find(|end| note.is_char_boundary(*end));
        note.truncate(end.unwrap_or_default());
    }
    Some(note)
}

/// Parses the duration of a pause.
///
/// # Errors
/// An [`ExitError`] with code 64 if it is invalid.
pub fn pause_duration(text: &str) -> Result<Duration, ExitError> {
    let duration = flag("--for", Some(text), parse_period)?;
    Ok(duration.map(|duration| duration.value).unwrap_or_default())
}

/// Returns who unlocks or pauses a key, with a note on the reason.
#[must_use]
pub fn operator(note: Option<String>) -> OwnerInfo {
    let info = info(None, parse_note(note));
    // root is many people. These variables tell who has become root.
    let person = ["SUDO_USER", "DOAS_USER"].iter().find_map(|name| env::var(name).ok());
    OwnerInfo { sudo_user: person.filter(|person| !person.is_empty() && *person != info.user), ..info }
}

/// Returns the host, process and user of this dlock, which others see as the holder.
#[must_use]
pub fn info(program: Option<String>, note: Option<String>) -> OwnerInfo {
    let uid = geteuid();
    let user = user_name(uid).unwrap_or_else(|| format!("uid {uid}"));
    let host = gethostname().map_or_else(|_| "?".into(), |host| host.to_string_lossy().into_owned());
    OwnerInfo { host, pid: std::process::id(), user, program, note, ..OwnerInfo::default() }
}
