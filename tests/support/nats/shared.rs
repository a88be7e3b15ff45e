//! The NATS servers that all tests of a process share. Each test uses its own bucket.

use std::sync::OnceLock;

use super::{Cluster, NATS_2_15, Server};
use crate::support::shared::start_shared;

/// Returns the shared server of this version.
pub(crate) fn shared_server(program: &'static str) -> &'static Server {
    static SERVERS: [OnceLock<Server>; 2] = [OnceLock::new(), OnceLock::new()];
    SERVERS[usize::from(program == NATS_2_15)].get_or_init(|| start_shared(move || Server::start(program, "")))
}

/// Returns the shared cluster of three servers of this version.
pub(crate) fn shared_cluster(program: &'static str) -> &'static Cluster {
    static CLUSTERS: [OnceLock<Cluster>; 2] = [OnceLock::new(), OnceLock::new()];
    CLUSTERS[usize::from(program == NATS_2_15)].get_or_init(|| start_shared(move || Cluster::start(program)))
}
