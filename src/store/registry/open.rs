//! Opens the store that a URL names.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

#[cfg(feature = "etcd")]
use crate::store::EtcdBackend;
#[cfg(feature = "kubernetes")]
use crate::store::KubernetesBackend;
#[cfg(feature = "mysql")]
use crate::store::MysqlBackend;
#[cfg(feature = "nats")]
use crate::store::NatsBackend;
#[cfg(feature = "postgres")]
use crate::store::PostgresBackend;
#[cfg(feature = "s3")]
use crate::store::S3Backend;
#[cfg(feature = "nfs")]
use crate::store::nfs::NfsBackend;
#[cfg(feature = "redis")]
use crate::store::redis::{RedisStore, quorum::Quorum, ring::Ring};
use crate::store::{FileBackend, Store, StoreError, StoreUrl};

/// The purpose for which a store is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// To acquire keys. Missing parts of the store are created.
    Lock,
    /// To read records, and to change only what exists.
    Look,
}

/// Opens a store. Starts no thread.
///
/// `timeout` limits the operations that have no timeout of their own.
///
/// # Errors
/// [`StoreError`] if it is clear without a request to a server that the store cannot be used.
#[cfg_attr(not(feature = "remote"), expect(unused_variables, reason = "the file store has limits of its own"))]
pub fn open(url: &StoreUrl, mode: OpenMode, timeout: Duration) -> Result<Arc<dyn Store>, StoreError> {
    let may_create = mode == OpenMode::Lock;
    Ok(match url {
        StoreUrl::File(path) => Arc::new(FileBackend::open(path, may_create)?),
        #[cfg(feature = "nfs")]
        StoreUrl::Nfs(address) => Arc::new(NfsBackend::new(address, timeout)),
        #[cfg(feature = "redis")]
        StoreUrl::Redis(address) if may_create => Arc::new(RedisStore::new(address, timeout)),
        #[cfg(feature = "redis")]
        StoreUrl::Redis(address) => Arc::new(RedisStore::new(address, timeout).for_reading()),
        #[cfg(feature = "redis")]
        StoreUrl::Ring(servers) => Arc::new(Ring::open(servers, timeout)),
        #[cfg(feature = "redis")]
        StoreUrl::Quorum(servers) => Arc::new(Quorum::new(servers, timeout)),
        #[cfg(feature = "kubernetes")]
        StoreUrl::Kubernetes(address) => Arc::new(KubernetesBackend::new(address, timeout)),
        #[cfg(feature = "s3")]
        StoreUrl::S3(address) => Arc::new(S3Backend::new(address, timeout)),
        #[cfg(feature = "postgres")]
        StoreUrl::Postgres(address) => Arc::new(PostgresBackend::new(address, may_create, timeout)),
        #[cfg(feature = "mysql")]
        StoreUrl::Mysql(address) => Arc::new(MysqlBackend::new(address, may_create, timeout)),
        #[cfg(feature = "nats")]
        StoreUrl::Nats(address) => Arc::new(NatsBackend::new(address, may_create, timeout)),
        #[cfg(feature = "etcd")]
        StoreUrl::Etcd(address) => Arc::new(EtcdBackend::new(address, timeout)),
    })
}

/// Opens the directory in which `dlock guard` remembers fences, and creates it if it is missing. Starts no thread.
///
/// # Errors
/// [`StoreError`] if the directory cannot be created or is not safe to use.
pub fn open_guards(directory: &Path) -> Result<Arc<FileBackend>, StoreError> {
    Ok(Arc::new(FileBackend::guards(directory)?))
}
