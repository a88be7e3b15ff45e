//! The etcd servers that all tests of a process share. Each test uses its own prefix.

use std::sync::OnceLock;

use super::{Cluster, ETCD_3_5, Server, etcdctl, wait_for};
use crate::support::shared::start_shared;

/// Returns the shared server of this version.
pub(crate) fn shared_server(program: &'static str) -> &'static Server {
    static SERVERS: [OnceLock<Server>; 2] = [OnceLock::new(), OnceLock::new()];
    SERVERS[usize::from(program == ETCD_3_5)].get_or_init(|| {
        start_shared(move || {
            let server = Server::start(program, &[]);
            forget(program, &server.host);
            server
        })
    })
}

/// Returns the shared cluster of three servers of this version.
pub(crate) fn shared_cluster(program: &'static str) -> &'static Cluster {
    static CLUSTERS: [OnceLock<Cluster>; 2] = [OnceLock::new(), OnceLock::new()];
    CLUSTERS[usize::from(program == ETCD_3_5)].get_or_init(|| {
        start_shared(move || {
            let cluster = Cluster::start(program);
            forget(program, &cluster.hosts()[0]);
            cluster
        })
    })
}

/// Compacts the history of a new server, as operators do regularly. Otherwise `dlock doctor` warns that it never
/// happened.
fn forget(program: &'static str, host: &str) {
    let done = |words: &[&str]| wait_for("etcdctl to succeed", || etcdctl(program, host, words).status.success());
    for value in ["1", "2", "3"] {
        done(&["put", "x", value]);
    }
    done(&["compact", "2"]);
}
