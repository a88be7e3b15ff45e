//! The methods by which a client proves its password (MySQL, "Authentication Methods"; MariaDB, "Connection").

use ed25519_dalek::hazmat::{ExpandedSecretKey, raw_sign};
use rsa::pkcs8::DecodePublicKey as _;
use rsa::rand_core::UnwrapErr;
use rsa::{Oaep, PublicKey};
use sha1::Sha1;
use sha2::{Digest, Sha256, Sha512};

use crate::store::api::error::shown;
use crate::store::mysql::error::RequestError;

/// The messages of `caching_sha2_password`: the server has found the hash in its cache, or needs the password itself.
const FAST_AUTH_SUCCESS: &[u8] = &[3];
const PERFORM_FULL_AUTHENTICATION: &[u8] = &[4];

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

const NAMES: [(&str, Method); 7] = [
    ("mysql_native_password", Method::Native),
    ("caching_sha2_password", Method::CachingSha2),
    ("sha256_password", Method::Sha256),
    ("client_ed25519", Method::Ed25519),
    ("mysql_clear_password", Method::Cleartext),
    ("auth_socket", Method::Socket),
    ("unix_socket", Method::Socket),
];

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
    pub(in crate::store) fn first_answer(&self) -> Result<Vec<u8>, RequestError> {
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
    pub(in crate::store) fn next_answer(&self, message: &[u8]) -> Result<Option<Vec<u8>>, RequestError> {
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
