//! The stores, with one folder for each kind. `http` has what S3 and Kubernetes share.

pub(crate) mod common;
#[cfg(feature = "etcd")]
mod etcd;
pub(crate) mod file;
#[cfg(any(feature = "kubernetes", feature = "s3"))]
mod http;
#[cfg(feature = "kubernetes")]
mod kubernetes;
#[cfg(feature = "mysql")]
mod mysql;
#[cfg(feature = "nats")]
pub(crate) mod nats;
#[cfg(feature = "nfs")]
mod nfs;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "redis")]
pub(crate) mod redis;
#[cfg(feature = "s3")]
mod s3;
