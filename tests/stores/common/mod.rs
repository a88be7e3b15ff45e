//! What several kinds of store have in common: setup, diagnosis, connections and outages.

#[cfg(all(feature = "etcd", feature = "mysql", feature = "nats", feature = "postgres", feature = "redis"))]
mod certificates;
#[cfg(all(feature = "mysql", feature = "nats", feature = "postgres", feature = "redis"))]
#[cfg(all(feature = "etcd", feature = "kubernetes", feature = "s3"))]
mod crowded;
pub(crate) mod doctor;
#[cfg(feature = "remote")]
mod host_names;
#[cfg(all(feature = "mysql", feature = "postgres"))]
mod long_queue;
#[cfg(all(feature = "kubernetes", feature = "mysql", feature = "postgres", feature = "s3"))]
mod makers;
#[cfg(feature = "remote")]
mod outage;
#[cfg(all(feature = "kubernetes", feature = "mysql", feature = "postgres", feature = "s3"))]
mod passing;
#[cfg(feature = "remote")]
mod rotation;
#[cfg(all(feature = "etcd", feature = "mysql", feature = "nats", feature = "postgres", feature = "redis"))]
mod servers;
mod setup;
#[cfg(all(feature = "etcd", feature = "kubernetes", feature = "redis", feature = "s3"))]
mod slow;
mod store_id;
#[cfg(all(feature = "etcd", feature = "kubernetes", feature = "redis", feature = "s3"))]
mod survival;
#[cfg(all(feature = "postgres", feature = "redis"))]
mod takeover;
#[cfg(all(feature = "redis", feature = "postgres", feature = "mysql", feature = "nats"))]
mod trial;
