//! A connection to a member of the cluster, by gRPC or by the member's JSON gateway.
//!
//! A member handles gRPC in a third of the time. The gateway also works behind a proxy that only speaks HTTP/1.1. Each
//! exchange has a deadline. A connection that has missed one is not used again.

use std::sync::Arc;
use std::time::Duration;

use prost::Message;
use serde::de::DeserializeOwned;

use super::answer::{Done, Refusal, Txn, WatchMessage};
use super::api::{self, Call, Rpc, Watch};
use super::auth::Login;
use super::gateway::{Gateway, parse_streamed};
use super::grpc::Grpc;
use super::transport::{Answer, Reply, Transport};
use crate::os::clock::BootInstant;
use crate::store::etcd::address;
use crate::store::etcd::error::{RequestError, ServerError};
use crate::store::net::credentials::Credentials;
use crate::store::net::pool::PooledConnection;
use crate::store::net::socket::Endpoint;
use crate::store::net::stream::{BufferedStream, DeadlineSocket, Stream};
use crate::store::net::tls;

/// The number of logins for one request. A token with a short lifetime may expire again before a busy server checks it.
const MAX_LOGINS: u32 = 3;

/// How many times in a row a server may refuse to begin with any of the requests.
const MAX_REFUSALS: u32 = 3;

/// How long to wait for the time of a member that has answered a request.
const DATE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the second connection to a member may take after the first. Without it, dlock asks for the time later.
const SECOND_TIMEOUT: Duration = Duration::from_millis(20);

/// What a connection is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::store) enum Protocol {
    /// gRPC, if the member speaks it.
    Grpc {
        /// Whether to ask for the time as well.
        asks_time: bool,
    },
    /// The JSON gateway.
    Gateway,
}

/// A connection to one member.
pub(in crate::store) struct Connection {
    /// The member.
    pub(in crate::store) server: Endpoint,
    credentials: Arc<Credentials<Login>>,
    protocol: Protocol,
    transport: Box<dyn Transport + Send>,
    /// Whether an answer is outstanding.
    broken: bool,
    /// The date of the last answer, and when its request was sent.
    date: Option<(String, BootInstant)>,
    /// A second connection, on which the member was asked for the time. Answers of gRPC have no date.
    clock: Option<(Gateway, BootInstant)>,
}

/// The answers to a transaction, and to the grants of its leases.
pub(in crate::store) struct Committed {
    pub(in crate::store) grants: Vec<Result<Done, RequestError>>,
    pub(in crate::store) txn: Result<Txn, RequestError>,
}

impl Connection {
    /// Connects to `server`.
    pub(in crate::store) fn open(
        server: &Endpoint,
        credentials: Arc<Credentials<Login>>,
        protocol: Protocol,
        until: BootInstant,
    ) -> Result<Self, RequestError> {
        let Credentials { access: login, tls: config } = &*credentials;
        let asks_time = protocol == Protocol::Grpc { asks_time: true } && login.tls.is_none();
        let (socket, second) = server.connect_twice(asks_time, until)?;
        let socket = DeadlineSocket::over(socket, until);
        let mut speaks_grpc = protocol != Protocol::Gateway;
        let stream = match (server, &login.tls) {
            (Endpoint::Tcp { host, .. }, Some(files)) => {
                let names: &[&[u8]] = if speaks_grpc { &[b"h2", b"http/1.1"] } else { &[] };
                let session = config.session_for(host, names, || tls::read(files)).map_err(RequestError::Config)?;
                let stream =
                    tls::secured(socket, session).map_err(RequestError::from).map_err(RequestError::in_handshake)?;
                speaks_grpc &= stream.protocol() == Some(b"h2");
                stream
            }
            _ => Stream::Plain(socket),
        };
        let buffered = BufferedStream::over(stream);
        let transport: Box<dyn Transport + Send> = if speaks_grpc {
            Box::new(Grpc::over(buffered, server.to_string(), login.tls.is_some()))
        } else {
            Box::new(Gateway::over(buffered, server.to_string()))
        };
        let clock = second.and_then(|second| {
            let sent = BootInstant::now();
            let soon = sent.after(SECOND_TIMEOUT);
            let stream = Stream::Plain(DeadlineSocket::over(second, soon));
            let mut clock = Gateway::over(BufferedStream::over(stream), server.to_string());
            clock.ask_date(soon).ok().map(|()| (clock, sent))
        });
        let protocol = if speaks_grpc { Protocol::Grpc { asks_time: false } } else { Protocol::Gateway };
        Ok(Self { server: server.clone(), credentials, protocol, transport, broken: false, date: None, clock })
    }

    pub(in crate::store) fn login(&self) -> &Login {
        &self.credentials.access
    }

    /// Connects again if the server takes no more requests, or if it `has_refused` all of the last ones.
    ///
    /// nginx may refuse the requests that come before the client has acknowledged its settings, and then end the connection.
    fn reopen_if_needed(&mut self, has_refused: bool, until: BootInstant) -> Result<(), RequestError> {
        if has_refused || self.transport.is_closing() {
            self.transport = Self::open(&self.server, Arc::clone(&self.credentials), self.protocol, until)?.transport;
            self.transport.await_settings(until)?;
        }
        Ok(())
    }

    /// Sends a request and returns the answer.
    pub(in crate::store) fn request<A: Message + Default + DeserializeOwned>(
        &mut self,
        request: &Rpc<A>,
        until: BootInstant,
    ) -> Result<A, RequestError> {
        self.request_all(std::slice::from_ref(request), until)?.pop().ok_or(RequestError::Protocol)?
    }

    /// Sends requests in one go, and returns the answer to each.
    pub(in crate::store) fn request_all<A: Message + Default + DeserializeOwned>(
        &mut self,
        requests: &[Rpc<A>],
        until: BootInstant,
    ) -> Result<Vec<Result<A, RequestError>>, RequestError> {
        let calls: Vec<&Call> = requests.iter().map(|request| &request.call).collect();
        Ok(requests.iter().zip(self.call(&calls, until)?).map(|(request, reply)| parse(request, reply)).collect())
    }

    /// Sends the grants of leases and the transaction that uses them in one go.
    pub(in crate::store) fn commit(
        &mut self,
        grants: &[Rpc<Done>],
        txn: &Rpc<Txn>,
        until: BootInstant,
    ) -> Result<Committed, RequestError> {
        let calls: Vec<&Call> = grants.iter().map(|grant| &grant.call).chain([&txn.call]).collect();
        let mut replies = self.call(&calls, until)?;
        let txn = parse(txn, replies.pop().ok_or(RequestError::Protocol)?);
        Ok(Committed { grants: grants.iter().zip(replies).map(|(grant, reply)| parse(grant, reply)).collect(), txn })
    }

    /// Sends requests with a valid token. If the server rejects the token of any, this logs in and sends all of them again.
    fn call(&mut self, requests: &[&Call], until: BootInstant) -> Result<Vec<Reply>, RequestError> {
        let mut token = self.log_in_once(until)?;
        let mut logins = 0;
        loop {
            let answers = self.exchange(requests, token.as_deref(), until)?;
            let is_rejected = |answer: &Reply| answer.as_ref().is_err_and(Refusal::is_invalid_token);
            if logins == MAX_LOGINS || !answers.iter().any(is_rejected) {
                return Ok(answers);
            }
            logins += 1;
            token = self.renew_token(token.as_deref(), until)?;
            // A client certificate is a login that needs no token.
            let is_outdated = |answer: &Reply| answer.as_ref().is_err_and(Refusal::is_outdated_login);
            if token.is_none() && !answers.iter().any(is_outdated) {
                return Ok(answers);
            }
        }
    }

    /// Sends requests with this token, and reads the answer to each.
    ///
    /// Requests that the server has not begun with are sent again, and no others.
    pub(in crate::store) fn exchange(
        &mut self,
        requests: &[&Call],
        token: Option<&str>,
        until: BootInstant,
    ) -> Result<Vec<Reply>, RequestError> {
        let sent = BootInstant::now();
        self.broken = true;
        let mut answers: Vec<Option<Reply>> = requests.iter().map(|_| None).collect();
        let mut refusals = 0;
        while answers.iter().any(Option::is_none) {
            let is_untouched = answers.iter().all(Option::is_none);
            let unsent = |failure: RequestError| if is_untouched { failure.unchanged() } else { failure };
            if refusals == MAX_REFUSALS {
                return Err(unsent(ServerError::NotAccepted.into()));
            }
            self.reopen_if_needed(refusals > 0, until).map_err(unsent)?;
            let (open, places): (Vec<_>, Vec<_>) =
                requests.iter().copied().zip(&mut answers).filter(|(_, answer)| answer.is_none()).unzip();
            let new = self.transport.exchange(&open, token.filter(|token| !token.is_empty()), until)?;
            refusals = if new.iter().any(Option::is_some) { 0 } else { refusals + 1 };
            places.into_iter().zip(new).for_each(|(place, answer)| *place = answer);
        }
        self.broken = false;
        self.date = self.transport.take_date().map(|date| (date, sent)).or(self.date.take());
        Ok(answers.into_iter().flatten().collect())
    }

    /// Starts watches. The connection cannot be used for anything else after that.
    pub(in crate::store) fn watch(
        mut self,
        creations: &[Watch],
        until: BootInstant,
    ) -> Result<WatchConnection, RequestError> {
        let token = self.log_in_once(until)?;
        for refusals in 0..MAX_REFUSALS {
            self.reopen_if_needed(refusals > 0, until)?;
            if self.transport.watch(creations, token.as_deref().filter(|token| !token.is_empty()), until)? {
                return Ok(WatchConnection(self));
            }
        }
        Err(ServerError::NotAccepted.into())
    }

    /// Returns whether the member has sent a date, or was asked for one.
    pub(in crate::store) fn has_date(&self) -> bool {
        self.clock.is_some() || self.date.is_some()
    }

    /// Takes the last date that the member has sent, and the instant before the request for it.
    pub(in crate::store) fn take_date(&mut self, until: BootInstant) -> Option<(String, BootInstant)> {
        match self.clock.take() {
            Some((mut clock, sent)) => Some((clock.read_date(date_deadline(until))?, sent)),
            None => self.date.take(),
        }
    }

    /// Asks the member for the date. Returns it with the instant before the request.
    pub(in crate::store) fn ask_date(&mut self, until: BootInstant) -> Option<(String, BootInstant)> {
        // With TLS, a member serves HTTP on the connections for gRPC, too. That saves a handshake.
        if self.login().tls.is_some()
            && let Some(date) = self.ask_date_here(date_deadline(until))
        {
            return Some(date);
        }
        let until = date_deadline(until);
        Self::open(&self.server, Arc::clone(&self.credentials), Protocol::Gateway, until).ok()?.ask_date_here(until)
    }

    fn ask_date_here(&mut self, until: BootInstant) -> Option<(String, BootInstant)> {
        let sent = BootInstant::now();
        self.transport.request_date(until).ok()?;
        Some((self.transport.take_date()?, sent))
    }

    /// Returns whether others on the network could read the traffic.
    pub(in crate::store) fn is_exposed(&mut self) -> bool {
        self.transport.stream().can_be_read()
    }
}

impl PooledConnection for Connection {
    fn is_usable(&mut self) -> bool {
        !self.broken && self.transport.is_usable()
    }
}

/// A connection on which a member reports changes.
pub(in crate::store) struct WatchConnection(Connection);

impl WatchConnection {
    /// Returns the member that reports the changes.
    pub(in crate::store) fn server(&self) -> &Endpoint {
        &self.0.server
    }

    /// Returns the next message, or `None` if there is none before `until`.
    pub(in crate::store) fn next(&mut self, until: BootInstant) -> Result<Option<WatchMessage>, RequestError> {
        // With a deadline that has passed, not even buffered data would be read.
        let at_least = BootInstant::now().after(Duration::from_millis(1));
        self.0.transport.next_message(until.max(at_least))
    }
}

/// Returns until when to wait for a date. That leaves time for the operation that has to end at `until`.
fn date_deadline(until: BootInstant) -> BootInstant {
    BootInstant::now().after(DATE_TIMEOUT.min(until.left() / 2))
}

impl Connection {
    /// Logs in, unless a connection to another member has done so. Returns the token, if the URL has credentials.
    fn log_in_once(&mut self, until: BootInstant) -> Result<Option<String>, RequestError> {
        match self.login().trusted_token() {
            None => self.log_in(until),
            token => Ok(token),
        }
    }

    /// Returns a new token in place of one that the cluster rejected. Returns `None` if the URL has no credentials.
    fn renew_token(&mut self, rejected: Option<&str>, until: BootInstant) -> Result<Option<String>, RequestError> {
        match self.login().token() {
            // Another thread has logged in meanwhile.
            Some(token) if Some(&*token) != rejected => Ok(Some(token)),
            _ => self.log_in(until),
        }
    }

    fn log_in(&mut self, until: BootInstant) -> Result<Option<String>, RequestError> {
        let Some(address::Credentials { user, password }) = self.login().credentials.clone() else { return Ok(None) };
        let request = api::authenticate(&user, password.expose());
        let token = match self.exchange(&[&request.call], None, until)?.pop() {
            Some(Ok(answer)) => {
                let token = parse(&request, Ok(answer))?.token;
                let is_valid = !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());
                is_valid.then_some(token).ok_or(RequestError::Protocol)?
            }
            // Without authentication, no token is needed.
            Some(Err(refusal)) if refusal.is_auth_disabled() => String::new(),
            Some(Err(refusal)) => return Err(RequestError::from(refusal).unchanged()),
            None => return Err(RequestError::Protocol),
        };
        self.login().accept(token.clone());
        Ok(Some(token))
    }
}

/// Decodes the answer to `request`.
fn parse<A: Message + Default + DeserializeOwned>(request: &Rpc<A>, reply: Reply) -> Result<A, RequestError> {
    match reply? {
        Answer::Protobuf(bytes) => A::decode(&*bytes).map_err(|_| RequestError::Protocol),
        Answer::Json(text) if request.call.method.is_streamed() => parse_streamed(&text),
        Answer::Json(text) => serde_json::from_slice(&text).map_err(|_| RequestError::Protocol),
    }
}
