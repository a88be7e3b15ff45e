//! Checks that all hosts of the URL are members of one cluster. Two clusters would each grant a key to a client of their own.

use super::error::RequestError;
use super::wire::api;
use super::{EtcdBackend, lock};
use crate::os::clock::BootInstant;
use crate::store::net::socket::Endpoint;

/// The id of the cluster, and the host that has told it.
#[derive(Clone)]
pub(super) struct KnownCluster {
    id: u64,
    member: Endpoint,
}

impl EtcdBackend {
    /// Checks the `id` of the cluster in an answer of `member`.
    ///
    /// A cluster that was restored from a snapshot may have a new id. That id counts if the host that told the old one has it, too.
    pub(super) fn check_cluster(&self, member: &Endpoint, id: u64, until: BootInstant) -> Result<(), RequestError> {
        let known = lock(&self.cluster).get_or_insert_with(|| KnownCluster { id, member: member.clone() }).clone();
        if known.id == id {
            return Ok(());
        }
        let request = api::names_in(&self.address.keys_prefix(), "", 1);
        // If that host is silent, the caller still needs time to report the error.
        let until = BootInstant::now().after(until.left() / 2);
        let answer = self.run_at(&known.member, until, |connection| connection.request(&request, until));
        if !answer.is_ok_and(|(_, range)| range.header.cluster_id == id) {
            return Err(RequestError::Invalid("the hosts of the URL are members of different clusters".into()));
        }
        *lock(&self.cluster) = Some(KnownCluster { id, ..known });
        Ok(())
    }
}
