//! A connection to a server.
//!
//! Each step has a time limit, whatever the server does: name resolution, connecting, TLS, each write and each read.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::time::Duration;

use redis::{Cmd, Parser, Value, cmd};

use super::address::{Access, Endpoint};
use super::error::{RequestError, ServerError, is_full};
use super::reply;
use crate::os::clock::BootInstant;
use crate::store::net::cancel::CancelToken;
use crate::store::net::pool::PooledConnection;
use crate::store::net::stream::{DeadlineSocket, Stream};
use crate::store::net::tls::{self, TlsConfig};

/// The maximum memory for the replies to one request, in bytes. A record with 10,000 waiters takes about 12 MiB.
const MAX_REPLY_BYTES: usize = 64 << 20;

/// The memory that the parser needs for a line of any length, in bytes.
///
/// Without this, 64 MiB of nulls would take a gigabyte. An array of one null has two lines and takes about 350 bytes.
const LINE_OVERHEAD: usize = 96;

/// How long after its timeout a blocking command has certainly expired. Servers count in whole milliseconds.
const TICK: Duration = Duration::from_millis(3);

/// An authenticated connection.
pub(super) struct Connection {
    pub(super) server: Endpoint,
    pub(super) stream: Stream,
    parser: Parser,
    /// Whether the server has sent a reply on this connection.
    has_replied: bool,
    /// The memory that is left for the replies to the last request, in bytes.
    budget: usize,
    /// Whether the server sends messages without being asked.
    is_push: bool,
    /// Bytes of such messages that were read before the parser needed them.
    buffered: VecDeque<u8>,
}

impl Connection {
    /// Connects and authenticates.
    pub(super) fn open(
        server: &Endpoint,
        access: &Access,
        config: &TlsConfig,
        cancel: &CancelToken,
        within: Duration,
    ) -> Result<Self, RequestError> {
        let until = BootInstant::now().after(within);
        let wire = |socket| DeadlineSocket { socket, until, hurry: cancel.clone() };
        let stream = match (server, &access.tls) {
            (Endpoint::Unix(_), _) | (_, None) => Stream::Plain(wire(server.connect(until)?)),
            (Endpoint::Tcp { host, .. }, Some(tls)) => {
                let name = access.tls_name.as_ref().unwrap_or(host);
                let session = config.session(name, || tls::read(tls)).map_err(RequestError::Config)?;
                Stream::tls(session, wire(server.connect(until)?))
            }
        };
        let mut connection = Self {
            server: server.clone(),
            stream,
            parser: Parser::new(),
            has_replied: false,
            budget: MAX_REPLY_BYTES,
            is_push: false,
            buffered: VecDeque::new(),
        };
        connection.authenticate(access, until)?;
        Ok(connection)
    }

    fn authenticate(&mut self, access: &Access, until: BootInstant) -> Result<(), RequestError> {
        let mut hello = Vec::new();
        match (&access.user, &access.password) {
            (Some(user), password) => {
                let password = password.as_ref().map_or("", |password| password.expose());
                hello.push(cmd("AUTH").arg(user).arg(password).take());
            }
            (None, Some(password)) => hello.push(cmd("AUTH").arg(password.expose()).take()),
            (None, None) => {}
        }
        if access.db != 0 {
            hello.push(cmd("SELECT").arg(access.db).take());
        }
        if access.masters_only {
            hello.push(cmd("ROLE"));
        }
        if hello.is_empty() {
            return Ok(());
        }
        let mut replies = self.ask(&hello, until.left())?;
        let is_refusal = |reply: &Value| matches!(reply, Value::ServerError(error) if !lacks_role(error));
        let refusal = replies.iter().position(is_refusal);
        if let Some(Value::ServerError(error)) = refusal.map(|index| replies.swap_remove(index)) {
            return Err(RequestError::from(error));
        }
        match replies.last() {
            Some(Value::Array(role)) if access.masters_only => match role.first().and_then(reply::text) {
                Some("master") => Ok(()),
                role => Err(RequestError::Server(ServerError::NotMaster(role.unwrap_or_default().to_owned()))),
            },
            _ => Ok(()),
        }
    }

    /// Sends all commands at once, and returns a reply for each. A reply may be an error of the server.
    pub(super) fn ask(&mut self, commands: &[Cmd], within: Duration) -> Result<Vec<Value>, RequestError> {
        self.send(commands, within)?;
        let reply = |_| match self.receive()? {
            // The server closes the connection after this, without further replies.
            Value::ServerError(error) if is_full(error.details().unwrap_or_default()) => Err(error.into()),
            reply => Ok(reply),
        };
        commands.iter().map(reply).collect()
    }

    /// Sends a blocking command that the server answers after `span` at the latest.
    ///
    /// Waits `grace` longer for the reply. A server looks for expired commands only ten times a second, and whenever it
    /// receives data. So this sends some data when the time is over.
    pub(super) fn ask_blocking(
        &mut self,
        command: Cmd,
        span: Duration,
        grace: Duration,
    ) -> Result<Value, RequestError> {
        let within = span + grace;
        self.send(&[command], within)?;
        if !self.stream.wire().is_readable(span + TICK) {
            // An empty line is not a command and gets no reply.
            self.write(b"\r\n").map_err(|error| self.request_error(error))?;
        }
        self.receive()
    }

    /// Sends a command without waiting for its reply, and closes the connection.
    pub(super) fn send_and_close(mut self, command: &Cmd) {
        let _ = self.send(std::slice::from_ref(command), Duration::from_millis(50));
    }

    /// Returns the next message of a subscription, or `None` if none begins within `span`.
    ///
    /// The rest of the message must arrive `within` this time.
    pub(super) fn next_message(&mut self, span: Duration, within: Duration) -> Result<Option<Value>, RequestError> {
        self.is_push = true;
        if self.buffered.is_empty() && !self.fill(span, within).map_err(|error| self.request_error(error))? {
            return Ok(None);
        }
        self.budget = MAX_REPLY_BYTES;
        self.stream.wire().until = BootInstant::now().after(within);
        self.receive().map(Some)
    }

    /// Reads all available data. Returns whether there was any within `span`.
    ///
    /// Data that stayed in the TLS session or in the parser would be invisible to `poll`.
    fn fill(&mut self, span: Duration, within: Duration) -> io::Result<bool> {
        let mut bytes = vec![0; 4096];
        // With no time left, this only returns data that TLS has already decrypted.
        self.stream.wire().until = BootInstant::now();
        let read = match self.stream.read(&mut bytes) {
            Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                if !self.stream.wire().is_readable(span) {
                    return Ok(false);
                }
                self.stream.wire().until = BootInstant::now().after(within);
                self.stream.read(&mut bytes)?
            }
            read => read?,
        };
        if read == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.buffered.extend(&bytes[..read]);
        Ok(true)
    }

    pub(super) fn send(&mut self, commands: &[Cmd], within: Duration) -> Result<(), RequestError> {
        self.stream.wire().until = BootInstant::now().after(within);
        self.budget = MAX_REPLY_BYTES;
        let mut packed = Vec::new();
        for command in commands {
            command.write_packed_command(&mut packed);
        }
        self.write(&packed).map_err(|error| self.request_error(error))
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes)?;
        self.stream.flush()
    }

    /// Returns the next reply.
    fn receive(&mut self) -> Result<Value, RequestError> {
        let Self { stream, parser, budget, buffered, is_push, .. } = self;
        let mut reader = Reader { stream, budget, buffered, is_push: *is_push, failed: None };
        let reply = parser.parse_value(&mut reader);
        let failed = reader.failed.take();
        self.has_replied |= reply.is_ok();
        reply.map_err(|_| failed.map_or(RequestError::Protocol, |error| self.request_error(error)))
    }

    fn request_error(&self, error: io::Error) -> RequestError {
        match (&self.stream, error.into()) {
            (Stream::Tls(tls), failure) if tls.conn.is_handshaking() && failure.is_stale() => {
                RequestError::Server(ServerError::ClosedInHandshake).unchanged()
            }
            (Stream::Tls(tls), RequestError::Timeout | RequestError::Io(_)) if tls.conn.is_handshaking() => {
                RequestError::NoTls
            }
            (Stream::Plain(_), failure) if failure.is_stale() && !self.has_replied => {
                RequestError::Server(ServerError::ClosedAtOnce)
            }
            (_, failure) => failure,
        }
    }
}

impl PooledConnection for Connection {
    /// Data on an idle connection means that the server closed it, or sent something that was not requested.
    fn is_usable(&mut self) -> bool {
        !self.stream.wire().is_readable(Duration::ZERO)
    }
}

/// Returns whether a service has no command `ROLE`. A replica among its servers refuses the first write.
fn lacks_role(error: &redis::ServerError) -> bool {
    let message = error.details().unwrap_or_default().to_lowercase();
    message.starts_with("unknown command") && message.contains("role")
}

/// The parser's input, with a limit on its size.
///
/// The parser turns I/O errors into text, so this keeps the original error.
struct Reader<'a> {
    stream: &'a mut Stream,
    /// The memory that is left, in bytes.
    budget: &'a mut usize,
    buffered: &'a mut VecDeque<u8>,
    is_push: bool,
    failed: Option<io::Error>,
}

impl Read for Reader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // Read single bytes. The parser would buffer more than it needs, and `poll` could not see that data.
        let buffer = if self.is_push { &mut buffer[..1] } else { buffer };
        if !self.buffered.is_empty() {
            return self.buffered.read(buffer);
        }
        let read = self.stream.read(buffer);
        match &read {
            Ok(0) if !buffer.is_empty() => self.failed = Some(io::ErrorKind::UnexpectedEof.into()),
            Ok(read) => {
                let lines: usize = buffer[..*read].iter().map(|byte| usize::from(*byte == b'\n')).sum();
                *self.budget = self.budget.saturating_sub(read + lines * LINE_OVERHEAD);
                if *self.budget == 0 {
                    self.failed = Some(io::Error::other("its reply is too long"));
                    return Err(io::ErrorKind::Other.into());
                }
            }
            Err(error) => {
                let kind = error.kind();
                self.failed = Some(read.expect_err("the read failed"));
                return Err(kind.into());
            }
        }
        read
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::fd::OwnedFd;
    use std::os::unix::net::UnixStream;
    use std::thread;
    use std::time::Duration;

    use redis::{Parser, cmd};
    use socket2::Socket;

    use super::{CancelToken, Connection, DeadlineSocket, Endpoint, MAX_REPLY_BYTES, RequestError, Stream};
    use crate::os::clock::BootInstant;

    #[test]
    fn small_values_count_towards_the_memory_limit() {
        let (ours, mut theirs) = UnixStream::pair().expect("two sockets");
        let socket = Socket::from(OwnedFd::from(ours));
        let stream = Stream::Plain(DeadlineSocket { socket, until: BootInstant::now(), hurry: CancelToken::default() });
        let (server, parser) = (Endpoint::Unix("/".into()), Parser::new());
        let mut connection = Connection {
            server,
            stream,
            parser,
            has_replied: true,
            budget: MAX_REPLY_BYTES,
            is_push: false,
            buffered: <_>::default(),
        };
        let server = thread::spawn(move || {
            let nulls = b"_\r\n".repeat(1000);
            let mut sent = theirs.write(b"*99999999999\r\n").expect("we listen");
            while let Ok(more) = theirs.write(&nulls) {
                sent += more;
            }
            sent
        });
        let answer = connection.ask(&[cmd("PING")], Duration::from_secs(60));
        assert!(
            matches!(&answer, Err(RequestError::Io(error)) if error.to_string().contains("too long")),
            "{answer:?}"
        );
        drop(connection);
        let sent = server.join().expect("it only writes");
        assert!(sent < MAX_REPLY_BYTES / 10, "a null of 3 bytes takes more: {sent}");
    }
}
