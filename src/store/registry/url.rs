//! Parses the URL of any store.
//!
//! A new backend needs a variant here, and an arm in [`StoreUrl::parse`] and [`open()`](super::open::open).

use std::ffi::OsString;
use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

#[cfg(feature = "etcd")]
use crate::store::EtcdAddress;
#[cfg(feature = "kubernetes")]
use crate::store::KubernetesAddress;
#[cfg(feature = "mysql")]
use crate::store::MysqlAddress;
#[cfg(feature = "nats")]
use crate::store::NatsAddress;
#[cfg(feature = "postgres")]
use crate::store::PostgresAddress;
#[cfg(feature = "s3")]
use crate::store::S3Address;
#[cfg(feature = "nfs")]
use crate::store::nfs::NfsAddress;
#[cfg(feature = "redis")]
use crate::store::{Address, ServerList};
use crate::url_scheme::{self, Backend, SCHEMES, Scheme};

/// The length of the longest URL, in kibibytes. A token in place of a password may have several.
const MAX_KIB: usize = 32;

/// The parsed URL of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoreUrl {
    /// `file:DIR`: a directory on this machine.
    File(PathBuf),
    /// `nfs:DIR`: a directory that many hosts share.
    #[cfg(feature = "nfs")]
    Nfs(NfsAddress),
    /// `redis://…`: a Redis or Valkey server, a cluster, or servers with Sentinel.
    #[cfg(feature = "redis")]
    Redis(Box<Address>),
    /// `redis+ring://…`: independent servers that share the keys among them.
    #[cfg(feature = "redis")]
    Ring(Box<ServerList>),
    /// `redis+quorum://…`: independent servers that grant each lease by majority.
    #[cfg(feature = "redis")]
    Quorum(Box<ServerList>),
    /// `postgres://…`: a table in a PostgreSQL database.
    #[cfg(feature = "postgres")]
    Postgres(Box<PostgresAddress>),
    /// `mysql://…`: a table in a `MySQL` or `MariaDB` database.
    #[cfg(feature = "mysql")]
    Mysql(Box<MysqlAddress>),
    /// `nats://…`: a bucket in NATS JetStream.
    #[cfg(feature = "nats")]
    Nats(Box<NatsAddress>),
    /// `s3://…`: objects in a bucket of S3.
    #[cfg(feature = "s3")]
    S3(Box<S3Address>),
    /// `etcd://…`: keys in etcd.
    #[cfg(feature = "etcd")]
    Etcd(Box<EtcdAddress>),
    /// `kubernetes://…`: the Leases of a namespace in Kubernetes.
    #[cfg(feature = "kubernetes")]
    Kubernetes(Box<KubernetesAddress>),
}

/// The error for a text that is not the URL of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidUrl(String);

/// Evaluates one expression for a directory, and another one for the address of any store on a server.
macro_rules! match_url {
    ($url:expr, $path:ident => $of_path:expr, $address:ident => $of_address:expr) => {
        match $url {
            StoreUrl::File($path) => $of_path,
            #[cfg(feature = "nfs")]
            StoreUrl::Nfs($address) => $of_address,
            #[cfg(feature = "redis")]
            StoreUrl::Redis($address) => $of_address,
            #[cfg(feature = "redis")]
            StoreUrl::Ring($address) | StoreUrl::Quorum($address) => $of_address,
            #[cfg(feature = "kubernetes")]
            StoreUrl::Kubernetes($address) => $of_address,
            #[cfg(feature = "postgres")]
            StoreUrl::Postgres($address) => $of_address,
            #[cfg(feature = "mysql")]
            StoreUrl::Mysql($address) => $of_address,
            #[cfg(feature = "nats")]
            StoreUrl::Nats($address) => $of_address,
            #[cfg(feature = "s3")]
            StoreUrl::S3($address) => $of_address,
            #[cfg(feature = "etcd")]
            StoreUrl::Etcd($address) => $of_address,
        }
    };
}

impl StoreUrl {
    /// Returns whether several servers vote on each lease.
    pub(crate) const fn is_quorum(&self) -> bool {
        match self {
            #[cfg(feature = "redis")]
            Self::Quorum(_) => true,
            _ => false,
        }
    }

    /// Parses the URL of a store. A relative path in it starts at `here`.
    ///
    /// # Errors
    /// [`InvalidUrl`] says what is wrong. It does not repeat any part that may be a password.
    pub fn parse(typed: &str, here: &Path) -> Result<Self, InvalidUrl> {
        let text = &*url_scheme::canonical(typed);
        #[cfg(feature = "nfs")]
        if let Some(rest) = text.strip_prefix("nfs:") {
            return Ok(Self::Nfs(NfsAddress::new(&here.join(mounted_directory(rest)?))));
        }
        if typed.len() > MAX_KIB << 10 {
            return Err(InvalidUrl(format!("it is longer than {MAX_KIB} KiB; give only the URL of a store")));
        }
        let Some((scheme, rest)) = text.split_once(':') else { return Err(InvalidUrl(missing_scheme(text))) };
        if scheme == "file" {
            return Ok(Self::File(here.join(directory(scheme, rest)?)));
        }
        let backend = Scheme::named(scheme).filter(|known| known.name == scheme).map(|known| known.backend);
        // Otherwise a '://' in a parameter would be taken for the one before the hosts.
        if !rest.starts_with("//") && backend.is_some() {
            return Err(InvalidUrl(format!("write '//' after '{scheme}:', as in '{scheme}://HOST'")));
        }
        let address = rest.strip_prefix("//").unwrap_or_default();
        let (hosts, after) = address.split_at(address.find(['/', '?', '#']).unwrap_or(address.len()));
        if hosts.contains(',') && hosts.ends_with(':') && after.starts_with("//") {
            return Err(InvalidUrl("write the scheme only once, before all hosts: 'SCHEME://HOST,HOST'".into()));
        }
        match backend {
            #[cfg(feature = "redis")]
            Some(Backend::Redis) => on_server(scheme, Self::Redis, Address::parse(text, here)),
            #[cfg(feature = "redis")]
            Some(Backend::Ring) => on_server(scheme, Self::Ring, ServerList::parse(text, here)),
            #[cfg(feature = "redis")]
            Some(Backend::Quorum) => {
                on_server(scheme, Self::Quorum, ServerList::parse(text, here).and_then(check_quorum))
            }
            // Some parameters have another meaning after 'jdbc:'.
            #[cfg(feature = "postgres")]
            Some(Backend::Postgres) => on_server(scheme, Self::Postgres, PostgresAddress::parse(typed, here)),
            #[cfg(feature = "etcd")]
            Some(Backend::Etcd) => on_server(scheme, Self::Etcd, EtcdAddress::parse(text, here)),
            #[cfg(feature = "kubernetes")]
            Some(Backend::Kubernetes) => on_server(scheme, Self::Kubernetes, KubernetesAddress::parse(text, here)),
            #[cfg(feature = "s3")]
            Some(Backend::S3) => on_server(scheme, Self::S3, S3Address::parse(text, here)),
            #[cfg(feature = "mysql")]
            Some(Backend::Mysql) => on_server(scheme, Self::Mysql, MysqlAddress::parse(text, here)),
            #[cfg(feature = "nats")]
            Some(Backend::Nats) => on_server(scheme, Self::Nats, NatsAddress::parse(text, here)),
            _ => Err(InvalidUrl(unknown_scheme(scheme, rest))),
        }
    }

    /// Returns the store in a directory, or `None` if this build lacks the `scheme`.
    pub(crate) fn of_directory(scheme: &str, path: PathBuf) -> Option<Self> {
        match scheme {
            "file:" => Some(Self::File(path)),
            #[cfg(feature = "nfs")]
            "nfs:" => Some(Self::Nfs(NfsAddress::new(&path))),
            _ => None,
        }
    }

    /// Returns the directory of a `file:` URL, and `None` for other URLs.
    #[must_use]
    pub fn directory(&self) -> Option<&Path> {
        match_url!(self, path => Some(path), _address => None)
    }

    /// Returns whether a text has the scheme of a store on a server.
    pub(crate) fn is_store(text: &str) -> bool {
        url_scheme::canonical(text).split_once("://").is_some_and(|(scheme, _)| Scheme::of_server(scheme).is_some())
    }

    /// Returns whether a text that may be a URL contains a password, after a user name or as a parameter.
    pub(crate) fn holds_password(text: &str) -> bool {
        let text = url_scheme::canonical(text);
        let Some((scheme, rest)) = text.split_once("://") else { return false };
        let backend = Scheme::of_server(scheme).map(|scheme| scheme.backend);
        let (address, query) = rest.split_once('?').unwrap_or((rest, ""));
        let authority = address.split('/').next().unwrap_or_default();
        // In these URLs each host may have its own login, and a ',' in a password is written %2C.
        let has_own_logins = matches!(backend, Some(Backend::Ring | Backend::Quorum));
        let hosts: Vec<&str> = if has_own_logins { authority.split(',').collect() } else { vec![authority] };
        let logins = hosts.iter().filter_map(|host| host.rsplit_once('@'));
        // A NATS login without a ':' is a token.
        let is_token = |login: &str| backend == Some(Backend::Nats) && !login.is_empty() && !login.contains(':');
        let has_token = logins.clone().any(|(login, _)| is_token(login));
        let follows_user =
            logins.filter_map(|(login, _)| login.split_once(':')).any(|(_, password)| !password.is_empty());
        has_token
            || follows_user
            || query
                .split('&')
                .filter_map(|parameter| parameter.split_once('='))
                .any(|(name, value)| name.to_ascii_lowercase().ends_with("password") && !value.is_empty())
    }

    /// Returns the same text as [`Store::identity`](crate::store::Store::identity), without opening the store.
    #[must_use]
    pub fn identity(&self) -> String {
        match_url!(self, path => format!("file:{}", path.display()), address => address.identity())
    }

    /// Returns the URL with absolute paths. It may contain a password.
    #[must_use]
    pub fn text(&self) -> OsString {
        match_url!(self, path => {
            let mut text = OsString::from("file:");
            text.push(path);
            text
        }, address => OsString::from(&address.text()))
    }

    /// Lets `dlock setup` make an `nfs:` store on a local file system. Returns `false` for other stores.
    pub(crate) const fn allow_local(&mut self) -> bool {
        match self {
            #[cfg(feature = "nfs")]
            Self::Nfs(address) => {
                address.may_be_local = true;
                true
            }
            _ => false,
        }
    }

    /// Returns whether the first lock creates tables or a bucket.
    pub(crate) fn has_tables(&self) -> bool {
        let scheme = self.identity().split(':').next().and_then(Scheme::named);
        scheme.is_some_and(|scheme| matches!(scheme.backend, Backend::Postgres | Backend::Mysql | Backend::Nats))
    }

    /// Returns a URL for each host, if the URL names several that should all lead to the same records.
    pub(crate) fn each_host(&self) -> Vec<Self> {
        let urls: Vec<Self> = match self {
            #[cfg(feature = "redis")]
            Self::Redis(address) => address.each_host().into_iter().map(Box::new).map(Self::Redis).collect(),
            #[cfg(feature = "postgres")]
            Self::Postgres(address) => address.each_host().into_iter().map(Box::new).map(Self::Postgres).collect(),
            #[cfg(feature = "mysql")]
            Self::Mysql(address) => address.each_host().into_iter().map(Box::new).map(Self::Mysql).collect(),
            #[cfg(feature = "nats")]
            Self::Nats(address) => address.each_host().into_iter().map(Box::new).map(Self::Nats).collect(),
            #[cfg(feature = "etcd")]
            Self::Etcd(address) => address.each_host().into_iter().map(Box::new).map(Self::Etcd).collect(),
            _ => Vec::new(),
        };
        if urls.len() > 1 { urls } else { Vec::new() }
    }

    /// Returns what a nested run needs to find the same server, if the URL leaves that to other programs' settings.
    ///
    /// If the URL `is_rewritten` for that run as [`Self::text`], the URL as the user wrote it counts as naming the store anew.
    #[cfg_attr(not(feature = "http"), expect(unused_variables, reason = "other URLs name their servers"))]
    pub(crate) fn resolved(&self, is_rewritten: bool) -> Option<String> {
        match self {
            #[cfg(feature = "s3")]
            Self::S3(address) => address.resolved(is_rewritten),
            #[cfg(feature = "kubernetes")]
            Self::Kubernetes(address) => address.resolved(is_rewritten),
            _ => None,
        }
    }

    /// Takes the server from the text of [`Self::resolved`] of an enclosing run, if that has the same URL.
    #[cfg_attr(not(feature = "http"), expect(unused_variables, reason = "other URLs name their servers"))]
    pub(crate) fn inherit(&mut self, resolved: &str) {
        match self {
            #[cfg(feature = "s3")]
            Self::S3(address) => address.inherit(resolved),
            #[cfg(feature = "kubernetes")]
            Self::Kubernetes(address) => address.inherit(resolved),
            _ => {}
        }
    }

    /// Returns whether [`Connections::log_in`](crate::store::Connections::log_in) may take time.
    pub(crate) fn has_plugin(&self) -> bool {
        match self {
            #[cfg(feature = "kubernetes")]
            Self::Kubernetes(address) => address.has_plugin(),
            _ => false,
        }
    }

    /// Returns a URL for each node of a quorum, as a store of its own.
    pub(crate) fn voters(&self) -> Vec<Self> {
        match self {
            #[cfg(feature = "redis")]
            Self::Quorum(nodes) => nodes.addresses().iter().cloned().map(Box::new).map(Self::Redis).collect(),
            _ => Vec::new(),
        }
    }
}

/// Writes the name that the open store has in messages.
impl fmt::Display for StoreUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match_url!(self, path => write!(f, "{}", path.display()), address => write!(f, "{address}"))
    }
}

/// Returns the directory in the part of a URL after the scheme.
fn directory<'a>(scheme: &str, rest: &'a str) -> Result<&'a str, InvalidUrl> {
    let path = rest.strip_prefix("//").filter(|rest| rest.starts_with('/')).unwrap_or(rest);
    if path.is_empty() {
        return Err(InvalidUrl(format!("'{scheme}:' needs a directory")));
    }
    if path.starts_with("//") {
        return Err(InvalidUrl(format!("'{scheme}:' has no host: write a directory as '{scheme}:/DIR'")));
    }
    if path.starts_with('~') {
        return Err(InvalidUrl(format!(
            "'{scheme}:' does not support '~', which a shell expands only at the start of a word; write the full path"
        )));
    }
    Ok(path)
}

/// Returns the directory after `nfs:`. Other programs have a server there, as in `//HOST/EXPORT` or `HOST:/EXPORT`.
#[cfg(feature = "nfs")]
fn mounted_directory(rest: &str) -> Result<&str, InvalidUrl> {
    let first_name = rest.split('/').next().unwrap_or_default();
    if first_name.ends_with(':') || rest.starts_with("//") && !rest.starts_with("///") {
        return Err(InvalidUrl(
            "'nfs:' takes no host: mount the share, and write a directory in it as 'nfs:/DIR'".into(),
        ));
    }
    if rest.split_once('?').is_some_and(|(_, query)| query.contains('=')) {
        return Err(InvalidUrl(
            "'nfs:' takes no parameters: for a separate group of locks, name another directory".into(),
        ));
    }
    directory("nfs", rest)
}

/// Makes a URL of the parsed address of a store on a server, or adds the scheme to the error.
#[cfg(feature = "remote")]
fn on_server<A>(
    scheme: &str,
    url: impl FnOnce(Box<A>) -> StoreUrl,
    parsed: Result<A, String>,
) -> Result<StoreUrl, InvalidUrl> {
    match parsed {
        Ok(address) => Ok(url(Box::new(address))),
        Err(message) => Err(InvalidUrl(format!("invalid '{scheme}:' URL: {message}"))),
    }
}

/// Checks that these servers can form a quorum.
#[cfg(feature = "redis")]
fn check_quorum(nodes: ServerList) -> Result<ServerList, String> {
    match nodes.addresses().len() {
        0..3 => Err("a quorum needs at least three nodes: with fewer, no node may fail".into()),
        even if even % 2 == 0 => Err(format!(
            "a quorum needs an odd number of nodes: {even} nodes tolerate no more failures than {}",
            even - 1
        )),
        _ if nodes.waits_for_replicas() => {
            Err("a quorum does not support 'wait_replicas': it stores each lease on most of its nodes instead".into())
        }
        _ => Ok(nodes),
    }
}

impl fmt::Display for InvalidUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for InvalidUrl {}

/// Returns the schemes that this build supports.
fn built() -> impl Iterator<Item = &'static Scheme> {
    SCHEMES.iter().filter(|scheme| scheme.backend.is_built())
}

/// Returns the URL forms that this build supports, separated by commas.
fn forms() -> String {
    let on_servers = built().filter_map(|scheme| Some(format!("'{}://{}'", scheme.name, scheme.form?)));
    let on_nfs = cfg!(feature = "nfs").then(|| "'nfs:DIR'".to_owned());
    std::iter::once("'file:DIR'".to_owned()).chain(on_servers).chain(on_nfs).collect::<Vec<_>>().join(", ")
}

/// Returns an error message for a text without a scheme. The text may be a password, so the message does not repeat
/// it.
pub(in crate::store) fn missing_scheme(text: &str) -> String {
    let before_slashes = text.split_once("//").map(|(scheme, _)| scheme);
    let why = if let Some(why) = wrapping_hint(text) {
        why
    } else if let Some(scheme) = before_slashes.filter(|scheme| built().any(|known| known.name == *scheme)) {
        format!("write ':' after '{scheme}', as in '{scheme}://HOST'")
    } else if text.contains('=') {
        "write a list of 'NAME=VALUE' as 'postgres://USER:PASSWORD@HOST/DATABASE'".into()
    } else if text.contains('@') || text.parse::<IpAddr>().is_ok() {
        "it has no scheme; write one before the host, as in 'redis://HOST'".into()
    } else if text.contains('/') {
        // A password in base64 may contain a '/' as well, but is hardly the name of a file in an existing directory.
        let folder = Path::new(text).parent().filter(|folder| folder.components().count() > 1 && folder.is_dir());
        format!("write a directory as 'file:{}'", folder.map_or("DIR", |_| text))
    } else {
        format!("this dlock supports {}", forms())
    };
    format!("it is not a store URL; {why}")
}

/// Returns an error message for a text with an unknown scheme.
///
/// The part before the ':' may be a password. The message repeats it only if it looks like a scheme.
pub(in crate::store) fn unknown_scheme(scheme: &str, rest: &str) -> String {
    let port = |text: &str| text.trim_end_matches('/').rsplit(':').next().and_then(|port| port.parse::<u16>().ok());
    let by_port = |port| match port {
        Some(6379 | 6380) => Some(("a Redis server", "redis://HOST:6379")),
        Some(5432) => Some(("a PostgreSQL server", "postgres://HOST/DATABASE")),
        Some(3306) => Some(("a MySQL server", "mysql://HOST/DATABASE")),
        Some(4222) => Some(("a NATS server", "nats://HOST:4222")),
        Some(2379) => Some(("an etcd server", "etcd://HOST:2379")),
        _ => None,
    };
    if let Some(why) = wrapping_hint(scheme) {
        return format!("it is not a store URL; {why}");
    }
    let known = forms();
    let Some(address) = rest.strip_prefix("//") else {
        return match by_port(port(rest)) {
            Some((server, form)) => format!("it is not a store URL; write {server} as '{form}'"),
            None => format!("it is not a store URL; this dlock supports {known}"),
        };
    };
    let authority = address.split(['/', '?']).next().unwrap_or_default();
    if let Some((server, form)) = by_port(port(authority)) {
        return format!("unsupported scheme; write {server} as '{form}'");
    }
    if let Some(ours) = scheme_of_others(scheme) {
        return format!("unsupported scheme; did you mean '{ours}://'?");
    }
    if let Some(near) = built().map(|known| known.name).min_by_key(|known| strsim::osa_distance(scheme, known))
        && strsim::osa_distance(scheme, near) == 1
    {
        return format!("unsupported scheme; did you mean '{near}://'?");
    }
    let is_plain = scheme.len() < 16 && scheme.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'+');
    if is_plain {
        format!("unsupported scheme '{scheme}:'; this dlock supports {known}")
    } else {
        format!("unsupported scheme; this dlock supports {known}")
    }
}

/// Returns our scheme for one that begins with the name of a server, say `etcd3` or `nats+ssl`.
fn scheme_of_others(scheme: &str) -> Option<&'static str> {
    let ours = Scheme::of_server(scheme).filter(|ours| ours.backend.is_built())?;
    let is_secure = scheme.ends_with("tls") || scheme.ends_with("ssl");
    Some(match ours.backend {
        Backend::Redis if is_secure => "rediss",
        Backend::Nats if is_secure => "nats+tls",
        Backend::Etcd if is_secure => "etcds",
        _ => ours.name,
    })
}

/// Returns a hint if a text begins with quotes or an assignment, which a shell or a configuration file would have
/// removed.
fn wrapping_hint(text: &str) -> Option<String> {
    let text = text.trim_start();
    if text.starts_with(['\'', '"', '\u{201c}', '\u{201d}', '\u{2018}', '\u{2019}', '`']) {
        return Some("it begins with a quote, which belongs to a shell and not to the URL".into());
    }
    let assignment = text.strip_prefix("export ").unwrap_or(text);
    let name = assignment.split('=').next().filter(|name| name.starts_with("DLOCK") && name.len() < assignment.len());
    name.map(|name| format!("it begins with '{name}=', which belongs to a shell and not to the URL"))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::{InvalidUrl, StoreUrl};

    fn parse(text: &str) -> Result<StoreUrl, InvalidUrl> {
        StoreUrl::parse(text, Path::new("/here"))
    }

    #[test]
    fn aliases_of_schemes_are_accepted() {
        for (text, usual) in [
            ("REDIS://h", "redis://h"),
            ("valkey://h", "redis://h"),
            ("valkeys://h/1", "rediss://h/1"),
            ("valkey+cluster://h", "redis+cluster://h"),
            ("unix:///run/redis.sock?db=1", "redis+unix:///run/redis.sock?db=1"),
            #[cfg(feature = "mysql")]
            ("mariadb://h/d", "mysql://h/d"),
            ("FILE:/srv/locks", "file:/srv/locks"),
        ] {
            assert_eq!(parse(text).expect(text), parse(usual).expect(usual));
        }
    }

    #[test]
    #[cfg(all(feature = "etcd", feature = "mysql", feature = "nats", feature = "postgres", feature = "redis"))]
    fn all_stores_read_lists_of_hosts_and_parameters_alike() {
        for text in [
            "redis+sentinel://a,b/m",
            "redis+cluster://a,b",
            "redis+ring://a,b",
            "redis+quorum://a,b,c",
            "postgres://a,b/d",
            "mysql://a,b/d",
            "nats://a,b",
            "etcd://a,b",
        ] {
            let usual = parse(text).expect(text);
            assert_eq!(parse(&text.replace(',', ", ")).expect(text).identity(), usual.identity());
            let scheme = text.split("://").next().unwrap_or_default();
            let repeated = parse(&text.replace(',', &format!(",{scheme}://"))).expect_err(text).to_string();
            assert!(repeated.contains("the scheme only once"), "{repeated}");
            let bare = parse(&text.replacen("a,", "::1,", 1)).expect_err(text).to_string();
            assert!(bare.contains("in brackets"), "{bare}");
        }
        for text in ["redis+sentinel://a,b/m?sentinel_password=x://y", "postgres://u@a,b/d?application_name=ci://job"] {
            parse(text).expect(text);
        }
        for text in [
            "rediss://h?ca=/a%40b",
            "rediss+quorum://a,b,c?ca=/a%40b",
            "postgres://h/d?sslrootcert=/a%40b",
            "mysql://h/d?ca=/a%40b",
            "nats+tls://h?ca=/a%40b",
            "etcds://h?ca=/a%40b",
        ] {
            let written = parse(text).expect(text).text();
            assert_eq!(percent_encoding::percent_decode(written.as_encoded_bytes()).filter(|c| *c == b'@').count(), 1);
        }
    }

    #[test]
    fn an_invalid_url_gets_a_hint_and_is_not_repeated() {
        for (text, hint) in [
            ("s3cret", "this dlock supports"),
            ("s3cret/x", "'file:DIR'"),
            ("/s3cret/x", "'file:DIR'"),
            ("s3cret@h", "no scheme"),
            ("redis//s3cret", "write ':' after 'redis', as in 'redis://HOST'"),
            ("etcds//s3cret@h", "write ':' after 'etcds'"),
            ("s3cret:x", "this dlock supports"),
            ("S3cret://x", "unsupported scheme; this dlock supports"),
            ("host=h user=u password=s3cret", "'postgres://USER:PASSWORD@HOST/DATABASE'"),
            ("'redis://:s3cret@h'", "a quote"),
            ("\u{201c}redis://:s3cret@h\u{201d}", "a quote"),
            ("export DLOCK_STORE=redis://:s3cret@h", "'DLOCK_STORE='"),
            ("DLOCK_STORE=redis://:s3cret@h", "'DLOCK_STORE='"),
            ("s3cret:6379", "'redis://HOST:6379'"),
            ("http://u:s3cret@h:2379/", "'etcd://HOST:2379'"),
            ("tcp://s3cret:4222", "'nats://HOST:4222'"),
            ("nats://u:s3cret@a,nats://u:s3cret@b", "the scheme only once"),
            ("etcd://::1:2379", "'[::1]'"),
            ("etcds:/u:s3cret@h?ca=/xredis://b", "write '//' after 'etcds:'"),
            ("mongodb://u:s3cret@h/db", "unsupported scheme 'mongodb:'; this dlock supports"),
            ("mysql+ssl://u:s3cret@h/db", "did you mean 'mysql://'?"),
            ("s3cret:3306", "'mysql://HOST/DATABASE'"),
            ("redi://:s3cret@h", "did you mean 'redis://'?"),
            ("nats+ssl://:s3cret@h", "did you mean 'nats+tls://'?"),
            ("etcd3://u:s3cret@h", "did you mean 'etcd://'?"),
            ("mysql-s3cret:3306", "'mysql://HOST/DATABASE'"),
        ] {
            let error = parse(text).expect_err(text).to_string();
            assert!(error.contains(hint) && !error.to_lowercase().contains("s3cret"), "{text}: {error}");
            let is_list = error.contains("this dlock supports");
            assert!(!is_list || hint.contains("this dlock supports"), "one hint is enough: {error}");
        }
    }

    #[test]
    fn passwords_are_found_in_all_kinds_of_urls() {
        for text in [
            "redis://:x@h",
            "rediss://u:x@h:1/2?ca=f",
            "postgres://u:x@h1,h2/db",
            "mysql://u:x@h1,h2/db",
            "redis+unix:///s?db=1&password=x",
            "redis+sentinel://h1,h2/m?sentinel_password=x",
            "redis+ring://h1,u:x@h2",
            "redis+quorum://h1:1,u:x@h2:2,h3",
            "jdbc:mariadb://h/db?user=u&password=x",
            "u:x@tcp(h)/db",
            "NATS://token@h",
            "nats://u:x@h1,h2",
            "nats+tls://token@h",
            "etcd://u:x@h1,h2",
        ] {
            assert!(StoreUrl::holds_password(text), "{text}");
        }
        for text in [
            "",
            "file:/a:b@c",
            "file:///a:b@c",
            "redis://h:1/0",
            "redis://u@h:1",
            "redis://:@h",
            "redis+quorum://h1:1,u@h2:2,h3",
            "redis+unix:///s?password=",
            "redis+ring://h1:7000,u@h2",
            "nats://h1,h2?creds=/f",
        ] {
            assert!(!StoreUrl::holds_password(text), "{text}");
        }
    }

    #[test]
    #[cfg(all(feature = "etcd", feature = "mysql", feature = "nats", feature = "postgres", feature = "redis"))]
    fn a_damaged_url_is_refused_or_means_the_same_when_it_is_written_again() {
        let samples = [
            "file:/srv/locks",
            "redis://u:p%40@h:7000/3?prefix=a%20b&wait_replicas=2",
            "rediss+sentinel://u:p@a,b:1/m/2?ca=/f&sentinel_password=x",
            "redis+cluster://[::1]:1,b",
            "redis+ring://a,u:p@b/1",
            "redis+quorum://a,b,c",
            "redis+unix:///run/s?db=1&password=p",
            "redis-sentinel://:p@a,b/1?timeout=1&ssl=True&ssl_ca_certs=f#m",
            "jdbc:postgresql://h/d?user=u@x&password=p+q&ssl=true&currentSchema=s",
            "postgis://u@h/d?schema=s&sslaccept=strict&sslcert=f",
            "u:p@tcp(h:1)/d?parseTime=true&tls=true&ssl-ca=f",
            "postgres://u:p@a:1,b/d?sslmode=require&prefix=s.t",
            "mysql://u:p@a:1,b/d?ssl-mode=REQUIRED&prefix=s.t",
            "nats+tls://u:p@a,b?replicas=3&ca=/f",
            "etcds://u:p@a,b?prefix=/x/y&ca=/f",
        ];
        crate::damaged_input::check_text(&samples, |text| {
            let Ok(url) = parse(text) else { return };
            let written = url.text().into_string().expect("it came from text");
            let again = parse(&written).unwrap_or_else(|error| panic!("{written:?}: {error}"));
            assert_eq!((again.identity(), again.text()), (url.identity(), url.text()), "{text:?}");
        });
    }
}
