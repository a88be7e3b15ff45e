//! Computes the messages of a login with SCRAM-SHA-256 (RFC 5802, RFC 7677).
//!
//! To hash the password takes as long as the server needs for the whole connection. Holders that are many connect for each
//! heartbeat, so a process keeps the hash for its next login, as section 5.1 of RFC 5802 allows.

use std::num::NonZeroU32;
use std::sync::Mutex;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::{digest, hmac, pbkdf2};

use crate::secret::Secret;
use crate::store::lock;

/// The hash of the last login, and what it was made of.
static LAST_HASH: Mutex<Option<(Recipe, hmac::Key)>> = Mutex::new(None);

/// What ties a login to its TLS connection.
pub(super) enum ChannelBinding {
    /// The client cannot bind this login.
    Unsupported,
    /// The client could bind it, but has got no offer. So the server notices if an attacker has removed its offer.
    NotOffered,
    /// The hash of the server's certificate.
    EndPoint(Vec<u8>),
}

impl ChannelBinding {
    const fn header(&self) -> &'static str {
        match self {
            Self::Unsupported => "n,,",
            Self::NotOffered => "y,,",
            Self::EndPoint(_) => "p=tls-server-end-point,,",
        }
    }

    fn encode(&self) -> String {
        let data = if let Self::EndPoint(hash) = self { &hash[..] } else { &[] };
        STANDARD.encode([self.header().as_bytes(), data].concat())
    }
}

/// A login before the server's challenge.
pub(super) struct Exchange {
    binding: ChannelBinding,
    nonce: String,
}

/// The client's answer to a challenge.
pub(super) struct Response {
    pub(super) message: String,
    server_key: hmac::Key,
    /// The messages that both sides sign.
    transcript: String,
}

/// What a server demands of a login.
pub(super) struct Challenge<'a> {
    text: &'a str,
    nonce: &'a str,
    salt: Vec<u8>,
    pub(super) iterations: NonZeroU32,
}

/// The inputs of a password's hash.
#[derive(PartialEq, Eq)]
struct Recipe {
    password: Secret<Vec<u8>>,
    salt: Vec<u8>,
    iterations: NonZeroU32,
}

impl Exchange {
    /// Begins a login with a random nonce.
    pub(super) fn new(binding: ChannelBinding) -> Result<Self, getrandom::Error> {
        let mut nonce = [0; 18];
        getrandom::fill(&mut nonce)?;
        Ok(Self { binding, nonce: STANDARD.encode(nonce) })
    }

    /// Returns the first message. Its user is empty, because PostgreSQL takes that of the startup message.
    pub(super) fn first_message(&self) -> String {
        format!("{}n=,r={}", self.binding.header(), self.nonce)
    }

    /// Parses the server's first message. Returns `None` if it is malformed, or belongs to another login.
    pub(super) fn parse<'a>(&self, message: &'a [u8]) -> Option<Challenge<'a>> {
        let text = str::from_utf8(message).ok()?;
        let [nonce, salt, iterations] = text.split(',').collect::<Vec<_>>()[..] else { return None };
        Some(Challenge {
            text,
            nonce: nonce.strip_prefix("r=").filter(|nonce| nonce.starts_with(&self.nonce))?,
            salt: STANDARD.decode(salt.strip_prefix("s=")?).ok()?,
            iterations: iterations.strip_prefix("i=")?.parse().ok()?,
        })
    }

    /// Returns the answer that proves the `password`.
    pub(super) fn respond(&self, challenge: Challenge<'_>, password: &Secret<Vec<u8>>) -> Response {
        let Challenge { text, nonce, salt, iterations } = challenge;
        let hash = Recipe { password: password.clone(), salt, iterations }.cached_hash();

        let without_proof = format!("c={},r={nonce}", self.binding.encode());
        let transcript = format!("n=,r={},{text},{without_proof}", self.nonce);
        let client_key = hmac::sign(&hash, b"Client Key");
        let stored_key = key(digest::digest(&digest::SHA256, client_key.as_ref()));
        let signature = hmac::sign(&stored_key, transcript.as_bytes());
        let proof: Vec<u8> = client_key.as_ref().iter().zip(signature.as_ref()).map(|(a, b)| a ^ b).collect();
        Response {
            message: format!("{without_proof},p={}", STANDARD.encode(proof)),
            server_key: key(hmac::sign(&hash, b"Server Key")),
            transcript,
        }
    }
}

impl Response {
    /// Returns whether the server's last `message` proves that it knows the password.
    pub(super) fn is_confirmed_by(&self, message: &[u8]) -> bool {
        let Some(Ok(signature)) = message.strip_prefix(b"v=").map(|text| STANDARD.decode(text)) else { return false };
        hmac::verify(&self.server_key, self.transcript.as_bytes(), &signature).is_ok()
    }
}

impl Recipe {
    fn cached_hash(self) -> hmac::Key {
        let mut last = lock(&LAST_HASH);
        match &*last {
            Some((recipe, hash)) if *recipe == self => hash.clone(),
            _ => {
                let hash = self.hash();
                *last = Some((self, hash.clone()));
                hash
            }
        }
    }

    fn hash(&self) -> hmac::Key {
        // PostgreSQL takes a password as it is if it cannot be normalized (RFC 4013).
        let given = self.password.expose();
        let normal = str::from_utf8(given).ok().and_then(|text| stringprep::saslprep(text).ok());
        let password = normal.as_deref().map_or(&given[..], str::as_bytes);
        let mut hash = [0; digest::SHA256_OUTPUT_LEN];
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, self.iterations, &self.salt, password, &mut hash);
        key(hash)
    }
}

fn key(bytes: impl AsRef<[u8]>) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, bytes.as_ref())
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    use postgres_protocol::authentication::sasl::{self, ScramSha256};
    use ring::hmac;

    use super::{ChannelBinding, Exchange};
    use crate::secret::Secret;

    /// Each login differs from the one before in one input, so a stale hash would show.
    #[test]
    fn all_messages_agree_with_another_implementation() {
        let logins: [(&[u8], &str); 8] = [
            (b"pencil", "s=c2FsdA==,i=64"),
            (b"pencil", "s=c2FsdA==,i=64"),
            (b"pencil", "s=c2FsdA==,i=65"),
            (b"pencil", "s=cGVwcGVy,i=65"),
            (b"", "s=cGVwcGVy,i=65"),
            ("I\u{ad}X \u{2168}".as_bytes(), "s=cGVwcGVy,i=65"),
            ("bell\u{7} \u{2168}".as_bytes(), "s=cGVwcGVy,i=65"),
            (b"no UTF-8 \xff", "s=cGVwcGVy,i=65"),
        ];
        for (password, recipe) in logins {
            for (binding, same) in [
                (ChannelBinding::Unsupported, sasl::ChannelBinding::unsupported()),
                (ChannelBinding::NotOffered, sasl::ChannelBinding::unrequested()),
                (ChannelBinding::EndPoint(vec![7; 32]), sasl::ChannelBinding::tls_server_end_point(vec![7; 32])),
            ] {
                let mut other = ScramSha256::new(password, same);
                let first = String::from_utf8_lossy(other.message()).into_owned();
                let nonce = first.split_once(",r=").expect("it has a nonce").1;
                let exchange = Exchange { binding, nonce: nonce.into() };
                assert_eq!(exchange.first_message(), first);

                let challenge = format!("r={nonce}more,{recipe}");
                let parsed = exchange.parse(challenge.as_bytes()).expect("it is valid");
                let response = exchange.respond(parsed, &Secret::new(password.into()));
                other.update(challenge.as_bytes()).expect("it is valid");
                assert_eq!(response.message.as_bytes(), other.message());

                let signature = hmac::sign(&response.server_key, response.transcript.as_bytes());
                let last = format!("v={}", STANDARD.encode(signature));
                assert!(other.finish(last.as_bytes()).is_ok() && response.is_confirmed_by(last.as_bytes()));
            }
        }
    }

    #[test]
    fn a_server_without_a_valid_challenge_and_proof_is_refused() {
        let exchange = Exchange { binding: ChannelBinding::Unsupported, nonce: "mine".into() };
        for challenge in [
            "",
            "r=other,s=c2FsdA==,i=64",
            "r=mine1,s=!,i=64",
            "r=mine1,s=c2FsdA==,i=0",
            "m=extension,r=mine1,s=c2FsdA==,i=64",
        ] {
            assert!(exchange.parse(challenge.as_bytes()).is_none(), "{challenge}");
        }
        let challenge = exchange.parse(b"r=mine1,s=c2FsdA==,i=64").expect("it is valid");
        let response = exchange.respond(challenge, &Secret::new(b"pencil".into()));
        for last in ["", "v=", "e=invalid-proof", &format!("v={}", STANDARD.encode([0; 32]))] {
            assert!(!response.is_confirmed_by(last.as_bytes()), "{last}");
        }
    }
}
