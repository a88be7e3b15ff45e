//! A client for HTTP/2 (RFC 9113): requests that are open at the same time on one connection, and the space that both
//! sides have for their bodies.
//!
//! The first frame of the server proves that it speaks HTTP/2.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use super::hpack;
use super::transport::{MAX_BODY, MAX_HEAD};
use crate::os::clock::BootInstant;
use crate::store::etcd::error::{RequestError, ServerError};
use crate::store::net::stream::BufferedStream;

/// What a client sends first.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The types of frames.
mod frame {
    pub(in crate::store) const DATA: u8 = 0;
    pub(in crate::store) const HEADERS: u8 = 1;
    pub(in crate::store) const RESET: u8 = 3;
    pub(in crate::store) const SETTINGS: u8 = 4;
    pub(in crate::store) const PING: u8 = 6;
    pub(in crate::store) const GO_AWAY: u8 = 7;
    pub(in crate::store) const WINDOW_UPDATE: u8 = 8;
    pub(in crate::store) const CONTINUATION: u8 = 9;
}

/// The flags of frames. The first has another meaning in answers to settings and pings.
mod flag {
    pub(in crate::store) const END: u8 = 1;
    pub(in crate::store) const ACK: u8 = 1;
    pub(in crate::store) const END_OF_HEADERS: u8 = 4;
    pub(in crate::store) const PADDED: u8 = 8;
    pub(in crate::store) const PRIORITY: u8 = 0x20;
}

/// The settings that dlock sends or heeds.
mod setting {
    pub(in crate::store) const HEADER_TABLE_SIZE: u16 = 1;
    pub(in crate::store) const ENABLE_PUSH: u16 = 2;
    pub(in crate::store) const MAX_CONCURRENT_STREAMS: u16 = 3;
    pub(in crate::store) const INITIAL_WINDOW_SIZE: u16 = 4;
}

/// The length of the head of a frame.
const HEAD: usize = 9;

/// The largest frame that each side accepts without other settings.
const MAX_FRAME: usize = 16384;

/// The space for bodies that each side has without other settings.
const FIRST_WINDOW: u32 = 65535;

/// The space that dlock has for the bodies of the server. It is renewed when half of it is used.
const OWN_WINDOW: u32 = 1 << 30;

/// How many requests may be open at once. Servers that allow fewer say so.
const MAX_REQUESTS: usize = 100;

/// How long to wait for the rest of a frame in an idle connection.
const REST_TIMEOUT: Duration = Duration::from_millis(10);

/// What a server gives as the reason if it has not begun with a request.
const REFUSED: u32 = 7;

/// A connection.
pub(in crate::store) struct Http2 {
    pub(in crate::store) buffered: BufferedStream,
    /// What goes out with the next frame that dlock waits for.
    unsent: Vec<u8>,
    next_id: u32,
    responses: BTreeMap<u32, Response>,
    /// How many more bytes of all bodies the server accepts.
    window: i64,
    /// How many bytes of a new stream's body the server accepts.
    first_window: i64,
    /// How many bytes of all bodies the server has sent since dlock renewed its space.
    received: u32,
    /// Whether the server has sent a frame.
    has_settings: bool,
    /// Whether the server takes no more requests.
    is_closing: bool,
    /// Whether a frame was sent in part.
    is_broken: bool,
    pub(in crate::store) max_requests: usize,
}

/// What has arrived of the answer to a request.
#[derive(Default)]
pub(in crate::store) struct Response {
    headers: Vec<(String, String)>,
    pub(in crate::store) body: Vec<u8>,
    has_ended: bool,
    /// Headers that continue in the next frame.
    block: Vec<u8>,
    window: i64,
    received: u32,
    end: Option<EarlyEnd>,
}

/// Why a request gets no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EarlyEnd {
    /// The server has not begun with it.
    Refused,
    Reset,
}

impl Response {
    /// Returns whether nothing more will arrive: the answer has ended, or the request was refused.
    pub(in crate::store) fn is_complete(&self) -> bool {
        self.has_ended && self.block.is_empty() || self.is_refused()
    }

    /// Returns whether the server has not begun with the request, so that it is safe to send it again (section 8.7).
    pub(in crate::store) fn is_refused(&self) -> bool {
        self.end == Some(EarlyEnd::Refused)
    }

    /// Notes that the server ends the request for this `reason`. After a complete answer that means nothing.
    fn end_early(&mut self, reason: u32) {
        if !self.has_ended {
            self.end.get_or_insert(if reason == REFUSED { EarlyEnd::Refused } else { EarlyEnd::Reset });
        }
    }

    #[cfg(test)]
    pub(in crate::store) fn with_headers(headers: Vec<(String, String)>) -> Self {
        Self { headers, ..Self::default() }
    }

    /// Returns the value of a header.
    pub(in crate::store) fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(other, _)| other == name).map(|(_, value)| &**value)
    }
}

impl Http2 {
    /// Prepares a connection. Nothing is sent before the first request.
    pub(in crate::store) fn over(buffered: BufferedStream) -> Self {
        let mut unsent = PREFACE.to_vec();
        let settings =
            [(setting::HEADER_TABLE_SIZE, 0), (setting::ENABLE_PUSH, 0), (setting::INITIAL_WINDOW_SIZE, OWN_WINDOW)];
        let settings: Vec<u8> = settings
            .iter()
            .flat_map(|(name, value)| [&name.to_be_bytes()[..], &value.to_be_bytes()].concat())
            .collect();
        put_frame(frame::SETTINGS, 0, 0, &settings, &mut unsent);
        put_frame(frame::WINDOW_UPDATE, 0, 0, &(OWN_WINDOW - FIRST_WINDOW).to_be_bytes(), &mut unsent);
        Self {
            buffered,
            unsent,
            next_id: 1,
            responses: BTreeMap::new(),
            window: FIRST_WINDOW.into(),
            first_window: FIRST_WINDOW.into(),
            received: 0,
            has_settings: false,
            is_closing: false,
            is_broken: false,
            max_requests: MAX_REQUESTS,
        }
    }

    /// Starts a request with this block of headers, and returns the id of its stream.
    ///
    /// If the server takes no more requests, the request counts as refused.
    pub(in crate::store) fn start(&mut self, headers: &[u8]) -> u32 {
        let id = self.next_id;
        self.next_id += 2;
        let end = self.is_closing.then_some(EarlyEnd::Refused);
        self.responses.insert(id, Response { window: self.first_window, end, ..Response::default() });
        if !self.is_closing {
            put_frame(frame::HEADERS, flag::END_OF_HEADERS, id, headers, &mut self.unsent);
        }
        id
    }

    /// Ends the body of a request that is still open.
    pub(in crate::store) fn end_body(&mut self, id: u32) {
        if self.responses.get(&id).is_some_and(|response| response.end.is_none()) {
            put_frame(frame::DATA, flag::END, id, &[], &mut self.unsent);
        }
    }

    /// Ends a request that is still open, and ignores the rest of its answer.
    pub(in crate::store) fn end(&mut self, id: u32, until: BootInstant) -> Result<(), RequestError> {
        self.end_body(id);
        self.responses.remove(&id);
        self.flush(until)
    }

    /// Sends a part of a request's body, or all of it. The last frames may remain in the buffer: see [`Self::flush`].
    pub(in crate::store) fn send(
        &mut self,
        id: u32,
        mut body: &[u8],
        is_last: bool,
        until: BootInstant,
    ) -> Result<(), RequestError> {
        // The server may answer or refuse a request before it has all of it.
        while !body.is_empty() && !self.response(id)?.is_complete() {
            let space = self.window.min(self.response(id)?.window);
            let length = body.len().min(MAX_FRAME).min(usize::try_from(space).unwrap_or_default());
            if length == 0 {
                self.receive(until)?;
                continue;
            }
            let (part, rest) = body.split_at(length);
            body = rest;
            let flags = if is_last && rest.is_empty() { flag::END } else { 0 };
            put_frame(frame::DATA, flags, id, part, &mut self.unsent);
            let length = i64::try_from(length).unwrap_or(i64::MAX);
            self.window -= length;
            self.response(id)?.window -= length;
        }
        Ok(())
    }

    /// Sends what is in the buffer.
    pub(in crate::store) fn flush(&mut self, until: BootInstant) -> Result<(), RequestError> {
        if self.unsent.is_empty() {
            return Ok(());
        }
        let sent = self.buffered.write(&std::mem::take(&mut self.unsent), until);
        self.is_broken |= sent.is_err();
        Ok(sent?)
    }

    pub(in crate::store) fn has_settings(&self) -> bool {
        self.has_settings
    }

    /// Returns whether the server takes no more requests.
    pub(in crate::store) fn is_closing(&self) -> bool {
        self.is_closing
    }

    /// Waits for the settings of the server.
    pub(in crate::store) fn await_settings(&mut self, until: BootInstant) -> Result<(), RequestError> {
        while !self.has_settings {
            self.receive(until)?;
        }
        Ok(())
    }

    /// Returns what has arrived of the answer to a request.
    pub(in crate::store) fn response(&mut self, id: u32) -> Result<&mut Response, RequestError> {
        let response = self.responses.get_mut(&id).ok_or(RequestError::Protocol)?;
        if response.end == Some(EarlyEnd::Reset) { Err(closed()) } else { Ok(response) }
    }

    /// Waits until the answer to a request is complete, and returns it.
    pub(in crate::store) fn finish(&mut self, id: u32, until: BootInstant) -> Result<Response, RequestError> {
        while !self.response(id)?.is_complete() {
            self.receive(until)?;
        }
        self.responses.remove(&id).ok_or(RequestError::Protocol)
    }

    /// Waits until the answer to a request is complete, or until the server has sent nothing for as long as `span`.
    pub(in crate::store) fn finish_soon(
        &mut self,
        id: u32,
        span: Duration,
        until: BootInstant,
    ) -> Result<(), RequestError> {
        self.flush(until)?;
        while !self.response(id)?.is_complete() && self.has_more(span) {
            self.receive(until)?;
        }
        Ok(())
    }

    /// Returns whether the connection can be used for more requests. Handles what the server sent meanwhile.
    pub(in crate::store) fn is_usable(&mut self) -> bool {
        while self.has_more(Duration::ZERO) {
            if self.receive(BootInstant::now().after(REST_TIMEOUT)).is_err() {
                return false;
            }
        }
        !self.is_closing && self.responses.is_empty()
    }

    /// Waits for a frame, and handles it.
    pub(in crate::store) fn receive(&mut self, until: BootInstant) -> Result<(), RequestError> {
        if self.is_broken {
            return Err(closed());
        }
        self.flush(until)?;
        if !self.has_settings {
            // The first frame is short, so its first byte is zero. Anything else may be shorter than a frame.
            self.buffered.fill_to(1, until)?;
            if self.buffered.unused()[0] != 0 {
                return Err(ServerError::NoGrpc(None).into());
            }
        }
        self.buffered.fill_to(HEAD, until)?;
        let head = self.buffered.unused();
        let length = usize::from(head[0]) << 16 | usize::from(head[1]) << 8 | usize::from(head[2]);
        let (kind, flags) = (head[3], head[4]);
        let id = number(&head[5..HEAD]);
        if length > MAX_FRAME || !self.has_settings && kind != frame::SETTINGS {
            return Err(if self.has_settings { RequestError::Protocol } else { ServerError::NoGrpc(None).into() });
        }
        self.has_settings = true;
        // Nothing is consumed before the whole frame is there, so that a call after a timeout can continue here.
        self.buffered.fill_to(HEAD + length, until)?;
        let payload = self.buffered.unused()[HEAD..HEAD + length].to_vec();
        self.buffered.advance(HEAD + length);
        self.handle(kind, flags, id, &payload).ok_or(RequestError::Protocol)?;
        self.flush(until)
    }

    /// Returns whether the server has sent more, or does so within `span`.
    fn has_more(&mut self, span: Duration) -> bool {
        !self.buffered.unused().is_empty() || self.buffered.stream.wire().is_readable(span)
    }

    /// Handles a frame. Returns `None` if it is malformed.
    fn handle(&mut self, kind: u8, flags: u8, id: u32, payload: &[u8]) -> Option<()> {
        match kind {
            frame::SETTINGS if flags & flag::ACK == 0 => {
                payload.as_chunks::<6>().0.iter().for_each(|setting| self.apply(setting));
                put_frame(frame::SETTINGS, flag::ACK, 0, &[], &mut self.unsent);
            }
            frame::PING if flags & flag::ACK == 0 => put_frame(frame::PING, flag::ACK, 0, payload, &mut self.unsent),
            frame::WINDOW_UPDATE => {
                let more = i64::from(number(payload.get(..4)?));
                match self.responses.get_mut(&id) {
                    Some(response) => response.window += more,
                    None if id == 0 => self.window += more,
                    None => {}
                }
            }
            frame::GO_AWAY => {
                self.is_closing = true;
                // The server will not handle the requests after this one.
                let last = number(payload.get(..4)?);
                self.responses.range_mut(last + 1..).for_each(|(_, response)| response.end_early(REFUSED));
            }
            // After a complete answer, the server may say that it ignores the rest of the request.
            frame::RESET => {
                let reason = number(payload.get(..4)?);
                self.responses.get_mut(&id).into_iter().for_each(|response| response.end_early(reason));
            }
            frame::DATA => self.handle_data(flags, id, payload)?,
            frame::HEADERS | frame::CONTINUATION => {
                let is_first = kind == frame::HEADERS;
                let payload = if is_first { without_padding(flags, payload)? } else { payload };
                let skipped = if is_first && flags & flag::PRIORITY != 0 { 5 } else { 0 };
                let Some(response) = self.responses.get_mut(&id) else { return Some(()) };
                response.block.extend(payload.get(skipped..)?);
                if response.block.len() > MAX_HEAD {
                    return None;
                }
                // The end of the stream is in the first frame, and the end of the headers in the last one.
                response.has_ended |= is_first && flags & flag::END != 0;
                if flags & flag::END_OF_HEADERS != 0 {
                    response.headers.extend(hpack::decode(&std::mem::take(&mut response.block))?);
                }
            }
            _ => {}
        }
        Some(())
    }

    fn apply(&mut self, setting: &[u8]) {
        let value = number(&setting[2..]);
        match u16::from_be_bytes([setting[0], setting[1]]) {
            setting::INITIAL_WINDOW_SIZE => {
                let more = i64::from(value) - std::mem::replace(&mut self.first_window, value.into());
                self.responses.values_mut().for_each(|response| response.window += more);
            }
            setting::MAX_CONCURRENT_STREAMS => {
                self.max_requests = usize::try_from(value).unwrap_or(MAX_REQUESTS).clamp(1, MAX_REQUESTS);
            }
            _ => {}
        }
    }

    fn handle_data(&mut self, flags: u8, id: u32, payload: &[u8]) -> Option<()> {
        let length = u32::try_from(payload.len()).ok()?;
        self.received += length;
        renew_window(&mut self.received, 0, &mut self.unsent);
        let Some(response) = self.responses.get_mut(&id) else { return Some(()) };
        response.received += length;
        renew_window(&mut response.received, id, &mut self.unsent);
        response.body.extend(without_padding(flags, payload)?);
        response.has_ended |= flags & flag::END != 0;
        (response.body.len() <= MAX_BODY).then_some(())
    }
}

/// Returns the error of a connection that the server has closed.
fn closed() -> RequestError {
    io::Error::from(io::ErrorKind::ConnectionReset).into()
}

/// Gives the server new space once half of it is used.
fn renew_window(received: &mut u32, id: u32, unsent: &mut Vec<u8>) {
    if *received >= OWN_WINDOW / 2 {
        put_frame(frame::WINDOW_UPDATE, 0, id, &std::mem::take(received).to_be_bytes(), unsent);
    }
}

fn without_padding(flags: u8, payload: &[u8]) -> Option<&[u8]> {
    if flags & flag::PADDED == 0 {
        return Some(payload);
    }
    let (padding, rest) = payload.split_first()?;
    rest.get(..rest.len().checked_sub(usize::from(*padding))?)
}

/// Reads a number of four bytes. Its first bit has no meaning.
fn number(bytes: &[u8]) -> u32 {
    bytes.iter().take(4).fold(0, |number, byte| number << 8 | u32::from(*byte)) & 0x7fff_ffff
}

fn put_frame(kind: u8, flags: u8, id: u32, payload: &[u8], to: &mut Vec<u8>) {
    let length = u32::try_from(payload.len()).unwrap_or(u32::MAX);
    to.extend(&length.to_be_bytes()[1..]);
    to.extend([kind, flags]);
    to.extend(id.to_be_bytes());
    to.extend(payload);
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::os::unix::net::UnixStream;
    use std::time::Duration;

    use socket2::Socket;

    use super::{FIRST_WINDOW, HEAD, Http2, PREFACE, REFUSED, flag, frame, put_frame};
    use crate::os::clock::BootInstant;
    use crate::store::net::stream::{BufferedStream, DeadlineSocket, Stream};

    fn connect() -> (Http2, UnixStream) {
        let (client, server) = UnixStream::pair().expect("a pair");
        let stream = Stream::Plain(DeadlineSocket::over(Socket::from(client), BootInstant::now()));
        (Http2::over(BufferedStream::over(stream)), server)
    }

    fn frames(frames: &[(u8, u8, u32, &[u8])]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (kind, flags, id, payload) in frames {
            put_frame(*kind, *flags, *id, payload, &mut bytes);
        }
        bytes
    }

    fn read_frame(server: &mut UnixStream) -> (u8, u8, Vec<u8>) {
        let mut head = [0; HEAD];
        server.read_exact(&mut head).expect("a frame");
        let mut payload = vec![0; usize::from(head[1]) << 8 | usize::from(head[2])];
        server.read_exact(&mut payload).expect("a frame");
        (head[3], head[4], payload)
    }

    const ANSWER: [(u8, u8, u32, &[u8]); 5] = [
        (frame::SETTINGS, 0, 0, &[]),
        (frame::HEADERS, flag::PADDED | flag::PRIORITY, 1, &[1, 0, 0, 0, 0, 9, 0x88, 0]),
        (frame::CONTINUATION, flag::END_OF_HEADERS, 1, &[0x0f, 0x12, 1, b'd']),
        (frame::DATA, flag::PADDED, 1, &[2, b'h', b'i', 0, 0]),
        (frame::HEADERS, flag::END | flag::END_OF_HEADERS, 1, &[0x0f, 0x12, 1, b'e']),
    ];

    #[test]
    fn an_answer_is_complete_however_its_frames_arrive() {
        let whole = frames(&ANSWER);
        for cut in 1..whole.len() {
            let (mut http, mut server) = connect();
            let id = http.start(&[]);
            server.write_all(&whole[..cut]).expect("it is open");
            // A timeout while it sends or acknowledges would break the connection. So only the last read has little time.
            http.flush(soon()).expect("it is open");
            for _ in (1..ANSWER.len()).filter(|count| frames(&ANSWER[..*count]).len() <= cut) {
                http.receive(soon()).expect("a whole frame");
            }
            let early = http.receive(BootInstant::now().after(Duration::from_millis(2))).expect_err("a part of one");
            assert!(early.is_timeout(), "{early:?}");
            server.write_all(&whole[cut..]).expect("it is open");
            let response = http.finish(id, BootInstant::now().after(Duration::from_secs(60))).expect("an answer");
            assert_eq!((&response.body[..], response.header("date")), (&b"hi"[..], Some("d")), "{cut}");
            assert!(http.is_usable());
        }
        crate::damaged_input::check(&[&whole], |input| {
            let (mut http, mut server) = connect();
            let id = http.start(&[]);
            server.write_all(input).expect("the input is short");
            server.shutdown(std::net::Shutdown::Write).expect("it is open");
            let answer = http.finish(id, BootInstant::now().after(Duration::from_secs(60)));
            assert!(answer.is_err() || answer.is_ok_and(|answer| answer.body.len() <= input.len()));
        });
    }

    #[test]
    fn a_large_request_waits_for_space() {
        let (mut http, mut server) = connect();
        let body: Vec<u8> = (0..3 * FIRST_WINDOW).map(|number| number.to_le_bytes()[0]).collect();
        let sent = body.clone();
        let receiver = std::thread::spawn(move || {
            let mut preface = [0; PREFACE.len()];
            server.read_exact(&mut preface).expect("a preface");
            server.write_all(&frames(&[(frame::SETTINGS, 0, 0, &[0, 4, 0, 0, 100, 0])])).expect("it is open");
            let (mut received, mut space) = (Vec::new(), 25600);
            loop {
                let (kind, flags, payload) = read_frame(&mut server);
                if kind != frame::DATA {
                    continue;
                }
                space -= payload.len();
                received.extend(payload);
                if flags & flag::END != 0 {
                    return received;
                }
                if space < 100 {
                    let more = 30_000_u32.to_be_bytes();
                    space += 30_000;
                    let updates = [(frame::WINDOW_UPDATE, 0, 0, &more[..]), (frame::WINDOW_UPDATE, 0, 1, &more[..])];
                    server.write_all(&frames(&updates)).expect("it is open");
                }
            }
        });
        let until = BootInstant::now().after(Duration::from_secs(60));
        let id = http.start(&[]);
        // The server may allow less than a client assumes before it knows the settings.
        http.flush(until).expect("it is open");
        http.receive(until).expect("the settings");
        http.send(id, &body, true, until).expect("it is open");
        http.flush(until).expect("it is open");
        assert!(receiver.join().expect("a request") == sent);
    }

    fn soon() -> BootInstant {
        BootInstant::now().after(Duration::from_secs(60))
    }

    #[test]
    fn a_connection_with_half_a_frame_is_not_used_again() {
        let (mut http, mut server) = connect();
        server.write_all(&frames(&ANSWER)[..12]).expect("it is open");
        assert!(!http.is_usable());
    }

    #[test]
    fn requests_that_the_server_has_not_begun_with_changed_nothing() {
        let settings = (frame::SETTINGS, 0, 0, &[][..]);
        let (mut http, mut server) = connect();
        let ids = [(); 4].map(|()| http.start(&[]));
        let reset = |id, reason: u32| frames(&[(frame::RESET, 0, id, &reason.to_be_bytes())]);
        server.write_all(&frames(&[settings])).expect("it is open");
        server.write_all(&reset(ids[0], 8)).expect("it is open");
        server.write_all(&reset(ids[1], REFUSED)).expect("it is open");
        server.write_all(&frames(&[(frame::GO_AWAY, 0, 0, &[0, 0, 0, 5, 0, 0, 0, 0])])).expect("it is open");
        assert!(http.finish(ids[0], soon()).is_err(), "it is reset");
        assert!(http.finish(ids[1], soon()).expect("it is refused").is_refused());
        assert!(http.finish(ids[3], soon()).expect("the server has gone").is_refused());
        let late = http.start(&[]);
        assert!(http.finish(late, soon()).expect("the server takes no more").is_refused() && !http.is_usable());
        let end = (frame::HEADERS, flag::END | flag::END_OF_HEADERS, ids[2], &[][..]);
        server.write_all(&frames(&[end])).expect("it is open");
        assert!(!http.finish(ids[2], soon()).expect("the server finishes what it has begun with").is_refused());
    }

    #[test]
    fn a_request_that_is_refused_early_need_not_be_sent_to_its_end() {
        let (mut http, mut server) = connect();
        let id = http.start(&[]);
        let end = (frame::HEADERS, flag::END | flag::END_OF_HEADERS, id, &[][..]);
        server.write_all(&frames(&[(frame::SETTINGS, 0, 0, &[]), end])).expect("it is open");
        let reader = std::thread::spawn(move || std::io::copy(&mut server, &mut std::io::sink()));
        http.send(id, &vec![0; 1 << 20], true, soon()).expect("it is open");
        assert!(http.finish(id, soon()).is_ok());
        drop(http);
        reader.join().expect("it ends").expect("the client sends data");
    }
}
