//! Authentication: the credentials of a URL, and the token that a cluster gives for them.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::store::etcd::address::{Address, Credentials};
use crate::store::lock;
use crate::store::net::tls::Tls;

/// The credentials for a cluster, and the token of the last login, which all members accept.
pub(in crate::store) struct Login {
    /// The files for TLS, or `None` without TLS.
    pub(in crate::store) tls: Option<Tls>,
    pub(in crate::store) credentials: Option<Credentials>,
    token: Mutex<Option<String>>,
    /// Whether the next request logs in although there is a token.
    is_distrusted: AtomicBool,
}

impl Login {
    pub(in crate::store) fn new(address: &Address) -> Self {
        Self {
            tls: address.secure.then(|| address.tls.clone()),
            credentials: address.credentials.clone(),
            token: Mutex::default(),
            is_distrusted: AtomicBool::new(false),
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
    pub(in crate::store) fn distrust(&self, after_timeout: bool) {
        let was_distrusted = self.is_distrusted.load(Ordering::Relaxed);
        self.is_distrusted.store(!(was_distrusted && after_timeout), Ordering::Relaxed);
    }

    pub(super) fn token(&self) -> Option<String> {
        lock(&self.token).clone()
    }

    /// Returns the token, unless the next request is to log in again.
    pub(super) fn trusted_token(&self) -> Option<String> {
        self.token().filter(|_| !self.is_distrusted.load(Ordering::Relaxed))
    }

    /// Keeps the token of a new login.
    pub(super) fn accept(&self, token: String) {
        *lock(&self.token) = Some(token);
        self.is_distrusted.store(false, Ordering::Relaxed);
    }
}
