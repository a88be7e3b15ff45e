//! Parses `nats://[LOGIN@]HOST[:PORT],…[?…]` into an [`Address`]. A login is `USER:PASSWORD` or a token.

use std::path::{Path, PathBuf};

use super::address::{Address, Bucket, Credentials, Settings, Storage};
use crate::secret::Secret;
use crate::store::net::location::Location;
use crate::store::net::tls::Tls;
use crate::store::net::url::decode;

/// The default port of NATS.
const PORT: u16 = 4222;

/// The query parameters of a URL.
const PARAMETERS: [&str; 10] =
    ["prefix", "replicas", "storage", "domain", "nkey", "creds", "ca", "cert", "key", "tls_first"];

/// Query parameters that are paths.
const PATHS: [&str; 5] = ["nkey", "creds", "ca", "cert", "key"];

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

    use crate::store::nats::address::{Address, Credentials, Storage};
    use crate::store::net::socket::Endpoint;

    fn parse(text: &str) -> Result<Address, String> {
        Address::parse(text, Path::new("/here"))
    }

    fn tcp(host: &str, port: u16) -> Endpoint {
        Endpoint::Tcp(host.into(), port)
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
