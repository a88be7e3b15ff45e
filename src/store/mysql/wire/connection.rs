//! A connection to a MySQL or MariaDB server, with statements as text (MySQL, "Command Phase").
//!
//! Every operation has a deadline. Several statements take one round trip.

use std::time::Duration;

use crate::os::clock::BootInstant;
use crate::store::mysql::error::{RequestError, SqlError};
use crate::store::mysql::schema::{USUAL_TIMEOUT, leave_turnstile};
use crate::store::net::budget::Budget;
use crate::store::net::into_text;
use crate::store::net::pool::PooledConnection;
use crate::store::net::socket::Endpoint;
use crate::store::net::stream::{BufferedStream, Stream};
use crate::store::sql::rows::QueryResult;

/// The maximum size of the data of a packet. Longer data continues in the next packet.
const MAX_PACKET: usize = 0xff_ffff;

/// The maximum size of a packet with its continuations, in bytes. A record with 10,000 waiters has some 4 MiB.
const MAX_MESSAGE: usize = 64 << 20;

/// The time limit for the last message on a connection. Only a full socket takes any time.
const LAST_WORDS: Duration = Duration::from_millis(50);

/// The channel of the sessions that keep a presence. A holder watches its lease over another one.
pub(in crate::store) const PRESENCE: &str = "presence";

// The commands that dlock sends.
const COM_QUIT: u8 = 1;
const COM_QUERY: u8 = 3;

// The flags of `SERVER_STATUS_flags_enum`.
const SERVER_STATUS_IN_TRANS: u64 = 1;
const SERVER_MORE_RESULTS_EXISTS: u64 = 8;

/// The first byte of a packet without a result set, and of one that ends a list.
pub(in crate::store) const OK: u8 = 0;
const END: u8 = 0xfe;

/// The first byte of a packet that reports an error.
pub(in crate::store) const ERROR: u8 = 0xff;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SessionState {
    /// The login is not complete, or an answer is outstanding.
    Unusable,
    Idle,
    InTransaction,
}

/// A connection to a server.
#[expect(clippy::struct_excessive_bools, reason = "they are independent facts")]
pub(in crate::store) struct Connection {
    pub(in crate::store) server: Endpoint,
    pub(in crate::store) buffered: BufferedStream,
    /// The number of the next packet. It restarts with each command.
    sequence: u8,
    state: SessionState,
    /// The turnstile that this session may have entered in its last transaction; see [`crate::store::mysql::schema::Statements::lock`].
    pub(in crate::store) turnstile: Option<String>,
    /// Whether this session keeps the presence of a client; see [`crate::store::mysql::presence`].
    pub(in crate::store) is_present: bool,
    /// The id of the session, as the server or a proxy reported it before the login.
    pub(in crate::store) session: u64,
    /// Whether the server took writes when the session began.
    pub(in crate::store) took_writes: bool,
    /// Whether the connection must not serve a further request.
    pub(in crate::store) is_for_one_request: bool,
    /// Whether the server is a node of a Galera cluster.
    pub(in crate::store) is_galera: bool,
    /// The id of its Galera cluster, or the group in its settings. `None` if the URL names no other server.
    pub(in crate::store) cluster: Option<String>,
    /// Whether the server is MariaDB, and lets commits wait for a replica.
    pub(in crate::store) is_semi_sync: bool,
}

impl Connection {
    /// Returns a connection over this stream, before the login.
    pub(in crate::store) fn over(server: &Endpoint, stream: Stream) -> Self {
        let buffered = BufferedStream::over(stream);
        Self {
            server: server.clone(),
            buffered,
            sequence: 0,
            state: SessionState::Unusable,
            turnstile: None,
            is_present: false,
            session: 0,
            took_writes: false,
            is_for_one_request: false,
            is_galera: false,
            cluster: None,
            is_semi_sync: false,
        }
    }

    /// Executes statements in one round trip, and returns the result of each.
    ///
    /// If the server refuses one, it does not execute the following ones.
    pub(in crate::store) fn execute(
        &mut self,
        statements: &[String],
        until: BootInstant,
    ) -> Result<Vec<QueryResult>, RequestError> {
        match self.execute_some(statements, until)? {
            (results, None) if results.len() == statements.len() => Ok(results),
            (_, Some(failure)) => Err(failure),
            (_, None) => Err(RequestError::Protocol),
        }
    }

    /// Executes statements until the server refuses one. Returns the results before that, and the error.
    pub(in crate::store) fn execute_some(
        &mut self,
        statements: &[String],
        until: BootInstant,
    ) -> Result<(Vec<QueryResult>, Option<RequestError>), RequestError> {
        // The usual rule of ProxySQL sends a request to a replica if it begins with SELECT.
        let is_select = statements.first().is_some_and(|first| first.starts_with("SELECT"));
        if !is_select {
            return self.query(statements, until);
        }
        let (results, failure) = self.query(&[&["DO 0".into()], statements].concat(), until)?;
        Ok((results.into_iter().skip(1).collect(), failure))
    }

    /// Sends statements as they are, and returns the same as [`Self::execute_some`].
    fn query(
        &mut self,
        statements: &[String],
        until: BootInstant,
    ) -> Result<(Vec<QueryResult>, Option<RequestError>), RequestError> {
        // An error does not report whether a transaction is open, but every result before it does.
        let mut state = std::mem::replace(&mut self.state, SessionState::Unusable);
        self.sequence = 0;
        self.write_packet(&[&[COM_QUERY], statements.join("; ").as_bytes()].concat(), until)?;
        let mut results = Vec::with_capacity(statements.len());
        let mut budget = Budget::for_answer();
        loop {
            budget.spend_on_row(1, 0)?;
            match self.read_result(&mut budget, until) {
                Ok((result, status)) => {
                    results.push(result);
                    state = if status & SERVER_STATUS_IN_TRANS == 0 {
                        SessionState::Idle
                    } else {
                        SessionState::InTransaction
                    };
                    if status & SERVER_MORE_RESULTS_EXISTS == 0 {
                        self.state = state;
                        return Ok((results, None));
                    }
                }
                Err(failure @ RequestError::Server(_)) => {
                    self.state = state;
                    return Ok((results, Some(failure)));
                }
                Err(failure) => return Err(failure),
            }
        }
    }

    /// Reads the result of a statement, and the status of the server after it.
    fn read_result(&mut self, budget: &mut Budget, until: BootInstant) -> Result<(QueryResult, u64), RequestError> {
        let packet = self.read_packet(until)?;
        let mut fields = Fields(&packet);
        match packet.first() {
            Some(&ERROR) => return Err(Fields(&packet[1..]).error()?.into()),
            Some(&OK) => {
                fields.take(1)?;
                let changed = fields.length()?.unwrap_or_default();
                fields.length()?;
                return Ok((QueryResult { changed, ..QueryResult::default() }, fields.number(2)?));
            }
            _ => {}
        }
        let columns = fields.length()?.ok_or(RequestError::Protocol)?;
        for _ in 0..columns {
            self.read_packet(until)?;
        }
        // The end of the list of columns.
        self.read_packet(until)?;
        let mut rows = Vec::new();
        loop {
            let packet = self.read_packet(until)?;
            let mut fields = Fields(&packet);
            match packet.first() {
                Some(&ERROR) => return Err(Fields(&packet[1..]).error()?.into()),
                Some(&END) if packet.len() < 9 => {
                    fields.take(3)?;
                    return Ok((QueryResult { rows, ..QueryResult::default() }, fields.number(2)?));
                }
                _ => {}
            }
            budget.spend_on_row(columns, packet.len())?;
            rows.push((0..columns).map(|_| fields.text()).collect::<Result<_, _>>()?);
        }
    }

    /// Reads the next packet, with its continuations.
    pub(in crate::store) fn read_packet(&mut self, until: BootInstant) -> Result<Vec<u8>, RequestError> {
        let mut data = Vec::new();
        loop {
            self.buffered.fill_to(4, until)?;
            let mut head = Fields(self.buffered.unused());
            let length = usize::try_from(head.number(3)?).map_err(|_| RequestError::Protocol)?;
            if head.number(1)? != u64::from(self.sequence) || data.len() + length > MAX_MESSAGE {
                return Err(RequestError::Protocol);
            }
            self.sequence = self.sequence.wrapping_add(1);
            self.buffered.advance(4);
            self.buffered.fill_to(length, until)?;
            data.extend_from_slice(&self.buffered.unused()[..length]);
            self.buffered.advance(length);
            if length < MAX_PACKET {
                return Ok(data);
            }
        }
    }

    /// Writes a packet, with continuations if it is long.
    pub(in crate::store) fn write_packet(&mut self, data: &[u8], until: BootInstant) -> Result<(), RequestError> {
        let mut bytes = Vec::with_capacity(data.len() + 4);
        let mut rest = Some(data);
        while let Some(data) = rest {
            let (part, more) = data.split_at(data.len().min(MAX_PACKET));
            bytes.extend(part.len().to_le_bytes().into_iter().take(3));
            bytes.push(self.sequence);
            bytes.extend(part);
            self.sequence = self.sequence.wrapping_add(1);
            // Data that ends with a full packet is followed by an empty one.
            rest = (part.len() == MAX_PACKET).then_some(more);
        }
        Ok(self.buffered.write(&bytes, until)?)
    }

    /// Marks the connection as ready for statements.
    pub(in crate::store) fn complete_login(&mut self) {
        self.state = SessionState::Idle;
    }

    /// Returns whether this is the id of the session, as a statement reported it. If not, a proxy has several sessions.
    pub(in crate::store) fn is_session(&self, id: Option<u64>) -> bool {
        // Before the login, the server reports only the last 32 bits.
        id.is_some_and(|id| id & u64::from(u32::MAX) == self.session)
    }

    /// Returns whether the server has ended the session since its last answer.
    pub(in crate::store) fn has_ended(&mut self) -> bool {
        !self.buffered.unused().is_empty() || self.buffered.stream.wire().is_readable(Duration::ZERO)
    }

    /// Rolls back a transaction that was not committed. Returns whether the connection can be used again.
    pub(in crate::store) fn roll_back(&mut self, until: BootInstant) -> bool {
        let turnstile = self.turnstile.take();
        if self.state == SessionState::Unusable {
            return false;
        }
        let mut statements = vec!["ROLLBACK".into(), USUAL_TIMEOUT.into()];
        statements.extend(turnstile.iter().map(|turnstile| leave_turnstile(turnstile)));
        (self.state == SessionState::Idle && turnstile.is_none()) || self.execute(&statements, until).is_ok()
    }
}

impl Drop for Connection {
    /// Ends the session, which the server otherwise reports as aborted.
    fn drop(&mut self) {
        if self.state != SessionState::Unusable {
            self.sequence = 0;
            // A full socket or a closed one leaves no way to do so.
            let _ = self.write_packet(&[COM_QUIT], BootInstant::now().after(LAST_WORDS));
        }
    }
}

impl PooledConnection for Connection {
    fn is_usable(&mut self) -> bool {
        self.state == SessionState::Idle && !self.is_for_one_request && !self.has_ended()
    }

    fn listens(&self) -> bool {
        self.is_present
    }

    fn listens_to(&self, channel: &str) -> bool {
        channel == PRESENCE && self.is_present
    }
}

/// The unread fields of a packet (MySQL, "Protocol Basics").
pub(in crate::store) struct Fields<'a>(pub(in crate::store) &'a [u8]);

impl<'a> Fields<'a> {
    pub(in crate::store) fn take(&mut self, length: usize) -> Result<&'a [u8], RequestError> {
        let (taken, rest) = self.0.split_at_checked(length).ok_or(RequestError::Protocol)?;
        self.0 = rest;
        Ok(taken)
    }

    /// Reads a number of up to 8 bytes, the lowest one first.
    pub(in crate::store) fn number(&mut self, bytes: usize) -> Result<u64, RequestError> {
        Ok(self.take(bytes)?.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    /// Reads a number whose first byte tells its length. Returns `None` for a missing value (`NULL`).
    pub(in crate::store) fn length(&mut self) -> Result<Option<usize>, RequestError> {
        let length = match self.number(1)? {
            0xfb => return Ok(None),
            0xfc => self.number(2)?,
            0xfd => self.number(3)?,
            0xfe => self.number(8)?,
            0xff => return Err(RequestError::Protocol),
            small => small,
        };
        usize::try_from(length).map(Some).map_err(|_| RequestError::Protocol)
    }

    /// Reads a text that follows its length.
    pub(in crate::store) fn text(&mut self) -> Result<Option<String>, RequestError> {
        let Some(length) = self.length()? else { return Ok(None) };
        Ok(Some(into_text(self.take(length)?.to_vec())))
    }

    /// Reads up to the next zero, or to the end if there is none.
    pub(in crate::store) fn until_zero(&mut self) -> &'a [u8] {
        let length = self.0.iter().position(|byte| *byte == 0).unwrap_or(self.0.len());
        let (taken, rest) = self.0.split_at(length);
        self.0 = rest.get(1..).unwrap_or_default();
        taken
    }

    /// Reads the error after the first byte of its packet.
    pub(in crate::store) fn error(mut self) -> Result<SqlError, RequestError> {
        let code = u16::try_from(self.number(2)?).unwrap_or_default();
        // Before the login, there is no SQLSTATE.
        let message = self.0.strip_prefix(b"#").and_then(|rest| rest.get(5..)).unwrap_or(self.0);
        Ok(SqlError { code, message: String::from_utf8_lossy(message).into_owned(), at_commit: false })
    }
}

/// Adds bytes after their length.
pub(in crate::store) fn push_with_length(packet: &mut Vec<u8>, bytes: &[u8]) {
    match u8::try_from(bytes.len()) {
        Ok(short) if short < 0xfb => packet.push(short),
        // A login and its attributes are short.
        _ => {
            packet.push(0xfd);
            packet.extend(bytes.len().to_le_bytes().into_iter().take(3));
        }
    }
    packet.extend(bytes);
}
