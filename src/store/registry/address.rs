//! The address of any store. It is the successor of [`StoreUrl`], which is released and so cannot grow.
//!
//! A new backend needs a variant here, and an arm in [`StoreAddress::parse`] and [`StoreAddress::open`].

use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

#[cfg(feature = "nfs")]
use crate::store::nfs::{NfsAddress, NfsBackend};
use crate::store::{InvalidUrl, OpenMode, RecordStore, Store, StoreError, StoreUrl, open};
use crate::url_scheme::{Backend, Scheme};

/// The parsed URL of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StoreAddress {
    /// A store that version 0.4.0 has, too.
    Url(StoreUrl),
    /// `nfs:DIR`: a directory that many hosts share.
    #[cfg(feature = "nfs")]
    Nfs(NfsAddress),
}

impl StoreAddress {
    /// Parses a URL like [`StoreUrl::parse`].
    pub(crate) fn parse(text: &str, here: &Path) -> Result<Self, InvalidUrl> {
        #[cfg(feature = "nfs")]
        if let Some(rest) = crate::url_scheme::canonical(text).strip_prefix("nfs:") {
            return Ok(Self::Nfs(NfsAddress::new(&here.join(super::url::mounted_directory(rest)?))));
        }
        StoreUrl::parse(text, here).map(Self::Url)
    }

    /// Returns the store in a directory, or `None` if this build lacks the `scheme`.
    pub(crate) fn of_directory(scheme: &str, path: PathBuf) -> Option<Self> {
        match scheme {
            "file:" => Some(StoreUrl::File(path).into()),
            #[cfg(feature = "nfs")]
            "nfs:" => Some(Self::Nfs(NfsAddress::new(&path))),
            _ => None,
        }
    }

    /// Opens the store like [`open()`].
    pub(crate) fn open(&self, mode: OpenMode, timeout: Duration) -> Result<Arc<dyn Store>, StoreError> {
        match self {
            Self::Url(url) => open(url, mode, timeout),
            #[cfg(feature = "nfs")]
            Self::Nfs(address) => Ok(Arc::new(RecordStore::new(NfsBackend::new(address, timeout)))),
        }
    }

    /// Returns the released form of this address, if it has one.
    #[cfg_attr(not(feature = "nfs"), expect(clippy::unnecessary_wraps, reason = "a later store has none"))]
    pub(crate) const fn url(&self) -> Option<&StoreUrl> {
        match self {
            Self::Url(url) => Some(url),
            #[cfg(feature = "nfs")]
            Self::Nfs(_) => None,
        }
    }

    /// Returns the directory of a `file:` store.
    pub(crate) fn directory(&self) -> Option<&Path> {
        self.url()?.directory()
    }

    /// Returns the same text as [`Store::identity`], without opening the store.
    pub(crate) fn identity(&self) -> String {
        match self {
            Self::Url(url) => url.identity(),
            #[cfg(feature = "nfs")]
            Self::Nfs(address) => address.to_string(),
        }
    }

    /// Returns the URL with absolute paths. It may contain a password.
    pub(crate) fn text(&self) -> OsString {
        match self {
            Self::Url(url) => url.text(),
            #[cfg(feature = "nfs")]
            Self::Nfs(address) => address.text(),
        }
    }

    /// Lets `dlock setup` make an `nfs:` store on a local file system. Returns `false` for other stores.
    pub(crate) const fn allow_local(&mut self) -> bool {
        match self {
            Self::Url(_) => false,
            #[cfg(feature = "nfs")]
            Self::Nfs(address) => {
                address.may_be_local = true;
                true
            }
        }
    }

    /// Returns whether the first lock creates tables or a bucket.
    pub(crate) fn has_tables(&self) -> bool {
        let scheme = self.identity().split(':').next().and_then(Scheme::named);
        scheme.is_some_and(|scheme| matches!(scheme.backend, Backend::Postgres | Backend::Mysql | Backend::Nats))
    }

    /// Returns a URL for each host, if the URL names several that should all lead to the same records.
    pub(crate) fn each_host(&self) -> Vec<StoreUrl> {
        let urls: Vec<StoreUrl> = match self {
            #[cfg(feature = "redis")]
            Self::Url(StoreUrl::Redis(address)) => {
                address.each_host().into_iter().map(Box::new).map(StoreUrl::Redis).collect()
            }
            #[cfg(feature = "postgres")]
            Self::Url(StoreUrl::Postgres(address)) => {
                address.each_host().into_iter().map(Box::new).map(StoreUrl::Postgres).collect()
            }
            #[cfg(feature = "mysql")]
            Self::Url(StoreUrl::Mysql(address)) => {
                address.each_host().into_iter().map(Box::new).map(StoreUrl::Mysql).collect()
            }
            #[cfg(feature = "nats")]
            Self::Url(StoreUrl::Nats(address)) => {
                address.each_host().into_iter().map(Box::new).map(StoreUrl::Nats).collect()
            }
            #[cfg(feature = "etcd")]
            Self::Url(StoreUrl::Etcd(address)) => {
                address.each_host().into_iter().map(Box::new).map(StoreUrl::Etcd).collect()
            }
            _ => Vec::new(),
        };
        if urls.len() > 1 { urls } else { Vec::new() }
    }

    /// Returns what a nested run needs to find the same server, if the URL leaves that to other programs' settings.
    ///
    /// If the URL `is_rewritten` for that run as [`Self::text`], the URL as the user wrote it counts as naming the store anew.
    #[cfg_attr(not(feature = "http"), expect(unused_variables, reason = "other URLs name their servers"))]
    pub(crate) fn resolved(&self, is_rewritten: bool) -> Option<String> {
        match self {
            #[cfg(feature = "s3")]
            Self::Url(StoreUrl::S3(address)) => address.resolved(is_rewritten),
            #[cfg(feature = "kubernetes")]
            Self::Url(StoreUrl::Kubernetes(address)) => address.resolved(is_rewritten),
            _ => None,
        }
    }

    /// Takes the server from the text of [`Self::resolved`] of an enclosing run, if that has the same URL.
    #[cfg_attr(not(feature = "http"), expect(unused_variables, reason = "other URLs name their servers"))]
    pub(crate) fn inherit(&mut self, resolved: &str) {
        match self {
            #[cfg(feature = "s3")]
            Self::Url(StoreUrl::S3(address)) => address.inherit(resolved),
            #[cfg(feature = "kubernetes")]
            Self::Url(StoreUrl::Kubernetes(address)) => address.inherit(resolved),
            _ => {}
        }
    }

    /// Returns whether [`Connections::log_in`](crate::store::Connections::log_in) may take time.
    pub(crate) fn has_plugin(&self) -> bool {
        match self {
            #[cfg(feature = "kubernetes")]
            Self::Url(StoreUrl::Kubernetes(address)) => address.has_plugin(),
            _ => false,
        }
    }

    /// Returns a URL for each node of a quorum, as a store of its own.
    pub(crate) fn voters(&self) -> Vec<StoreUrl> {
        match self {
            #[cfg(feature = "redis")]
            Self::Url(StoreUrl::Quorum(nodes)) => {
                nodes.addresses().iter().cloned().map(Box::new).map(StoreUrl::Redis).collect()
            }
            _ => Vec::new(),
        }
    }
}

impl From<StoreUrl> for StoreAddress {
    fn from(url: StoreUrl) -> Self {
        Self::Url(url)
    }
}

/// Writes the same text as [`Store::describe`].
impl fmt::Display for StoreAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Url(url) => url.fmt(f),
            #[cfg(feature = "nfs")]
            Self::Nfs(address) => address.fmt(f),
        }
    }
}
