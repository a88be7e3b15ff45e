//! Parses URLs that list several servers, `SCHEME://[LOGIN@]HOST[:PORT],…[/PATH][?…]`, and the parts of other URLs.

use std::path::Path;

use nix::unistd::{User, geteuid};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use super::socket::Endpoint;
use super::tls::Tls;
use crate::secret::Secret;

/// The characters of a parameter's value that are not percent-encoded.
const PLAIN: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.');

/// The error for a URL with a path that its store does not have.
const NO_PATH: &str = "only '?' may follow the hosts; write a '/' in a password as %2F";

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

/// The kind of a parameter's value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::store) enum Value {
    Text,
    /// The name of a file, which becomes absolute.
    Path,
}

/// A function that returns the kind of a parameter's value, or `None` if the parameter is unknown.
type Kind<'a> = &'a dyn Fn(&str) -> Option<Value>;

/// The parts of a URL.
pub(in crate::store) struct Location<'a> {
    pub(in crate::store) scheme: &'a str,
    /// The text before the `@`, if any.
    pub(in crate::store) login: Option<&'a str>,
    hosts: &'a str,
    /// The text after the first `/` that follows the hosts.
    pub(in crate::store) path: &'a str,
    /// The parameters that [`Self::take`] has not returned yet.
    pub(in crate::store) parameters: Vec<(String, String)>,
    /// The URL with absolute paths.
    pub(in crate::store) text: Secret,
}

impl<'a> Location<'a> {
    /// Parses a URL without a path. Only the parameters in `known` are allowed, and those in `paths` are file names.
    ///
    /// # Errors
    /// A message that says what is wrong. It does not repeat any part that may be a password.
    pub(in crate::store) fn read(
        text: &'a str,
        form: &str,
        known: &[&str],
        paths: &[&str],
        here: &Path,
    ) -> Result<Self, String> {
        let kind =
            |name: &str| known.contains(&name).then(|| if paths.contains(&name) { Value::Path } else { Value::Text });
        let location = Self::read_with_path(text, form, known, &kind, here)?;
        if location.path.is_empty() { Ok(location) } else { Err(NO_PATH.into()) }
    }

    /// Parses a URL.
    ///
    /// Error messages show the expected `form` and the `known` parameters. Relative file names start at `here`.
    ///
    /// # Errors
    /// A message that says what is wrong. It does not repeat any part that may be a password.
    pub(in crate::store) fn read_with_path(
        text: &'a str,
        form: &str,
        known: &[&str],
        kind: Kind,
        here: &Path,
    ) -> Result<Self, String> {
        let (scheme, rest) = text.split_once("://").ok_or_else(|| format!("write it as '{form}'"))?;
        if rest.contains('#') {
            return Err("it contains a '#'; write a '#' in a password as %23".into());
        }
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let parameters = parameters(query, known, kind, here)?;
        let text = Secret::new(written(text, &parameters, PLAIN));
        // Standard URL parsers end the host at the first '/', wherever it is.
        let (rest, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (login, hosts) = rest.rsplit_once('@').unwrap_or(("", rest));
        Ok(Self { scheme, login: Some(login).filter(|login| !login.is_empty()), hosts, path, parameters, text })
    }

    /// Removes a parameter and returns its value, if there is one.
    pub(in crate::store) fn take(&mut self, name: &str) -> Option<String> {
        let index = self.parameters.iter().position(|(other, _)| other == name)?;
        Some(self.parameters.swap_remove(index).1)
    }

    /// Returns the files for TLS.
    ///
    /// # Errors
    /// Fails if there is a certificate without a key, or the reverse.
    pub(in crate::store) fn tls(&mut self) -> Result<Tls, String> {
        Tls::of(["ca", "cert", "key"], |name| self.take(name))
    }

    /// Returns whether the URL names a server.
    pub(in crate::store) fn has_hosts(&self) -> bool {
        !self.hosts.is_empty()
    }

    /// Returns the servers.
    ///
    /// # Errors
    /// A message that says what is wrong with one of them.
    pub(in crate::store) fn hosts(&self, default_port: u16) -> Result<Vec<Endpoint>, String> {
        self.hosts.split(',').map(|text| host(text, default_port)).collect()
    }
}

/// Parses `HOST[:PORT]`, where an IPv6 address is in brackets. Surrounding spaces are ignored.
pub(in crate::store) fn host(text: &str, default_port: u16) -> Result<Endpoint, String> {
    let text = text.trim();
    if !text.starts_with('[') && text.matches(':').count() > 1 {
        return Err("write an IPv6 address in brackets, as in '[::1]'".into());
    }
    let (name, port) = match text.strip_prefix('[') {
        Some(rest) => rest.split_once(']').ok_or("the ']' after an IPv6 address is missing")?,
        None => text.split_at(text.find(':').unwrap_or(text.len())),
    };
    if name.is_empty() {
        return Err("one of its hosts has no name".into());
    }
    let port = match port.strip_prefix(':') {
        None if port.is_empty() => default_port,
        None => return Err("only ':PORT' may follow an IPv6 address".into()),
        Some(port) => port.parse().ok().filter(|port| *port > 0).ok_or("a port is a number from 1 to 65535")?,
    };
    Ok(Endpoint::Tcp { host: name.to_lowercase(), port })
}

/// Parses the parameters after the `?`. Each name may occur once.
fn parameters(query: &str, known: &[&str], kind: Kind, here: &Path) -> Result<Vec<(String, String)>, String> {
    let mut parameters: Vec<(String, String)> = Vec::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = parameter(pair)?;
        let Some(kind) = kind(&name) else {
            let follows_password = parameters.iter().any(|(name, _)| name.to_ascii_lowercase().ends_with("password"));
            let unknown = if follows_password {
                "there is an unknown parameter after the '?'; write a '&' in a password as %26".into()
            } else {
                format!("unknown parameter '{name}' after the '?'")
            };
            return Err(format!("{unknown}; dlock knows {}", known.join(", ")));
        };
        if parameters.iter().any(|(other, _)| *other == name) {
            return Err(format!("it contains the parameter '{name}' twice"));
        }
        let value = if kind == Value::Path { absolute(here, &name, &value)? } else { value };
        parameters.push((name, value));
    }
    Ok(parameters)
}
