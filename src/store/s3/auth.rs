//! Finds credentials as the AWS CLI does, and replaces them before they expire.
//!
//! A thread asks programs and services, so that a slow one delays no heartbeat while the old credentials are valid.

use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use reqsign_aws_v4::{
    AssumeRoleWithWebIdentityCredentialProvider, Credential, DefaultCredentialProvider, ECSCredentialProvider,
    EnvCredentialProvider, IMDSv2CredentialProvider, ProcessCredentialProvider, ProfileCredentialProvider,
};
use reqsign_core::{Context, ProvideCredentialDyn};

use super::error::{Reported, RequestError};
use super::runtime::{self, block_on};
use crate::clock::BootInstant;
use crate::model::Timestamp;
use crate::signal;
use crate::store::api::error::shown;
use crate::store::lock;

/// How long before their end credentials are replaced.
const EARLY: Duration = Duration::from_secs(5 * 60);

/// The time between two attempts to replace credentials that the server still accepts.
const RETRY: Duration = Duration::from_secs(10);

/// The credentials of a store.
pub(super) struct Credentials {
    context: Context,
    state: Mutex<State>,
    fetched: Condvar,
}

/// Credentials, and the name of their source.
#[derive(Clone)]
pub(super) struct Found {
    pub(super) credential: Credential,
    pub(super) source: &'static str,
}

#[derive(Default)]
struct State {
    /// See [`Address::creds`](super::url::Address::creds).
    file: Option<String>,
    found: Option<Found>,
    failure: Option<Reported>,
    is_fetching: bool,
    fetched_at: Option<BootInstant>,
}

impl Credentials {
    pub(super) fn new(context: Context, file: Option<String>) -> Arc<Self> {
        Arc::new(Self { context, state: Mutex::new(State { file, ..State::default() }), fetched: Condvar::new() })
    }

    /// Returns the credentials for a request. `now` is the server's time, since that of this host may be wrong.
    pub(super) fn get(self: &Arc<Self>, now: Timestamp, until: BootInstant) -> Result<Found, RequestError> {
        let mut state = lock(&self.state);
        let expires_soon = |found: &Found| {
            let end = found.credential.expires_in.and_then(|end| u64::try_from(end.as_second()).ok());
            end.is_some_and(|end| end <= now.after(EARLY).micros() / 1_000_000)
        };
        let may_retry = state.fetched_at.is_none_or(|at| at.after(RETRY).left().is_zero());
        if !state.is_fetching && state.found.as_ref().is_none_or(|found| expires_soon(found) && may_retry) {
            let (this, file) = (Arc::clone(self), state.file.clone());
            let fetch = move || this.fetch(file);
            signal::spawn("credentials", fetch)?;
            (state.is_fetching, state.failure) = (true, None);
        }
        let waited = self.fetched.wait_timeout_while(state, until.left(), |it| it.is_fetching && it.found.is_none());
        let (state, _) = waited.unwrap_or_else(PoisonError::into_inner);
        let late = || Reported::NoCredentials { why: "their source did not answer in time".into(), may_pass: true };
        state.found.clone().ok_or_else(|| RequestError::Server(state.failure.clone().unwrap_or_else(late)))
    }

    /// Drops credentials that the server has refused, so that the next request asks their source again.
    pub(super) fn forget(&self, refused: &Credential) {
        lock(&self.state).found.take_if(|found| are_equal(&found.credential, refused));
    }

    /// Takes the credentials from another file, or from the usual sources.
    pub(super) fn use_file(&self, file: Option<String>) {
        let mut state = lock(&self.state);
        (state.file, state.found) = (file, None);
    }

    fn fetch(&self, file: Option<String>) {
        let result = find(&self.context, file);
        let mut state = lock(&self.state);
        match result {
            Ok(found) => state.found = Some(found),
            Err(failure) => state.failure = Some(failure),
        }
        (state.is_fetching, state.fetched_at) = (false, Some(BootInstant::now()));
        self.fetched.notify_all();
    }
}

pub(super) fn are_equal(a: &Credential, b: &Credential) -> bool {
    (&a.access_key_id, &a.secret_access_key, &a.session_token)
        == (&b.access_key_id, &b.secret_access_key, &b.session_token)
}

/// Asks the sources in turn. A source that fails ends the search: the next one may stand for another account.
fn find(context: &Context, file: Option<String>) -> Result<Found, Reported> {
    type Source = (&'static str, Box<dyn ProvideCredentialDyn<Credential = Credential>>);
    let (sources, remedy): (Vec<Source>, _) = if let Some(file) = file {
        let remedy = format!("'{file}' cannot be read, or has no keys in a section [default]");
        let profile = ProfileCredentialProvider::new().with_profile("default").with_config_file(&file);
        (vec![("file", Box::new(profile.with_credentials_file(file)))], remedy)
    } else {
        let profile = DefaultCredentialProvider::builder().no_env().no_process().no_web_identity().no_ecs().no_imds();
        let sources: Vec<Source> = vec![
            ("variables", Box::new(EnvCredentialProvider::new())),
            ("profile", Box::new(profile.build())),
            ("credential_process", Box::new(ProcessCredentialProvider::new())),
            ("web identity", Box::new(AssumeRoleWithWebIdentityCredentialProvider::new())),
            ("container role", Box::new(ECSCredentialProvider::new())),
            ("instance role", Box::new(IMDSv2CredentialProvider::new())),
        ];
        (sources, "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE".into())
    };
    for (source, provider) in sources {
        match block_on(provider.provide_credential_dyn(context)) {
            Ok(None) => {}
            Ok(Some(credential)) => return Ok(Found { credential, source }),
            Err(error) => {
                // What follows a colon comes from the source, and may contain secrets.
                let why = shown(error.to_string().split(": ").next().unwrap_or_default());
                let is_last = source == "instance role";
                let why = if is_last { format!("{source}: {why}; {remedy}") } else { format!("{source}: {why}") };
                return Err(Reported::NoCredentials { why, may_pass: error.is_retryable() && !is_last });
            }
        }
    }
    let profile = runtime::variable("AWS_PROFILE").map(|name| format!("the profile '{name}' has none; "));
    Err(Reported::NoCredentials { why: profile.unwrap_or_default() + &remedy, may_pass: false })
}
