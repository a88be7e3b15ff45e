//! Connects to a server with TLS and a login (MySQL, "Connection Phase" and "Authentication Methods"; MariaDB,
//! "Connection").

use ed25519_dalek::hazmat::{ExpandedSecretKey, raw_sign};
use rsa::pkcs8::DecodePublicKey as _;
use rsa::rand_core::UnwrapErr;
use rsa::{Oaep, PublicKey};
use sha1::Sha1;
use sha2::{Digest, Sha256, Sha512};

use super::connection::{Connection, ERROR, Fields, OK, push_with_length};
use super::security::SslMode;
use super::session;
use crate::os::clock::BootInstant;
use crate::store::api::error::shown;
use crate::store::mysql::address::{Access, Address};
use crate::store::mysql::error::RequestError;
use crate::store::net::socket::Endpoint;
use crate::store::net::stream::{BufferedStream, DeadlineSocket, Stream};
use crate::store::net::tls::{self, TlsConfig};

/// The version of the protocol that all supported servers speak.
const PROTOCOL_VERSION: u8 = 10;

// The flags that dlock uses (MySQL, "Capabilities Flags").
const CLIENT_LONG_PASSWORD: u32 = 1;
const CLIENT_FOUND_ROWS: u32 = 1 << 1;
const CLIENT_CONNECT_WITH_DB: u32 = 1 << 3;
const CLIENT_PROTOCOL_41: u32 = 1 << 9;
const CLIENT_SSL: u32 = 1 << 11;
const CLIENT_TRANSACTIONS: u32 = 1 << 13;
/// MySQL 8 calls it `CLIENT_RESERVED2`.
const CLIENT_SECURE_CONNECTION: u32 = 1 << 15;
const CLIENT_MULTI_STATEMENTS: u32 = 1 << 16;
const CLIENT_MULTI_RESULTS: u32 = 1 << 17;
const CLIENT_PLUGIN_AUTH: u32 = 1 << 19;
const CLIENT_CONNECT_ATTRS: u32 = 1 << 20;
const CLIENT_PLUGIN_AUTH_LENENC_CLIENT_DATA: u32 = 1 << 21;

/// The capabilities that dlock asks every server for.
const CAPABILITIES: u32 = CLIENT_LONG_PASSWORD
    | CLIENT_FOUND_ROWS
    | CLIENT_CONNECT_WITH_DB
    | CLIENT_PROTOCOL_41
    | CLIENT_TRANSACTIONS
    | CLIENT_SECURE_CONNECTION
    | CLIENT_MULTI_STATEMENTS
    | CLIENT_MULTI_RESULTS
    | CLIENT_PLUGIN_AUTH
    | CLIENT_PLUGIN_AUTH_LENENC_CLIENT_DATA;

/// The longest packet that the server may send.
const MAX_PACKET: u32 = 1 << 30;

/// `utf8mb4_general_ci`, which all servers know.
const CHARACTERS: u8 = 45;

/// The first byte of a packet that asks for another login method, and of one with a message of the method.
const OTHER_METHOD: u8 = 0xfe;
const METHOD_DATA: u8 = 1;

/// The messages of `caching_sha2_password`: the server has found the hash in its cache, or needs the password itself.
const FAST_AUTH_SUCCESS: &[u8] = &[3];
const PERFORM_FULL_AUTHENTICATION: &[u8] = &[4];

const NAMES: [(&str, Method); 7] = [
    ("mysql_native_password", Method::Native),
    ("caching_sha2_password", Method::CachingSha2),
    ("sha256_password", Method::Sha256),
    ("client_ed25519", Method::Ed25519),
    ("mysql_clear_password", Method::Cleartext),
    ("auth_socket", Method::Socket),
    ("unix_socket", Method::Socket),
];

/// What the server says first.
struct Greeting {
    capabilities: u32,
    challenge: Vec<u8>,
    method: String,
}

/// Connects to a server, logs in, and prepares the session.
pub(in crate::store) fn connect(
    server: &Endpoint,
    address: &Address,
    config: &TlsConfig,
    until: BootInstant,
) -> Result<Connection, RequestError> {
    let socket = DeadlineSocket::over(server.connect(until)?, until);
    let mut connection = Connection::over(server, Stream::Plain(socket));
    let greeting = read_greeting(&mut connection, until)?;
    let channel = match (server, address.mode) {
        // A connection over a socket does not leave this machine.
        (Endpoint::Unix(_), _) => Channel::UnixSocket,
        (_, SslMode::Disabled) => Channel::Plain,
        (_, SslMode::Preferred) if greeting.capabilities & CLIENT_SSL == 0 => Channel::Plain,
        _ if greeting.capabilities & CLIENT_SSL == 0 => return Err(RequestError::NoTls),
        (Endpoint::Tcp { host, .. }, mode) => {
            let session = config.session(host, || address.tls_config()).map_err(RequestError::Config)?;
            connection.write_packet(&head(greeting.shared_capabilities() | CLIENT_SSL), until)?;
            connection = start_tls(connection, session)?;
            if matches!(mode, SslMode::VerifyCa | SslMode::VerifyIdentity) {
                Channel::Verified
            } else {
                Channel::Encrypted
            }
        }
    };
    log_in(&mut connection, &address.access, greeting, channel, until)?;
    session::prepare(&mut connection, address.hosts.len() > 1, until)?;
    Ok(connection)
}

impl Greeting {
    /// Returns the capabilities that dlock asks this server for, besides TLS.
    const fn shared_capabilities(&self) -> u32 {
        CAPABILITIES | (self.capabilities & CLIENT_CONNECT_ATTRS)
    }
}

fn read_greeting(connection: &mut Connection, until: BootInstant) -> Result<Greeting, RequestError> {
    let packet = connection.read_packet(until)?;
    let mut fields = Fields(&packet);
    match fields.take(1)?[0] {
        ERROR => return Err(fields.error()?.into()),
        PROTOCOL_VERSION => {}
        _ => return Err(RequestError::Protocol),
    }
    // The version of the server.
    fields.until_zero();
    connection.session = fields.number(4)?;
    let mut challenge = fields.take(8)?.to_vec();
    fields.take(1)?;
    let low = fields.number(2)?;
    fields.take(3)?;
    let capabilities = u32::try_from(fields.number(2)? << 16 | low).map_err(|_| RequestError::Protocol)?;
    // The length of the challenge, and reserved bytes.
    fields.take(11)?;
    challenge.extend(fields.take(12)?);
    fields.take(1)?;
    Ok(Greeting { capabilities, challenge, method: String::from_utf8_lossy(fields.until_zero()).into_owned() })
}

/// Returns the first part of the answer to the greeting, which is all that a server gets before TLS.
fn head(capabilities: u32) -> Vec<u8> {
    [&capabilities.to_le_bytes()[..], &MAX_PACKET.to_le_bytes(), &[CHARACTERS], &[0; 23]].concat()
}

/// Replaces the plain stream of a connection by one with TLS.
fn start_tls(mut connection: Connection, session: rustls::ClientConnection) -> Result<Connection, RequestError> {
    // Unencrypted data must not be taken for data from inside TLS.
    if !connection.buffered.unused().is_empty() {
        return Err(RequestError::Protocol);
    }
    let wire = connection.buffered.stream.wire();
    let plain = DeadlineSocket::over(wire.socket.try_clone()?, wire.until);
    connection.buffered = BufferedStream::over(tls::secured(plain, session)?);
    Ok(connection)
}

fn log_in(
    connection: &mut Connection,
    access: &Access,
    greeting: Greeting,
    channel: Channel,
    until: BootInstant,
) -> Result<(), RequestError> {
    let has_tls = matches!(channel, Channel::Encrypted | Channel::Verified);
    let capabilities = greeting.shared_capabilities() | if has_tls { CLIENT_SSL } else { 0 };
    // If the server wants another method for this user, it says so.
    let method = if greeting.method == Method::CachingSha2.name() { Method::CachingSha2 } else { Method::Native };
    let mut login =
        Login { method, channel, password: access.password.expose().as_bytes(), challenge: greeting.challenge };
    connection.write_packet(&login_request(access, &login, capabilities)?, until)?;
    loop {
        let packet = connection.read_packet(until)?;
        let (kind, rest) = packet.split_first().ok_or(RequestError::Protocol)?;
        let mut fields = Fields(rest);
        let answer = match *kind {
            OK => {
                connection.complete_login();
                return Ok(());
            }
            ERROR => return Err(fields.error()?.into()),
            OTHER_METHOD => Method::named(&String::from_utf8_lossy(fields.until_zero())).and_then(|method| {
                (login.method, login.challenge) = (method, fields.0.to_vec());
                login.first_answer().map(Some)
            }),
            METHOD_DATA => login.next_answer(rest),
            _ => return Err(RequestError::Protocol),
        };
        match answer {
            Ok(Some(answer)) => connection.write_packet(&answer, until)?,
            Ok(None) => {}
            Err(failure) => {
                // After 100 abandoned logins, a server blocks the host for all programs (`max_connect_errors`). A refused
                // login does not count. The error that ends this one is known already.
                let _ = connection.write_packet(&[0], until).and_then(|()| connection.read_packet(until));
                return Err(failure);
            }
        }
    }
}

/// Returns the answer to the greeting.
fn login_request(access: &Access, login: &Login, capabilities: u32) -> Result<Vec<u8>, RequestError> {
    let mut request = head(capabilities);
    request.extend(access.user.as_bytes());
    request.push(0);
    push_with_length(&mut request, &login.first_answer()?);
    for text in [&*access.database, login.method.name()] {
        request.extend(text.as_bytes());
        request.push(0);
    }
    if capabilities & CLIENT_CONNECT_ATTRS != 0 {
        // `performance_schema.session_connect_attrs` shows it.
        let mut attributes = Vec::new();
        for text in ["program_name", "dlock"] {
            push_with_length(&mut attributes, text.as_bytes());
        }
        push_with_length(&mut request, &attributes);
    }
    Ok(request)
}

/// A method that dlock supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::store) enum Method {
    Native,
    CachingSha2,
    Sha256,
    Ed25519,
    /// The password itself. Servers need it for tokens, LDAP and PAM.
    Cleartext,
    /// The server identifies the user of a Unix socket, and needs no answer.
    Socket,
}

/// How a connection is protected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::store) enum Channel {
    Plain,
    /// TLS with a server whose certificate was not checked.
    Encrypted,
    /// TLS with a server whose certificate was checked.
    Verified,
    UnixSocket,
}

/// The login with one method.
pub(in crate::store) struct Login<'a> {
    pub(in crate::store) method: Method,
    pub(in crate::store) channel: Channel,
    pub(in crate::store) password: &'a [u8],
    pub(in crate::store) challenge: Vec<u8>,
}

impl Method {
    /// Returns the method that a server asks for.
    pub(in crate::store) fn named(name: &str) -> Result<Self, RequestError> {
        let known = NAMES.iter().find(|(known, _)| *known == name).map(|(_, method)| *method);
        known.ok_or_else(|| {
            let (name, usual) = (shown(name), [Self::CachingSha2, Self::Native].map(Self::name).join("' or '"));
            RequestError::Login(format!("its login method '{name}' is not supported; give the user one with '{usual}'"))
        })
    }

    pub(in crate::store) fn name(self) -> &'static str {
        NAMES.iter().find(|(_, method)| *method == self).expect("all have a name").0
    }
}

impl Login<'_> {
    /// Returns the answer to the challenge.
    fn first_answer(&self) -> Result<Vec<u8>, RequestError> {
        let Self { method, channel, password, ref challenge } = *self;
        Ok(match method {
            Method::Socket => Vec::new(),
            Method::Ed25519 => {
                let key = ExpandedSecretKey::from_bytes(&Sha512::digest(password).into());
                raw_sign::<Sha512>(&key, challenge, &(&key).into()).to_bytes().into()
            }
            _ if password.is_empty() => Vec::new(),
            Method::Native => self.masked_hash::<Sha1>(|stored| [self.nonce(), stored].concat()),
            Method::CachingSha2 => self.masked_hash::<Sha256>(|stored| [stored, self.nonce()].concat()),
            // This asks for the public key. The server takes the password itself only over TLS.
            Method::Sha256 if matches!(channel, Channel::Plain | Channel::UnixSocket) => vec![1],
            Method::Cleartext if matches!(channel, Channel::Plain | Channel::Encrypted) => {
                let why = "it asks for the password in clear text, which dlock sends only to a server that it has \
                           verified; use '?ssl-mode=VERIFY_IDENTITY'";
                return Err(RequestError::Login(why.into()));
            }
            Method::Sha256 | Method::Cleartext => self.terminated_password(),
        })
    }

    /// Returns the answer to a further message of the server, or `None` if it needs none.
    fn next_answer(&self, message: &[u8]) -> Result<Option<Vec<u8>>, RequestError> {
        Ok(match (self.method, message) {
            (Method::CachingSha2, FAST_AUTH_SUCCESS) => None,
            // This asks for the public key.
            (Method::CachingSha2, PERFORM_FULL_AUTHENTICATION) if self.channel == Channel::Plain => Some(vec![2]),
            (Method::CachingSha2, PERFORM_FULL_AUTHENTICATION) => Some(self.terminated_password()),
            (Method::CachingSha2 | Method::Sha256, key) => Some(self.encrypted_password(key)?),
            _ => return Err(RequestError::Protocol),
        })
    }

    /// Returns the 20 random bytes of the challenge. Some servers send a zero after them.
    fn nonce(&self) -> &[u8] {
        self.challenge.get(..20).unwrap_or(&self.challenge)
    }

    fn terminated_password(&self) -> Vec<u8> {
        [self.password, &[0]].concat()
    }

    /// Returns the hash of the password, masked with a hash of what `salted` makes of the hash that the server stores.
    fn masked_hash<D: Digest>(&self, salted: impl Fn(&[u8]) -> Vec<u8>) -> Vec<u8> {
        let hash = D::digest(self.password);
        masked(&hash, &D::digest(salted(&D::digest(&hash))))
    }

    fn encrypted_password(&self, key: &[u8]) -> Result<Vec<u8>, RequestError> {
        let fail = |why: &str| RequestError::Login(format!("{why}; connect with TLS or over a socket"));
        let key = str::from_utf8(key).ok().and_then(|key| PublicKey::from_public_key_pem(key.trim()).ok());
        let key = key.ok_or_else(|| fail("it has no usable RSA key for a login without TLS"))?;
        let password = masked(&self.terminated_password(), self.nonce());
        let encrypted = key.encrypt(&mut UnwrapErr(getrandom::SysRng), Oaep::<Sha1>::new(), &password);
        encrypted.map_err(|_| fail("the password is too long for its RSA key"))
    }
}

fn masked(bytes: &[u8], mask: &[u8]) -> Vec<u8> {
    bytes.iter().zip(mask.iter().cycle()).map(|(byte, mask)| byte ^ mask).collect()
}
