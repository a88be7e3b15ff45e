//! The address of a NATS store: its servers, the credentials, and the bucket with its subjects.

use std::path::PathBuf;

use crate::model::{Key, LevelId, hex};
use crate::secret::Secret;
use crate::store::net::address;
use crate::store::net::socket::Endpoint;
use crate::store::net::tls::Tls;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use sha2::{Digest as _, Sha256};

/// The characters of a key that are escaped in a subject.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'/');

/// The address of a store in a bucket.
pub type Address = address::Address<Settings>;

/// What the URL says besides the servers.
#[derive(Clone, PartialEq, Eq)]
pub struct Settings {
    pub(super) credentials: Credentials,
    /// Whether to use TLS even if the server does not require it.
    pub(super) secure: bool,
    /// Whether TLS begins before the server sends its INFO message.
    pub(super) tls_first: bool,
    pub(super) tls: Tls,
    pub(super) bucket: Bucket,
}

/// The credentials for a server.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Credentials {
    /// None. The server assigns its default user, or the user of the client's certificate.
    Anonymous,
    User {
        user: String,
        password: Secret,
    },
    Token(Secret),
    /// A file with a seed, which signs the server's nonce.
    Nkey(PathBuf),
    /// A file with a JWT and a seed. A server that delegates logins may want a user and a password in addition.
    Creds {
        file: PathBuf,
        login: Option<(String, Secret)>,
    },
}

/// The key-value bucket that holds the records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Bucket {
    pub(super) name: String,
    /// The number of servers that store a copy. `None` stands for one in a new bucket, and for any number in an
    /// existing one.
    pub(super) replicas: Option<u32>,
    pub(super) storage: Storage,
    /// The JetStream domain, if it is not the server's own.
    pub(super) domain: Option<String>,
}

/// The storage type of a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Storage {
    File,
    Memory,
}

impl Storage {
    /// Returns the name of the type in the server's settings.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::File => "file",
            Self::Memory => "memory",
        }
    }
}

impl address::Settings for Settings {
    type Host = Endpoint;

    const SCHEME: &str = "nats";

    fn namespace(&self) -> String {
        let domain = self.bucket.domain.as_ref().map_or_else(String::new, |domain| format!("&domain={domain}"));
        format!("?prefix={}{domain}", self.bucket.name)
    }

    fn secret(&self) -> Option<&[u8]> {
        match &self.credentials {
            Credentials::User { password: secret, .. }
            | Credentials::Token(secret)
            | Credentials::Creds { login: Some((_, secret)), .. } => Some(secret.expose().as_bytes()),
            Credentials::Anonymous | Credentials::Nkey(_) | Credentials::Creds { login: None, .. } => None,
        }
    }

    fn public_names(&self) -> Vec<&str> {
        vec![&self.bucket.name]
    }
}

impl Bucket {
    /// Returns the name of the stream behind the bucket.
    pub(super) fn stream(&self) -> String {
        format!("KV_{}", self.name)
    }

    /// Returns the subject of a request to the JetStream API.
    pub(super) fn api(&self, request: &str) -> String {
        match &self.domain {
            Some(domain) => format!("$JS.{domain}.API.{request}"),
            None => format!("$JS.API.{request}"),
        }
    }

    /// Returns the subject of an API request about the bucket's stream.
    pub(super) fn stream_api(&self, request: &str) -> String {
        self.api(&format!("STREAM.{request}.{}", self.stream()))
    }

    /// Returns the subject to publish to, so that the bucket stores the message under `subject`.
    pub(super) fn publish_subject(&self, subject: &str) -> String {
        if self.domain.is_some() { self.api(subject) } else { subject.to_owned() }
    }

    /// Returns the pattern of all subjects in the bucket.
    pub(super) fn all(&self) -> String {
        format!("$KV.{}.>", self.name)
    }

    /// Returns the prefix of the subjects that hold records.
    pub(super) fn records(&self) -> String {
        format!("$KV.{}.key.", self.name)
    }

    /// Returns the subject that holds the record of a key.
    pub(super) fn record(&self, key: &Key) -> String {
        self.records() + &encode(key)
    }

    /// Returns the subject that holds the liveness of the waiters for a key.
    pub(super) fn liveness(&self, key: &Key) -> String {
        format!("$KV.{}.life.{}", self.name, encode(key))
    }

    /// Returns the subject for messages that are only written to read the server's clock.
    pub(super) fn clock(&self) -> String {
        format!("$KV.{}.clock", self.name)
    }

    /// Returns the prefix of the subjects on which a level is notified.
    ///
    /// It contains a hash instead of the lease's ID, because every user who may subscribe can see it.
    pub(super) fn level_subject(&self, level: LevelId) -> String {
        format!("dlock.{}.to.{}", self.name, hex(&Sha256::digest(level.secret())[..16]))
    }

    /// Returns the prefix of the subjects on which changes of keys are announced.
    pub(super) fn changes(&self) -> String {
        format!("dlock.{}.changed.", self.name)
    }

    /// Returns the subject of a slot in the overflow queue of a key.
    pub(super) fn overflow(&self, key: &Key, slot: &str) -> String {
        format!("$KV.{}.more.{}.{slot}", self.name, encode(key))
    }

    /// Returns the subject on which changes of a key are announced.
    pub(super) fn changes_of(&self, key: &Key) -> String {
        self.changes() + &encode(key)
    }
}

/// Encodes a key as one token of a subject.
///
/// Letters, digits, `-`, `_` and `/` stand for themselves. Every other byte is written as `=` and two hexadecimal
/// digits.
fn encode(key: &Key) -> String {
    utf8_percent_encode(key.as_str(), ENCODED).to_string().replace('%', "=")
}

/// Returns the key that a token stands for, or `None` if [`encode`] never returns this token.
pub(super) fn decode(token: &str) -> Option<Key> {
    let text = token.replace('=', "%");
    let key = Key::parse(&percent_decode_str(&text).decode_utf8().ok()?).ok()?;
    (encode(&key) == token).then_some(key)
}

#[cfg(test)]
mod tests {
    use super::{decode, encode};
    use crate::model::Key;

    #[test]
    fn a_key_becomes_one_token_and_back() {
        for (text, token) in [("deploy/prod_1-a", "deploy/prod_1-a"), ("a.b *>%=é", "a=2Eb=20=2A=3E=25=3D=C3=A9")] {
            let key = Key::parse(text).expect("a key");
            assert_eq!(encode(&key), token);
            assert_eq!(decode(token), Some(key));
        }
        let longest = Key::parse(&"é".repeat(100)).expect("a key");
        assert_eq!(decode(&encode(&longest)), Some(longest));
        for invalid in ["", "a=2eb", "=61", "a.b", "=FF", "=0A"] {
            assert_eq!(decode(invalid), None, "{invalid}");
        }
    }
}
