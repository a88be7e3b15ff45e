//! The JSON gateway of a member, over HTTP/1.1.

use std::io;

use serde::de::DeserializeOwned;

use super::answer::{Refusal, Streamed, WatchMessage};
use super::api::{Body as _, Call, Method, WATCH, Watch};
use super::transport::{Answer, DATE_PATH, MAX_BODY, MAX_HEAD, Reply, Transport};
use crate::os::clock::BootInstant;
use crate::store::etcd::error::{RequestError, ServerError};
use crate::store::net::start_as_text;
use crate::store::net::stream::{BufferedStream, Stream};

/// The largest number of headers.
const MAX_HEADERS: usize = 100;

/// A connection to a gateway.
pub(in crate::store) struct Gateway {
    buffered: BufferedStream,
    host: String,
    /// Whether the member has answered on this connection.
    is_used: bool,
    /// Whether the member closes the connection after its last answer.
    ends: bool,
    /// The `Date` header of the last answer.
    date: Option<String>,
    /// Messages of watches that were received and not returned yet.
    messages: Vec<u8>,
}

/// The head of an answer.
struct Head {
    status: u16,
    body: Body,
    /// The `Date` header.
    date: Option<String>,
    /// Whether the server closes the connection after this answer. It ignores further requests (RFC 9112, section 9.6).
    is_last: bool,
}

/// How the end of a body is marked.
#[derive(Clone, Copy)]
enum Body {
    Sized(usize),
    Chunked,
    /// By the end of the connection.
    Open,
}

impl Gateway {
    pub(in crate::store) fn over(buffered: BufferedStream, host: String) -> Self {
        Self { buffered, host, is_used: false, ends: false, date: None, messages: Vec::new() }
    }

    /// Asks for the date. Every answer has one.
    pub(in crate::store) fn ask_date(&mut self, until: BootInstant) -> io::Result<()> {
        let request = format!("GET {DATE_PATH} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\n\r\n", self.host);
        self.ends = true;
        self.buffered.write(request.as_bytes(), until)
    }

    /// Returns the answer to [`Self::ask_date`], or `None` if there is none before `until`.
    pub(in crate::store) fn read_date(&mut self, until: BootInstant) -> Option<String> {
        self.read_head(until).ok()?.date
    }

    fn encode(&self, method: Method, body: &str, token: Option<&str>) -> Vec<u8> {
        let authorization = token.map_or_else(String::new, |token| format!("Authorization: {token}\r\n"));
        // With `Hasleader`, a member without a leader fails at once and does not wait for one.
        let head = format!(
            "POST /v3/{} HTTP/1.1\r\nHost: {}\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\
             Grpc-Metadata-Hasleader: true\r\n{authorization}\r\n",
            method.gateway,
            self.host,
            body.len()
        );
        [head.as_bytes(), body.as_bytes()].concat()
    }

    fn read_head(&mut self, until: BootInstant) -> Result<Head, RequestError> {
        loop {
            let mut lines = [httparse::EMPTY_HEADER; MAX_HEADERS];
            let mut response = httparse::Response::new(&mut lines);
            let unused = self.buffered.unused();
            match response.parse(unused) {
                Ok(httparse::Status::Complete(length)) => {
                    let body = body_kind(response.headers)?;
                    let date = header_value(response.headers, "date");
                    let status = response.code.unwrap_or_default();
                    let options = header_value(response.headers, "connection").unwrap_or_default();
                    let is_last = options.split(',').any(|option| option.trim().eq_ignore_ascii_case("close"));
                    self.buffered.advance(length);
                    return Ok(Head { status, body, date, is_last });
                }
                Ok(httparse::Status::Partial) if unused.len() < MAX_HEAD => self.buffered.fill(until)?,
                _ => return Err(RequestError::Protocol),
            }
        }
    }

    fn read_body(&mut self, body: Body, until: BootInstant) -> Result<Vec<u8>, RequestError> {
        let mut all = Vec::new();
        match body {
            Body::Sized(length) => {
                self.fill_to(length, until)?;
                self.take(length, &mut all);
            }
            Body::Chunked => while self.read_chunk(&mut all, until)? {},
            Body::Open => loop {
                let left = self.buffered.unused().len();
                self.take(left, &mut all);
                if all.len() > MAX_BODY {
                    return Err(RequestError::Protocol);
                }
                match self.buffered.fill(until).map_err(RequestError::from) {
                    Err(failure) if failure.is_end() => break,
                    filled => filled?,
                }
            },
        }
        Ok(all)
    }

    /// Appends the next chunk of a body to `all`. Returns `false` after the last one.
    fn read_chunk(&mut self, all: &mut Vec<u8>, until: BootInstant) -> Result<bool, RequestError> {
        // Consume nothing before the whole chunk is there, so that a call after a timeout can continue here.
        let (start, length) = loop {
            let unused = self.buffered.unused();
            match httparse::parse_chunk_size(unused) {
                Ok(httparse::Status::Complete((start, length))) => {
                    break (start, usize::try_from(length).map_err(|_| RequestError::Protocol)?);
                }
                Ok(httparse::Status::Partial) if unused.len() < MAX_HEAD => self.buffered.fill(until)?,
                _ => return Err(RequestError::Protocol),
            }
        };
        if length == 0 {
            self.buffered.advance(start);
            self.skip_trailer(until)?;
            return Ok(false);
        }
        if length.saturating_add(all.len()) > MAX_BODY {
            return Err(RequestError::Protocol);
        }
        // The chunk ends with an additional CR LF.
        self.fill_to(start + length + 2, until)?;
        self.buffered.advance(start);
        self.take(length, all);
        self.buffered.advance(2);
        Ok(true)
    }

    /// Skips the trailer after the last chunk, which ends with an empty line.
    fn skip_trailer(&mut self, until: BootInstant) -> Result<(), RequestError> {
        loop {
            let unused = self.buffered.unused();
            if let Some(end) = unused.windows(2).position(|pair| pair == b"\r\n") {
                self.buffered.advance(end + 2);
                if end == 0 {
                    return Ok(());
                }
            } else if unused.len() > MAX_HEAD {
                return Err(RequestError::Protocol);
            } else {
                self.buffered.fill(until)?;
            }
        }
    }

    fn take(&mut self, length: usize, into: &mut Vec<u8>) {
        into.extend_from_slice(&self.buffered.unused()[..length]);
        self.buffered.advance(length);
    }

    fn fill_to(&mut self, length: usize, until: BootInstant) -> Result<(), RequestError> {
        if length > MAX_BODY {
            return Err(RequestError::Protocol);
        }
        Ok(self.buffered.fill_to(length, until)?)
    }
}

impl Transport for Gateway {
    fn exchange(
        &mut self,
        requests: &[&Call],
        token: Option<&str>,
        until: BootInstant,
    ) -> Result<Vec<Option<Reply>>, RequestError> {
        let mut bytes = Vec::new();
        for request in requests {
            let body = request.body.to_json().map_err(|_| RequestError::Protocol)?;
            bytes.extend(self.encode(request.method, &body, token));
        }
        // Unread data would be taken for the answer to these requests.
        if !self.buffered.unused().is_empty() {
            return Err(RequestError::Protocol);
        }
        // A server that expects TLS closes a plain connection without an answer.
        let is_first = !self.is_used && matches!(self.buffered.stream, Stream::Plain(_));
        let first = |failure: RequestError| if is_first { failure.in_first_exchange() } else { failure };
        self.buffered.write(&bytes, until).map_err(RequestError::from).map_err(first)?;
        let mut answers = Vec::with_capacity(requests.len());
        for _ in requests {
            let head = self.read_head(until).map_err(first)?;
            let body = self.read_body(head.body, until)?;
            self.date = head.date;
            self.ends |= head.is_last || matches!(head.body, Body::Open);
            answers.push(Some(parse_reply(head.status, body)?));
            if head.is_last {
                break;
            }
        }
        self.is_used = true;
        Ok(answers)
    }

    fn watch(&mut self, creations: &[Watch], token: Option<&str>, until: BootInstant) -> Result<bool, RequestError> {
        let body: Result<Vec<String>, _> = creations.iter().map(Watch::to_json).collect();
        let bytes = self.encode(WATCH, &body.map_err(|_| RequestError::Protocol)?.join("\n"), token);
        self.buffered.write(&bytes, until)?;
        let head = self.read_head(until)?;
        if head.status != 200 || !matches!(head.body, Body::Chunked) {
            let body = self.read_body(head.body, until)?;
            parse_reply(head.status, body)??;
            return Err(RequestError::Protocol);
        }
        Ok(true)
    }

    fn next_message(&mut self, until: BootInstant) -> Result<Option<WatchMessage>, RequestError> {
        loop {
            if let Some(end) = self.messages.iter().position(|byte| *byte == b'\n') {
                return parse_streamed(self.messages.drain(..=end).as_slice()).map(Some);
            }
            let mut messages = std::mem::take(&mut self.messages);
            let read = self.read_chunk(&mut messages, until);
            self.messages = messages;
            match read {
                Ok(true) => {}
                Ok(false) => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
                Err(failure) if failure.is_timeout() => return Ok(None),
                Err(failure) => return Err(failure),
            }
        }
    }

    fn is_usable(&mut self) -> bool {
        !self.ends
            && self.buffered.unused().is_empty()
            && !self.buffered.stream.wire().is_readable(std::time::Duration::ZERO)
    }

    fn is_closing(&self) -> bool {
        self.ends
    }

    fn request_date(&mut self, until: BootInstant) -> Result<(), RequestError> {
        self.ask_date(until)?;
        self.date = self.read_head(until)?.date;
        Ok(())
    }

    fn take_date(&mut self) -> Option<String> {
        self.date.take()
    }

    fn stream(&mut self) -> &mut Stream {
        &mut self.buffered.stream
    }
}

fn header_value(headers: &[httparse::Header], name: &str) -> Option<String> {
    let header = headers.iter().find(|header| header.name.eq_ignore_ascii_case(name))?;
    Some(String::from_utf8_lossy(header.value).trim().to_owned())
}

fn body_kind(headers: &[httparse::Header]) -> Result<Body, RequestError> {
    let coding = header_value(headers, "transfer-encoding");
    if coding.is_some_and(|coding| coding.to_ascii_lowercase().ends_with("chunked")) {
        return Ok(Body::Chunked);
    }
    match header_value(headers, "content-length") {
        Some(length) => length.parse().map(Body::Sized).map_err(|_| RequestError::Protocol),
        None => Ok(Body::Open),
    }
}

/// Returns the body of a successful answer, or the refusal in any other.
fn parse_reply(status: u16, body: Vec<u8>) -> Result<Reply, RequestError> {
    if status == 200 {
        return Ok(Ok(Answer::Json(body)));
    }
    match serde_json::from_slice::<Refusal>(&body) {
        Ok(refusal) if refusal.code != 0 => Ok(Err(refusal)),
        _ => Err(RequestError::Server(ServerError::Http { status, text: start_as_text(&body).into_owned() })),
    }
}

/// Parses a message of a stream, which the gateway wraps.
pub(super) fn parse_streamed<T: DeserializeOwned>(text: &[u8]) -> Result<T, RequestError> {
    match serde_json::from_slice(text) {
        Ok(Streamed { result: Some(result), .. }) => Ok(result),
        Ok(Streamed { error: Some(refusal), .. }) => Err(refusal.into()),
        _ => Err(RequestError::Protocol),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::unix::net::UnixStream;
    use std::time::Duration;

    use socket2::Socket;

    use super::{BufferedStream, Gateway, Stream, Transport as _};
    use crate::os::clock::BootInstant;
    use crate::store::net::stream::DeadlineSocket;

    fn in_a_moment() -> BootInstant {
        BootInstant::now().after(Duration::from_millis(5))
    }

    fn connect() -> (Gateway, UnixStream) {
        let (client, server) = UnixStream::pair().expect("a pair");
        let stream = Stream::Plain(DeadlineSocket::over(Socket::from(client), in_a_moment()));
        (Gateway::over(BufferedStream::over(stream), "h".into()), server)
    }

    #[test]
    fn damaged_answers_yield_an_error_or_a_body_of_their_size() {
        let samples: [&[u8]; 3] = [
            b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\nDate: now\r\n\r\nhello",
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n1;x=y\r\n!\r\n0\r\nA: b\r\n\r\n",
            b"HTTP/1.1 503 Away\r\nConnection: close\r\n\r\nhello",
        ];
        crate::damaged_input::check(&samples, |input| {
            let (mut connection, mut server) = connect();
            server.write_all(input).expect("the input is short");
            server.shutdown(std::net::Shutdown::Write).expect("it is open");
            let until = BootInstant::now().after(Duration::from_secs(60));
            let answer = connection.read_head(until).and_then(|head| connection.read_body(head.body, until));
            assert!(answer.is_err() || answer.is_ok_and(|body| body.len() <= input.len()));
        });
    }

    #[test]
    fn what_comes_in_pieces_is_heard_however_often_one_stops_to_listen() {
        let (mut gateway, mut server) = connect();
        let mut receive = |until| gateway.next_message(until).expect("it goes on");
        let line = b"{\"result\":{\"created\":true}}\n";
        let whole = [format!("{:x}\r\n", line.len()).as_bytes(), line, b"\r\n"].concat();
        for cut in 1..whole.len() {
            let (one, other) = whole.split_at(cut);
            server.write_all(one).expect("it listens");
            let early = receive(in_a_moment());
            server.write_all(other).expect("it listens");
            // The line may be complete before its chunk is.
            let received = early.or_else(|| receive(BootInstant::now().after(Duration::from_secs(60))));
            assert!(received.is_some_and(|message| message.created), "cut at {cut}");
        }
    }
}
