//! Compares the clocks of masters with those of their replicas, and the clocks of the nodes of a ring or a quorum.

use std::time::Duration;

use redis::cmd;

use super::count;
use crate::codes::FindingId;
use crate::model::Timestamp;
use crate::os::clock::BootInstant;
use crate::store::diagnosis::Finding;
use crate::store::redis::address::{Access, Endpoint};
use crate::store::redis::connection::Connection;
use crate::store::redis::error::RequestError;
use crate::store::redis::fan_out::fan_out;
use crate::store::redis::{RedisStore, reply};
use crate::store::{Cx, ErrorKind, Store, StoreError};

/// Only a larger difference between two clocks is reported.
const MAX_DIFFERENCE: Duration = Duration::from_secs(1);

/// A reading of a server's clock.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClockReading {
    /// The server's clock minus the time since this machine was started, in microseconds.
    ahead: i128,
    /// The maximum error due to the network.
    error: Duration,
}

impl ClockReading {
    /// Creates a reading from the `time` that a server sent. The request was sent at `asked`, and the reply has just arrived.
    fn new(asked: BootInstant, time: Timestamp) -> Self {
        let error = BootInstant::now().since(asked) / 2;
        let local = asked.after(error).as_duration().as_micros();
        let signed = |micros: u128| i128::try_from(micros).unwrap_or(i128::MAX);
        Self { ahead: signed(time.micros().into()).saturating_sub(signed(local)), error }
    }

    /// Returns how far this clock is ahead of `other`, and whether it is behind instead.
    ///
    /// Returns `None` if the difference is small, or if the network may explain it.
    fn difference(self, other: Self) -> Option<(Duration, bool)> {
        let ahead = self.ahead.saturating_sub(other.ahead);
        let distance = Duration::from_micros(u64::try_from(ahead.unsigned_abs()).unwrap_or(u64::MAX));
        let is_large = distance.saturating_sub(self.error + other.error) > MAX_DIFFERENCE;
        is_large.then(|| (Duration::from_secs((distance + Duration::from_millis(500)).as_secs()), ahead < 0))
    }
}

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
                    error if error.kind == ErrorKind::Refused => findings.push(refuses(&error.message)),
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
        let reply = reply::accepted(replies.into_iter().next().ok_or(RequestError::Protocol)?)?;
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

/// Reads the clock of a node of a ring or a quorum.
pub(super) fn read_clock(store: &dyn Store) -> Result<ClockReading, StoreError> {
    // The first request may have to open a connection, so only the second one is timed.
    store.clock(Cx::default())?;
    let asked = BootInstant::now();
    Ok(ClockReading::new(asked, store.clock(Cx::default())?))
}

/// Returns a finding if the earliest and the latest clock are too far apart.
pub(super) fn clock_difference(clocks: &[(&str, ClockReading)]) -> Option<Finding> {
    let (late, behind) = clocks.iter().min_by_key(|(_, reading)| reading.ahead)?;
    let (early, ahead) = clocks.iter().max_by_key(|(_, reading)| reading.ahead)?;
    let (difference, _) = ahead.difference(*behind)?;
    Some(Finding::warning(
        FindingId::ClocksApart,
        format!("the clock of {early} is {} ahead of that of {late}", humantime::format_duration(difference)),
        "leases end by the clocks of the nodes, and fencing tokens contain these clocks: a check of the tokens may \
         reject a newer holder as stale",
        "synchronize the clocks of all machines with NTP (chrony, systemd-timesyncd)",
    ))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::ClockReading;

    #[test]
    fn a_difference_is_reported_unless_the_network_explains_it() {
        let reading = |ahead, error| ClockReading { ahead, error: Duration::from_millis(error) };
        let seconds = |seconds, is_behind| Some((Duration::from_secs(seconds), is_behind));
        assert_eq!(reading(2_500_000, 100).difference(reading(0, 100)), seconds(3, false));
        assert_eq!(reading(0, 0).difference(reading(90_000_000, 0)), seconds(90, true));
        assert_eq!(reading(1_000_000, 0).difference(reading(0, 0)), None);
        assert_eq!(reading(-2_500_000, 800).difference(reading(0, 800)), None);
    }
}
