//! Parses the URL of a store into an [`Address`]:
//!
//! * `redis://[USER[:PASSWORD]@]HOST[:PORT][/DB]`, or `rediss` with TLS
//! * `redis+unix:///SOCKET`
//! * `redis+sentinel://[USER[:PASSWORD]@]SENTINEL[:PORT],…/MASTER[/DB]`
//! * `redis+cluster://[USER[:PASSWORD]@]NODE[:PORT],…`

use std::path::Path;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use url::{Host, Url};

use super::address::{Access, Address, Endpoint, Sentinels, Servers};
use crate::secret::Secret;
use crate::store::net::drivers::{is_harmless, switch};
use crate::store::net::tls::Tls;
use crate::store::net::url::{absolute, decode};

/// The default ports of servers and of sentinels.
const PORT: u16 = 6379;
const SENTINEL_PORT: u16 = 26379;

/// Parameters that are paths.
const PATHS: [&str; 6] = ["ca", "cert", "key", "sentinel_ca", "sentinel_cert", "sentinel_key"];

/// The parameters that all URLs can have, and the further ones for a socket and for sentinels.
const KNOWN: &str = "prefix, wait_replicas, ca, cert, key, tls_name";
const KNOWN_FOR_SOCKET: &str = "prefix, wait_replicas, db, user, password";
const KNOWN_FOR_SENTINELS: &str =
    "sentinel_user, sentinel_password, sentinel_tls, sentinel_ca, sentinel_cert, sentinel_key";

/// The names that redis-py has for parameters of dlock.
const OTHER_NAMES: [(&str, &str); 4] =
    [("ssl_ca_certs", "ca"), ("ssl_certfile", "cert"), ("ssl_keyfile", "key"), ("username", "user")];

/// The characters that are percent-encoded in the names of parameters.
const ESCAPED_IN_NAMES: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_');

/// The maximum of `wait_replicas`. A higher number is probably a typo.
const MAX_REPLICAS: u32 = 100;

impl Address {
    /// Parses a URL. Relative paths in it start at `here`.
    ///
    /// # Errors
    /// A message that says what is wrong. It contains no part that may be a password.
    pub fn parse(text: &str, here: &Path) -> Result<Self, String> {
        let (mut url, hosts) = split(text)?;
        // Lettuce names the master after a '#'.
        if url.scheme().ends_with("+sentinel")
            && url.path().trim_matches('/').bytes().all(|byte| byte.is_ascii_digit())
            && let Some(master) = url
                .fragment()
                .filter(|master| !master.contains('@') && url.query().is_none_or(|query| !query.contains("password")))
        {
            let path = format!("/{master}{}", url.path());
            url.set_path(&path);
            url.set_fragment(None);
        }
        if url.fragment().is_some() {
            return Err("it contains a '#'; write a '#' in a password as %23".into());
        }
        let mut parameters = Parameters::read(&mut url, here)?;
        parameters.normalize(&mut url)?;
        let scheme = url.scheme().to_owned();
        let (tls, kind) = scheme
            .strip_prefix("rediss")
            .map_or_else(|| (false, scheme.strip_prefix("redis").unwrap_or_default()), |kind| (true, kind));
        let tls = tls.then(|| parameters.tls("")).transpose()?;
        let (user, password) = if kind == "+unix" {
            (parameters.take("user"), parameters.take("password").map(Secret::new))
        } else {
            (
                Some(decode(url.username())?).filter(|user| !user.is_empty()),
                url.password().map(decode).transpose()?.map(Secret::new),
            )
        };
        let tls_name = if tls.is_some() { parameters.take("tls_name") } else { None };
        if tls_name.as_deref().is_some_and(str::is_empty) {
            return Err("'tls_name' must be the name in the certificates of the servers".into());
        }
        let mut access = Access { tls, tls_name, user, password, ..Access::default() };
        let (servers, db) = match kind {
            "+unix" => (Servers::One(socket(&url)?), parameters.take("db")),
            "+sentinel" => {
                let (master, db) = master_and_db(&url)?;
                let sentinels = Sentinels {
                    endpoints: endpoints(&url, &hosts, SENTINEL_PORT)?,
                    access: parameters.sentinels(&access)?,
                    master,
                };
                access.masters_only = true;
                (Servers::Sentinel(sentinels), db)
            }
            "+cluster" => {
                if !["", "/"].contains(&url.path()) {
                    return Err("a cluster has no databases; remove the path after the hosts".into());
                }
                (Servers::Cluster(endpoints(&url, &hosts, PORT)?), None)
            }
            _ => {
                let mut all = endpoints(&url, &hosts, PORT)?;
                let server = all.pop().filter(|_| all.is_empty());
                let server = server.ok_or_else(|| {
                    let several = ["sentinel", "cluster", "ring", "quorum"]
                        .map(|kind| format!("'{scheme}+{kind}://'"))
                        .join(", ");
                    format!("it names several hosts; use one of {several}")
                })?;
                (Servers::One(server), Some(url.path().trim_matches('/').to_owned()))
            }
        };
        let db = db.filter(|db| !db.is_empty());
        access.db =
            db.map_or(Ok(0), |db| db.parse().map_err(|_| "the database must be a number, as in 'redis://HOST/1'"))?;
        let prefix = parameters.take("prefix").unwrap_or_else(|| "dlock".into());
        if prefix.is_empty() || prefix.contains(['{', '}']) || prefix.chars().any(char::is_control) {
            return Err("'prefix' must not be empty or contain braces or control characters".into());
        }
        let replicas = parameters.take("wait_replicas").map_or(Ok(0), |count| {
            let count = count.parse().ok().filter(|count| *count <= MAX_REPLICAS);
            count.ok_or_else(|| format!("'wait_replicas' must be a number of replicas, at most {MAX_REPLICAS}"))
        })?;
        parameters.reject_unused(kind)?;
        Ok(Self { servers, access, prefix, replicas, label: None, text: Secret::new(rebuild(&url, text, hosts.len())) })
    }
}

/// Returns the URL with only its first host, and the list of all hosts.
fn split(text: &str) -> Result<(Url, Vec<&str>), String> {
    let (start, end) = authority(text);
    let hosts: Vec<&str> = text[start..end].split(',').map(str::trim).collect();
    if hosts.iter().any(|host| !host.starts_with('[') && host.matches(':').count() > 1) {
        return Err("write an IPv6 address in brackets, as in 'redis://[::1]:6379'".into());
    }
    let first = format!("{}{}{}", &text[..start], hosts[0], &text[end..]);
    Ok((read(&first)?, hosts))
}

/// Returns the start and the end of the hosts in a URL, after the user and password.
fn authority(text: &str) -> (usize, usize) {
    let start = text.find("://").map_or(text.len(), |at| at + 3);
    let end = text[start..].find(['/', '?', '#']).map_or(text.len(), |at| start + at);
    let start = text[start..end].rfind('@').map_or(start, |at| start + at + 1);
    (start, end)
}

fn read(text: &str) -> Result<Url, String> {
    Url::parse(text).map_err(|error| {
        let hint = "write '@', ':', '/', '?', '#' and ',' in a password as %40, %3A, %2F, %3F, %23 and %2C";
        format!("it cannot be read as a URL: {error} ({hint})")
    })
}

/// Returns the URL as it was written, but with the current scheme, path and parameters.
fn rebuild(url: &Url, text: &str, hosts: usize) -> String {
    if hosts == 1 {
        return url.to_string();
    }
    let (_, end) = authority(text);
    let start = text.find("://").unwrap_or_default();
    let query = url.query().map_or_else(String::new, |query| format!("?{query}"));
    format!("{}{}{}{query}", url.scheme(), &text[start..end], url.path())
}

fn endpoints(first: &Url, hosts: &[&str], port: u16) -> Result<Vec<Endpoint>, String> {
    let others = hosts.iter().skip(1).map(|host| endpoint(&read(&format!("{}://{host}", first.scheme()))?, port));
    std::iter::once(endpoint(first, port)).chain(others).collect()
}

fn endpoint(url: &Url, port: u16) -> Result<Endpoint, String> {
    let host = match url.host() {
        Some(Host::Domain("")) | None => {
            return Err(format!("it names no host; write it as '{}://HOST'", url.scheme()));
        }
        Some(Host::Ipv6(ip)) => ip.to_string(),
        Some(host) => decode(&host.to_string())?.to_lowercase(),
    };
    Ok(Endpoint::Tcp { host, port: url.port().unwrap_or(port) })
}

fn socket(url: &Url) -> Result<Endpoint, String> {
    if url.host().is_some() || url.path().len() < 2 {
        return Err("write a socket as 'redis+unix:///PATH', with three slashes".into());
    }
    Ok(Endpoint::Unix(decode(url.path())?.into()))
}

fn master_and_db(url: &Url) -> Result<(String, Option<String>), String> {
    let path = url.path().trim_matches('/');
    let (master, db) = path.split_once('/').map_or((path, None), |(master, db)| (master, Some(db.to_owned())));
    if master.is_empty() {
        return Err(format!("it names no master; write it as '{}://SENTINEL/MASTER'", url.scheme()));
    }
    Ok((decode(master)?, db))
}

/// The parameters of a URL.
struct Parameters {
    pairs: Vec<(String, String)>,
    had_password: bool,
}

impl Parameters {
    /// Parses the parameters, and makes the paths among them absolute.
    fn read(url: &mut Url, here: &Path) -> Result<Self, String> {
        let mut all: Vec<(String, String)> = Vec::new();
        for pair in url.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            // A '+' is not decoded to a blank, because passwords contain it more often than blanks.
            let (name, value) = (decode(name)?, decode(value)?);
            let name = OTHER_NAMES.iter().find(|(other, _)| *other == name).map_or(name, |(_, own)| (*own).to_owned());
            // 'protocol' is the version of RESP. An '@' shows that the '?' belongs to a password.
            if (is_harmless(&name) || name == "protocol") && !pair.contains('@') {
                continue;
            }
            if all.iter().any(|(other, _)| *other == name) {
                return Err(format!("it contains the parameter '{name}' twice"));
            }
            let value = if PATHS.contains(&&*name) { absolute(here, &name, &value)? } else { value };
            all.push((name, value));
        }
        let had_password = all.iter().any(|(name, _)| name.ends_with("password"));
        let parameters = Self { pairs: all, had_password };
        parameters.write(url);
        Ok(parameters)
    }

    /// Replaces the parameters of a URL.
    fn write(&self, url: &mut Url) {
        let encode = |text| utf8_percent_encode(text, NON_ALPHANUMERIC);
        let pairs: Vec<String> = self
            .pairs
            .iter()
            .map(|(name, value)| format!("{}={}", utf8_percent_encode(name, ESCAPED_IN_NAMES), encode(value)))
            .collect();
        url.set_query(Some(&*pairs.join("&")).filter(|query| !query.is_empty()));
    }

    /// Converts parameters of other clients to the syntax of dlock: `ssl=true` to the scheme `rediss`, and `db=1` to
    /// the path `/1`.
    fn normalize(&mut self, url: &mut Url) -> Result<(), String> {
        let scheme = url.scheme().to_owned();
        match self.take("ssl").map(|value| switch(&value).ok_or("'ssl' must be 'true' or 'false'")).transpose()? {
            None | Some(false) => {}
            Some(true) if scheme.starts_with("rediss") => {}
            Some(true) if scheme == "redis+unix" => return Err("a Unix socket does not support TLS".into()),
            Some(true) => {
                let secure = scheme.replacen("redis", "rediss", 1);
                url.set_scheme(&secure).map_err(|()| "use the scheme 'rediss' for TLS")?;
            }
        }
        if url.scheme().starts_with("rediss")
            && self.take("ssl_cert_reqs").is_some_and(|value| !value.to_ascii_lowercase().ends_with("required"))
        {
            return Err("dlock always checks the certificate; replace 'ssl_cert_reqs' by 'ca=FILE'".into());
        }
        if scheme.ends_with("+sentinel")
            && let Some(master) = self.take("sentinelMasterId")
        {
            url.set_path(&format!("/{}{}", utf8_percent_encode(&master, NON_ALPHANUMERIC), url.path()));
        }
        if ["redis", "rediss"].contains(&&*scheme)
            && let Some(db) = self.take("db")
        {
            if !["", "/"].contains(&url.path()) {
                return Err("it names a database twice: after the host, and as 'db'".into());
            }
            url.set_path(&db);
        }
        self.write(url);
        Ok(())
    }

    fn take(&mut self, name: &str) -> Option<String> {
        let index = self.pairs.iter().position(|(other, _)| other == name)?;
        Some(self.pairs.swap_remove(index).1)
    }

    /// Takes the TLS files from the parameters with this prefix.
    fn tls(&mut self, prefix: &str) -> Result<Tls, String> {
        let names = ["ca", "cert", "key"].map(|name| format!("{prefix}{name}"));
        Tls::of(names.each_ref().map(String::as_str), |name| self.take(name))
    }

    /// Takes the credentials for sentinels.
    ///
    /// Sentinels have their own user and password. They share the TLS settings of the servers unless there are
    /// parameters for them.
    fn sentinels(&mut self, servers: &Access) -> Result<Access, String> {
        let tls_name = servers.tls_name.clone();
        let servers = servers.tls.as_ref();
        let (user, password) = (self.take("sentinel_user"), self.take("sentinel_password").map(Secret::new));
        let tls = match self.take("sentinel_tls").as_deref() {
            None => servers.is_some(),
            Some("yes") => true,
            Some("no") => false,
            Some(_) => return Err("'sentinel_tls' must be 'yes' or 'no'".into()),
        };
        let tls = tls.then(|| self.tls("sentinel_")).transpose()?.map(|own| match servers {
            Some(servers) => {
                Tls { ca: own.ca.or_else(|| servers.ca.clone()), identity: own.identity.or(servers.identity.clone()) }
            }
            None => own,
        });
        Ok(Access { tls, tls_name, user, password, ..Access::default() })
    }

    fn reject_unused(&self, kind: &str) -> Result<(), String> {
        match self.pairs.first() {
            None => Ok(()),
            Some((name, _)) if ["ca", "cert", "key", "tls_name", "ssl_cert_reqs"].contains(&&**name) => {
                Err(format!("'{name}' requires TLS: use 'rediss{kind}://'"))
            }
            Some((name, _)) if kind == "+sentinel" && PATHS.contains(&&**name) => {
                Err(format!("'{name}' requires TLS to the sentinels: add 'sentinel_tls=yes'"))
            }
            // The '?' may belong to a password.
            Some((name, value)) if name.contains('@') || value.contains('@') => {
                Err("write a '?' in a password as %3F".into())
            }
            // The '&' may belong to a password, too.
            Some(_) if self.had_password => {
                Err("there is an unknown parameter after the '?'; write a '&' in a password as %26".into())
            }
            Some((name, _)) if name.starts_with("sentinel_") => Err(format!("'{name}' requires 'redis+sentinel://'")),
            Some((name, _)) => {
                let known = match kind {
                    "+unix" => KNOWN_FOR_SOCKET.into(),
                    "+sentinel" => format!("{KNOWN}, {KNOWN_FOR_SENTINELS}"),
                    _ => KNOWN.to_owned(),
                };
                Err(format!("unknown parameter '{name}' after the '?'; dlock knows {known}"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Address, Endpoint, Servers, Tls};
    use std::path::Path;

    fn parse(text: &str) -> Result<Address, String> {
        Address::parse(text, Path::new("/here"))
    }

    fn one(host: &str, port: u16) -> Servers {
        Servers::One(Endpoint::Tcp { host: host.into(), port })
    }

    #[test]
    fn a_url_names_host_port_user_password_database_and_prefix() {
        let at = parse("redis://bob:p%40s%2Fs@Db.Example:7000/3?prefix=team").expect("a URL");
        assert_eq!(at.servers, one("db.example", 7000));
        assert_eq!(
            (
                at.access.user.as_deref(),
                at.access.password.as_ref().map(|password| password.expose().as_str()),
                at.access.db,
                &*at.prefix
            ),
            (Some("bob"), Some("p@s/s"), 3, "team")
        );
        assert_eq!(at.identity(), "redis://db.example:7000/3?prefix=team");
        assert!(!format!("{at:?}").contains("p@s"), "{at:?}");
        let at = parse("redis://:secret@[::1]").expect("a URL");
        assert_eq!((&at.servers, at.access.user.as_deref()), (&one("::1", 6379), None));
        assert_eq!(at.to_string(), "redis at [::1]:6379");
        let at = parse("redis+unix:///run/a%20b.sock?db=2&password=x").expect("a URL");
        assert_eq!(
            (at.servers, at.access.password.as_ref().map(|password| password.expose().as_str()), at.access.db),
            (Servers::One(Endpoint::Unix("/run/a b.sock".into())), Some("x"), 2)
        );
    }

    #[test]
    fn parameters_of_other_clients_are_understood() {
        for (text, usual) in [
            ("redis://h/2/", "redis://h/2"),
            ("redis://h?db=2", "redis://h/2"),
            ("redis://h?ssl=true", "rediss://h"),
            ("redis://h/?ssl=true&db=2&prefix=p", "rediss://h/2?prefix=p"),
            ("redis+sentinel://a,b/m?ssl=true", "rediss+sentinel://a,b/m"),
            ("redis+cluster://a, b", "redis+cluster://a,b"),
        ] {
            let (one, other) = (parse(text).expect(text), parse(usual).expect(usual));
            assert!(one.servers == other.servers && one.access == other.access, "{text}");
            assert_eq!(parse(one.text()).as_ref(), Ok(&one), "{}", one.text());
        }
        let at = parse("redis+unix:///s?password=a%40b+c%20d").expect("a URL");
        assert_eq!(at.access.password.as_ref().map(|password| password.expose().as_str()), Some("a@b+c d"));
        assert_eq!(parse(at.text()).as_ref(), Ok(&at), "{}", at.text());
    }

    #[test]
    fn relative_paths_become_absolute() {
        let at = parse("rediss://h?ca=ca.pem&cert=/c&key=k").expect("a URL");
        let tls = at.access.tls.clone().expect("it is rediss");
        assert_eq!(tls.ca.as_deref(), Some(Path::new("/here/ca.pem")));
        assert_eq!(tls.identity, Some(("/c".into(), "/here/k".into())));
        assert_eq!(parse(at.text()).as_ref(), Ok(&at));
    }

    #[test]
    fn a_sentinel_url_has_hosts_a_master_and_separate_credentials() {
        let text = "redis+sentinel://bob:a%2Cb@S1:7000,s2,[::1]:7001/my%20master/3?prefix=p&sentinel_user=u&sentinel_password=s3cret";
        let at = parse(text).expect("a URL");
        let Servers::Sentinel(sentinels) = &at.servers else { panic!("{at:?}") };
        let endpoint = |host: &str, port| Endpoint::Tcp { host: host.into(), port };
        assert_eq!(sentinels.endpoints, [endpoint("s1", 7000), endpoint("s2", 26379), endpoint("::1", 7001)]);
        assert_eq!(
            (
                &*sentinels.master,
                sentinels.access.user.as_deref(),
                sentinels.access.password.as_ref().map(|password| password.expose().as_str())
            ),
            ("my master", Some("u"), Some("s3cret"))
        );
        assert_eq!(
            (
                at.access.password.as_ref().map(|password| password.expose().as_str()),
                at.access.db,
                at.access.masters_only
            ),
            (Some("a,b"), 3, true)
        );
        assert_eq!(at.identity(), "redis+sentinel://[::1]:7001,s1:7000,s2:26379/my master/3?prefix=p");
        assert_eq!(parse(at.text()).as_ref(), Ok(&at), "{}", at.text());
        assert!(!format!("{at:?}{:?}", at.servers).contains("s3cret"));
        let nested = parse("redis+sentinel://u:node@h/m?sentinel_password=node123").expect("a URL");
        assert_eq!(nested.without_password("AUTH node123 node"), "(words that contain the password)");
        let turned = text.replace("S1:7000,s2,", "s2:26379,s1:7000,");
        assert_eq!(parse(&turned).expect("a URL").identity(), at.identity(), "the order does not matter");
    }

    #[test]
    fn sentinels_share_or_override_the_tls_settings_of_the_servers() {
        let tls = |text: &str| {
            let at = parse(text).expect(text);
            let Servers::Sentinel(sentinels) = at.servers else { panic!("{text}") };
            let ca = |tls: Option<Tls>| tls.map(|tls| tls.ca.expect("one is named"));
            (ca(at.access.tls), ca(sentinels.access.tls))
        };
        let (a, b) = (Some("/a".into()), Some("/b".into()));
        assert_eq!(tls("rediss+sentinel://h/m?ca=/a"), (a.clone(), a.clone()));
        assert_eq!(tls("rediss+sentinel://h/m?ca=/a&sentinel_ca=/b"), (a.clone(), b.clone()));
        assert_eq!(tls("rediss+sentinel://h/m?ca=/a&sentinel_tls=no"), (a, None));
        assert_eq!(tls("redis+sentinel://h/m?sentinel_ca=/b&sentinel_tls=yes"), (None, b));
    }

    #[test]
    fn a_cluster_url_lists_some_of_its_nodes() {
        let at = parse("rediss+cluster://u:p@h2,h1:7000/?ca=ca.pem&wait_replicas=2").expect("a URL");
        let nodes = [("h2", 6379), ("h1", 7000)].map(|(host, port)| Endpoint::Tcp { host: host.into(), port });
        assert_eq!((&at.servers, at.replicas), (&Servers::Cluster(nodes.into()), 2));
        assert_eq!(at.access.tls.as_ref().and_then(|tls| tls.ca.as_deref()), Some(Path::new("/here/ca.pem")));
        assert_eq!(at.identity(), "redis+cluster://h1:7000,h2:6379?prefix=dlock");
        assert_eq!(parse(at.text()).as_ref(), Ok(&at), "{}", at.text());
    }

    #[test]
    fn invalid_urls_are_rejected_without_repeating_a_password() {
        for (text, words) in [
            ("redis://", "names no host"),
            ("redis:///1", "names no host"),
            ("redis://::1:6379", "'redis://[::1]:6379'"),
            ("redis://:s3cret@h/1?db=2", "a database twice"),
            ("redis://u:s3cret/x@h", "cannot be read"),
            ("redis://u:s3cret#x@h", ""),
            ("redis://:s3cret@h/x", "database must be a number"),
            ("redis://:s3cret@h?ca=x", "'ca' requires TLS"),
            ("redis://:s3cret@h?wait=1", "unknown parameter 'wait'"),
            ("redis://u:12?s3cret@h", "as %3F"),
            ("redis://u:12?s3cret=et@h", "as %3F"),
            ("redis://:s3cret@h?prefix=a&prefix=b", "twice"),
            ("redis://:s3cret@h?prefix=", "prefix"),
            ("rediss://:s3cret@h?cert=x", "must be used together"),
            ("redis+unix://sock", "three slashes"),
            ("redis+unix:///sock?password=a&s3cret", "as %26"),
            ("redis://:s3cret@h:99999", "cannot be read"),
            ("redis://:s3cret@h,i", "use one of 'redis+sentinel://', 'redis+cluster://', 'redis+ring://'"),
            ("redis+sentinel://:s3cret@h,i", "names no master; write it as 'redis+sentinel://SENTINEL/MASTER'"),
            ("redis+sentinel://:s3cret@h,/m", "names no host"),
            ("redis+sentinel://:s3cret@h,i/m/x", "database must be a number"),
            ("redis+sentinel://h/m?sentinel_password=a&s3cret", "as %26"),
            ("redis+sentinel://:s3cret@h/m?sentinel_ca=x", "'sentinel_tls=yes'"),
            ("redis+sentinel://:s3cret@h/m?sentinel_tls=on", "'yes' or 'no'"),
            ("redis+sentinel://:s3cret@h/m?ca=x", "'rediss+sentinel://'"),
            ("redis+cluster://:s3cret@h,i/1", "no databases"),
            ("redis+cluster://:s3cret@h,i:x", "cannot be read"),
            ("redis+cluster://:s3cret@h?sentinel_tls=no", "requires 'redis+sentinel://'"),
            ("redis://:s3cret@h?wait_replicas=all", "number of replicas"),
            ("redis://:s3cret@h?wait_replicas=-1", "number of replicas"),
        ] {
            let error = parse(text).expect_err(text);
            assert!(error.contains(words) && !error.contains("s3cret"), "{text}: {error}");
        }
    }
}
