//! Compares the clocks of masters with those of their replicas.

use redis::cmd;

use super::count;
use crate::codes::FindingId;
use crate::os::clock::BootInstant;
use crate::store::ErrorKind;
use crate::store::diagnosis::Finding;
use crate::store::redis::address::{Access, Endpoint};
use crate::store::redis::clock_reading::ClockReading;
use crate::store::redis::connection::Connection;
use crate::store::redis::error::RequestError;
use crate::store::redis::fan_out::fan_out;
use crate::store::redis::{RedisStore, reply};

impl RedisStore {
    /// Compares the clocks of masters and replicas. Each pair has a master and one of its replicas.
    pub(super) fn compare_clocks(&self, pairs: &[(Endpoint, Endpoint)]) -> Result<Vec<Finding>, RequestError> {
        let access = Access { masters_only: false, ..self.router.pool.credentials.get().access.clone() };
        let readings = fan_out(pairs, |(master, replica)| {
            (
                self.read_server_clock(master, &access),
                self.read_server_clock(replica, &access).map_err(|failure| failure.at_server(replica)),
            )
        })?;
        let mut findings = Vec::new();
        let mut unseen = Vec::new();
        for ((master, replica), clocks) in pairs.iter().zip(readings) {
            match clocks {
                // Other checks report what is wrong with a master.
                (Err(_), Ok(_)) => {}
                (Ok(ours), Ok(theirs)) => findings.extend(compare(master, ours, replica, theirs)),
                (_, Err(failure)) => match self.store_error(failure) {
                    error if error.kind() == ErrorKind::Refused => findings.push(refuses(error.message())),
                    error => unseen.push(error.to_string()),
                },
            }
        }
        if !unseen.is_empty() {
            findings.push(Finding::note(
                FindingId::UnseenReplica,
                format!("this machine cannot query {} ({})", count(unseen.len(), "replica"), unseen.join("; ")),
                "if such a replica becomes the master, this machine cannot acquire or renew locks; dlock also cannot \
                 check the replica's clock",
                "make sure that all machines that run dlock can connect to the replicas",
            ));
        }
        Ok(findings)
    }

    fn read_server_clock(&self, server: &Endpoint, access: &Access) -> Result<ClockReading, RequestError> {
        let until = BootInstant::now().after(self.timeout);
        let pool = &self.router.pool;
        let mut connection = Connection::open(server, access, &pool.credentials.get().tls, &pool.cancel, until.left())?;
        let asked = BootInstant::now();
        let replies = connection.ask(&[cmd("TIME")], until.left())?;
        let reply = replies.into_iter().next().ok_or(RequestError::Protocol)?;
        if let redis::Value::ServerError(error) = reply {
            return Err(RequestError::from(error));
        }
        Ok(ClockReading::new(asked, reply::clock(&reply).ok_or(RequestError::Protocol)?))
    }
}

/// Returns a finding if the clocks of a master and its replica differ too much.
fn compare(master: &Endpoint, ours: ClockReading, replica: &Endpoint, theirs: ClockReading) -> Option<Finding> {
    let (difference, is_behind) = theirs.difference(ours)?;
    let side = if is_behind { "behind" } else { "ahead of" };
    Some(Finding::warning(
        FindingId::ReplicaClock,
        format!(
            "the clock of the replica at {replica} is {} {side} that of its master at {master}",
            humantime::format_duration(difference)
        ),
        "if the replica becomes the master, leases end by its clock: too early, while their holders still run, or too \
         late",
        "synchronize the clocks of all machines with NTP (chrony, systemd-timesyncd)",
    ))
}

/// Returns a finding about a replica that refuses the credentials.
fn refuses(message: &str) -> Finding {
    Finding::warning(
        FindingId::ReplicaRefuses,
        message,
        "if this replica becomes the master, dlock cannot acquire or renew locks; servers do not replicate users and \
         passwords",
        "create the same users, passwords and ACL rules on all servers",
    )
}
