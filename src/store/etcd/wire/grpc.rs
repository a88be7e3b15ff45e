//! gRPC: each request is a stream of HTTP/2 with messages in protobuf.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use percent_encoding::percent_decode_str;
use prost::Message as _;

use super::answer::{Refusal, WatchMessage};
use super::api::{Body as _, Call, GRANT, Method, WATCH, Watch};
use super::hpack;
use super::http2::{Http2, Response};
use super::transport::{Answer, DATE_PATH, Reply, Transport};
use crate::os::clock::BootInstant;
use crate::store::etcd::error::{RequestError, ServerError};
use crate::store::net::stream::{BufferedStream, Stream};

/// The length of what precedes each message: whether it is compressed, and its length.
const PREFIX: usize = 5;

/// How long the grant of a lease stays alone. A member handles open requests in any order, and the next one may need the
/// lease. A member that is further away gets both at nearly the same time, but in this order.
const HEAD_START: Duration = Duration::from_millis(5);

/// Entries of the static table of HPACK.
mod known {
    pub(in crate::store) const AUTHORITY: usize = 1;
    pub(in crate::store) const GET: usize = 2;
    pub(in crate::store) const POST: usize = 3;
    pub(in crate::store) const PATH: usize = 4;
    pub(in crate::store) const HTTP: usize = 6;
    pub(in crate::store) const HTTPS: usize = 7;
    pub(in crate::store) const CONTENT_TYPE: usize = 31;
}

/// A gRPC connection.
pub(in crate::store) struct Grpc {
    http: Http2,
    host: String,
    is_secure: bool,
    /// The `date` header of the last answer. Only a proxy adds one to the answers of gRPC.
    date: Option<String>,
    /// The stream of the watches.
    watches: Option<u32>,
    /// Messages of watches that were received and not returned yet.
    messages: VecDeque<WatchMessage>,
}

impl Grpc {
    pub(in crate::store) fn over(buffered: BufferedStream, host: String, is_secure: bool) -> Self {
        Self { http: Http2::over(buffered), host, is_secure, date: None, watches: None, messages: VecDeque::new() }
    }

    /// Returns the headers that each request has. `verb` is an entry of the static table.
    fn headers(&self, verb: usize, path: &str) -> Vec<u8> {
        let mut headers = Vec::new();
        hpack::put_entry(verb, &mut headers);
        hpack::put_entry(if self.is_secure { known::HTTPS } else { known::HTTP }, &mut headers);
        hpack::put_known(known::PATH, path, &mut headers);
        hpack::put_known(known::AUTHORITY, &self.host, &mut headers);
        headers
    }

    /// Starts a request with these messages, and returns the id of its stream.
    ///
    /// A request that is answered with a stream stays open: `etcd grpc-proxy` cancels it as soon as it ends.
    fn start(
        &mut self,
        method: Method,
        messages: &[Vec<u8>],
        token: Option<&str>,
        until: BootInstant,
    ) -> Result<u32, RequestError> {
        let mut headers = self.headers(known::POST, &format!("/etcdserverpb.{}", method.grpc));
        hpack::put_known(known::CONTENT_TYPE, "application/grpc", &mut headers);
        hpack::put("te", "trailers", &mut headers);
        // With this, a member without a leader fails at once and does not wait for one.
        hpack::put("hasleader", "true", &mut headers);
        if let Some(token) = token {
            hpack::put("token", token, &mut headers);
        }
        let mut body = Vec::new();
        for message in messages {
            let length = u32::try_from(message.len()).map_err(|_| RequestError::Protocol)?;
            body.extend([&[0], &length.to_be_bytes()[..], message].concat());
        }
        let id = self.http.start(&headers);
        self.http.send(id, &body, !method.is_streamed(), until)?;
        Ok(id)
    }

    /// Sends as many of the requests as the server allows at once, and waits for their answers.
    fn ask(
        &mut self,
        requests: &[&Call],
        token: Option<&str>,
        until: BootInstant,
    ) -> Result<Vec<Option<Reply>>, RequestError> {
        // nginx ends the connection, with all of its requests, if there are more than it allows.
        if requests.len() > 1 {
            self.http.await_settings(until)?;
        }
        let requests = &requests[..requests.len().min(self.http.max_requests)];
        let mut started = Vec::with_capacity(requests.len());
        for request in requests {
            let method = request.method;
            let id = self.start(method, &[request.body.to_protobuf()], token, until)?;
            if method == GRANT && requests.len() > 1 {
                self.http.finish_soon(id, HEAD_START, until)?;
            }
            started.push((id, method));
        }
        let mut answers = Vec::with_capacity(requests.len());
        let mut follows_grant = false;
        for (id, method) in started {
            // A request that was faster than the grant of its lease has changed nothing.
            let is_too_early = |answer: &Reply| follows_grant && answer.as_ref().is_err_and(Refusal::is_missing_lease);
            answers.push(self.finish(id, method, until)?.filter(|answer| !is_too_early(answer)));
            follows_grant |= method == GRANT;
        }
        Ok(answers)
    }

    /// Waits for the answer to a request. Returns `None` if the server has not begun with it.
    fn finish(&mut self, id: u32, method: Method, until: BootInstant) -> Result<Option<Reply>, RequestError> {
        if method.is_streamed()
            && let Some(message) = self.await_message(id, until)?
        {
            self.http.end(id, until)?;
            return Ok(Some(Ok(Answer::Protobuf(message))));
        }
        let mut response = self.http.finish(id, until)?;
        if response.is_refused() {
            return Ok(None);
        }
        self.date = response.header("date").map(str::to_owned).or(self.date.take());
        if let Some(refusal) = refusal(&response)? {
            return Ok(Some(Err(refusal)));
        }
        let message = take_message(&mut response)?.ok_or(RequestError::Protocol)?;
        Ok(Some(Ok(Answer::Protobuf(message))))
    }

    /// Waits for the next message of a stream. Returns `None` if the stream ends without one.
    fn await_message(&mut self, id: u32, until: BootInstant) -> Result<Option<Vec<u8>>, RequestError> {
        loop {
            let response = self.http.response(id)?;
            // The page with which a proxy reports an error is no message.
            let is_page = response.header(":status").is_some_and(|status| status != "200");
            let message = if is_page { None } else { take_message(response)? };
            if message.is_some() || response.is_complete() {
                return Ok(message);
            }
            self.http.receive(until)?;
        }
    }
}

impl Transport for Grpc {
    fn await_settings(&mut self, until: BootInstant) -> Result<(), RequestError> {
        self.http.await_settings(until)
    }

    fn exchange(
        &mut self,
        requests: &[&Call],
        token: Option<&str>,
        until: BootInstant,
    ) -> Result<Vec<Option<Reply>>, RequestError> {
        let answers = self.ask(requests, token, until);
        // A server that expects TLS closes a plain connection without an answer.
        let is_closed_at_once = !self.is_secure && !self.http.has_settings();
        if is_closed_at_once { answers.map_err(RequestError::in_first_exchange) } else { answers }
    }

    fn watch(&mut self, creations: &[Watch], token: Option<&str>, until: BootInstant) -> Result<bool, RequestError> {
        let messages: Vec<Vec<u8>> = creations.iter().map(Watch::to_protobuf).collect();
        let id = self.start(WATCH, &messages, token, until)?;
        // Each watch says that it has begun. From then on it misses nothing.
        let mut begun = 0;
        while begun < creations.len() {
            let Some(message) = self.await_message(id, until)? else {
                let response = self.http.finish(id, until)?;
                return if response.is_refused() { Ok(false) } else { Err(end_of_watch(&response)) };
            };
            let message = watch_message(&message)?;
            begun += usize::from(message.created || message.canceled);
            self.messages.push_back(message);
        }
        self.watches = Some(id);
        Ok(true)
    }

    fn next_message(&mut self, until: BootInstant) -> Result<Option<WatchMessage>, RequestError> {
        let id = self.watches.ok_or(RequestError::Protocol)?;
        if let Some(message) = self.messages.pop_front() {
            return Ok(Some(message));
        }
        loop {
            let response = self.http.response(id)?;
            if let Some(message) = take_message(response)? {
                return watch_message(&message).map(Some);
            }
            if response.is_complete() {
                return Err(end_of_watch(response));
            }
            // A member that stops waits for its watches to end, and refuses new connections meanwhile.
            if self.http.is_closing() {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
            match self.http.receive(until) {
                Err(failure) if failure.is_timeout() => return Ok(None),
                received => received?,
            }
        }
    }

    fn is_usable(&mut self) -> bool {
        self.http.is_usable()
    }

    fn is_closing(&self) -> bool {
        self.http.is_closing()
    }

    fn request_date(&mut self, until: BootInstant) -> Result<(), RequestError> {
        let id = self.http.start(&self.headers(known::GET, DATE_PATH));
        self.http.end_body(id);
        self.date = self.http.finish(id, until)?.header("date").map(str::to_owned);
        Ok(())
    }

    fn take_date(&mut self) -> Option<String> {
        self.date.take()
    }

    fn stream(&mut self) -> &mut Stream {
        &mut self.http.buffered.stream
    }
}

/// Returns the refusal in a complete answer, if it is one.
fn refusal(response: &Response) -> Result<Option<Refusal>, RequestError> {
    let Some(status) = response.header("grpc-status") else {
        // This is the answer of a proxy. It may have no member for the moment, refuse the client, or pass on no HTTP/2.
        return Err(match response.header(":status").and_then(|status| status.parse().ok()) {
            Some(status @ (429 | 502..=504)) => ServerError::Http { status, text: String::new() },
            status => ServerError::NoGrpc(status.filter(|status| *status != 200)),
        }
        .into());
    };
    let code = status.parse().map_err(|_| RequestError::Protocol)?;
    if code == 0 {
        return Ok(None);
    }
    let message = response.header("grpc-message").unwrap_or_default();
    Ok(Some(Refusal { code, message: percent_decode_str(message).decode_utf8_lossy().into_owned() }))
}

/// Returns the error for a watch that the member has ended.
fn end_of_watch(response: &Response) -> RequestError {
    match refusal(response) {
        Ok(Some(refusal)) => refusal.into(),
        Err(failure) if failure.http_status().is_some() => failure,
        // A proxy may end it without a reason.
        _ => io::Error::from(io::ErrorKind::UnexpectedEof).into(),
    }
}

/// Takes the next message of an answer, if all of it has arrived.
fn take_message(response: &mut Response) -> Result<Option<Vec<u8>>, RequestError> {
    let Some((prefix, rest)) = response.body.split_at_checked(PREFIX) else { return Ok(None) };
    let [0, length @ ..] = prefix else { return Err(RequestError::Protocol) };
    let length = length.iter().fold(0, |length, byte| length << 8 | usize::from(*byte));
    let Some(message) = rest.get(..length).map(<[u8]>::to_vec) else { return Ok(None) };
    response.body.drain(..PREFIX + length);
    Ok(Some(message))
}

fn watch_message(bytes: &[u8]) -> Result<WatchMessage, RequestError> {
    WatchMessage::decode(bytes).map_err(|_| RequestError::Protocol)
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::unix::net::UnixStream;
    use std::time::Duration;

    use socket2::Socket;

    use super::{BufferedStream, Grpc, Stream, Transport as _, refusal};
    use crate::os::clock::BootInstant;
    use crate::store::etcd::wire::api;
    use crate::store::etcd::wire::http2::Response;
    use crate::store::net::stream::DeadlineSocket;

    fn answer(headers: &[(&str, &str)]) -> Response {
        Response::with_headers(headers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect())
    }

    #[test]
    fn an_answer_of_a_proxy_is_told_from_one_of_etcd() {
        let refused = |headers| refusal(&answer(headers)).map(|refusal| refusal.map(|refusal| refusal.message));
        assert!(matches!(refused(&[(":status", ""), ("grpc-status", "0")]), Ok(None)));
        let headers = [("grpc-status", "9"), ("grpc-message", "lease%20%C3%A9")];
        assert!(matches!(refused(&headers), Ok(Some(message)) if message == "lease é"));
        assert!(refused(&[(":status", "503")]).is_err_and(|failure| !failure.is_about_grpc()));
        assert!(refused(&[(":status", "")]).is_err_and(|failure| failure.is_about_grpc()));
    }

    #[test]
    fn a_watch_ends_once_its_member_takes_no_more_requests() {
        let (client, mut server) = UnixStream::pair().expect("a pair");
        let until = BootInstant::now().after(Duration::from_secs(60));
        let stream = Stream::Plain(DeadlineSocket::over(Socket::from(client), until));
        let mut grpc = Grpc::over(BufferedStream::over(stream), "h".into(), false);
        // The settings, the first message of the watch, and the announcement of the end, which leaves this stream open.
        let frames: [&[u8]; 3] = [
            &[0, 0, 0, 4, 0, 0, 0, 0, 0],
            &[0, 0, 7, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 2, 0x18, 1],
            &[0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0],
        ];
        server.write_all(&frames.concat()).expect("it is open");
        assert!(grpc.watch(&[api::watch("a", None, 0, false)], None, until).expect("it has begun"));
        assert!(grpc.next_message(until).is_ok_and(|message| message.is_some()));
        assert!(grpc.next_message(until).is_err_and(|failure| failure.is_stale()));
    }
}
