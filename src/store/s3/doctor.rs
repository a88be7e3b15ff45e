//! Checks a server for `dlock doctor`: its conditions, also in a race, and its encryption.

use std::net::IpAddr;
use std::sync::Barrier;
use std::time::Duration;
use std::{io, thread};

use super::S3Backend;
use super::error::RequestError;
use super::request::Condition;
use crate::clock::BootInstant;
use crate::signal;
use crate::store::engine::{Remote as _, Server as _};
use crate::store::net::socket::Endpoint;
use crate::store::{Diagnosis, Finding, FindingId, Severity};

/// The object that the clients of the race write.
const RACE: &str = "checks/race.json";

/// The number of clients in the race.
const RACERS: usize = 8;

/// The number of rounds, and the time after which no further round begins.
const ROUNDS: (u32, Duration) = (25, Duration::from_secs(5));

impl S3Backend {
    pub(super) fn examine_server(&self) -> Result<Diagnosis, RequestError> {
        let (mut diagnosis, address, until) = (Diagnosis::default(), &self.address, self.until());
        diagnosis.know("bucket", &address.bucket);
        diagnosis.know("region", &address.region);
        diagnosis.know("credentials", self.credentials.get(self.estimate_time(), until)?.source);
        self.list("checks")?;
        let raced = self.with_connection(until, |it| self.probe(it, RACE, false, until)).and_then(|()| self.race());
        match raced {
            Ok(true) => diagnosis.know("conditions", "obeyed, also in a race"),
            Ok(false) => diagnosis.findings.push(Finding {
                severity: Severity::Error,
                ..Finding::warning(
                    FindingId::Unfit,
                    "the server ignores conditional writes that arrive at the same time",
                    "two clients can hold the same key, and a run does not notice that",
                    "upgrade the server, or use another store",
                )
            }),
            Err(failure) => diagnosis.findings.push(Finding::from(&self.error(failure))),
        }
        let is_local = |host: &str| host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        if address.base.starts_with("http:") && !matches!(&address.server, Endpoint::Tcp(host, _) if is_local(host)) {
            diagnosis.findings.push(Finding::not_encrypted("use an endpoint with 'https://'"));
        }
        Ok(diagnosis)
    }

    /// Lets clients replace the same version of an object at once. Returns `false` if two of them succeed.
    fn race(&self) -> Result<bool, RequestError> {
        let end = BootInstant::now().after(ROUNDS.1);
        let mut connections = (0..RACERS).map(|_| self.connect(end)).collect::<Result<Vec<_>, _>>()?;
        let mut refused = None;
        for _ in (0..ROUNDS.0).take_while(|_| !end.left().is_zero()) {
            let (until, start) = (self.until(), Barrier::new(RACERS));
            let etag = self.get(&mut connections[0], RACE, until)?.0.map(|object| object.etag);
            self.note_refused_etag(refused.as_deref(), etag.as_deref());
            let write = |connection: &mut _| {
                // The read opens the connection, so that the writes arrive together.
                let _ = self.get(connection, RACE, until);
                let body = getrandom::u64().unwrap_or_default().to_string();
                start.wait();
                matches!(self.put(connection, RACE, body.as_bytes(), Condition::of(etag.as_deref()), until), Ok(true))
            };
            let winners = signal::with_signals_blocked(|| {
                thread::scope(|scope| {
                    let racers: Vec<_> = connections.iter_mut().map(|it| scope.spawn(|| write(it))).collect();
                    io::Result::Ok(racers.into_iter().filter_map(|racer| racer.join().ok()).filter(|won| *won).count())
                })
            })?;
            if winners > 1 {
                return Ok(false);
            }
            refused = etag.filter(|_| winners == 0);
        }
        Ok(true)
    }
}
