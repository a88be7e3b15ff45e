//! What a server tells of itself and of its cluster.

use serde::Deserialize;

use crate::store::net::socket::Endpoint;

/// The INFO message of a server.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "the protocol has these fields")]
pub(in crate::store) struct ServerInfo {
    pub(in crate::store) version: String,
    pub(in crate::store) cluster: Option<String>,
    pub(in crate::store) jetstream: bool,
    pub(in crate::store) headers: bool,
    pub(in crate::store) max_payload: usize,
    pub(in crate::store) nonce: Option<String>,
    pub(in crate::store) tls_required: bool,
    pub(in crate::store) tls_available: bool,
    /// Lame duck mode: the server stops soon, and asks its clients to leave.
    pub(in crate::store) ldm: bool,
    /// The addresses of the cluster's servers, each with a port (ADR-40).
    connect_urls: Vec<String>,
}

impl ServerInfo {
    /// Returns the first two numbers of the version.
    pub(in crate::store) fn release_line(&self) -> (u32, u32) {
        let mut parts = self.version.split('.').map(|part| part.parse().unwrap_or(0));
        (parts.next().unwrap_or(0), parts.next().unwrap_or(0))
    }

    /// Returns whether the server reports its time with the settings of a bucket.
    pub(in crate::store) fn reports_time(&self) -> bool {
        self.release_line() >= (2, 10)
    }

    /// Returns whether the server is older than 2.10, and in no cluster.
    pub(in crate::store) fn is_old_and_single(&self) -> bool {
        !self.reports_time() && self.cluster.is_none()
    }

    /// Returns the servers of the cluster.
    pub(in crate::store) fn servers(&self) -> impl Iterator<Item = KnownServer> {
        self.connect_urls.iter().filter_map(|address| {
            let (host, port) = address.rsplit_once(':')?;
            let host = host.trim_start_matches('[').trim_end_matches(']');
            let endpoint = Endpoint::Tcp(host.to_owned(), port.parse().ok()?);
            let cluster = self.cluster.clone().filter(|_| !host.is_empty())?;
            Some(KnownServer { endpoint, cluster: Some(cluster) })
        })
    }
}

/// A server that dlock may connect to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::store) struct KnownServer {
    pub(in crate::store) endpoint: Endpoint,
    /// The cluster that must be there, for a server that the URL does not name. Its address may mean another server in
    /// the network of this machine.
    pub(in crate::store) cluster: Option<String>,
}

impl KnownServer {
    pub(in crate::store) fn in_url(endpoint: Endpoint) -> Self {
        Self { endpoint, cluster: None }
    }
}
