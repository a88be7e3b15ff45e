//! HTTP/1.1 for the stores that speak it. `ureq` writes and parses the messages, on dlock's own sockets and TLS.
//!
//! Each request has a deadline. It is sent once, and no redirect is followed. An error is [`RequestError::Unchanged`] if
//! no byte of the request was sent. After any other error the request may have had an effect, or may yet have one.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fmt, mem};

use rustls::ClientConfig;
use ureq::config::Config;
use ureq::unversioned::resolver::{ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, Transport};
use ureq::{Agent, Body, BodyReader};

use super::cancel::CancelToken;
use super::coarse_time::CoarseTime;
use super::error::{ClassifyError, RequestError};
use super::pool::PooledConnection;
use super::proxy::Proxy;
use super::socket::Endpoint;
use super::stream::{self, DeadlineSocket, Stream};
use super::tls::{self, TlsConfig};
use crate::model::Timestamp;
use crate::os::clock::BootInstant;
use crate::secret::Secret;
use crate::store::lock;

pub(in crate::store) use ureq::http::{HeaderMap, Method, Request, Uri};

pub(in crate::store) use super::proxy::ProxyRules;

/// The resolution of the `Date` header.
pub(in crate::store) const DATE_GRAIN: Duration = Duration::from_secs(1);

/// What a user can do if a proxy writes a `Date` that is not the time of the server.
pub(in crate::store) const PROXY_REMEDY: &str =
    "set the clock of the proxy, or let it pass the header (nginx: 'proxy_pass_header Date')";

/// The size of the longest body, or line of a streamed body, in bytes.
const MAX_BODY: u64 = 64 << 20;

/// The size of the buffers of a connection, in bytes. The headers of a message must fit into one.
const BUFFER: usize = 64 << 10;

/// The TLS settings of all connections to a server.
pub(in crate::store) struct Security {
    config: TlsConfig,
    read: Box<dyn Fn() -> Result<ClientConfig, String> + Send + Sync>,
    /// The name that the server's certificate must have, if it is not the host of the URL.
    pub(in crate::store) server_name: Option<String>,
    /// The URL of a proxy that takes the place of `HTTPS_PROXY`.
    pub(in crate::store) proxy: Option<Secret>,
    pub(in crate::store) proxy_rules: ProxyRules,
}

impl Security {
    /// Creates settings that the first `https` connection reads with `read`, for example with [`tls::read`].
    pub(in crate::store) fn new(read: impl Fn() -> Result<ClientConfig, String> + Send + Sync + 'static) -> Self {
        Self {
            config: TlsConfig::default(),
            read: Box::new(read),
            server_name: None,
            proxy: None,
            proxy_rules: ProxyRules::default(),
        }
    }
}

/// Returns the server of an `http` or `https` URL, or `None` for any other URL.
pub(in crate::store) fn endpoint_of(url: &Uri) -> Option<Endpoint> {
    let usual = match url.scheme_str()? {
        "http" => 80,
        "https" => 443,
        _ => return None,
    };
    Some(Endpoint::Tcp { host: url.host()?.trim_matches(['[', ']']).into(), port: url.port_u16().unwrap_or(usual) })
}

/// A connection to a server. A request opens it, and opens it again if the server has closed it before.
pub(in crate::store) struct Connection {
    /// The server, for messages. The URL of a request decides where it goes.
    pub(in crate::store) endpoint: Endpoint,
    dialer: Dialer,
    agent: Agent,
}

/// An answer of a server, with any status.
pub(in crate::store) struct Response<B = Vec<u8>> {
    pub(in crate::store) status: u16,
    pub(in crate::store) headers: HeaderMap,
    pub(in crate::store) body: B,
    sent: BootInstant,
}

/// A body that is read while it arrives. It has a socket of its own, which is closed if the body is dropped before its end.
pub(in crate::store) struct Lines {
    reader: BufReader<BodyReader<'static>>,
    /// The start of a line whose rest has not arrived yet.
    line: Vec<u8>,
    exchange: Arc<Mutex<Exchange>>,
}

/// What a request shares with its socket.
struct Exchange {
    until: BootInstant,
    hurry: CancelToken,
    has_sent: bool,
}

impl Connection {
    pub(in crate::store) fn new(endpoint: Endpoint, security: Arc<Security>) -> Self {
        let exchange = Exchange { until: BootInstant::now(), hurry: CancelToken::default(), has_sent: false };
        let dialer = Dialer { security, exchange: Arc::new(Mutex::new(exchange)) };
        let config = Agent::config_builder()
            .http_status_as_error(false)
            .max_redirects(0)
            .proxy(None)
            .user_agent(concat!("dlock/", env!("CARGO_PKG_VERSION")));
        Self { endpoint, agent: Agent::with_parts(config.build(), dialer.clone(), NoResolver), dialer }
    }

    /// Closes the socket, so that the next request opens another one.
    pub(in crate::store) fn close(&mut self) {
        *self = Self::new(self.endpoint.clone(), Arc::clone(&self.dialer.security));
    }

    /// Sends a request with an absolute URL, and reads the whole answer.
    pub(in crate::store) fn send<S: ClassifyError>(
        &mut self,
        request: Request<&[u8]>,
        until: BootInstant,
    ) -> Result<Response, RequestError<S>> {
        let Response { status, headers, mut body, sent } = self.start(request, until, CancelToken::default())?;
        let body = body.with_config().limit(MAX_BODY).read_to_vec().map_err(convert)?;
        Ok(Response { status, headers, body, sent })
    }

    /// Sends a request on a socket of its own, and reads the headers of the answer. `hurry` cancels reads, like a timeout.
    pub(in crate::store) fn stream<S: ClassifyError>(
        &self,
        request: Request<&[u8]>,
        until: BootInstant,
        hurry: CancelToken,
    ) -> Result<Response<Lines>, RequestError<S>> {
        let own = Self::new(self.endpoint.clone(), Arc::clone(&self.dialer.security));
        let Response { status, headers, body, sent } = own.start(request, until, hurry)?;
        let body =
            Lines { reader: BufReader::new(body.into_reader()), line: Vec::new(), exchange: own.dialer.exchange };
        Ok(Response { status, headers, body, sent })
    }

    fn start<S: ClassifyError>(
        &self,
        request: Request<&[u8]>,
        until: BootInstant,
        hurry: CancelToken,
    ) -> Result<Response<Body>, RequestError<S>> {
        *lock(&self.dialer.exchange) = Exchange { until, hurry, has_sent: false };
        let sent = BootInstant::now();
        let has_body = !request.body().is_empty() || [Method::PUT, Method::POST].contains(request.method());
        match if has_body { self.agent.run(request) } else { self.agent.run(request.map(|_| ())) } {
            Ok(response) => {
                let (head, body) = response.into_parts();
                Ok(Response { status: head.status.as_u16(), headers: head.headers, body, sent })
            }
            Err(error) if lock(&self.dialer.exchange).has_sent => Err(convert(error)),
            Err(error) => Err(convert(error).unchanged()),
        }
    }
}

impl PooledConnection for Connection {
    fn is_usable(&mut self) -> bool {
        true
    }
}

impl<B> Response<B> {
    /// Returns the value of a header, or `None` if it is missing or not text.
    pub(in crate::store) fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }

    /// Returns the server's time from the `Date` header, or `None` if that is missing or malformed.
    pub(in crate::store) fn date(&self) -> Option<CoarseTime> {
        Some(CoarseTime { shown: self.time("date")?, grain: DATE_GRAIN, sent: self.sent })
    }

    /// Returns the delay in the header `Retry-After`, which has seconds or a date (RFC 9110, 10.2.3).
    pub(in crate::store) fn retry_after(&self) -> Option<Duration> {
        match self.header("retry-after")?.parse::<u32>() {
            Ok(seconds) => Some(Duration::from_secs(seconds.into())),
            Err(_) => Some(self.time("retry-after")?.since(self.time("date")?)),
        }
    }

    /// Returns the answer with another status.
    #[cfg(feature = "s3")]
    pub(in crate::store) fn with_status(self, status: u16) -> Self {
        Self { status, ..self }
    }

    /// Returns the time in a header, or `None` if that is missing or malformed.
    pub(in crate::store) fn time(&self, header: &str) -> Option<Timestamp> {
        let time = jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(self.header(header)?).ok()?;
        Some(Timestamp::from_micros(time.as_microsecond().try_into().ok()?))
    }
}

impl Lines {
    /// Returns the next line with its line break, or `None` at the end of the body.
    ///
    /// After [`RequestError::Timeout`] nothing is lost, and the caller may ask again.
    pub(in crate::store) fn next<S>(&mut self, until: BootInstant) -> Result<Option<Vec<u8>>, RequestError<S>> {
        lock(&self.exchange).until = until;
        let room = MAX_BODY.saturating_sub(self.line.len() as u64);
        (&mut self.reader).take(room).read_until(b'\n', &mut self.line).map_err(|error| convert(error.into()))?;
        if self.line.len() as u64 >= MAX_BODY {
            return Err(RequestError::Protocol);
        }
        Ok(Some(mem::take(&mut self.line)).filter(|line| !line.is_empty()))
    }
}

/// Converts an error of `ureq`. Its own texts are left out, because they may have a URL or a header.
fn convert<S>(error: ureq::Error) -> RequestError<S> {
    match error {
        ureq::Error::Io(error) => error.into(),
        ureq::Error::Other(settings) => RequestError::Config(settings.to_string()),
        ureq::Error::BadUri(_) | ureq::Error::Http(_) => RequestError::Config("its URL is not valid".into()),
        _ => RequestError::Protocol,
    }
}

/// Opens the sockets of a connection.
#[derive(Clone)]
struct Dialer {
    security: Arc<Security>,
    exchange: Arc<Mutex<Exchange>>,
}

impl Connector for Dialer {
    type Out = Wire;

    fn connect(&self, details: &ConnectionDetails, _: Option<()>) -> Result<Option<Wire>, ureq::Error> {
        let until = lock(&self.exchange).until;
        let Some(ref server @ Endpoint::Tcp { ref host, port }) = endpoint_of(details.uri) else {
            return Err(ureq::Error::BadUri(String::new()));
        };
        let invalid = |message: String| ureq::Error::Other(message.into());
        let Security { config, read, server_name, proxy, proxy_rules } = &*self.security;
        let session = details.needs_tls().then(|| config.session(server_name.as_ref().unwrap_or(host), read));
        let session = session.transpose().map_err(invalid)?;
        let proxy = match proxy {
            Some(url) => Proxy::named(url),
            None if session.is_some() => Proxy::for_host(host, port, *proxy_rules),
            None => Ok(None),
        };
        let socket = match proxy.map_err(invalid)? {
            Some(proxy) => proxy.tunnel(server, until)?,
            None => DeadlineSocket::over(server.connect(until)?, until),
        };
        let stream = match session {
            Some(session) => tls::secured(socket, session)?,
            None => Stream::Plain(socket),
        };
        Ok(Some(Wire { stream, buffers: LazyBuffers::new(BUFFER, BUFFER), exchange: Arc::clone(&self.exchange) }))
    }
}

/// A socket as `ureq` uses it. The deadline of the request takes the place of the timeouts of `ureq`.
struct Wire {
    stream: Stream,
    buffers: LazyBuffers,
    exchange: Arc<Mutex<Exchange>>,
}

impl Transport for Wire {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, _: NextTimeout) -> Result<(), ureq::Error> {
        let mut exchange = lock(&self.exchange);
        if exchange.until.left().is_zero() {
            return Err(io::Error::from(io::ErrorKind::TimedOut).into());
        }
        (self.stream.wire().until, exchange.has_sent) = (exchange.until, true);
        self.stream.write_all(&self.buffers.output()[..amount])?;
        Ok(self.stream.flush()?)
    }

    fn await_input(&mut self, _: NextTimeout) -> Result<bool, ureq::Error> {
        let (exchange, wire) = (lock(&self.exchange), self.stream.wire());
        (wire.until, wire.hurry) = (exchange.until, exchange.hurry.clone());
        let amount = match self.stream.read(self.buffers.input_append_buf()) {
            Err(error) if stream::is_silence(&error) => Err(io::ErrorKind::TimedOut.into()),
            read => read,
        }?;
        self.buffers.input_appended(amount);
        Ok(amount > 0)
    }

    fn is_open(&mut self) -> bool {
        !self.stream.wire().is_readable(Duration::ZERO)
    }

    fn is_tls(&self) -> bool {
        matches!(self.stream, Stream::Tls(_))
    }
}

/// Leaves the lookup of names to the [`Dialer`], which has the deadline and knows the proxy.
#[derive(Debug)]
struct NoResolver;

impl Resolver for NoResolver {
    fn resolve(&self, _: &Uri, _: &Config, _: NextTimeout) -> Result<ResolvedSocketAddrs, ureq::Error> {
        Ok(self.empty())
    }
}

impl fmt::Debug for Dialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Dialer")
    }
}

impl fmt::Debug for Wire {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Wire")
    }
}
