//! Authentication: the credentials of a URL, and the token that a cluster gives for them.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use super::api;
use super::connection::{Connection, parse};
use crate::clock::BootInstant;
use crate::store::etcd::address::{Address, Credentials};
use crate::store::etcd::error::RequestError;
use crate::store::lock;
use crate::store::net::tls::Tls;

/// The credentials for a cluster, and the token of the last login, which all members accept.
pub(in crate::store) struct Login {
    /// The files for TLS, or `None` without TLS.
    pub(in crate::store) tls: Option<Tls>,
    pub(in crate::store) credentials: Option<Credentials>,
    token: Mutex<Option<String>>,
    /// Whether the next request logs in although there is a token.
    is_doubted: AtomicBool,
}

impl Login {
    pub(in crate::store) fn new(address: &Address) -> Self {
        Self {
            tls: address.secure.then(|| address.tls.clone()),
            credentials: address.credentials.clone(),
            token: Mutex::default(),
            is_doubted: AtomicBool::new(false),
        }
    }

    /// Returns whether the URL has credentials, but the cluster has no authentication enabled.
    pub(in crate::store) fn is_unneeded(&self) -> bool {
        self.token().is_some_and(|token| token.is_empty())
    }

    /// Notes that a request has failed on all members. The cluster may have been restored from a snapshot.
    ///
    /// A token names the position of its login in the log of the cluster, and a member waits for that position before it
    /// checks the token (etcd, `simple_token.go`: `isValidSimpleToken`). So a restored cluster does not reject an older
    /// token: it does not answer. A busy cluster may be too slow for a login, and still accept the token. So after
    /// timeouts, logins and the token take turns.
    pub(in crate::store) fn doubt(&self, after_timeout: bool) {
        let was_doubted = self.is_doubted.load(Ordering::Relaxed);
        self.is_doubted.store(!(was_doubted && after_timeout), Ordering::Relaxed);
    }

    fn token(&self) -> Option<String> {
        lock(&self.token).clone()
    }
}

impl Connection {
    /// Logs in, unless a connection to another member has done so. Returns the token, if the URL has credentials.
    pub(in crate::store) fn log_in_once(&mut self, until: BootInstant) -> Result<Option<String>, RequestError> {
        match self.login().token().filter(|_| !self.login().is_doubted.load(Ordering::Relaxed)) {
            None => self.log_in(until),
            token => Ok(token),
        }
    }

    /// Returns a new token in place of one that the cluster rejected. Returns `None` if the URL has no credentials.
    pub(in crate::store) fn renew_token(
        &mut self,
        rejected: Option<&str>,
        until: BootInstant,
    ) -> Result<Option<String>, RequestError> {
        match self.login().token() {
            // Another thread has logged in meanwhile.
            Some(token) if Some(&*token) != rejected => Ok(Some(token)),
            _ => self.log_in(until),
        }
    }

    fn log_in(&mut self, until: BootInstant) -> Result<Option<String>, RequestError> {
        let Some(Credentials { user, password }) = self.login().credentials.clone() else { return Ok(None) };
        let request = api::authenticate(&user, password.expose());
        let token = match self.exchange(&[&request.call], None, until)?.pop() {
            Some(Ok(answer)) => {
                let token = parse(&request, Ok(answer))?.token;
                let is_valid = !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());
                is_valid.then_some(token).ok_or(RequestError::Protocol)?
            }
            // Without authentication, no token is needed.
            Some(Err(refusal)) if refusal.is_auth_disabled() => String::new(),
            Some(Err(refusal)) => return Err(RequestError::from(refusal).unchanged()),
            None => return Err(RequestError::Protocol),
        };
        *lock(&self.login().token) = Some(token.clone());
        self.login().is_doubted.store(false, Ordering::Relaxed);
        Ok(Some(token))
    }
}
