//! Hints for store URLs without a valid scheme.

use std::net::IpAddr;
use std::path::Path;

use crate::url_scheme::{Backend, SCHEMES, Scheme};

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
