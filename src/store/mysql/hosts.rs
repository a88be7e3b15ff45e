//! Chooses one of the servers of a URL.
//!
//! That is the first one that takes writes. Two such servers are two stores, unless they are members of one Galera cluster or
//! group. So dlock leaves a server that is only busy only for another one that proves to have the locks.

use std::sync::Mutex;
use std::time::Duration;

use super::address::Address;
use super::error::{RequestError, ServerError};
use super::replication::{Replicas, Replication, if_allowed};
use super::wire::auth;
use super::wire::connection::Connection;
use crate::os::clock::BootInstant;
use crate::store::net::credentials::Credentials;
use crate::store::net::socket::{Endpoint, share_of_time};
use crate::store::{Cx, lock};

/// The time for a login to another member. That one may be dead, and the last one may only have been slow once.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns a row if the server takes part in its group.
const IS_ONLINE: &str = "SELECT 1 FROM performance_schema.replication_group_members \
     WHERE MEMBER_ID = @@server_uuid AND MEMBER_STATE = 'ONLINE'";

/// Returns whether a server has the lease of the present request.
pub(super) type HasOwnLease<'a> = &'a dyn Fn(&mut Connection) -> Result<bool, RequestError>;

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
        has_own_lease: HasOwnLease,
        cx: Cx,
    ) -> Result<Connection, RequestError> {
        let until = cx.end();
        let last = lock(&self.0).clone();
        let mut servers: Vec<&Endpoint> = credentials.access.hosts.iter().collect();
        let position = last.as_ref().and_then(|last| servers.iter().position(|server| **server == last.server));
        servers.rotate_left(position.unwrap_or(0));
        let left = last.filter(|last| last.is_left && position.is_some());
        let connection = match left.and_then(|left| find_member(&left.cluster, &servers[1..], credentials, until)) {
            Some(member) => member,
            None => find_primary(&servers, credentials, has_own_lease, until)?,
        };
        if !cx.is_abandoned() {
            let member = |cluster| Member { server: connection.server.clone(), cluster, is_left: false };
            *lock(&self.0) = connection.cluster.clone().map(member);
        }
        Ok(connection)
    }
}

/// Connects to the first of these `servers` that takes writes and proves to be a member of the `cluster`.
fn find_member(
    cluster: &str,
    servers: &[&Endpoint],
    credentials: &Credentials<Address>,
    until: BootInstant,
) -> Option<Connection> {
    // After an error the caller tries all servers again, and reports it then.
    servers.iter().enumerate().find_map(|(at, server)| {
        let until = share_of_time(until, servers.len() + 1 - at).min(BootInstant::now().after(MEMBER_TIMEOUT));
        let mut connection = auth::connect(server, &credentials.access, &credentials.tls, until).ok()?;
        let may_be_member = connection.took_writes && connection.cluster.as_deref() == Some(cluster);
        (may_be_member && is_member(&mut connection, until).ok()?).then_some(connection)
    })
}

/// Connects to the first of these `servers` that is up and takes writes. A single one may also be a replica.
fn find_primary(
    servers: &[&Endpoint],
    credentials: &Credentials<Address>,
    has_own_lease: HasOwnLease,
    until: BootInstant,
) -> Result<Connection, RequestError> {
    let address = &credentials.access;
    let mut best_error: Option<RequestError> = None;
    let mut passed_over = None;
    for (at, server) in servers.iter().enumerate() {
        let until = share_of_time(until, servers.len() - at);
        let refusal = best_error.as_ref().filter(|error| error.may_hide_primary());
        let opened = auth::connect(server, address, &credentials.tls, until).and_then(|mut connection| {
            if servers.len() > 1 && !connection.took_writes {
                return Err(RequestError::Server(ServerError::Replica));
            }
            if let Some(refusal) = refusal
                && !is_in_charge(&mut connection, address, refusal, has_own_lease, until)?
            {
                passed_over.get_or_insert(connection.server.clone());
                return Err(RequestError::Server(ServerError::Replica));
            }
            Ok(connection)
        });
        match opened.map_err(|failure| failure.at_server(server)) {
            Ok(connection) => return Ok(connection),
            // A refused login says more than a replica or the absence of another server.
            Err(failure) if best_error.is_none() || failure.code() != 0 && refusal.is_none() => {
                best_error = Some(failure);
            }
            Err(_) => {}
        }
    }
    Err(best_error.unwrap_or(RequestError::Timeout).passing_over(passed_over).unchanged())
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
    has_own_lease: HasOwnLease,
    until: BootInstant,
) -> Result<bool, RequestError> {
    if is_member(connection, until)? {
        return Ok(true);
    }
    let Replication { follows, replicas } = Replication::of(connection, until)?;
    if follows {
        return Ok(false);
    }
    if matches!(replicas, Replicas::Awaited | Replicas::Asynchronous) {
        return Ok(true);
    }
    // With `offline_mode`, an administrator takes a server out of service. Its successor may have no replica yet.
    let look = format!("SELECT 1 FROM {} LIMIT 0", address.table.records());
    if !refusal.is_crowded() && if_allowed(connection, &look, until)?.is_some() {
        return Ok(true);
    }
    connection.is_for_one_request = true;
    has_own_lease(connection)
}
