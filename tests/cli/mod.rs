//! What users type and read: options, settings, messages, tables and JSON.

mod completion;
pub(crate) mod config;
mod default_store;
mod first_guesses;
pub(crate) mod history;
mod input;
#[cfg(all(
    feature = "etcd",
    feature = "kubernetes",
    feature = "mysql",
    feature = "nats",
    feature = "postgres",
    feature = "redis",
    feature = "s3"
))]
mod limits;
mod metrics;
mod mistakes;
mod output;
#[cfg(all(feature = "etcd", feature = "mysql", feature = "nats", feature = "postgres", feature = "redis"))]
mod pasted_urls;
mod refusals;
mod report;
mod screen;
mod secrets;
mod slips;
mod snapshots;
mod status;
