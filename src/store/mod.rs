//! Stores that keep leases: directories, NFS, Redis, SQL databases, NATS, etcd, S3 and Kubernetes.
//!
//! The rest of dlock uses the trait [`Store`]. Redis runs the lock rules in a script. All other stores apply those of
//! [`crate::model`] to one record for each key, and replace it atomically. For servers, `engine/` does that.

mod api;
mod directory;
#[cfg(feature = "remote")]
mod engine;
#[cfg(feature = "etcd")]
mod etcd;
mod file;
#[cfg(feature = "kubernetes")]
mod kubernetes;
#[cfg(feature = "mysql")]
#[expect(clippy::doc_markdown, reason = "MySQL and MariaDB are names, and not code")]
mod mysql;
#[cfg(feature = "nats")]
mod nats;
#[cfg(feature = "remote")]
mod net;
#[cfg(feature = "nfs")]
pub(crate) mod nfs;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "redis")]
mod redis;
mod registry;
#[cfg(feature = "s3")]
mod s3;
#[cfg(feature = "remote")]
mod sql;

pub use self::api::connections::{Connections, Recovery};
pub use self::api::context::Cx;
pub(crate) use self::api::context::Hedges;
pub use self::api::diagnosis;
pub use self::api::edit::{Edit, Edited};
pub use self::api::error::{ErrorKind, Rejection, StoreError};
pub use self::api::listing::{Inspected, Page, Query, Scope};
pub use self::api::observer::{Changed, Observer};
pub use self::api::store::{Admin, Capabilities, Renewal, SetupOutcome, Store, StoreInfo, WaitFor};
pub(crate) use self::api::{parallel, retry};
#[cfg(feature = "remote")]
pub use self::engine::Transact;
#[cfg(feature = "redis")]
pub use self::redis::ring;
pub(crate) use self::registry::fresh_credentials::RefreshingStore;
pub use self::registry::open::{OpenMode, open, open_guards};
pub use self::registry::url::{InvalidUrl, StoreUrl};
#[cfg(feature = "etcd")]
pub use etcd::{EtcdAddress, EtcdBackend};
pub use file::FileBackend;
#[cfg(feature = "kubernetes")]
pub use kubernetes::{KubernetesAddress, KubernetesBackend};
#[cfg(feature = "mysql")]
pub use mysql::{MysqlAddress, MysqlBackend};
#[cfg(feature = "nats")]
pub use nats::{NatsAddress, NatsBackend};
#[cfg(feature = "postgres")]
pub use postgres::{PostgresAddress, PostgresBackend};
#[cfg(feature = "redis")]
pub use redis::{Address, RedisStore, ServerList};
#[cfg(feature = "s3")]
pub use s3::{S3Address, S3Backend};

use crate::os::mutex::lock;
