//! The servers that a URL names, in the order in which they are tried.

use std::net::IpAddr;
use std::path::Path;

use crate::store::net::socket::Endpoint;

/// The directories where a server's socket may be: the one of Debian and others, and the default of PostgreSQL.
const SOCKETS: [&str; 2] = ["/var/run/postgresql", "/tmp"];

/// A server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    /// Where to connect.
    pub(in crate::store) endpoint: Endpoint,
    /// The host as the user wrote it. Without one it is the address.
    host: String,
    port: u16,
    /// Whether the user gave a host, and not only an address.
    pub(in crate::store) has_host: bool,
}

impl Server {
    /// Returns the name that the server's certificate must have.
    pub(in crate::store) fn certified_name(&self) -> String {
        match &self.endpoint {
            Endpoint::Tcp { host: address, .. } if self.host.starts_with('/') => address.clone(),
            _ => self.host.to_lowercase(),
        }
    }

    /// Returns the names under which a password file may have the server, the best one first, and its port.
    pub(in crate::store) fn names_in_passfile(&self) -> ([String; 2], String) {
        let host = if self.host == default_host() { "localhost" } else { &self.host };
        let other = if host.starts_with('/') { host.to_owned() } else { host.to_lowercase() };
        ([host.to_owned(), other], self.port.to_string())
    }
}

impl AsRef<Endpoint> for Server {
    fn as_ref(&self) -> &Endpoint {
        &self.endpoint
    }
}

/// Returns the host to use where none is given.
fn default_host() -> &'static str {
    SOCKETS.into_iter().find(|path| Path::new(path).is_dir()).unwrap_or("localhost")
}

/// Reads the lists `host`, `hostaddr` and `port`. An address takes the place of looking up the name of its host.
///
/// # Errors
/// Returns what is wrong with the lists.
pub(in crate::store) fn servers(
    hosts: Option<&str>,
    addresses: Option<&str>,
    ports: Option<&str>,
) -> Result<Vec<Server>, String> {
    let list = |text: &str| text.split(',').map(|part| part.trim().to_owned()).collect::<Vec<_>>();
    let addresses = addresses.map(list);
    let count = addresses.as_ref().map(Vec::len);
    let hosts = match (hosts.map(list), count) {
        (Some(hosts), _) => hosts,
        (None, Some(count)) => vec![String::new(); count],
        (None, None) => vec![default_host().to_owned()],
    };
    let addresses = addresses.unwrap_or_else(|| vec![String::new(); hosts.len()]);
    if addresses.len() != hosts.len() {
        return Err(format!("it has {} addresses ('hostaddr') for {} hosts", addresses.len(), hosts.len()));
    }
    let ports = list(ports.unwrap_or_default());
    if ports.len() != 1 && ports.len() != hosts.len() {
        return Err(format!("it has {} ports for {} hosts", ports.len(), hosts.len()));
    }
    let ports = ports.iter().cycle();
    hosts.into_iter().zip(addresses).zip(ports).map(|((host, address), port)| server(host, address, port)).collect()
}

fn server(host: String, address: String, port: &str) -> Result<Server, String> {
    let port = match port {
        "" => 5432,
        port if port.contains(':') => return Err("write an IPv6 address in brackets, as in '[::1]'".into()),
        port => port.parse().ok().filter(|port| *port > 0).ok_or("a port is a number from 1 to 65535")?,
    };
    let has_host = !host.is_empty();
    let endpoint = if !address.is_empty() {
        // A link-local address names its interface behind a '%'.
        let bare = address.split('%').next().unwrap_or_default();
        bare.parse::<IpAddr>().map_err(|_| "'hostaddr' must be an IP address; use 'host' for a name")?;
        Endpoint::Tcp { host: address.clone(), port }
    } else if host.starts_with('/') {
        Endpoint::Unix(Path::new(&host).join(format!(".s.PGSQL.{port}")))
    } else if has_host {
        Endpoint::Tcp { host: host.to_lowercase(), port }
    } else {
        return Err("one of its hosts has no name".into());
    };
    Ok(Server { endpoint, host: if has_host { host } else { address }, port, has_host })
}
