//! A connection to a PostgreSQL server, with statements and notifications.
//!
//! Every operation has a deadline. Statements have no names, so that a pooler may assign each transaction to another
//! session.

use std::collections::{BTreeSet, VecDeque};
use std::io::{self, Read as _, Write as _};
use std::time::Duration;

use bytes::BytesMut;
use fallible_iterator::FallibleIterator as _;
use postgres_protocol::IsNull;
use postgres_protocol::message::backend::Message;
use postgres_protocol::message::frontend;

use crate::os::clock::BootInstant;
use crate::store::net::budget::Budget;
use crate::store::net::into_text;
use crate::store::net::pool::PooledConnection;
use crate::store::net::socket::Endpoint;
use crate::store::net::stream::Stream;
use crate::store::postgres::error::{RequestError, ServerError, SqlError};
use crate::store::sql::rows::QueryResult;

/// The maximum size of one message, in bytes. A record with 10,000 waiters has some 4 MiB.
const MAX_MESSAGE: u32 = 64 << 20;

/// The maximum size of the channel and the payload of a notification, in bytes. A server allows 8000 for the payload.
const MAX_NOTIFICATION: usize = 8192;

/// The maximum number of queued notifications. A listener with so many has to read the records anyway.
const MAX_NOTIFICATIONS: usize = 10_000;

/// The time limit for the last message on a connection. Only a full socket takes any time.
const LAST_WORDS: Duration = Duration::from_millis(50);

/// The highest process id of Linux. A pooler reports a random number of 31 or 32 bits instead.
const MAX_PROCESS_ID: i32 = 1 << 22;

/// The status of a session without a transaction.
const IDLE: u8 = b'I';

/// The status of a connection before the login, and of one that cannot be used again.
const UNUSABLE: u8 = 0;

/// A connection to a server.
pub(in crate::store) struct Connection {
    pub(in crate::store) server: Endpoint,
    pub(in crate::store) stream: Stream,
    buffer: BytesMut,
    /// The transaction status that the server last reported, or [`UNUSABLE`].
    pub(in crate::store) state: u8,
    /// The ID of the server process, as the server or a pooler reported it at login.
    pub(in crate::store) process: i32,
    /// Whether this process executes the statements, or `None` if that is not known yet.
    is_direct: Option<bool>,
    /// When the login began, until a server has answered a statement. A pooler answers the login by itself.
    unused_since: Option<BootInstant>,
    /// Whether the server has stopped to wait for its standbys during the present request.
    is_unconfirmed: bool,
    /// Whether the connection must not serve a further request.
    pub(in crate::store) is_for_one_request: bool,
    /// The channels on which the session listens.
    pub(in crate::store) channels: BTreeSet<String>,
    notifications: VecDeque<Notification>,
}

/// A notification (`NOTIFY`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::store) struct Notification {
    pub(in crate::store) channel: String,
    pub(in crate::store) payload: String,
}

/// A statement with its parameters as text.
pub(in crate::store) struct Statement<'a> {
    text: &'a str,
    values: Vec<String>,
}

/// Returns a statement without parameters.
pub(in crate::store) fn plain(text: &str) -> Statement<'_> {
    Statement { text, values: Vec::new() }
}

/// Returns a statement with the values of `$1`, `$2` and so on.
pub(in crate::store) fn with<const N: usize>(text: &str, values: [String; N]) -> Statement<'_> {
    Statement { text, values: values.into() }
}

impl Connection {
    /// Returns a connection over this stream, before the login.
    pub(in crate::store) fn over(server: &Endpoint, stream: Stream) -> Self {
        Self {
            server: server.clone(),
            stream,
            buffer: BytesMut::new(),
            state: UNUSABLE,
            process: 0,
            is_direct: None,
            unused_since: Some(BootInstant::now()),
            is_unconfirmed: false,
            is_for_one_request: false,
            channels: BTreeSet::new(),
            notifications: VecDeque::new(),
        }
    }

    /// Executes statements in one round trip, and returns the result of each.
    ///
    /// If the server refuses one, it does not execute the following ones.
    pub(in crate::store) fn execute(
        &mut self,
        statements: &[Statement],
        until: BootInstant,
    ) -> Result<Vec<QueryResult>, RequestError> {
        let sent = BootInstant::now();
        self.send(statements, until)?;
        let mut results = Vec::with_capacity(statements.len());
        let mut current = QueryResult::default();
        let mut error = None;
        let mut budget = Budget::for_answer();
        loop {
            match self.receive(until) {
                Ok(Message::DataRow(row)) => {
                    let bytes = row.buffer();
                    let cells = row.ranges().size_hint().0;
                    budget.spend_on_row(cells, bytes.len()).inspect_err(|_| self.state = UNUSABLE)?;
                    let text =
                        |range: Option<std::ops::Range<usize>>| range.map(|range| into_text(bytes[range].to_vec()));
                    let cells = row.ranges().map(|range| Ok(text(range))).collect();
                    current.rows.push(cells.map_err(|_| RequestError::Protocol)?);
                }
                Ok(Message::CommandComplete(_) | Message::EmptyQueryResponse) if results.len() == statements.len() => {
                    self.state = UNUSABLE;
                    return Err(RequestError::Protocol);
                }
                Ok(Message::CommandComplete(body)) => {
                    let tag = body.tag().map_err(|_| RequestError::Protocol)?;
                    current.changed = tag.rsplit(' ').next().and_then(|count| count.parse().ok()).unwrap_or(0);
                    current.has_committed = tag == "COMMIT";
                    results.push(std::mem::take(&mut current));
                }
                Ok(Message::EmptyQueryResponse) => results.push(std::mem::take(&mut current)),
                Ok(Message::ErrorResponse(body)) => error = Some(SqlError::read(&body)),
                Ok(Message::ReadyForQuery(body)) => {
                    self.state = body.status();
                    self.unused_since = None;
                    break;
                }
                Ok(_) => {}
                // The server had replied to everything, or had refused a statement, before it closed the connection.
                Err(_) if results.len() == statements.len() || error.is_some() => {
                    self.state = UNUSABLE;
                    break;
                }
                Err(failure) => {
                    self.state = UNUSABLE;
                    if failure.is_timeout() && self.awaits_session(sent) {
                        return Err(RequestError::Server(ServerError::NoSession));
                    }
                    return Err(failure);
                }
            }
        }
        if std::mem::take(&mut self.is_unconfirmed) {
            return Err(RequestError::Server(ServerError::Unconfirmed));
        }
        match error {
            Some(error) if results.len() < statements.len() => Err(error.into()),
            Some(_) => {
                self.state = UNUSABLE;
                Ok(results)
            }
            None if results.len() == statements.len() => Ok(results),
            None => Err(RequestError::Protocol),
        }
    }

    /// Returns whether a pooler holds back the first statement, which was `sent` then. The login shows how distant it is.
    fn awaits_session(&self, sent: BootInstant) -> bool {
        let Some(login_began) = self.unused_since else { return false };
        let is_pooled = !(1..=MAX_PROCESS_ID).contains(&self.process);
        is_pooled && BootInstant::now().since(sent) > sent.since(login_began) * 4
    }

    /// Returns whether the connection always has the same session.
    ///
    /// Behind a pooler, each transaction may get another one.
    pub(in crate::store) fn is_direct(&mut self, until: BootInstant) -> Result<bool, RequestError> {
        if self.is_direct.is_none() {
            let results = self.execute(&[plain("SELECT pg_backend_pid()")], until)?;
            self.set_backend_process(results.first().and_then(|result| result.value(0)));
        }
        Ok(self.is_direct == Some(true))
    }

    /// Records the ID of the process that executed a statement.
    pub(in crate::store) fn set_backend_process(&mut self, process: Option<&str>) {
        self.is_direct = Some(process.and_then(|process| process.parse().ok()) == Some(self.process));
    }

    /// Sends statements without waiting for their results, and closes the connection. Gives up if the socket stays
    /// full.
    pub(in crate::store) fn send_last(mut self, statements: &[Statement]) {
        let _ = self.send(statements, BootInstant::now().after(LAST_WORDS));
    }

    fn send(&mut self, statements: &[Statement], until: BootInstant) -> Result<(), RequestError> {
        let mut bytes = BytesMut::new();
        for Statement { text, values } in statements {
            frontend::parse("", text, None, &mut bytes).map_err(RequestError::Io)?;
            let write = |value: &String, bytes: &mut BytesMut| {
                bytes.extend_from_slice(value.as_bytes());
                Ok(IsNull::No)
            };
            if frontend::bind("", "", None, values, write, None, &mut bytes).is_err() {
                return Err(RequestError::Invalid("a value is too long for the protocol of PostgreSQL".into()));
            }
            frontend::execute("", 0, &mut bytes).map_err(RequestError::Io)?;
        }
        frontend::sync(&mut bytes);
        self.write(&bytes, until)
    }

    pub(in crate::store) fn write(&mut self, bytes: &[u8], until: BootInstant) -> Result<(), RequestError> {
        self.stream.wire().until = until;
        Ok(self.stream.write_all(bytes).and_then(|()| self.stream.flush())?)
    }

    /// Returns the next message that belongs to a request.
    pub(in crate::store) fn receive(&mut self, until: BootInstant) -> Result<Message, RequestError> {
        loop {
            let message = self.next_message(until)?;
            if let Some(other) = self.handle_async(message)? {
                return Ok(other);
            }
        }
    }

    /// Handles a message that the server sent without a request. Returns all other messages.
    fn handle_async(&mut self, message: Message) -> Result<Option<Message>, RequestError> {
        match message {
            Message::NotificationResponse(body) => {
                let (Ok(channel), Ok(payload)) = (body.channel(), body.message()) else {
                    return Err(RequestError::Protocol);
                };
                if channel.len() + payload.len() > MAX_NOTIFICATION {
                    return Err(RequestError::Protocol);
                }
                if self.notifications.len() < MAX_NOTIFICATIONS {
                    self.notifications
                        .push_back(Notification { channel: channel.to_owned(), payload: payload.to_owned() });
                }
            }
            // The commit succeeds with this warning. Its text depends on the language, so the function of the server tells it.
            Message::NoticeResponse(body) => {
                let mut fields = body.fields();
                let is_of_standby =
                    fields.any(|field| Ok(field.type_() == b'R' && field.value_bytes() == b"SyncRepWaitForLSN"));
                self.is_unconfirmed |= is_of_standby.map_err(|_| RequestError::Protocol)?;
            }
            Message::ParameterStatus(_) => {}
            other => return Ok(Some(other)),
        }
        Ok(None)
    }

    fn next_message(&mut self, until: BootInstant) -> Result<Message, RequestError> {
        loop {
            // The parser reserves the length that follows the first byte. Another kind of server sends anything there.
            let length = self.buffer.get(1..).and_then(<[u8]>::first_chunk).map(|length| u32::from_be_bytes(*length));
            if length > Some(MAX_MESSAGE) {
                return Err(RequestError::Protocol);
            }
            match Message::parse(&mut self.buffer) {
                Ok(Some(message)) => return Ok(message),
                Ok(None) => self.fill(until)?,
                Err(_) => return Err(RequestError::Protocol),
            }
        }
    }

    fn fill(&mut self, until: BootInstant) -> Result<(), RequestError> {
        let mut bytes = [0; 8192];
        self.stream.wire().until = until;
        match self.stream.read(&mut bytes)? {
            0 => Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
            read => {
                self.buffer.extend_from_slice(&bytes[..read]);
                Ok(())
            }
        }
    }

    /// Returns the next notification, or `None` if there is none before `until`.
    pub(in crate::store) fn next_notification(
        &mut self,
        until: BootInstant,
    ) -> Result<Option<Notification>, RequestError> {
        loop {
            if let Some(notification) = self.notifications.pop_front() {
                return Ok(Some(notification));
            }
            // Without any time left, a read would not even return data that has already arrived.
            let minimum = BootInstant::now().after(Duration::from_millis(1));
            let message = match self.next_message(until.max(minimum)) {
                Err(failure) if failure.is_timeout() => return Ok(None),
                message => message?,
            };
            match self.handle_async(message)? {
                None => {}
                Some(Message::ErrorResponse(body)) => return Err(SqlError::read(&body).into()),
                Some(_) => return Err(RequestError::Protocol),
            }
        }
    }

    /// Rolls back a failed transaction. Returns whether the connection can be used again.
    pub(in crate::store) fn roll_back(&mut self, until: BootInstant) -> bool {
        self.state == IDLE || self.state != UNUSABLE && self.execute(&[plain("ROLLBACK")], until).is_ok()
    }
}

impl Drop for Connection {
    /// Ends the session, which the server otherwise counts as abandoned.
    fn drop(&mut self) {
        if self.state == UNUSABLE {
            return;
        }
        let mut bytes = BytesMut::new();
        frontend::terminate(&mut bytes);
        // A full socket or a closed one leaves no way to do so.
        let _ = self.write(&bytes, BootInstant::now().after(LAST_WORDS));
    }
}

impl PooledConnection for Connection {
    fn is_usable(&mut self) -> bool {
        if self.state != IDLE || self.is_for_one_request {
            return false;
        }
        let mut queued = std::mem::take(&mut self.notifications);
        while queued.len() < MAX_NOTIFICATIONS && self.stream.wire().is_readable(Duration::ZERO) {
            match self.next_notification(BootInstant::now()) {
                Ok(Some(notification)) => queued.push_back(notification),
                Ok(None) => {}
                Err(_) => return false,
            }
        }
        queued.append(&mut self.notifications);
        self.notifications = queued;
        self.notifications.len() < MAX_NOTIFICATIONS
    }

    fn listens(&self) -> bool {
        !self.channels.is_empty()
    }

    fn listens_to(&self, channel: &str) -> bool {
        self.channels.contains(channel)
    }
}
