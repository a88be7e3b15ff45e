//! The connections to the servers of a store: idle ones for further requests, and those with an unanswered request.

use std::collections::HashMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use redis::{Cmd, Value, cmd};

use super::address::{Access, Endpoint};
use super::connection::Connection;
use super::error::{RequestError, ServerError};
use super::{lock, reply};
use crate::model::LevelId;
use crate::os::clock::BootInstant;
use crate::store::Cx;
use crate::store::net::cancel::CancelToken;
use crate::store::net::credentials::CurrentCredentials;
use crate::store::net::pool;

/// The maximum number of connections with an unanswered request that are kept.
const MAX_UNANSWERED: usize = 8;

/// The time by which a server may exceed the timeout of `WAIT`.
const REPLY_GRACE: Duration = Duration::from_millis(200);

/// Connections with the same credentials.
pub(super) struct ConnectionPool {
    pub(super) credentials: CurrentCredentials<Access>,
    idle: Mutex<HashMap<Endpoint, pool::ConnectionPool<Connection>>>,
    /// Connections on which an acquire request got no answer. The server may still read that request later, and then
    /// whatever follows it on the same connection.
    unanswered: Mutex<Vec<(LevelId, Connection)>>,
    /// The number of connections that are being opened.
    connecting: AtomicUsize,
    /// Cancels pending reads.
    pub(super) cancel: CancelToken,
}

/// The options of a request.
#[derive(Clone, Copy)]
pub(super) struct RequestOptions<'a> {
    /// The call that the request belongs to.
    pub(super) cx: Cx<'a>,
    pub(super) until: BootInstant,
    /// Whether sending the commands twice has the same effect as sending them once.
    pub(super) may_repeat: bool,
    /// The level for which the connection is kept if the server does not answer.
    pub(super) level: Option<LevelId>,
    /// The number of replicas that must acknowledge a grant before it counts.
    pub(super) replicas: u32,
    /// Whether to send `ASKING` first, so that the server answers for a slot that is moving to it.
    pub(super) asking: bool,
}

impl RequestOptions<'_> {
    /// Returns the options of a request that has no hedges.
    pub(super) fn until(until: BootInstant) -> Self {
        Self { cx: Cx::default(), until, may_repeat: true, level: None, replicas: 0, asking: false }
    }
}

impl ConnectionPool {
    pub(super) fn new(access: &Access) -> Self {
        Self {
            credentials: CurrentCredentials::new(access.clone()),
            idle: Mutex::default(),
            unanswered: Mutex::default(),
            connecting: AtomicUsize::new(0),
            cancel: CancelToken::default(),
        }
    }

    /// Uses other credentials for new connections, and closes the idle ones.
    pub(super) fn use_credentials(&self, access: &Access) {
        self.credentials.replace(access.clone());
        lock(&self.idle).clear();
    }

    pub(super) fn open(&self, server: &Endpoint, until: BootInstant) -> Result<Connection, RequestError> {
        if self.cancel.is_on() {
            return Err(RequestError::Timeout.unchanged());
        }
        let credentials = self.credentials.get();
        self.connecting.fetch_add(1, Ordering::SeqCst);
        let opened = Connection::open(server, &credentials.access, &credentials.tls, &self.cancel, until.left());
        self.connecting.fetch_sub(1, Ordering::SeqCst);
        opened.map_err(RequestError::unchanged)
    }

    pub(super) fn is_connecting(&self) -> bool {
        self.connecting.load(Ordering::SeqCst) > 0
    }

    /// Sends commands on an idle connection or a new one.
    ///
    /// If the server had closed the idle connection and the commands may be repeated, sends them again on a new one.
    pub(super) fn ask(
        &self,
        server: &Endpoint,
        commands: &[Cmd],
        options: RequestOptions,
    ) -> Result<Vec<Value>, RequestError> {
        if let Some(connection) = self.take_idle(server, 0) {
            match self.ask_over(connection, commands, options) {
                Err(failure) if options.may_repeat && failure.is_stale() => self.distrust(options.cx, server),
                done => return done,
            }
        }
        match self.open(server, options.until).and_then(|connection| self.ask_over(connection, commands, options)) {
            Err(failure) if failure.is_crowded() => {
                let distrusted = lock(&self.idle).get(server).and_then(pool::ConnectionPool::take_distrusted);
                self.ask_over(distrusted.ok_or(failure)?, commands, options)
            }
            done => done,
        }
    }

    /// Takes an idle connection to `server`, but leaves this number of `reserved` ones.
    ///
    /// Drops the connections that the server has closed. After sending a request on one of those, dlock could not tell
    /// whether the server executed it. So it would not know whether a released lease had been its own.
    pub(super) fn take_idle(&self, server: &Endpoint, reserved: usize) -> Option<Connection> {
        lock(&self.idle).get(server)?.take(None, reserved)
    }

    /// Returns whether `server` has closed all idle connections since their last use.
    pub(super) fn is_closed(&self, server: &Endpoint) -> bool {
        lock(&self.idle).get(server).is_some_and(pool::ConnectionPool::is_closed)
    }

    /// Returns a connection to the pool.
    pub(super) fn keep(&self, cx: Cx, connection: Connection) {
        lock(&self.idle).entry(connection.server.clone()).or_default().keep(cx, connection);
    }

    /// Stops to use the idle connections to a server that failed.
    pub(super) fn distrust(&self, cx: Cx, server: &Endpoint) {
        if let Some(idle) = lock(&self.idle).get(server) {
            idle.distrust(cx);
        }
    }

    /// Does the same for all servers.
    pub(super) fn distrust_all(&self) {
        lock(&self.idle).values().for_each(|idle| idle.distrust(Cx::default()));
    }

    /// Takes the connections on which requests of this level got no answer.
    pub(super) fn take_unanswered(&self, level: LevelId) -> Vec<Connection> {
        let unanswered = std::mem::take(&mut *lock(&self.unanswered));
        let (ours, others): (Vec<_>, Vec<_>) = unanswered.into_iter().partition(|(other, _)| *other == level);
        lock(&self.unanswered).extend(others);
        ours.into_iter().map(|(_, connection)| connection).collect()
    }

    /// Sends commands on this connection, and keeps it for further requests if that is safe.
    ///
    /// After an error it is not used again, because a late reply could be taken for the reply to another request.
    fn ask_over(
        &self,
        mut connection: Connection,
        commands: &[Cmd],
        options: RequestOptions,
    ) -> Result<Vec<Value>, RequestError> {
        if options.level.is_some() && self.cancel.is_on() {
            // If this request got no answer, nothing would cancel it later.
            return Err(RequestError::Timeout.unchanged());
        }
        let replies = ask(&mut connection, commands, options);
        // A read that was cancelled says nothing about the connection.
        if matches!(replies, Err(RequestError::Timeout)) && options.until.left().is_zero() {
            self.distrust(options.cx, &connection.server);
        }
        match (&replies, options.level) {
            // The server may be a demoted master. A new connection to the same address may reach a better one.
            (Ok(replies), _) if replies.iter().any(is_refusal) => {}
            (Ok(_) | Err(RequestError::Server(ServerError::Unconfirmed(..))), _) => self.keep(options.cx, connection),
            (Err(RequestError::Timeout), Some(level)) if lock(&self.unanswered).len() < MAX_UNANSWERED => {
                lock(&self.unanswered).push((level, connection));
            }
            _ => {}
        }
        replies
    }
}

fn ask(connection: &mut Connection, commands: &[Cmd], options: RequestOptions) -> Result<Vec<Value>, RequestError> {
    let RequestOptions { until, replicas, asking, .. } = options;
    let replies = if asking {
        let asked: Vec<Cmd> = commands.iter().flat_map(|command| [cmd("ASKING"), command.clone()]).collect();
        let mut replies = connection.ask(&asked, until.left())?.into_iter();
        let mut pairs = Vec::new();
        while let (Some(asking), Some(reply)) = (replies.next(), replies.next()) {
            // If the user may not send `ASKING`, report that. The other reply would only say where the slot still is.
            pairs.push(if is_refusal(&asking) { asking } else { reply });
        }
        pairs
    } else {
        connection.ask(commands, until.left())?
    };
    if replicas > 0 && replies.iter().any(reply::must_persist) {
        await_replicas(connection, replicas, until)?;
    }
    Ok(replies)
}

/// Waits until this number of replicas have the last write of this connection.
fn await_replicas(connection: &mut Connection, replicas: u32, until: BootInstant) -> Result<(), RequestError> {
    // Zero would mean no timeout.
    let span = until.left().saturating_sub(REPLY_GRACE).max(Duration::from_millis(1));
    let wait = cmd("WAIT").arg(replicas).arg(u64::try_from(span.as_millis()).unwrap_or(u64::MAX)).take();
    match connection.ask_blocking(wait, span, REPLY_GRACE)? {
        Value::ServerError(error) => Err(RequestError::from(error)),
        count => match reply::number(&count) {
            Some(has) if has >= u64::from(replicas) => Ok(()),
            Some(has) => Err(RequestError::Server(ServerError::Unconfirmed(has, replicas))),
            None => Err(RequestError::Protocol),
        },
    }
}

/// Returns whether a reply is an error of the server or of a proxy in front of it.
///
/// `NOSCRIPT` does not count: the caller sends the script again.
pub(super) fn is_refusal(reply: &Value) -> bool {
    matches!(reply, Value::ServerError(error) if error.code() != "NOSCRIPT")
}
