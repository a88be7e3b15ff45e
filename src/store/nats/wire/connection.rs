//! A connection to a NATS server, with requests and notifications (NATS, "Client Protocol").
//!
//! Every operation has a deadline. A connection that did not answer in time is not used again.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::time::Duration;

use serde::Deserialize;

use crate::os::clock::BootInstant;
use crate::store::nats::error::{RequestError, ServerError, is_missing_permission};
use crate::store::net::pool::PooledConnection;
use crate::store::net::socket::Endpoint;
use crate::store::net::stream::{BufferedStream, Stream};

/// The maximum length of a protocol line, in bytes. The INFO message names all servers of a cluster.
const MAX_LINE: usize = 1 << 20;

/// The maximum size of a message, in bytes. A server allows no higher `max_payload`.
const MAX_MESSAGE: usize = 64 << 20;

/// The maximum number of queued notifications. A listener with so many has to read the records anyway.
const MAX_NOTIFICATIONS: usize = 10_000;

/// The IDs of the subscriptions to replies and to notifications.
const REPLIES: &str = "1";
const NOTIFICATIONS: &str = "2";

/// A connection to a server.
pub(in crate::store) struct Connection {
    pub(in crate::store) server: Endpoint,
    pub(in crate::store) buffered: BufferedStream,
    /// The last INFO message of the server.
    pub(in crate::store) info: ServerInfo,
    /// Whether the server is known to have finished creating the bucket.
    pub(in crate::store) bucket_is_complete: bool,
    /// The prefix of the subjects for replies.
    inbox: String,
    next_request: u64,
    /// The subject of the subscription to notifications, if there is one.
    pub(in crate::store) subject: Option<String>,
    notifications: VecDeque<Notification>,
    /// The subject of the last message that was published without waiting for the server.
    announced: Option<String>,
    /// Whether the connection cannot be used again: it has failed, or a reply is still outstanding.
    broken: bool,
}

/// A notification, which consists of its subject.
pub(in crate::store) type Notification = String;

/// A message that asks for a reply.
pub(in crate::store) struct ApiRequest {
    pub(in crate::store) subject: String,
    pub(in crate::store) headers: String,
    pub(in crate::store) payload: Vec<u8>,
}

/// A message from a server.
pub(in crate::store) enum Received {
    ServerInfo(ServerInfo),
    Message { subject: String, sid: String, headers: String, payload: Vec<u8> },
    Pong,
    Error(String),
}

/// Returns a request without headers.
pub(in crate::store) fn plain(subject: String, payload: impl Into<Vec<u8>>) -> ApiRequest {
    ApiRequest { subject, headers: String::new(), payload: payload.into() }
}

impl Connection {
    /// Returns a connection over this stream, before the login.
    pub(in crate::store) fn over(server: &Endpoint, stream: Stream, inbox: String) -> Self {
        Self {
            server: server.clone(),
            buffered: BufferedStream::over(stream),
            info: ServerInfo::default(),
            bucket_is_complete: false,
            inbox,
            next_request: 0,
            subject: None,
            notifications: VecDeque::new(),
            announced: None,
            broken: false,
        }
    }

    /// Sends the CONNECT message, and waits until the server has accepted it.
    ///
    /// The `first` request goes along in the same round trip. [`Self::first_reply`] returns its reply.
    pub(in crate::store) fn log_in(
        &mut self,
        connect: &str,
        first: Option<ApiRequest>,
        until: BootInstant,
    ) -> Result<(), RequestError> {
        let mut bytes = format!("CONNECT {connect}\r\nSUB {}.* {REPLIES}\r\nPING\r\n", self.inbox).into_bytes();
        // The request follows the PING, because the wait for the PONG would miss an earlier reply.
        if let Some(request) = first {
            self.encode(&mut bytes, &request, &format!("{}.0", self.inbox))?;
            self.next_request = 1;
        }
        self.write(&bytes, until)?;
        self.await_pong(until)
    }

    /// Waits for the reply to the request of [`Self::log_in`], if it had one. Must be called right after the login.
    pub(in crate::store) fn first_reply(&mut self, until: BootInstant) -> Result<Option<Vec<u8>>, RequestError> {
        let mut reply = [None];
        if self.next_request > 0 {
            self.receive_replies(0, &mut reply, 1..1, until)?;
        }
        Ok(reply[0].take())
    }

    /// Sends requests in one round trip, and returns the reply to each.
    pub(in crate::store) fn request(
        &mut self,
        requests: &[ApiRequest],
        until: BootInstant,
    ) -> Result<Vec<Vec<u8>>, RequestError> {
        self.request_with(requests, &[], |_| false, until)
    }

    /// Sends requests and `extra` ones in one round trip, and returns the reply to each.
    ///
    /// The replies to the extra requests are left out unless `needs_extra` returns `true` for the first reply. An extra request
    /// on which no service listens has an empty reply.
    pub(in crate::store) fn request_with(
        &mut self,
        requests: &[ApiRequest],
        extra: &[ApiRequest],
        needs_extra: impl FnOnce(&[u8]) -> bool,
        until: BootInstant,
    ) -> Result<Vec<Vec<u8>>, RequestError> {
        let first = self.next_request;
        let mut bytes = Vec::new();
        for request in requests.iter().chain(extra) {
            let reply = format!("{}.{}", self.inbox, self.next_request);
            self.next_request += 1;
            self.encode(&mut bytes, request, &reply)?;
        }
        let broken = std::mem::replace(&mut self.broken, true);
        self.write(&bytes, until)?;
        let mut replies: Vec<Option<Vec<u8>>> = vec![None; requests.len() + extra.len()];
        let (needed, all) = (requests.len(), replies.len());
        self.receive_replies(first, &mut replies, needed..needed, until)?;
        if all > needed && replies[0].as_deref().is_some_and(needs_extra) {
            self.receive_replies(first, &mut replies, needed..all, until)?;
        } else {
            replies.truncate(needed);
        }
        self.broken = broken;
        Ok(replies.into_iter().flatten().collect())
    }

    /// Receives replies until all up to the end of `extra` are there. The request number of the first one is `first`.
    fn receive_replies(
        &mut self,
        first: u64,
        replies: &mut [Option<Vec<u8>>],
        extra: Range<usize>,
        until: BootInstant,
    ) -> Result<(), RequestError> {
        while replies[..extra.end].iter().any(Option::is_none) {
            match self.receive(until)? {
                Received::Message { subject, sid, headers, payload } if sid == REPLIES => {
                    let at = self.index_of(&subject, first);
                    let Some((at, reply)) = at.and_then(|at| Some((at, replies.get_mut(at)?))) else { continue };
                    // Status 503, "no responders": no service listens on this subject.
                    if payload.is_empty() && headers.starts_with("NATS/1.0 503") && at < extra.start {
                        // A server without JetStream passes requests on to the others of its cluster.
                        return Err(if self.info.jetstream || self.info.cluster.is_some() {
                            RequestError::Server(ServerError::Unavailable)
                        } else {
                            RequestError::Server(ServerError::NoJetStream)
                        });
                    }
                    *reply = Some(payload);
                }
                Received::Message { subject, .. } => self.queue_notification(subject),
                Received::Error(text) => return Err(RequestError::Server(ServerError::Protocol(text))),
                Received::ServerInfo(_) | Received::Pong => {}
            }
        }
        Ok(())
    }

    /// Publishes an empty message on each of these subjects, and waits until the server has received them.
    pub(in crate::store) fn publish(&mut self, subjects: &[String], until: BootInstant) -> Result<(), RequestError> {
        let mut bytes = Vec::new();
        for subject in subjects {
            bytes.extend(format!("PUB {subject} 0\r\n\r\n").bytes());
        }
        bytes.extend(b"PING\r\n");
        self.write(&bytes, until)?;
        self.await_pong(until)
    }

    /// Returns for each of these subjects whether a client listens on it. Publishes an empty message there.
    pub(in crate::store) fn have_listeners(
        &mut self,
        subjects: &[String],
        until: BootInstant,
    ) -> Result<Vec<bool>, RequestError> {
        let first = self.next_request;
        let mut bytes = Vec::new();
        for subject in subjects {
            bytes.extend(format!("PUB {subject} {}.{} 0\r\n\r\n", self.inbox, self.next_request).bytes());
            self.next_request += 1;
        }
        bytes.extend(b"PING\r\n");
        let broken = std::mem::replace(&mut self.broken, true);
        self.write(&bytes, until)?;
        let mut found = vec![true; subjects.len()];
        loop {
            match self.receive(until)? {
                Received::Pong => break,
                // Nobody else answers such a message.
                Received::Message { subject, sid, .. } if sid == REPLIES => {
                    if let Some(found) = self.index_of(&subject, first).and_then(|at| found.get_mut(at)) {
                        *found = false;
                    }
                }
                Received::Message { subject, .. } => self.queue_notification(subject),
                // A user who may not ask does not know.
                Received::Error(text) if is_missing_permission(&text) => {}
                Received::Error(text) => return Err(RequestError::Server(ServerError::Protocol(text))),
                Received::ServerInfo(_) => {}
            }
        }
        self.broken = broken;
        Ok(found)
    }

    /// Returns to which request since the `first` one a reply on this subject belongs.
    fn index_of(&self, subject: &str, first: u64) -> Option<usize> {
        let number: u64 = subject.strip_prefix(&self.inbox)?.strip_prefix('.')?.parse().ok()?;
        usize::try_from(number.checked_sub(first)?).ok()
    }

    /// Publishes an empty message on a subject without waiting for the server.
    pub(in crate::store) fn announce(&mut self, subject: &str, until: BootInstant) -> Result<(), RequestError> {
        self.announced = Some(subject.to_owned());
        self.write(format!("PUB {subject} 0\r\n\r\n").as_bytes(), until)
    }

    /// Subscribes to the notifications on a subject, instead of those on the previous one.
    pub(in crate::store) fn subscribe(&mut self, subject: &str, until: BootInstant) -> Result<(), RequestError> {
        if self.subject.as_deref() == Some(subject) {
            return Ok(());
        }
        let end = if self.subject.is_some() { format!("UNSUB {NOTIFICATIONS}\r\n") } else { String::new() };
        self.write(format!("{end}SUB {subject} {NOTIFICATIONS}\r\nPING\r\n").as_bytes(), until)?;
        self.subject = Some(subject.to_owned());
        self.await_pong(until)?;
        self.notifications.clear();
        Ok(())
    }

    fn encode(&self, bytes: &mut Vec<u8>, request: &ApiRequest, reply: &str) -> Result<(), RequestError> {
        let ApiRequest { subject, headers, payload } = request;
        let limit = self.info.max_payload;
        if headers.len() + payload.len() > limit {
            return Err(RequestError::Server(ServerError::TooLarge { bytes: payload.len(), limit }).unchanged());
        }
        if headers.is_empty() {
            bytes.extend(format!("PUB {subject} {reply} {}\r\n", payload.len()).bytes());
        } else {
            let (header_size, total) = (headers.len(), headers.len() + payload.len());
            bytes.extend(format!("HPUB {subject} {reply} {header_size} {total}\r\n{headers}").bytes());
        }
        bytes.extend_from_slice(payload);
        bytes.extend_from_slice(b"\r\n");
        Ok(())
    }

    /// Waits for the reply to a PING. The server reports earlier errors before it.
    fn await_pong(&mut self, until: BootInstant) -> Result<(), RequestError> {
        let broken = std::mem::replace(&mut self.broken, true);
        loop {
            match self.receive(until)? {
                Received::Pong => break,
                Received::Error(text) => return Err(RequestError::Server(ServerError::Protocol(text))),
                Received::Message { subject, sid, .. } if sid == NOTIFICATIONS => self.queue_notification(subject),
                Received::Message { .. } | Received::ServerInfo(_) => {}
            }
        }
        self.broken = broken;
        Ok(())
    }

    fn queue_notification(&mut self, subject: String) {
        if self.notifications.len() < MAX_NOTIFICATIONS {
            self.notifications.push_back(subject);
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
            match self.receive(until.max(minimum)) {
                Ok(Received::Message { subject, sid, .. }) if sid == NOTIFICATIONS => self.queue_notification(subject),
                Ok(Received::Error(text)) => {
                    self.broken = true;
                    return Err(RequestError::Server(ServerError::Protocol(text)));
                }
                // The server is about to stop, and would send no more notifications.
                Ok(Received::ServerInfo(_)) if self.info.ldm => {
                    return Err(io::Error::from(io::ErrorKind::ConnectionReset).into());
                }
                Ok(_) => {}
                Err(failure) if failure.is_timeout() => return Ok(None),
                Err(failure) => {
                    self.broken = true;
                    return Err(failure);
                }
            }
        }
    }

    /// Checks that the server still answers.
    pub(in crate::store) fn ping(&mut self, until: BootInstant) -> Result<(), RequestError> {
        self.write(b"PING\r\n", until)?;
        self.await_pong(until)
    }

    pub(in crate::store) fn write(&mut self, bytes: &[u8], until: BootInstant) -> Result<(), RequestError> {
        Ok(self.buffered.write(bytes, until)?)
    }

    /// Returns the next message from the server. Answers its PING messages.
    pub(in crate::store) fn receive(&mut self, until: BootInstant) -> Result<Received, RequestError> {
        loop {
            let line = self.read_line(until)?;
            let (verb, rest) = line.split_once([' ', '\t']).unwrap_or((&line, ""));
            match verb.to_ascii_uppercase().as_str() {
                "PING" => self.write(b"PONG\r\n", until)?,
                "PONG" => return Ok(Received::Pong),
                "+OK" => {}
                // The user may not publish that message, which is no fault of a later request.
                "-ERR" if self.announced.as_ref().is_some_and(|subject| rest.contains(&**subject)) => {}
                "-ERR" => return Ok(Received::Error(rest.trim().trim_matches('\'').to_owned())),
                "INFO" => {
                    self.info = serde_json::from_str(rest).map_err(|_| RequestError::Protocol)?;
                    return Ok(Received::ServerInfo(self.info.clone()));
                }
                "MSG" => return self.read_message(rest, false, until),
                "HMSG" => return self.read_message(rest, true, until),
                _ => return Err(RequestError::Protocol),
            }
        }
    }

    /// Reads a message whose first line ends with `SUBJECT SID [REPLY] [HEADER_SIZE] TOTAL_SIZE`.
    fn read_message(&mut self, line: &str, has_headers: bool, until: BootInstant) -> Result<Received, RequestError> {
        let fields: Vec<&str> = line.split_ascii_whitespace().collect();
        let number = |from_end: usize| {
            let word = fields.len().checked_sub(from_end).and_then(|at| fields.get(at));
            word.and_then(|word| word.parse::<usize>().ok())
                .filter(|length| *length <= MAX_MESSAGE)
                .ok_or(RequestError::Protocol)
        };
        let total = number(1)?;
        let header_size = if has_headers { number(2)? } else { 0 };
        let ([subject, sid, _, ..], true) = (&fields[..], header_size <= total) else {
            return Err(RequestError::Protocol);
        };
        self.buffered.fill_to(total + 2, until).inspect_err(|_| self.broken = true)?;
        let bytes = &self.buffered.unused()[..total];
        let headers = String::from_utf8_lossy(&bytes[..header_size]).into_owned();
        let payload = bytes[header_size..].to_vec();
        self.buffered.advance(total + 2);
        Ok(Received::Message { subject: (*subject).to_owned(), sid: (*sid).to_owned(), headers, payload })
    }

    fn read_line(&mut self, until: BootInstant) -> Result<String, RequestError> {
        let mut scanned = 0;
        loop {
            let unused = self.buffered.unused();
            if let Some(end) = unused[scanned..].iter().position(|byte| *byte == b'\n') {
                let line = String::from_utf8_lossy(&unused[..scanned + end]).trim_end().to_owned();
                self.buffered.advance(scanned + end + 1);
                return Ok(line);
            }
            scanned = unused.len();
            if scanned > MAX_LINE {
                return Err(RequestError::Protocol);
            }
            self.buffered.fill(until)?;
        }
    }
}

impl PooledConnection for Connection {
    fn is_usable(&mut self) -> bool {
        let mut queued = std::mem::take(&mut self.notifications);
        while !self.broken
            && queued.len() < MAX_NOTIFICATIONS
            && self.buffered.stream.wire().is_readable(Duration::ZERO)
        {
            match self.next_notification(BootInstant::now()) {
                Ok(Some(notification)) => queued.push_back(notification),
                Ok(None) => {}
                Err(_) => return false,
            }
        }
        queued.append(&mut self.notifications);
        self.notifications = queued;
        !self.broken && !self.info.ldm && self.notifications.len() < MAX_NOTIFICATIONS
    }

    fn listens(&self) -> bool {
        self.subject.is_some()
    }

    fn listens_to(&self, subject: &str) -> bool {
        self.subject.as_deref() == Some(subject)
    }
}

/// The INFO message of a server.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "the protocol has these fields")]
pub(in crate::store) struct ServerInfo {
    pub(in crate::store) version: String,
    pub(in crate::store) cluster: Option<String>,
    pub(in crate::store) jetstream: bool,
    pub(in crate::store) headers: bool,
    pub(in crate::store) max_payload: usize,
    pub(in crate::store) nonce: Option<String>,
    pub(in crate::store) tls_required: bool,
    pub(in crate::store) tls_available: bool,
    /// Lame duck mode: the server stops soon, and asks its clients to leave.
    pub(in crate::store) ldm: bool,
    /// The addresses of the cluster's servers, each with a port (ADR-40).
    connect_urls: Vec<String>,
}

impl ServerInfo {
    /// Returns the first two numbers of the version.
    pub(in crate::store) fn release_line(&self) -> (u32, u32) {
        let mut parts = self.version.split('.').map(|part| part.parse().unwrap_or(0));
        (parts.next().unwrap_or(0), parts.next().unwrap_or(0))
    }

    /// Returns whether the server reports its time with the settings of a bucket.
    pub(in crate::store) fn reports_time(&self) -> bool {
        self.release_line() >= (2, 10)
    }

    /// Returns whether the server is older than 2.10, and in no cluster.
    pub(in crate::store) fn is_old_and_single(&self) -> bool {
        !self.reports_time() && self.cluster.is_none()
    }

    /// Returns the servers of the cluster.
    pub(in crate::store) fn servers(&self) -> impl Iterator<Item = KnownServer> {
        self.connect_urls.iter().filter_map(|address| {
            let (host, port) = address.rsplit_once(':')?;
            let host = host.trim_start_matches('[').trim_end_matches(']');
            let endpoint = Endpoint::Tcp { host: host.to_owned(), port: port.parse().ok()? };
            let cluster = self.cluster.clone().filter(|_| !host.is_empty())?;
            Some(KnownServer { endpoint, cluster: Some(cluster) })
        })
    }
}

/// A server that dlock may connect to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::store) struct KnownServer {
    pub(in crate::store) endpoint: Endpoint,
    /// The cluster that must be there, for a server that the URL does not name. Its address may mean another server in
    /// the network of this machine.
    pub(in crate::store) cluster: Option<String>,
}

impl KnownServer {
    pub(in crate::store) fn in_url(endpoint: Endpoint) -> Self {
        Self { endpoint, cluster: None }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::unix::net::UnixStream;
    use std::time::Duration;

    use socket2::Socket;

    use super::{Connection, Endpoint, Received, Stream};
    use crate::os::clock::BootInstant;
    use crate::store::net::stream::DeadlineSocket;

    #[test]
    fn damaged_messages_end_the_connection_or_keep_their_size() {
        let samples: [&[u8]; 3] = [
            b"INFO {\"version\":\"2.9.0\",\"headers\":true,\"connect_urls\":[\"[::1]:4222\",\"h:1\"]}\r\nPING\r\n",
            b"MSG _INBOX.a.1 1 5\r\nhello\r\nHMSG _INBOX.a.2 1 12 17\r\nNATS/1.0\r\n\r\nhello\r\n",
            b"-ERR 'Authorization Violation'\r\n+OK\r\nPONG\r\n",
        ];
        crate::damaged_input::check(&samples, |input| {
            let (client, mut server) = UnixStream::pair().expect("a pair");
            server.write_all(input).expect("the input is short");
            server.shutdown(std::net::Shutdown::Write).expect("it is open");
            let until = BootInstant::now().after(Duration::from_secs(60));
            let stream = Stream::Plain(DeadlineSocket::over(Socket::from(client), until));
            let mut connection =
                Connection::over(&Endpoint::Tcp { host: "h".into(), port: 1 }, stream, "_INBOX.a".into());
            while let Ok(message) = connection.receive(until) {
                if let Received::Message { payload, headers, .. } = message {
                    assert!(payload.len() + headers.len() <= 3 * input.len());
                }
                connection.info.servers().for_each(drop);
            }
        });
    }
}
