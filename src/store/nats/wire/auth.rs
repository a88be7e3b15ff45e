//! Connects to a server with TLS and credentials (NATS, "Client Protocol", CONNECT).

use std::path::Path;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use serde_json::{Value, json};

use super::connection::{ApiRequest, Connection, KnownServer, Received, ServerInfo};
use super::nkey::Seed;
use crate::os::clock::BootInstant;
use crate::store::nats::address::{Address, Credentials};
use crate::store::nats::error::{RequestError, ServerError};
use crate::store::net::login_files;
use crate::store::net::socket::{Endpoint, share_of_time};
use crate::store::net::stream::{BufferedStream, DeadlineSocket, Stream};
use crate::store::net::tls::{self, TlsConfig};

impl Connection {
    /// Connects to the first of the `servers` that accepts the credentials, starting with the one at index `first`.
    ///
    /// `first_request` may return a request to send to this server together with the login.
    pub(in crate::store) fn open(
        servers: &[KnownServer],
        first: usize,
        address: &Address,
        config: &TlsConfig,
        first_request: &dyn Fn(&ServerInfo) -> Option<ApiRequest>,
        until: BootInstant,
    ) -> Result<Self, RequestError> {
        let mut error = None;
        let count = servers.len();
        for (at, server) in servers.iter().cycle().skip(first % count).take(count).enumerate() {
            match connect(server, address, config, first_request, share_of_time(until, count - at)) {
                Ok(connection) => return Ok(connection),
                // A refused login says more than the absence of another server, but only at a server of the URL.
                Err(failure) if error.is_none() || failure.is_refusal() && server.cluster.is_none() => {
                    error = Some(failure.at_server(&server.endpoint));
                }
                Err(_) => {}
            }
        }
        Err(error.unwrap_or(RequestError::Timeout).unchanged())
    }
}

/// Connects to a server, and logs in.
fn connect(
    KnownServer { endpoint: server, cluster }: &KnownServer,
    address: &Address,
    config: &TlsConfig,
    first_request: &dyn Fn(&ServerInfo) -> Option<ApiRequest>,
    until: BootInstant,
) -> Result<Connection, RequestError> {
    let socket = DeadlineSocket::over(server.connect(until)?, until);
    let mut stream = Stream::Plain(socket);
    if address.tls_first {
        stream = start_tls(stream, server, address, config).map_err(|failure| match failure {
            RequestError::Tls(rustls::Error::InvalidMessage(_)) => {
                RequestError::Config("it does not begin with TLS; remove '?tls_first=true'".into())
            }
            failure => failure,
        })?;
    }
    let mut inbox = [0; 16];
    getrandom::fill(&mut inbox).map_err(|error| RequestError::Config(format!("cannot get random numbers: {error}")))?;
    let inbox = format!("_INBOX.{:032x}", u128::from_le_bytes(inbox));
    let mut connection = Connection::over(server, stream, inbox);
    let greeting = connection.receive(until).map_err(|failure| {
        let has_no_greeting = failure.is_timeout() || failure.is_stale();
        if has_no_greeting && address.secure && !address.tls_first {
            RequestError::Server(ServerError::NoGreeting)
        } else {
            failure
        }
    });
    let info = match greeting? {
        Received::ServerInfo(info) => info,
        Received::Error(text) => return Err(RequestError::Server(ServerError::Protocol(text))),
        _ => return Err(RequestError::Protocol),
    };
    if cluster.is_some() && info.cluster != *cluster {
        return Err(RequestError::Protocol);
    }
    if !info.headers {
        return Err(RequestError::Config(format!("version {} is too old: it does not support headers", info.version)));
    }
    if !address.tls_first && (address.secure || info.tls_required) {
        if !info.tls_required && !info.tls_available {
            return Err(RequestError::NoTls);
        }
        // Unencrypted data after the INFO message may come from an attacker. It must not be taken for data from inside
        // TLS.
        if !connection.buffered.unused().is_empty() {
            return Err(RequestError::Protocol);
        }
        let stream = start_tls(connection.buffered.stream, server, address, config)?;
        connection.buffered = BufferedStream::over(stream);
    }
    let options = connect_options(address, info.nonce.as_deref())?;
    connection.log_in(&options.to_string(), first_request(&connection.info), until)?;
    Ok(connection)
}

fn start_tls(stream: Stream, server: &Endpoint, address: &Address, config: &TlsConfig) -> Result<Stream, RequestError> {
    let (Stream::Plain(socket), Endpoint::Tcp { host, .. }) = (stream, server) else {
        return Err(RequestError::Protocol);
    };
    // A server that the URL does not name was announced without encryption. It has to prove a name of the URL.
    let in_url = address.hosts.iter().find(|known| *known == server).or(address.hosts.first());
    let name = if let Some(Endpoint::Tcp { host: name, .. }) = in_url { name } else { host };
    let session = config.session(name, || tls::read(&address.tls)).map_err(RequestError::Config)?;
    Ok(tls::secured(socket, session)?)
}

/// Returns the options of the CONNECT message, with the credentials.
fn connect_options(address: &Address, nonce: Option<&str>) -> Result<Value, RequestError> {
    let mut options = json!({
        "verbose": false, "pedantic": false, "echo": true, "headers": true, "no_responders": true, "protocol": 1,
        "lang": "rust", "name": "dlock", "version": env!("CARGO_PKG_VERSION"), "tls_required": address.secure,
    });
    let mut set = |name: &str, value: &str| options[name] = value.into();
    match &address.credentials {
        Credentials::Anonymous => {}
        Credentials::User { user, password } => {
            set("user", user);
            set("pass", password.expose());
        }
        Credentials::Token(token) => set("auth_token", token.expose()),
        Credentials::Nkey(file) => {
            let text = read(file)?;
            // A file of nk(1) may have comments, and other lines after the seed.
            let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
            let seed = lines.next().ok_or_else(|| invalid_file(file, "it has no seed"))?;
            let seed = Seed::parse(seed).map_err(|reason| invalid_file(file, &reason))?;
            set("nkey", &seed.public());
            set("sig", &signature(&seed, nonce)?);
        }
        Credentials::Creds { file, login } => {
            let text = read(file)?;
            if text.contains("BEGIN") && text.lines().count() < 3 {
                return Err(invalid_file(file, "its newlines are missing"));
            }
            let seed = pem_line(&text, "USER NKEY SEED").ok_or_else(|| invalid_file(file, "it has no seed"))?;
            let jwt = pem_line(&text, "NATS USER JWT").ok_or_else(|| invalid_file(file, "it has no JWT"))?;
            let seed = Seed::parse(seed).map_err(|reason| invalid_file(file, &reason))?;
            set("jwt", jwt);
            if let Some((user, password)) = login {
                set("user", user);
                set("pass", password.expose());
            }
            set("sig", &signature(&seed, nonce)?);
        }
    }
    Ok(options)
}

fn read(file: &Path) -> Result<String, RequestError> {
    // Each new connection reads the file again, and a pipe would be empty by then.
    if std::fs::metadata(file).is_ok_and(|found| !found.is_file()) {
        return Err(invalid_file(file, "it is not a regular file"));
    }
    let contents = login_files::read_file(file, 1).map_err(|error| {
        RequestError::Config(format!("cannot read '{}': {}", file.display(), crate::os::sys::words(&error)))
    })?;
    Ok(String::from_utf8_lossy(&contents.unmarked()).replace('\0', ""))
}

fn invalid_file(file: &Path, reason: &str) -> RequestError {
    RequestError::Config(format!("cannot log in with '{}': {reason}", file.display()))
}

/// Returns the line below `-----BEGIN NAME-----`.
fn pem_line<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let mut lines = text.lines().skip_while(|line| !line.contains(&format!("BEGIN {name}")));
    lines.nth(1).map(str::trim)
}

fn signature(seed: &Seed, nonce: Option<&str>) -> Result<String, RequestError> {
    let nonce = nonce.ok_or_else(|| {
        RequestError::Login("it sends no nonce to sign, so it does not accept 'nkey' or 'creds'".into())
    })?;
    Ok(BASE64_URL_SAFE_NO_PAD.encode(seed.sign(nonce.as_bytes())))
}
