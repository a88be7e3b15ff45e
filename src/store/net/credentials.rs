//! The credentials of a store, which may change while it is in use.

use std::sync::{Arc, Mutex};

use super::tls::TlsConfig;
use crate::store::lock;

/// What a new connection needs to log in.
pub(in crate::store) struct Credentials<A> {
    /// The settings of the URL.
    pub(in crate::store) access: A,
    /// The TLS settings from the files that the URL names.
    pub(in crate::store) tls: TlsConfig,
}

/// The newest credentials of a store.
pub(in crate::store) struct CurrentCredentials<A>(Mutex<Arc<Credentials<A>>>);

impl<A> CurrentCredentials<A> {
    pub(in crate::store) fn new(access: A) -> Self {
        Self(Mutex::new(Arc::new(Credentials { access, tls: TlsConfig::default() })))
    }

    pub(in crate::store) fn get(&self) -> Arc<Credentials<A>> {
        Arc::clone(&lock(&self.0))
    }

    /// Replaces the credentials. The files for TLS are read again, even if their names are the same.
    pub(in crate::store) fn replace(&self, access: A) {
        *lock(&self.0) = Arc::new(Credentials { access, tls: TlsConfig::default() });
    }
}
