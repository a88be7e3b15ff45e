//! Keeps the credentials of a store, and replaces them before they expire.
//!
//! A thread asks programs and services, so that a slow one delays no heartbeat while the old credentials are valid. Those
//! stay in use until there are new ones: a source such as an OIDC token may work only once.

use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use reqsign_aws_v4::Credential;

use super::error::{Reported, RequestError};
use super::profile::Files;
use super::runtime::Host;
use super::source::Source;
use crate::codes::log_warn;
use crate::model::Timestamp;
use crate::os::clock::{BootInstant, wall_clock};
use crate::os::signal;
use crate::store::lock;
use crate::store::net::http::Security;

/// How long before their end credentials are replaced.
const EARLY: Duration = Duration::from_mins(5);

/// How long before their end dlock warns if the source may still bring new ones.
const LATE: Duration = Duration::from_secs(60);

/// The time between two tries to replace credentials that the server still accepts.
const RETRY: Duration = Duration::from_secs(10);

/// The credentials of a store.
pub(super) struct Credentials {
    security: Arc<Security>,
    region: String,
    state: Mutex<FetchState>,
    fetched: Condvar,
}

/// Credentials and their source.
#[derive(Clone)]
pub(super) struct Found {
    pub(super) credential: Credential,
    pub(super) source: Arc<Source>,
}

#[derive(Default)]
struct FetchState {
    /// See [`Address::creds`](super::address::Address::creds).
    file: Option<String>,
    found: Option<Found>,
    /// The error of the last fetch.
    failure: Option<Reported>,
    /// Whether the server has refused a request since the last fetch.
    is_distrusted: bool,
    is_fetching: bool,
    fetched_at: Option<BootInstant>,
    has_warned: bool,
}

impl Credentials {
    pub(super) fn new(security: Arc<Security>, region: &str, file: Option<String>) -> Arc<Self> {
        let state = Mutex::new(FetchState { file, ..FetchState::default() });
        Arc::new(Self { security, region: region.into(), state, fetched: Condvar::new() })
    }

    /// Returns the credentials for a request. `now` is the server's time if it is known, since that of this host may be wrong.
    pub(super) fn get(self: &Arc<Self>, now: Option<Timestamp>, until: BootInstant) -> Result<Found, RequestError> {
        let mut state = lock(&self.state);
        let left = state.found.as_ref().and_then(|found| time_left(&found.credential, now));
        let may_retry = state.fetched_at.is_none_or(|at| at.after(RETRY).left().is_zero());
        let is_distrusted = std::mem::take(&mut state.is_distrusted);
        let is_due = state.found.is_none() || is_distrusted || may_retry && left.is_some_and(|left| left <= EARLY);
        if is_due && !state.is_fetching {
            let (this, file) = (Arc::clone(self), state.file.clone());
            signal::spawn("credentials", move || this.fetch(file.as_deref(), now))?;
            state.is_fetching = true;
        }
        // Credentials that were refused once may still work, so they get the other half of the time.
        let wait = match &state.found {
            None => until.left(),
            Some(_) if is_distrusted || left == Some(Duration::ZERO) => until.left() / 2,
            Some(_) => Duration::ZERO,
        };
        let waited = self.fetched.wait_timeout_while(state, wait, |state| state.is_fetching);
        let (state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        state.found.clone().ok_or_else(|| RequestError::Server(state.why_no_others().unwrap_or_else(too_slow)))
    }

    /// Lets the next request ask the source again, unless the `refused` credentials have been replaced meanwhile.
    pub(super) fn distrust(&self, refused: &Credential) {
        let mut state = lock(&self.state);
        state.is_distrusted |= state.found.as_ref().is_some_and(|found| are_equal(&found.credential, refused));
    }

    /// Returns why the source has brought no new credentials, or `None` if it has answered.
    pub(super) fn why_no_others(&self) -> Option<Reported> {
        lock(&self.state).why_no_others()
    }

    /// Lets the next request take the credentials from another file, or from the usual sources.
    pub(super) fn use_file(&self, file: Option<String>) {
        let mut state = lock(&self.state);
        (state.file, state.is_distrusted) = (file, true);
    }

    fn fetch(&self, file: Option<&str>, now: Option<Timestamp>) {
        let result = self.ask_source(file, now);
        let mut state = lock(&self.state);
        let is_new = |new: &Found| state.found.as_ref().is_none_or(|old| !are_equal(&old.credential, &new.credential));
        let can_renew = result.as_ref().is_ok_and(|new| is_new(new) && !new.source.is_fixed());
        state.failure = result.map(|found| state.found = Some(found)).err();
        (state.is_fetching, state.fetched_at) = (false, Some(BootInstant::now()));
        if !can_renew {
            state.warn_of_end(now);
        }
        self.fetched.notify_all();
    }

    fn ask_source(&self, file: Option<&str>, now: Option<Timestamp>) -> Result<Found, Reported> {
        let final_error = |why| Reported::NoCredentials { why, may_pass: false };
        let known = lock(&self.state).found.as_ref().map(|found| Arc::clone(&found.source));
        let source = match (file.map_or_else(|| Source::find(Files::read(), &self.region), Source::in_file), known) {
            // Another program may write new keys to the files. The command under the lock may write another login there.
            (Ok(new), Some(known)) if file.is_none() && known.name != "file" && !new.is_like(&known) => known,
            (Ok(new), _) => Arc::new(new),
            (Err(_), Some(known)) => known,
            (Err(why), None) => return Err(final_error(why)),
        };
        let host = Host::new(Arc::clone(&self.security));
        let credential = source.ask(&host, &self.region);
        let credential = credential.map_err(|why| Reported::NoCredentials { why, may_pass: host.may_pass() })?;
        // A script may have replaced the keys in the variables, and left the time of the old ones.
        if time_left(&credential, now) == Some(Duration::ZERO) && !source.is_fixed() {
            return Err(final_error(format!("{} ({}): its credentials have expired", source.name, source.from)));
        }
        Ok(Found { credential, source })
    }
}

impl FetchState {
    fn why_no_others(&self) -> Option<Reported> {
        if self.is_fetching { Some(too_slow()) } else { self.failure.clone() }
    }

    /// Warns once if the credentials end soon although the source has just been asked.
    fn warn_of_end(&mut self, now: Option<Timestamp>) {
        let Some(Found { credential, source }) = &self.found else { return };
        let (why, is_final) = match &self.failure {
            Some(Reported::NoCredentials { why, may_pass }) => (why.clone(), !may_pass),
            _ => (format!("{} ({}): there are no newer ones", source.name, source.from), source.is_fixed()),
        };
        let limit = if is_final { EARLY } else { LATE };
        let Some(left) = time_left(credential, now).filter(|left| !left.is_zero() && *left <= limit) else { return };
        if !std::mem::replace(&mut self.has_warned, true) {
            let left = humantime::format_duration(left);
            log_warn!(Refused, "the credentials for S3 end in {left}, and this process then loses its leases: {why}");
        }
    }
}

fn too_slow() -> Reported {
    Reported::NoCredentials { why: "their source did not answer in time".into(), may_pass: true }
}

/// Returns for how many whole seconds credentials are valid, or `None` if they have no end.
fn time_left(credential: &Credential, now: Option<Timestamp>) -> Option<Duration> {
    let end = u64::try_from(credential.expires_in?.as_second()).unwrap_or_default();
    let now = now.map_or_else(wall_clock, |now| Duration::from_micros(now.micros()));
    Some(Duration::from_secs(end.saturating_sub(now.as_secs())))
}

pub(super) fn are_equal(a: &Credential, b: &Credential) -> bool {
    (&a.access_key_id, &a.secret_access_key, &a.session_token)
        == (&b.access_key_id, &b.secret_access_key, &b.session_token)
}
