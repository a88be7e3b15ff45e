//! Shared by the URL parsers of the backends: encoding, parameters and server names.

use std::path::Path;

use nix::unistd::{User, geteuid};
use percent_encoding::percent_decode_str;
use percent_encoding::{AsciiSet, utf8_percent_encode};

use super::socket::Endpoint;

/// Decodes percent-encoded text.
pub(in crate::store) fn decode(text: &str) -> Result<String, String> {
    let text = percent_decode_str(text).decode_utf8().map_err(|_| "it is not UTF-8")?;
    Ok(text.into_owned())
}

/// Returns the login name of the user of this process, which clients of databases use if a URL names no user.
pub(in crate::store) fn login_name() -> Result<String, String> {
    let user = User::from_uid(geteuid()).ok().flatten();
    user.map(|user| user.name).ok_or_else(|| "it names no user, and the user of this process has no name".into())
}

/// Parses one of the parameters after the `?` into its name and value.
pub(in crate::store) fn parameter(pair: &str) -> Result<(String, String), String> {
    let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
    // The '?' or '&' before this may be part of a password. URLs for JDBC have the login here, and do not encode it.
    // The contexts of kubeadm and the folders of Jenkins have a '@', too.
    if pair.contains('@') && !["user", "username", "password", "context", "kubeconfig"].contains(&name) {
        return Err("write '?' and '@' in a password as %3F and %40".into());
    }
    Ok((decode(name)?, decode(value)?))
}

/// Returns the value of a path parameter as an absolute path. A relative one starts at `here`.
pub(in crate::store) fn absolute(here: &Path, name: &str, value: &str) -> Result<String, String> {
    here.join(value).into_os_string().into_string().map_err(|_| format!("'{name}' is not UTF-8"))
}

/// Returns a URL with its parameters replaced. The characters in `plain` are not percent-encoded.
pub(in crate::store) fn written(text: &str, parameters: &[(String, String)], plain: &'static AsciiSet) -> String {
    let start = text.split('?').next().unwrap_or_default();
    let pair = |(name, value): &(String, String)| format!("{name}={}", utf8_percent_encode(value, plain));
    let query = parameters.iter().map(pair).collect::<Vec<_>>().join("&");
    if query.is_empty() { start.to_owned() } else { format!("{start}?{query}") }
}

/// Returns the servers in their order, separated by commas.
pub(in crate::store) fn listed(servers: &[Endpoint]) -> String {
    servers.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

/// Returns the servers in sorted order, so that the text does not depend on the order in the URL.
pub(in crate::store) fn sorted(servers: &[Endpoint]) -> String {
    let mut servers: Vec<String> = servers.iter().map(ToString::to_string).collect();
    servers.sort_unstable();
    servers.dedup();
    servers.join(",")
}
