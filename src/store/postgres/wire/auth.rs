//! Connects to a server with TLS and a login (PostgreSQL, "Message Flow").
//!
//! dlock checks the security settings before it answers the server. So no password reaches a server that does not meet
//! them.

use std::io::Read as _;

use bytes::BytesMut;
use fallible_iterator::FallibleIterator as _;
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use nix::unistd::{Uid, User};
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{SCRAM_SHA_256, SCRAM_SHA_256_PLUS};
use postgres_protocol::message::backend::{AuthenticationSaslBody, ErrorResponseBody, Message};
use postgres_protocol::message::frontend;

use super::backlog::Backlog;
use super::connection::{Connection, plain};
use super::hosts::Server;
use super::scram::{ChannelBinding, Exchange};
use super::security::{Binding, Method, Mode, PROTOCOL, end_point};
use crate::codes::log_warn_once;
use crate::os::clock::BootInstant;
use crate::secret::Secret;
use crate::store::net::credentials::Credentials;
use crate::store::net::socket::{Endpoint, share_of_time};
use crate::store::net::stream::{DeadlineSocket, Stream};
use crate::store::net::tls::{self, TlsConfig};
use crate::store::postgres::address::{Address, Target};
use crate::store::postgres::error::{RequestError, ServerError, SqlError, Stage};

/// The most iterations of SCRAM that a server may demand. The default is 4,096, and no time limit ends the computation.
const MAX_ITERATIONS: u32 = 100_000;

impl Connection {
    /// Connects to the first server that accepts the login and can grant locks.
    ///
    /// A server that has turned dlock away may be the primary. A later one then has to prove that it `is_in_charge`.
    pub(in crate::store) fn open(
        credentials: &Credentials<Address>,
        backlog: &Backlog,
        is_in_charge: &dyn Fn(&mut Self) -> Result<bool, RequestError>,
        until: BootInstant,
    ) -> Result<Self, RequestError> {
        let address = &credentials.access;
        let mut best_error = None;
        let mut passed_over = None;
        for (at, server) in address.hosts.iter().enumerate() {
            let opened = Self::open_at(server, credentials, backlog, share_of_time(until, address.hosts.len() - at));
            let may_have_primary =
                best_error.as_ref().is_some_and(|error: &RequestError| error.is_crowded() || error.is_unknown());
            match opened.map_err(|failure| failure.at_server(&server.endpoint)) {
                Ok(mut connection) if may_have_primary => match is_in_charge(&mut connection) {
                    Ok(true) => return Ok(connection),
                    Ok(false) => passed_over = passed_over.or_else(|| Some(server.endpoint.clone())),
                    Err(_) => {}
                },
                Ok(connection) => return Ok(connection),
                Err(_) if may_have_primary => {}
                // A refused login says more than a standby or the absence of another server.
                Err(failure) if best_error.is_none() || !failure.code().is_empty() => best_error = Some(failure),
                Err(_) => {}
            }
        }
        Err(best_error.unwrap_or(RequestError::Timeout).passing_over(passed_over).unchanged())
    }

    fn open_at(
        server: &Server,
        credentials: &Credentials<Address>,
        backlog: &Backlog,
        until: BootInstant,
    ) -> Result<Self, RequestError> {
        let mut connection = connect(server, credentials, backlog, until)?;
        let target = credentials.access.target;
        if target != Target::Any {
            let role = "SELECT pg_is_in_recovery(), current_setting('transaction_read_only')::bool";
            let role = connection.execute(&[plain(role)], until)?.pop().unwrap_or_default();
            if role.is_true(0) {
                return Err(RequestError::Server(ServerError::Standby));
            }
            if role.is_true(1) && target == Target::ReadWrite {
                return Err(RequestError::Server(ServerError::ReadOnly));
            }
        }
        Ok(connection)
    }
}

/// Connects to a server and logs in. Tries with and without TLS as `sslmode` allows.
fn connect(
    server: &Server,
    credentials: &Credentials<Address>,
    backlog: &Backlog,
    until: BootInstant,
) -> Result<Connection, RequestError> {
    let tls = match (&server.endpoint, credentials.access.security.mode) {
        // The connection does not leave this machine.
        (Endpoint::Unix(_), _) | (_, Mode::Disable) => &[false][..],
        (_, Mode::Allow) => &[false, true],
        (_, Mode::Prefer) => &[true, false],
        (_, Mode::Require | Mode::VerifyCa | Mode::VerifyFull) => &[true],
    };
    let mut first_error = None;
    for (index, use_tls) in tls.iter().enumerate() {
        match connect_with(server, credentials, backlog, *use_tls, until) {
            // As with libpq, unusable files are no error if TLS is only preferred.
            Err(RequestError::Config(why)) if index == 0 && tls.len() > 1 => {
                log_warn_once!(NotEncrypted, "TLS is not used: {why}");
                first_error = Some(RequestError::Config(why));
            }
            Err(failure) if failure.is_about_tls() && first_error.is_none() => first_error = Some(failure),
            // If the server refuses both ways, report the error of the preferred one. After another error, such as a
            // timeout, this way may still work later.
            Err(failure) if failure.is_refusal() => return Err(first_error.unwrap_or(failure)),
            Err(failure) => return Err(failure),
            connected => return connected,
        }
    }
    Err(first_error.unwrap_or(RequestError::NoTls))
}

fn connect_with(
    server: &Server,
    Credentials { access: address, tls }: &Credentials<Address>,
    backlog: &Backlog,
    use_tls: bool,
    until: BootInstant,
) -> Result<Connection, RequestError> {
    let connect = || {
        let socket = DeadlineSocket::over(server.endpoint.connect(until)?, until);
        if matches!(server.endpoint, Endpoint::Unix(_)) {
            check_peer(&socket, address)?;
        }
        Ok(socket)
    };
    let ask = |message: &[u8]| backlog.ask(&server.endpoint, message, until, connect);
    let startup = startup_message(address)?;
    let mut connection = if use_tls {
        let mut request = BytesMut::new();
        frontend::ssl_request(&mut request);
        let socket = if address.security.is_direct { connect()? } else { ask(&request)? };
        let mut connection = Connection::over(&server.endpoint, start_tls(socket, server, address, tls)?);
        connection.write(&startup, until)?;
        connection
    } else {
        Connection::over(&server.endpoint, Stream::Plain(ask(&startup)?))
    };
    Login { connection: &mut connection, server, address, until, password: None, proof: ServerProof::None }.run()?;
    Ok(connection)
}

fn startup_message(address: &Address) -> Result<BytesMut, RequestError> {
    let access = &address.access;
    let mut parameters = vec![
        ("user", &*access.user),
        ("database", &*access.database),
        ("application_name", &*access.application),
        ("client_encoding", "UTF8"),
    ];
    parameters.extend(access.options.as_deref().map(|options| ("options", options)));
    let mut bytes = BytesMut::new();
    frontend::startup_message(parameters, &mut bytes).map_err(RequestError::Io)?;
    Ok(bytes)
}

/// Checks that the server behind a socket runs as the user that `requirepeer` names.
fn check_peer(socket: &DeadlineSocket, address: &Address) -> Result<(), RequestError> {
    let Some(wanted) = &address.security.peer else { return Ok(()) };
    let peer = getsockopt(&socket.socket, PeerCredentials).map_err(|errno| RequestError::Io(errno.into()))?;
    let user = User::from_uid(Uid::from_raw(peer.uid())).ok().flatten();
    if user.is_some_and(|user| user.name == *wanted) {
        return Ok(());
    }
    Err(RequestError::Login(format!("'requirepeer' demands that it runs as user '{wanted}', and it does not")))
}

/// Starts TLS, after the request for it if the settings need one.
///
/// Returns the plain connection if the server does not support TLS and the settings only prefer it.
fn start_tls(
    mut socket: DeadlineSocket,
    server: &Server,
    address: &Address,
    config: &TlsConfig,
) -> Result<Stream, RequestError> {
    let security = &address.security;
    if !security.is_direct {
        // Read one byte only. Unencrypted data behind it must not be taken for data from inside TLS.
        let mut answer = [0];
        socket.read_exact(&mut answer)?;
        match answer {
            [b'S'] => {}
            [b'N'] if security.mode == Mode::Prefer => return Ok(Stream::Plain(socket)),
            [b'N'] => return Err(RequestError::NoTls),
            _ => return Err(RequestError::Protocol),
        }
    }
    let session = config.session(&server.certified_name(), || security.read()).map_err(RequestError::Config)?;
    let stream = tls::secured(socket, session)?;
    let agreed = matches!(&stream, Stream::Tls(tls) if tls.conn.alpn_protocol() == Some(PROTOCOL));
    if security.is_direct && !agreed {
        let why = "it did not confirm the protocol 'postgresql' by ALPN, which 'sslnegotiation=direct' demands";
        return Err(RequestError::Login(why.into()));
    }
    Ok(stream)
}

/// A login in progress.
struct Login<'a> {
    connection: &'a mut Connection,
    server: &'a Server,
    address: &'a Address,
    until: BootInstant,
    /// The password, if the server has asked for it.
    password: Option<Secret<Vec<u8>>>,
    proof: ServerProof,
}

/// What client and server have proven to each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ServerProof {
    None,
    /// The client knows the password.
    Password,
    /// Client and server know the password, and the login is bound to the server's certificate.
    Bound,
}

impl Login<'_> {
    fn run(mut self) -> Result<(), RequestError> {
        let mut accepted = false;
        loop {
            match self.receive()? {
                Message::AuthenticationOk => {
                    self.check_proof()?;
                    accepted = true;
                }
                Message::AuthenticationCleartextPassword => {
                    self.check_method(Method::Password)?;
                    let password = self.password()?;
                    self.send(|bytes| frontend::password_message(password.expose(), bytes))?;
                    self.proof = ServerProof::Password;
                }
                Message::AuthenticationMd5Password(body) => {
                    self.check_method(Method::Md5)?;
                    let hash = md5_hash(self.address.access.user.as_bytes(), self.password()?.expose(), body.salt());
                    self.send(|bytes| frontend::password_message(hash.as_bytes(), bytes))?;
                    self.proof = ServerProof::Password;
                }
                Message::AuthenticationSasl(body) => {
                    self.check_method(Method::Scram)?;
                    self.proof = self.scram(&body)?;
                }
                Message::AuthenticationGss => return self.check_method(Method::Gss).and(Err(unsupported_method())),
                Message::AuthenticationSspi => return self.check_method(Method::Sspi).and(Err(unsupported_method())),
                Message::AuthenticationKerberosV5 | Message::AuthenticationScmCredential => {
                    return Err(unsupported_method());
                }
                Message::BackendKeyData(body) if accepted => self.connection.process = body.process_id(),
                Message::ReadyForQuery(body) if accepted => {
                    self.connection.state = body.status();
                    return Ok(());
                }
                _ => return Err(RequestError::Protocol),
            }
        }
    }

    /// Checks that the settings allow an answer to a request of this kind.
    fn check_method(&self, method: Method) -> Result<(), RequestError> {
        let security = &self.address.security;
        if !security.methods.allow(Some(method)) {
            return Err(RequestError::Login(
                "it wants an authentication method that 'require_auth' does not allow".into(),
            ));
        }
        if method != Method::Scram && security.binding == Binding::Require {
            return Err(missing_binding());
        }
        Ok(())
    }

    /// Checks that the settings accept the login as it was done.
    fn check_proof(&self) -> Result<(), RequestError> {
        let security = &self.address.security;
        if self.proof == ServerProof::None && !security.methods.allow(None) {
            return Err(RequestError::Login("it wants no authentication, which 'require_auth' does not allow".into()));
        }
        if self.proof != ServerProof::Bound && security.binding == Binding::Require {
            return Err(RequestError::Login(
                "it accepted the login without channel binding, which 'channel_binding' demands".into(),
            ));
        }
        Ok(())
    }

    fn password(&mut self) -> Result<Secret<Vec<u8>>, RequestError> {
        if self.password.is_none() {
            self.password = self.address.password(self.server);
        }
        self.password.clone().ok_or_else(|| {
            let user = &self.address.access.user;
            RequestError::Login(format!(
                "it wants a password for user '{user}'; set it in the URL, PGPASSWORD or ~/.pgpass"
            ))
        })
    }

    fn send(&mut self, message: impl FnOnce(&mut BytesMut) -> std::io::Result<()>) -> Result<(), RequestError> {
        let mut bytes = BytesMut::new();
        message(&mut bytes).map_err(|_| {
            RequestError::Login("the password cannot be sent: it contains a zero byte or is too long".into())
        })?;
        self.connection.write(&bytes, self.until)
    }

    /// Returns the server's next message, unless that is an error.
    fn receive(&mut self) -> Result<Message, RequestError> {
        match self.connection.receive(self.until)? {
            Message::ErrorResponse(body) => Err(self.server_error(&body)),
            message => Ok(message),
        }
    }

    /// Returns the server's error without the password, which the message may repeat.
    fn server_error(&self, body: &ErrorResponseBody) -> RequestError {
        let error = SqlError::read(body);
        let password = self.password.as_ref().map(|password| password.expose().as_slice());
        let message = self.address.without_secret(&error.message, password);
        SqlError { message, stage: Stage::Login, ..error }.into()
    }

    /// Logs in with SCRAM, in which the server also proves that it knows the password (RFC 5802, RFC 7677).
    fn scram(&mut self, body: &AuthenticationSaslBody) -> Result<ServerProof, RequestError> {
        let mechanisms: Vec<String> =
            body.mechanisms().map(|name| Ok(name.to_owned())).collect().map_err(|_| RequestError::Protocol)?;
        let offers = |name: &str| mechanisms.iter().any(|offered| offered == name);
        let wanted = self.address.security.binding;
        let certificate = match &self.connection.stream {
            Stream::Tls(tls) => tls.conn.peer_certificates().and_then(|chain| chain.first()).and_then(|c| end_point(c)),
            Stream::Plain(_) if wanted == Binding::Require => return Err(missing_binding()),
            // A server only offers this inside TLS. So its TLS connection ends at a third party in between.
            Stream::Plain(_) if offers(SCRAM_SHA_256_PLUS) => {
                return Err(RequestError::Login("it offers SCRAM-SHA-256-PLUS over a connection without TLS".into()));
            }
            Stream::Plain(_) => None,
        };
        let certificate = certificate.filter(|_| wanted != Binding::Disable);
        let (name, binding) = match certificate {
            Some(hash) if offers(SCRAM_SHA_256_PLUS) => (SCRAM_SHA_256_PLUS, ChannelBinding::EndPoint(hash)),
            Some(_) => (SCRAM_SHA_256, ChannelBinding::NotOffered),
            None => (SCRAM_SHA_256, ChannelBinding::Unsupported),
        };
        if !offers(name) {
            return Err(RequestError::Login(format!(
                "it wants an authentication method that dlock does not support: {}",
                mechanisms.join(", ")
            )));
        }
        let proof = if name == SCRAM_SHA_256_PLUS { ServerProof::Bound } else { ServerProof::Password };
        if proof != ServerProof::Bound && wanted == Binding::Require {
            return Err(missing_binding());
        }
        self.exchange_proofs(name, binding).map(|()| proof)
    }

    /// Proves that dlock knows the password, and checks the proof of the server.
    fn exchange_proofs(&mut self, mechanism: &str, binding: ChannelBinding) -> Result<(), RequestError> {
        let password = self.password()?;
        let exchange = Exchange::new(binding)
            .map_err(|error| RequestError::Login(format!("there are no random bytes for the login: {error}")))?;
        self.send(|bytes| frontend::sasl_initial_response(mechanism, exchange.first_message().as_bytes(), bytes))?;
        let Message::AuthenticationSaslContinue(challenge) = self.receive()? else {
            return Err(RequestError::Protocol);
        };
        let challenge = exchange.parse(challenge.data()).ok_or_else(wrong_proof)?;
        if challenge.iterations.get() > MAX_ITERATIONS {
            return Err(RequestError::Login(format!(
                "it wants {} iterations for the password; set the password again with 'scram_iterations' of at most {MAX_ITERATIONS}",
                challenge.iterations
            )));
        }
        let response = exchange.respond(challenge, &password);
        self.send(|bytes| frontend::sasl_response(response.message.as_bytes(), bytes))?;
        match self.receive()? {
            Message::AuthenticationSaslFinal(proof) if response.is_confirmed_by(proof.data()) => Ok(()),
            Message::AuthenticationSaslFinal(_) => Err(wrong_proof()),
            _ => Err(RequestError::Protocol),
        }
    }
}

fn wrong_proof() -> RequestError {
    RequestError::Login("it did not prove that it knows the password, so it may be another server".into())
}

fn unsupported_method() -> RequestError {
    RequestError::Login(
        "it wants an authentication method that dlock does not support: Kerberos, GSSAPI or SSPI".into(),
    )
}

fn missing_binding() -> RequestError {
    RequestError::Login("the login cannot use channel binding, which 'channel_binding' demands".into())
}
