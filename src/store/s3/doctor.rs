//! Checks a server for `dlock doctor`, and writes the policy of IAM that a user of dlock needs.

use std::time::Duration;
use std::{io, thread};

use serde_json::{Value, json};

use super::S3Backend;
use super::address::Address;
use super::conditions::WriteTrial;
use super::error::RequestError;
use super::request::Condition;
use super::server::Partition;
use crate::codes::FindingId;
use crate::os::clock::{self, BootInstant};
use crate::os::signal;
use crate::store::Cx;
use crate::store::diagnosis::{Diagnosis, Finding};
use crate::store::engine::{Backend as _, Server as _};
use crate::store::net::http::{Connection, PROXY_REMEDY};

/// The object that the clients of the race write.
const RACE: &str = "checks/race.json";

/// The number of clients in the race.
const RACERS: usize = 8;

/// The number of rounds, and the time after which no further round begins.
const ROUNDS: (u32, Duration) = (20, Duration::from_secs(15));

/// The time in which the threads of a round get ready.
const HEAD_START: Duration = Duration::from_millis(5);

/// The pause after the server has asked for fewer writes.
const THROTTLED: Duration = Duration::from_secs(1);

/// The size of each write, in bytes. It is that of a record with a history, since servers treat tiny objects differently.
const BODY: usize = 16 << 10;

impl S3Backend {
    pub(super) fn examine_server(&self) -> Result<Diagnosis, RequestError> {
        let (mut diagnosis, address, until) = (Diagnosis::default(), &self.address, self.until());
        diagnosis.know("bucket", &address.bucket);
        diagnosis.know("server_from", &address.server.endpoint_from);
        diagnosis.know("region", &address.server.region);
        diagnosis.know("region_from", &address.server.region_from);
        let source = self.login(until)?.source;
        diagnosis.know("credentials", source.name);
        diagnosis.know("credentials_from", &source.from);
        self.list("checks")?;
        let mut trial = WriteTrial::default();
        while let Err(failure) = self.with_connection(Cx::until(until), |connection, until| {
            self.verify_conditions(connection, &mut trial, until)
        }) {
            if !failure.is_throttling() || until.left() < THROTTLED * 2 {
                return Err(failure);
            }
            clock::sleep(THROTTLED);
        }
        if !self.race()? {
            return Err(RequestError::Config(
                "the server ignores conditional writes that arrive at the same time, so two clients could hold the same \
                 key; upgrade it, or use another store".into(),
            ));
        }
        diagnosis.know("conditions", "obeyed, also in a race");
        if address.server.endpoint.is_some() {
            diagnosis.know(
                "time",
                "from the header 'Date'; a proxy that writes its own 'Date' must keep its clock in sync with the \
                 server",
            );
        }
        diagnosis
            .findings
            .extend(self.with_connection(self.context(), |connection, _| self.compare_clocks(connection))?);
        if address.server.base.starts_with("http:") && address.server.address().is_some_and(|it| !it.is_local()) {
            diagnosis.findings.push(Finding::not_encrypted("use an endpoint with 'https://'"));
        }
        Ok(diagnosis)
    }

    /// Writes an object, and compares the time that the server gives it with the `Date` of the answers around that.
    fn compare_clocks(&self, connection: &mut Connection) -> Result<Option<Finding>, RequestError> {
        let (old, before) = self.get(connection, RACE, self.until())?;
        let (etag, body) = (old.map(|object| object.etag), getrandom::u64().unwrap_or_default().to_string());
        match self.put(connection, RACE, body.as_bytes(), Condition::of(etag.as_deref()), self.until()) {
            Ok(Some(_)) => {}
            // Another `doctor` has just written it, or the server takes one write a second.
            _ => return Ok(None),
        }
        let (new, after) = self.get(connection, RACE, self.until())?;
        let Some(offset) = new.and_then(|object| after.offset_from(object.modified?, before.sent)) else {
            return Ok(None);
        };
        let what = format!("the header 'Date' is {offset} the time that the server gives its objects");
        let why = "a proxy writes its own 'Date': clients behind it can take keys that others hold";
        Ok(Some(Finding::warning(FindingId::ClocksApart, what, why, PROXY_REMEDY)))
    }

    /// Lets clients replace the same version of an object at once. Returns `false` if two of them succeed.
    ///
    /// Fails if no round has a winner, since that shows nothing.
    fn race(&self) -> Result<bool, RequestError> {
        let end = BootInstant::now().after(ROUNDS.1);
        let mut connections = (0..RACERS).map(|_| self.connect(Cx::until(end))).collect::<Result<Vec<_>, _>>()?;
        let (mut refused, mut result) = (None, Err(RequestError::Contended));
        for _ in (0..ROUNDS.0).take_while(|_| !end.left().is_zero()) {
            let etag = self.get(&mut connections[0], RACE, self.until())?.0.map(|object| object.etag);
            self.note_refused_etag(refused.as_deref(), etag.as_deref());
            let writes = self.write_at_once(&mut connections, Condition::of(etag.as_deref()))?;
            match writes.iter().filter(|write| matches!(write, Ok(true))).count() {
                0 => refused = etag,
                1 => (refused, result) = (None, Ok(true)),
                _ => return Ok(false),
            }
            if let Some(failure) = writes.into_iter().find_map(Result::err) {
                result = result.or(Err(failure));
            }
        }
        result
    }

    /// Sends a write on each connection, all at the same time.
    fn write_at_once(
        &self,
        connections: &mut [Connection],
        condition: Condition<'_>,
    ) -> io::Result<Vec<Result<bool, RequestError>>> {
        // The reads open the connections, so that the writes arrive together.
        let reads = in_parallel(connections, |connection| self.get(connection, RACE, self.until()).map(drop))?;
        if let Some(failure) = reads.into_iter().find_map(Result::err) {
            return Ok(vec![Err(failure)]);
        }
        let start = BootInstant::now().after(HEAD_START);
        in_parallel(connections, |connection| {
            let body = format!("{:BODY$}", getrandom::u64().unwrap_or_default());
            clock::sleep(start.left());
            self.put(connection, RACE, body.as_bytes(), condition, self.until()).map(|written| written.is_some())
        })
    }
}

/// Runs `work` for each connection in a thread of its own.
fn in_parallel<T: Send>(
    connections: &mut [Connection],
    work: impl Fn(&mut Connection) -> T + Sync,
) -> io::Result<Vec<T>> {
    signal::with_signals_blocked(|| {
        thread::scope(|scope| {
            let start = |connection| thread::Builder::new().spawn_scoped(scope, || work(connection));
            let threads = connections.iter_mut().map(start).collect::<io::Result<Vec<_>>>()?;
            Ok(threads.into_iter().filter_map(|thread| thread.join().ok()).collect())
        })
    })
}

/// Returns the policy. Without the right to list the whole bucket, AWS does not tell that an object is missing.
pub(super) fn policy(address: &Address) -> String {
    let Address { bucket, path, server, kms_key, .. } = address;
    let partition = Partition::of(&server.region).name;
    let bucket = format!("arn:{partition}:s3:::{bucket}");
    let mut statements = vec![
        json!({ "Effect": "Allow", "Action": ["s3:GetObject", "s3:PutObject"], "Resource": format!("{bucket}/{path}/*") }),
        json!({ "Effect": "Allow", "Action": ["s3:ListBucket"], "Resource": bucket }),
    ];
    statements.extend(kms_key.as_ref().map(|key| use_of_key(key, &format!("arn:{partition}:kms:{}:*", server.region))));
    format!("{:#}\n", json!({ "Version": "2012-10-17", "Statement": statements }))
}

/// Returns the statement for a key of KMS. `account` is the start of its ARN, unless it is one.
fn use_of_key(key: &str, account: &str) -> Value {
    let (account, name) = key.rsplit_once(':').unwrap_or((account, key));
    let mut statement = json!({ "Effect": "Allow", "Action": ["kms:GenerateDataKey", "kms:Decrypt"] });
    if name.starts_with("alias/") {
        // The ARN of an alias does not stand for its key in a policy.
        statement["Resource"] = format!("{account}:key/*").into();
        statement["Condition"] = json!({ "ForAnyValue:StringEquals": { "kms:ResourceAliases": name } });
    } else {
        statement["Resource"] = format!("{account}:key/{}", name.trim_start_matches("key/")).into();
    }
    statement
}
