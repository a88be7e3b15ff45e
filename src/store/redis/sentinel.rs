//! Finds the master with the help of its sentinels.
//!
//! dlock asks all sentinels, and believes those that know of the latest failover. If these differ, the majority
//! decides. The server that they name must confirm that it is a master. Source: "Guidelines for Redis clients with
//! support for Redis Sentinel", which asks one sentinel after the other and believes the first.
//!
//! Sentinels compare the replicas only once per second. So they may promote one that lacks a lease, unless all have confirmed it.

use std::sync::Mutex;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use redis::{Cmd, Value, cmd};

use super::address::{Access, Endpoint, Sentinels};
use super::connection::Connection;
use super::error::RequestError;
use super::{lock, reply};
use crate::os::clock::BootInstant;
use crate::os::signal;
use crate::store::net::cancel::CancelToken;
use crate::store::net::credentials::{Credentials, CurrentCredentials};

/// The time limit for the other sentinels once one has answered. The wait ends earlier if a majority has answered.
const SLOW_SENTINEL_WAIT: Duration = Duration::from_millis(500);

/// Finds and remembers the master.
pub(super) struct MasterResolver {
    sentinels: Sentinels,
    credentials: CurrentCredentials<Access>,
    known: Mutex<Option<Endpoint>>,
}

/// A sentinel and its replies.
type SentinelReply = (Endpoint, Result<Vec<Value>, RequestError>);

/// The master that a sentinel names, and the epoch in which it became the master. `None` if the sentinel does not know
/// it.
pub(super) type NamedMaster = Option<(u64, Endpoint)>;

impl MasterResolver {
    pub(super) fn new(sentinels: &Sentinels) -> Self {
        Self {
            sentinels: sentinels.clone(),
            credentials: CurrentCredentials::new(sentinels.access.clone()),
            known: Mutex::default(),
        }
    }

    /// Uses the credentials of `sentinels` for new connections.
    pub(super) fn use_credentials(&self, sentinels: &Sentinels) {
        self.credentials.replace(sentinels.access.clone());
    }

    /// Returns the master, and whether the sentinels were asked for it just now.
    pub(super) fn master(&self, until: BootInstant) -> Result<(Endpoint, bool), RequestError> {
        if let Some(known) = lock(&self.known).clone() {
            return Ok((known, false));
        }
        let master = self.find(until)?;
        *lock(&self.known) = Some(master.clone());
        Ok((master, true))
    }

    /// Forgets the master if it is this server, which failed or is no longer a master.
    pub(super) fn forget(&self, server: &Endpoint) {
        lock(&self.known).take_if(|known| known == server);
    }

    /// Forgets the master, whichever server it is.
    pub(super) fn forget_any(&self) {
        lock(&self.known).take();
    }

    fn find(&self, until: BootInstant) -> Result<Endpoint, RequestError> {
        // Leave time for the request to the master.
        let within = until.left() / 2;
        let asked = self.ask_each(&master_queries(&self.sentinels.master), within)?;
        let mut named_masters = Vec::new();
        let mut known = 0;
        let mut failed = Vec::new();
        for (sentinel, answer) in asked {
            match answer.and_then(|replies| parse_master(&replies)) {
                Ok(Some(named)) => {
                    known += 1;
                    named_masters.push(named);
                }
                Ok(None) => known += 1,
                Err(failure) => failed.push((sentinel, failure)),
            }
        }
        let agree = |master: &Endpoint| named_masters.iter().filter(|(_, other)| other == master).count();
        let latest = named_masters.iter().max_by_key(|(epoch, master)| (*epoch, agree(master)));
        match (latest, failed.pop()) {
            (Some((_, master)), _) => Ok(master.clone()),
            (None, Some((sentinel, failure))) if known == 0 => Err(failure.at_server(&sentinel).unchanged()),
            (None, _) => {
                let master = &self.sentinels.master;
                Err(RequestError::Config(format!("its sentinels know no master '{master}'")))
            }
        }
    }

    /// Asks all sentinels at once, and waits until a majority has answered.
    pub(super) fn ask_each(&self, commands: &[Cmd], within: Duration) -> Result<Vec<SentinelReply>, RequestError> {
        let (sender, answers) = mpsc::channel();
        let count = self.sentinels.endpoints.len();
        for sentinel in &self.sentinels.endpoints {
            let (sender, sentinel) = (sender.clone(), sentinel.clone());
            let (credentials, commands) = (self.credentials.get(), commands.to_vec());
            let ask = move || {
                let until = BootInstant::now().after(within);
                let Credentials { access, tls } = &*credentials;
                let opened = Connection::open(&sentinel, access, tls, &CancelToken::default(), within);
                let answer = opened.and_then(|mut connection| connection.ask(&commands, until.left()));
                // The receiver may already have enough replies.
                let _ = sender.send((sentinel, answer));
            };
            let spawned = signal::spawn("sentinel", ask);
            spawned.map_err(RequestError::Io)?;
        }
        drop(sender);
        let begun = BootInstant::now();
        let mut all = Vec::new();
        let mut answered = 0;
        loop {
            let left = begun.after(if answered > 0 { within.min(SLOW_SENTINEL_WAIT) } else { within }).left();
            let enough = answered > count / 2;
            match answers.recv_timeout(if enough { Duration::ZERO } else { left }) {
                Ok((sentinel, answer)) => {
                    answered += usize::from(answer.is_ok());
                    all.push((sentinel, answer));
                }
                Err(RecvTimeoutError::Disconnected) => return Ok(all),
                Err(RecvTimeoutError::Timeout) => {
                    if all.is_empty() {
                        let silent = self
                            .sentinels
                            .endpoints
                            .iter()
                            .map(|sentinel| (sentinel.clone(), Err(RequestError::Timeout)));
                        return Ok(silent.collect());
                    }
                    return Ok(all);
                }
            }
        }
    }
}

/// Returns the commands that ask for the master's address and for its state.
pub(super) fn master_queries(master: &str) -> [Cmd; 2] {
    let ask = |what: &str| cmd("SENTINEL").arg(what).arg(master).take();
    [ask("GET-MASTER-ADDR-BY-NAME"), ask("MASTER")]
}

/// Parses the replies to [`master_queries`].
///
/// A sentinel may refuse to tell the state. Then the epoch is 0, so other sentinels take precedence.
pub(super) fn parse_master(replies: &[Value]) -> Result<NamedMaster, RequestError> {
    let [address, master] = replies else { return Err(RequestError::Protocol) };
    let address = match address {
        Value::Nil => return Ok(None),
        Value::Array(address) => address,
        Value::ServerError(error) => return Err(RequestError::from(error.clone())),
        _ => return Err(RequestError::Protocol),
    };
    let texts: Vec<&str> = address.iter().filter_map(reply::text).collect();
    let [host, port] = texts[..] else { return Err(RequestError::Protocol) };
    let port = port.parse().map_err(|_| RequestError::Protocol)?;
    let epoch = field(master, "config-epoch").and_then(|epoch| epoch.parse().ok()).unwrap_or(0);
    Ok(Some((epoch, Endpoint::Tcp { host: host.to_lowercase(), port })))
}

/// Returns a field of a sentinel's reply, which is a list of names and values.
pub(super) fn field<'a>(reply: &'a Value, name: &str) -> Option<&'a str> {
    let pairs: Vec<(&Value, &Value)> = match reply {
        Value::Array(list) => list.as_chunks().0.iter().map(|[name, value]| (name, value)).collect(),
        Value::Map(map) => map.iter().map(|(name, value)| (name, value)).collect(),
        _ => return None,
    };
    let found = pairs.into_iter().find(|(key, _)| reply::text(key) == Some(name))?;
    reply::text(found.1)
}
