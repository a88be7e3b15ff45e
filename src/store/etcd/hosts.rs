//! Chooses the member of the cluster that a request goes to.
//!
//! All hosts of the URL must be members of one cluster. Two clusters would each grant a key to a client of their own.

use std::sync::atomic::Ordering;

use super::error::{RequestError, ServerError};
use super::wire::api;
use super::wire::connection::{Connection, Protocol};
use super::{EtcdBackend, lock};
use crate::os::clock::BootInstant;
use crate::store::Cx;
use crate::store::engine::Backend as _;
use crate::store::net::socket::{Endpoint, share_of_time};

/// The id of the cluster, and the host that has told it.
#[derive(Clone)]
pub(super) struct KnownCluster {
    id: u64,
    member: Endpoint,
}

impl EtcdBackend {
    /// Connects to a member with the newest credentials.
    pub(super) fn open(&self, member: &Endpoint, until: BootInstant) -> Result<Connection, RequestError> {
        self.open_for(member, self.protocol(), until)
    }

    pub(super) fn protocol(&self) -> Protocol {
        if self.uses_gateway.load(Ordering::Relaxed) {
            Protocol::Gateway
        } else {
            Protocol::Grpc { asks_time: self.must_ask_time() }
        }
    }

    fn open_for(&self, member: &Endpoint, protocol: Protocol, until: BootInstant) -> Result<Connection, RequestError> {
        Connection::open(member, self.credentials.get(), protocol, until)
    }

    /// Connects to a member and runs `work` there. If the member does not speak gRPC, `work` runs again with the gateway.
    pub(super) fn run_at<T>(
        &self,
        member: &Endpoint,
        until: BootInstant,
        mut work: impl FnMut(&mut Connection) -> Result<T, RequestError>,
    ) -> Result<(Connection, T), RequestError> {
        let mut try_once = |protocol| -> Result<(Connection, T), RequestError> {
            let mut connection = self.open_for(member, protocol, until)?;
            let done = work(&mut connection)?;
            Ok((connection, done))
        };
        let protocol = self.protocol();
        let mut done = try_once(protocol);
        // A member that is about to stop closes new connections, too.
        if protocol != Protocol::Gateway && done.as_ref().is_err_and(RequestError::is_close) {
            done = try_once(protocol);
        }
        let done = match done {
            Err(failure) if protocol != Protocol::Gateway && failure.is_about_grpc() => {
                try_once(Protocol::Gateway).map_err(|gateway| failure.or_of_gateway(gateway))
            }
            done => return done,
        };
        self.uses_gateway.fetch_or(done.is_ok(), Ordering::Relaxed);
        done
    }

    /// Runs `work` on an idle connection, or on a new one to the first member that can do it.
    ///
    /// `work` must change nothing, or be safe to repeat. A connection on which it has failed is closed, since a late
    /// answer may still arrive there.
    pub(super) fn with_connection<T>(
        &self,
        until: BootInstant,
        mut work: impl FnMut(&mut Connection, BootInstant) -> Result<T, RequestError>,
    ) -> Result<(Connection, T), RequestError> {
        let hosts = &self.address.hosts;
        let count = hosts.len();
        let mut failed: Vec<RequestError> = Vec::new();
        if let Some(mut connection) = self.client.idle.take(None, 0) {
            match work(&mut connection, share_of_time(until, count)) {
                Ok(done) => return Ok((connection, done)),
                Err(failure) => {
                    let failure = failure.at_server(&connection.server);
                    self.avoid(&connection.server, &failure);
                    if !failure.may_be_the_server() {
                        return Err(failure.unchanged());
                    }
                }
            }
        }
        let first = self.preferred.load(Ordering::Relaxed) % count;
        for tried in 0..count {
            let number = (first + tried) % count;
            let server = &hosts[number];
            let until = share_of_time(until, count - tried);
            match self.run_at(server, until, |connection| work(connection, until)) {
                Ok(done) => {
                    self.preferred.store(number, Ordering::Relaxed);
                    return Ok(done);
                }
                Err(failure) => {
                    let failure = failure.at_server(server);
                    self.avoid(server, &failure);
                    if !failure.may_be_the_server() {
                        return Err(failure.unchanged());
                    }
                    failed.push(failure);
                }
            }
        }
        self.credentials.get().access.distrust(failed.iter().any(RequestError::is_timeout));
        Err(self.combined(failed).unchanged())
    }

    /// Combines the failures of all members. A failure of TLS takes precedence: that a member rejects the client
    /// matters more than that others are unreachable.
    fn combined(&self, mut failed: Vec<RequestError>) -> RequestError {
        if let Some(index) = failed.iter().position(|failure| matches!(failure.cause(), RequestError::Tls(_))) {
            return failed.swap_remove(index);
        }
        match failed.len() {
            0 => RequestError::Timeout,
            1 => failed.swap_remove(0),
            _ => RequestError::Server(ServerError::AllFailed(
                failed.into_iter().map(|failure| self.error(failure).message).collect(),
            )),
        }
    }

    /// Prefers other members from now on, if the failure may be the fault of this one.
    pub(super) fn avoid(&self, server: &Endpoint, failure: &RequestError) {
        if failure.may_be_the_server() {
            self.client.idle.retain(|connection| connection.server != *server);
            if let Some(number) = self.address.hosts.iter().position(|host| host == server) {
                self.preferred.store(number + 1, Ordering::Relaxed);
            }
        }
    }

    /// Runs `work` like [`Self::with_connection`], and keeps the connection for the next operation.
    pub(super) fn run<T>(
        &self,
        cx: Cx,
        work: impl FnMut(&mut Connection, BootInstant) -> Result<T, RequestError>,
    ) -> Result<T, RequestError> {
        let (connection, done) = self.with_connection(cx.end(), work)?;
        self.client.idle.keep(cx, connection);
        Ok(done)
    }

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
