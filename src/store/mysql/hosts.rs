//! Chooses one of the servers of a URL.
//!
//! That is the first one that takes writes. Two such servers are two stores, unless they are members of one Galera cluster or
//! group. So dlock leaves a server that is only busy for no other than such a member.

use std::sync::Mutex;

use super::address::Address;
use super::error::{RequestError, ServerError};
use super::replication::{Replicas, Replication, if_allowed};
use super::wire::auth;
use super::wire::connection::Connection;
use crate::clock::BootInstant;
use crate::store::lock;
use crate::store::net::credentials::Credentials;
use crate::store::net::socket::Endpoint;

/// Returns a row if the server takes part in its group.
const IS_ONLINE: &str = "SELECT 1 FROM performance_schema.replication_group_members \
     WHERE MEMBER_ID = @@server_uuid AND MEMBER_STATE = 'ONLINE'";

/// What a process knows of the servers of its URL.
#[derive(Default)]
pub(super) struct Hosts(Mutex<Option<Member>>);

/// The member of a cluster that has answered last.
#[derive(Clone)]
struct Member {
    server: Endpoint,
    cluster: String,
    /// Whether the other members come first now.
    is_left: bool,
}

impl Hosts {
    /// Prefers the other members of its cluster to the last server, if that is `server` or none is named.
    ///
    /// Returns whether it belongs to a cluster.
    pub(super) fn leave_member(&self, server: Option<&Endpoint>) -> bool {
        let mut last = lock(&self.0);
        let member = last.as_mut().filter(|member| server.is_none_or(|server| *server == member.server));
        member.map(|member| member.is_left = true).is_some()
    }

    /// Connects to a server that accepts the login. Of several servers, it has to be one that takes writes.
    pub(super) fn connect(
        &self,
        credentials: &Credentials<Address>,
        until: BootInstant,
    ) -> Result<Connection, RequestError> {
        let (address, last) = (&credentials.access, lock(&self.0).clone());
        let count = address.hosts.len();
        let position = |last: &Member| address.hosts.iter().position(|host| *host == last.server);
        let first = last.as_ref().and_then(|last| Some(position(last)? + usize::from(last.is_left))).unwrap_or(0);
        let mut best_error: Option<RequestError> = None;
        for (at, server) in address.hosts.iter().cycle().skip(first).take(count).enumerate() {
            // The servers share the time, so that a silent one leaves time for the others.
            let until = BootInstant::now().after(until.left() / u32::try_from(count - at).unwrap_or(u32::MAX));
            // A server that has turned dlock away does not tell whether it is the primary.
            let refusal = best_error.as_ref().filter(|error| error.is_crowded() || error.is_unknown());
            let opened = auth::connect(server, address, &credentials.tls, until).and_then(|mut connection| {
                let left = last.as_ref().filter(|last| last.is_left && last.server != *server);
                let is_suitable = match (left, refusal) {
                    _ if count > 1 && !connection.took_writes => false,
                    (Some(left), _) => {
                        connection.cluster.as_ref() == Some(&left.cluster) && is_member(&mut connection, until)?
                    }
                    (None, Some(refusal)) => is_in_charge(&mut connection, address, refusal, until)?,
                    (None, None) => true,
                };
                if is_suitable { Ok(connection) } else { Err(RequestError::Server(ServerError::Replica)) }
            });
            match opened.map_err(|failure| failure.at_server(server)) {
                Ok(connection) => {
                    let member = |cluster| Member { server: server.clone(), cluster, is_left: false };
                    *lock(&self.0) = connection.cluster.clone().map(member);
                    return Ok(connection);
                }
                // A refused login says more than a replica or the absence of another server.
                Err(failure) if best_error.is_none() || failure.code() != 0 && refusal.is_none() => {
                    best_error = Some(failure);
                }
                Err(_) => {}
            }
        }
        // If the whole cluster is gone, a server outside of it may take over.
        lock(&self.0).take();
        Err(best_error.unwrap_or(RequestError::Timeout).unchanged())
    }
}

/// Returns whether a server that takes writes is an active member of its cluster. The settings of a group do not prove that.
fn is_member(connection: &mut Connection, until: BootInstant) -> Result<bool, RequestError> {
    if connection.is_galera || connection.cluster.is_none() {
        return Ok(connection.is_galera);
    }
    Ok(if_allowed(connection, IS_ONLINE, until)?.is_some_and(|found| !found.rows.is_empty()))
}

/// Returns whether a server that takes writes shows that it has the locks, after the `refusal` of an earlier one.
fn is_in_charge(
    connection: &mut Connection,
    address: &Address,
    refusal: &RequestError,
    until: BootInstant,
) -> Result<bool, RequestError> {
    if is_member(connection, until)? {
        return Ok(true);
    }
    let Replication { follows, replicas } = Replication::of(connection, until)?;
    let leads = matches!(replicas, Replicas::Awaited | Replicas::Asynchronous);
    // With `offline_mode`, an administrator takes a server out of service. Its successor may have no replica yet.
    let look = format!("SELECT 1 FROM {} LIMIT 0", address.table.records());
    Ok(!follows && (leads || !refusal.is_crowded() && if_allowed(connection, &look, until)?.is_some()))
}
