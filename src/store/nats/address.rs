//! The address of a NATS store, `nats://[LOGIN@]HOST[:PORT],…[?…]`, and its bucket with the subjects.
//! A login is `USER:PASSWORD` or a token.

use std::path::{Path, PathBuf};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use sha2::{Digest as _, Sha256};

use crate::model::{Key, LevelId, hex};
use crate::secret::Secret;
use crate::store::net::address;
use crate::store::net::socket::Endpoint;
use crate::store::net::tls::Tls;
use crate::store::net::url::{Location, decode};

/// The characters of a key that are escaped in a subject.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'/');

/// The default port of NATS.
const PORT: u16 = 4222;

/// The query parameters of a URL.
const PARAMETERS: [&str; 10] =
    ["prefix", "replicas", "storage", "domain", "nkey", "creds", "ca", "cert", "key", "tls_first"];

/// Query parameters that are paths.
const PATHS: [&str; 5] = ["nkey", "creds", "ca", "cert", "key"];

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
pub(super) fn decode_key(token: &str) -> Option<Key> {
    let text = token.replace('=', "%");
    let key = Key::parse(&percent_decode_str(&text).decode_utf8().ok()?).ok()?;
    (encode(&key) == token).then_some(key)
}

impl Address {
    /// Parses a URL. Relative paths in it start at `here`.
    ///
    /// # Errors
    /// Returns what is wrong with the URL, without any part that may be a password.
    pub fn parse(text: &str, here: &Path) -> Result<Self, String> {
        let mut location = Location::read(text, "nats://HOST", &PARAMETERS, &PATHS, here)?;
        let [nkey, creds] = ["nkey", "creds"].map(|name| location.take(name).map(PathBuf::from));
        let user = location.login.and_then(|login| login.split_once(':'));
        let user = user.map(|(user, password)| Ok::<_, String>((decode(user)?, Secret::new(decode(password)?))));
        let credentials = match (location.login, nkey, creds) {
            (None, None, None) => Credentials::Anonymous,
            (Some(login), None, None) => match user.transpose()? {
                Some((user, password)) => Credentials::User { user, password },
                None => Credentials::Token(Secret::new(decode(login)?)),
            },
            (None, Some(file), None) => Credentials::Nkey(file),
            (login, None, Some(file)) if login.is_none() || user.is_some() => {
                Credentials::Creds { file, login: user.transpose()? }
            }
            _ => return Err("it has more than one login; use only one of LOGIN@, 'nkey' and 'creds'; only USER:PASSWORD@ can go with 'creds'".into()),
        };
        let tls = location.tls()?;
        let tls_first = match location.take("tls_first").as_deref() {
            None | Some("false") => false,
            Some("true") => true,
            Some(_) => return Err("'tls_first' must be true or false".into()),
        };
        let secure = location.scheme == "nats+tls";
        if !secure && (tls != Tls::default() || tls_first) {
            return Err("'ca', 'cert', 'key' and 'tls_first' are for nats+tls://".into());
        }
        let replicas = location.take("replicas").map(|count| match count.parse() {
            Ok(count @ (1 | 3 | 5)) => Ok(count),
            _ => Err("'replicas' must be 1, 3 or 5"),
        });
        let storage = match location.take("storage").as_deref() {
            None | Some("file") => Storage::File,
            Some("memory") => Storage::Memory,
            Some(_) => return Err("'storage' must be file or memory".into()),
        };
        let bucket = Bucket {
            name: location.take("prefix").map_or_else(|| Ok("dlock".into()), |name| check_name(name, "prefix"))?,
            replicas: replicas.transpose()?,
            storage,
            domain: location.take("domain").map(|name| check_name(name, "domain")).transpose()?,
        };
        let settings = Settings { credentials, secure, tls_first, tls, bucket };
        Ok(Self { hosts: location.hosts(PORT)?, settings, text: location.text })
    }
}

/// Checks the name of a bucket or of a domain, which comes from this query parameter.
fn check_name(name: String, parameter: &str) -> Result<String, String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    if name.is_empty() || name.len() > 64 || !name.bytes().all(is_plain) {
        return Err(format!("'{parameter}' must have 1 to 64 characters: letters, digits, '-' and '_'"));
    }
    Ok(name)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::{Address, Credentials, Storage, decode_key, encode};
    use crate::model::Key;
    use crate::store::net::socket::Endpoint;

    #[test]
    fn a_key_becomes_one_token_and_back() {
        for (text, token) in [("deploy/prod_1-a", "deploy/prod_1-a"), ("a.b *>%=é", "a=2Eb=20=2A=3E=25=3D=C3=A9")] {
            let key = Key::parse(text).expect("a key");
            assert_eq!(encode(&key), token);
            assert_eq!(decode_key(token), Some(key));
        }
        let longest = Key::parse(&"é".repeat(100)).expect("a key");
        assert_eq!(decode_key(&encode(&longest)), Some(longest));
        for invalid in ["", "a=2eb", "=61", "a.b", "=FF", "=0A"] {
            assert_eq!(decode_key(invalid), None, "{invalid}");
        }
    }

    fn parse(text: &str) -> Result<Address, String> {
        Address::parse(text, Path::new("/here"))
    }

    fn tcp(host: &str, port: u16) -> Endpoint {
        Endpoint::Tcp { host: host.into(), port }
    }

    #[test]
    fn a_url_names_hosts_a_login_and_a_bucket() {
        let location =
            parse("nats://bob:p%40s%2Fs@N1.Example:7000,[::1],c?prefix=team&replicas=3&domain=hub").expect("a URL");
        assert_eq!(location.hosts, [tcp("n1.example", 7000), tcp("::1", 4222), tcp("c", 4222)]);
        assert!(
            matches!(&location.credentials, Credentials::User { user, password } if user == "bob" && password.expose() == "p@s/s")
        );
        assert_eq!(
            (location.bucket.replicas, location.bucket.storage, location.secure),
            (Some(3), Storage::File, false)
        );
        assert_eq!(location.identity(), "nats://[::1]:4222,c:4222,n1.example:7000?prefix=team&domain=hub");
        assert_eq!(location.bucket.stream_api("INFO"), "$JS.hub.API.STREAM.INFO.KV_team");
        assert!(!format!("{location:?}{location}").contains("p@s"), "{location:?}");
        assert_eq!(parse(location.text()).as_ref(), Ok(&location));
    }

    #[test]
    fn a_login_may_be_a_token_or_a_file() {
        assert!(
            matches!(parse("nats://s3cret@h").expect("a URL").settings.credentials, Credentials::Token(token) if token.expose() == "s3cret")
        );
        let location = parse("nats+tls://h/?creds=me.creds&ca=ca.pem&tls_first=true&storage=memory").expect("a URL");
        assert!(
            matches!(&location.credentials, Credentials::Creds { file, login: None } if file == Path::new("/here/me.creds"))
        );
        let both = parse("nats://bob:s3cret@h?creds=me.creds").expect("a URL").settings.credentials;
        assert!(
            matches!(both, Credentials::Creds { login: Some((user, password)), .. } if user == "bob" && password.expose() == "s3cret")
        );
        assert_eq!(location.tls.ca.as_deref(), Some(Path::new("/here/ca.pem")), "also for the commands inside");
        assert_eq!((location.secure, location.tls_first, location.bucket.storage), (true, true, Storage::Memory));
        assert_eq!(parse(location.text()).as_ref(), Ok(&location));
    }

    #[test]
    fn parse_errors_contain_no_secrets() {
        for (text, words) in [
            ("nats://u:se#cret@h", "%23"),
            ("nats://u:se?cret@h", "%3F"),
            ("nats://u:se/cret", "%2F"),
            ("nats://u:se/cret@h", "%2F"),
            ("nats://se/cret@h", "%2F"),
            ("nats://u:secret@h?prefx=a", "unknown parameter 'prefx'"),
            ("nats://u:secret@h?prefix=a.b", "'prefix' must have"),
            ("nats://u:secret@h?domain=", "'domain' must have"),
            ("nats://u:secret@h?replicas=2", "'replicas' must be"),
            ("nats://u:secret@h?storage=disk", "'storage' must be"),
            ("nats://secret@h?creds=f", "more than one login"),
            ("nats://u:secret@h?nkey=f", "more than one login"),
            ("nats://u:secret@h?ca=f", "nats+tls"),
            ("nats+tls://u:secret@h?cert=f", "must be used together"),
            ("nats://u:secret@h:x", "port"),
            ("nats://u:secret@a,,b", "no name"),
            ("nats://u:secret@[::1", "']'"),
            ("nats://u:secret@h?prefix=a&prefix=b", "twice"),
        ] {
            let why = parse(text).expect_err(text);
            assert!(why.contains(words) && !why.contains("cret"), "{text}: {why}");
        }
    }
}
