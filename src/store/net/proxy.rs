//! Reaches a server through the proxy that `HTTPS_PROXY` names, unless `NO_PROXY` lists the server.

use std::io::{self, Read as _, Write as _};
use std::net::IpAddr;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use percent_encoding::percent_decode_str;
use ureq::http::Uri;

use super::socket::Endpoint;
use super::stream::DeadlineSocket;
use crate::os::clock::BootInstant;
use crate::secret::Secret;

/// The longest answer of a proxy, in bytes.
const MAX_ANSWER: usize = 16 * 1024;

/// A proxy that opens tunnels with `CONNECT`.
pub(super) struct Proxy {
    endpoint: Endpoint,
    /// `USER:PASSWORD` in Base64.
    login: Option<String>,
}

/// How the tools of a server's maker read the variables.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::store) enum ProxyRules {
    /// The names in lower case come first.
    #[default]
    Python,
    /// The names in capitals come first, and a server on this machine needs no proxy.
    Go,
}

impl Proxy {
    /// Returns the proxy for TLS connections to `host`, or `None` if they are direct.
    pub(super) fn for_host(host: &str, port: u16, rules: ProxyRules) -> Result<Option<Self>, String> {
        if rules == ProxyRules::Go && (Endpoint::Tcp { host: host.into(), port }).is_local() {
            return Ok(None);
        }
        let read = |[lower, upper]: [&str; 2]| {
            let names = if rules == ProxyRules::Go { [upper, lower] } else { [lower, upper] };
            names.iter().find_map(|name| std::env::var(name).ok().filter(|it| !it.is_empty()))
        };
        let exceptions = read(["no_proxy", "NO_PROXY"]).unwrap_or_default();
        let url = read(["https_proxy", "HTTPS_PROXY"]).filter(|_| !is_listed(&exceptions, host, port));
        // The message leaves out the URL, which may have a password.
        url.map(|url| Self::parse(&url).ok_or_else(|| "HTTPS_PROXY must look like http://HOST:PORT".into())).transpose()
    }

    /// Returns the proxy that a setting of the store names.
    pub(super) fn named(url: &Secret) -> Result<Option<Self>, String> {
        Self::parse(url.expose()).map(Some).ok_or_else(|| "the URL of the proxy must look like http://HOST:PORT".into())
    }

    fn parse(url: &str) -> Option<Self> {
        let uri = url.parse::<Uri>().ok().filter(|uri| uri.scheme_str().is_none_or(|scheme| scheme == "http"))?;
        let login = uri.authority()?.as_str().rsplit_once('@');
        // A `/` in the password ends the authority early. Messages would then show a part of the login as the host.
        if url.matches('@').count() != uri.authority()?.as_str().matches('@').count() {
            return None;
        }
        Some(Self {
            endpoint: Endpoint::Tcp {
                host: uri.host()?.trim_matches(['[', ']']).into(),
                port: uri.port_u16().unwrap_or(80),
            },
            login: login.map(|(login, _)| BASE64_STANDARD.encode(percent_decode_str(login).collect::<Vec<_>>())),
        })
    }

    /// Opens a tunnel to `server`.
    pub(super) fn tunnel(&self, server: &Endpoint, until: BootInstant) -> io::Result<DeadlineSocket> {
        let failed = |why: String| io::Error::other(format!("the proxy at {}: {why}", self.endpoint));
        let socket = self.endpoint.connect(until).map_err(|error| failed(crate::os::sys::words(&error)))?;
        let mut wire = DeadlineSocket::over(socket, until);
        let login = self.login.as_ref().map(|login| format!("Proxy-Authorization: Basic {login}\r\n"));
        let request = format!("CONNECT {server} HTTP/1.1\r\nHost: {server}\r\n{}\r\n", login.unwrap_or_default());
        wire.write_all(request.as_bytes())?;
        // Single bytes are read, because what follows the answer belongs to the tunnel.
        let mut answer = Vec::new();
        while !answer.ends_with(b"\r\n\r\n") && answer.len() < MAX_ANSWER {
            let mut byte = [0];
            wire.read_exact(&mut byte)?;
            answer.extend(byte);
        }
        let mut headers = [httparse::EMPTY_HEADER; 64];
        let mut parsed = httparse::Response::new(&mut headers);
        match parsed.parse(&answer).ok().and(parsed.code) {
            Some(200..300) => Ok(wire),
            Some(status) => Err(failed(format!("it refuses the connection with status {status}"))),
            None => Err(failed("its answer does not follow HTTP".into())),
        }
    }
}

/// Returns whether a list like that of `NO_PROXY` has this server: as `*`, a name, a domain, an address or a network.
fn is_listed(list: &str, host: &str, port: u16) -> bool {
    let host = host.to_ascii_lowercase();
    list.to_ascii_lowercase().split([',', ' ']).filter(|entry| !entry.is_empty()).any(|entry| {
        let name = entry.strip_suffix(&format!(":{port}")).unwrap_or(entry);
        let name = name.trim_start_matches(['*', '.']).trim_matches(['[', ']']);
        entry == "*" || host == name || host.ends_with(&format!(".{name}")) || is_in_network(&host, entry) == Some(true)
    })
}

/// Returns whether an address lies in a network such as `10.0.0.0/8`, or `None` if either is something else.
fn is_in_network(host: &str, network: &str) -> Option<bool> {
    let (first, length) = network.split_once('/')?;
    let equal_bits = match (host.parse().ok()?, first.parse().ok()?) {
        (IpAddr::V4(host), IpAddr::V4(first)) => (host.to_bits() ^ first.to_bits()).leading_zeros(),
        (IpAddr::V6(host), IpAddr::V6(first)) => (host.to_bits() ^ first.to_bits()).leading_zeros(),
        _ => return None,
    };
    Some(equal_bits >= length.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use super::{Proxy, is_listed};

    #[test]
    fn no_part_of_a_login_is_taken_for_the_host() {
        assert!(Proxy::parse("http://ann:12/34@proxy.example:3128").is_none());
        assert!(Proxy::parse("http://ann:12%2F34@proxy.example:3128").is_some());
    }

    #[test]
    fn no_proxy_lists_names_domains_and_networks() {
        for list in ["*", "a.example", "x, .example", "*.example", "EXAMPLE", "a.example:443"] {
            assert!(is_listed(list, "a.example", 443), "{list}");
        }
        for list in ["", ",", "ample", "b.example", "a.example:80", "10.0.0.0/8"] {
            assert!(!is_listed(list, "a.example", 443), "{list}");
        }
        assert!(is_listed("10.0.0.0/8", "10.9.8.7", 443) && !is_listed("10.0.0.0/16", "10.9.8.7", 443));
        assert!(is_listed("[::1]:443", "::1", 443) && is_listed("fd00::/8", "fd12::1", 443));
    }
}
