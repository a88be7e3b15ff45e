//! Parses the terms of a request, and the ways in which a script names its lease.

use std::env;
use std::ffi::{OsStr, OsString};

use super::keys::key;
use super::settings::Settings;
use crate::cli::args;
use crate::exit::ExitError;
use crate::model::{Key, LeaseId, Terms};

const OWNER_VARIABLE: &str = "DLOCK_OWNER";

/// The longest name of an owner in bytes.
const MAX_OWNER: usize = 200;

/// The lease that a script means. At least one of `id` and `owner` is known.
pub(crate) struct LeaseName {
    pub(crate) key: Key,
    pub(crate) id: Option<LeaseId>,
    pub(crate) owner: Option<String>,
}

impl LeaseName {
    /// Parses the arguments of `renew`, `release` and `check`. They take precedence over all variables.
    pub(crate) fn read(args: &args::LeaseArgs) -> Result<Self, ExitError> {
        let named_key = env::var_os("DLOCK_KEY");
        // An enclosing run sets both variables, for its own key.
        let is_other_key = args.key.is_some() && named_key.is_some() && args.key != named_key;
        let has_id = args.lease.is_some()
            || args.owner.is_none() && env::var_os("DLOCK_LEASE").is_some_and(|id| !id.is_empty()) && !is_other_key;
        let owner = if has_id { args.owner.clone().map(parse_flag).transpose()? } else { owner(args.owner.clone())? };
        if has_id || owner.is_none() {
            let (key, id) = key_and_lease(args)?;
            return Ok(Self { key, id: Some(id), owner });
        }
        let name = args.key.clone().or(named_key);
        let name = name.ok_or_else(|| ExitError::usage("the key is missing; give KEY, or set DLOCK_KEY"))?;
        Ok(Self { key: key(&name)?, id: None, owner })
    }
}

/// Parses the terms among the options of a request.
pub(super) fn read(args: &args::AcquireArgs, settings: &Settings) -> Result<Terms, ExitError> {
    let sequence = args.sequence.as_deref().map(parse_sequence).transpose()?;
    let owner = owner(args.owner.clone())?;
    if sequence.is_some() {
        settings.check_store_for("--sequence")?;
    }
    check_store_of_owner(args.owner.as_deref(), settings)?;
    Ok(Terms { sequence, owner, first: args.first, ignore_pause: args.ignore_pause, ..Terms::default() })
}

/// Checks that all steps of an owner can find its lease. `flag` is the value of `--owner`.
///
/// # Errors
/// An [`ExitError`] with code 78 if a CI job has an owner, but names no store.
pub(crate) fn check_store_of_owner(flag: Option<&OsStr>, settings: &Settings) -> Result<(), ExitError> {
    if flag.is_some() {
        settings.check_store_for("--owner")
    } else if env::var_os(OWNER_VARIABLE).is_some_and(|name| !name.is_empty()) {
        settings.check_store_for(OWNER_VARIABLE)
    } else {
        Ok(())
    }
}

fn parse_sequence(text: &str) -> Result<u64, ExitError> {
    let digits = Some(text).filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()));
    digits.and_then(|digits| digits.parse().ok()).ok_or_else(|| {
        ExitError::usage(format!("--sequence '{text}' is not a build number; give a whole number of up to 19 digits"))
    })
}

/// Returns the owner that the flag names, or else the variable.
fn owner(flag: Option<OsString>) -> Result<Option<String>, ExitError> {
    let variable = || env::var_os(OWNER_VARIABLE).filter(|name| !name.is_empty());
    flag.map(parse_flag).or_else(|| variable().map(|name| parse_owner(OWNER_VARIABLE, name))).transpose()
}

fn parse_flag(name: OsString) -> Result<String, ExitError> {
    parse_owner("--owner", name)
}

/// Parses the name of an owner. Errors name `source`, the option or the variable.
fn parse_owner(source: &str, name: OsString) -> Result<String, ExitError> {
    let name = name.into_string().ok().filter(|name| (1..=MAX_OWNER).contains(&name.len()));
    name.ok_or_else(|| ExitError::usage(format!("{source} needs a name of 1 to {MAX_OWNER} bytes in UTF-8")))
}

/// Returns the key and the lease id that a script passes as arguments, else in `DLOCK_KEY` and `DLOCK_LEASE`.
///
/// # Errors
/// An [`ExitError`] with code 64 if one of them is missing or invalid.
fn key_and_lease(args: &args::LeaseArgs) -> Result<(Key, LeaseId), ExitError> {
    let key_text = args.key.clone().or_else(|| env::var_os("DLOCK_KEY"));
    let id = args.lease.clone().or_else(|| env::var_os("DLOCK_LEASE"));
    let (Some(key_text), Some(id)) = (key_text, id) else {
        return Err(ExitError::usage("the lease is missing; give KEY and LEASE, or set DLOCK_KEY and DLOCK_LEASE"));
    };
    // The error does not repeat the id: a mistyped lease id is still almost a secret.
    let id = id.to_str().and_then(|id| LeaseId::parse(id).ok());
    let id =
        id.ok_or_else(|| ExitError::usage("invalid lease id; expected the 32 hex digits that 'dlock acquire' prints"))?;
    Ok((key(&key_text)?, id))
}
