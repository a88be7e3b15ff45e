//! Connects to servers over TCP and Unix sockets.
//!
//! Every step has a timeout, including the lookup of host names.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;
use std::{fmt, fs, io};

use socket2::{Domain, SockAddr, Socket, TcpKeepalive, Type};

use crate::os::clock::BootInstant;
use crate::os::signal;

/// The TCP keepalive settings: the idle time before the first probe, the interval of the probes, and their number.
///
/// Probes prevent a NAT gateway from forgetting an idle connection, and they detect half-open connections.
const KEEPALIVE: (Duration, Duration, u32) = (Duration::from_secs(30), Duration::from_secs(10), 3);

/// The time that a login to a distant server needs: ten round trips of 0.15 s.
const DISTANT_LOGIN: Duration = Duration::from_millis(1500);

/// The address of a server.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Endpoint {
    /// A host and a port. An IPv6 address has no brackets here.
    Tcp { host: String, port: u16 },
    /// A Unix socket.
    Unix(PathBuf),
}

impl Endpoint {
    /// Returns whether the name shows that the server is on this host.
    #[cfg(feature = "http")]
    pub(in crate::store) fn is_local(&self) -> bool {
        let Self::Tcp { host, .. } = self else { return true };
        host == "localhost" || host.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback())
    }

    /// Connects to the server.
    pub(in crate::store) fn connect(&self, until: BootInstant) -> io::Result<Socket> {
        match self {
            Self::Unix(path) => unix(path, until),
            Self::Tcp { host, port } => Ok(tcp(host, *port, false, until)?.0),
        }
    }

    /// Connects to the server, and begins a second connection at the same time if `twice`. A write to that one waits until it
    /// is there.
    pub(in crate::store) fn connect_twice(
        &self,
        twice: bool,
        until: BootInstant,
    ) -> io::Result<(Socket, Option<Socket>)> {
        match self {
            Self::Unix(path) => Ok((unix(path, until)?, None)),
            Self::Tcp { host, port } => tcp(host, *port, twice, until),
        }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp { host, port } if host.contains(':') => write!(f, "[{host}]:{port}"),
            Self::Tcp { host, port } => write!(f, "{host}:{port}"),
            Self::Unix(path) => write!(f, "{}", path.display()),
        }
    }
}

/// Connects to a Unix socket.
fn unix(path: &Path, until: BootInstant) -> io::Result<Socket> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    let address = SockAddr::unix(path)?;
    // Without a timeout, this would block while the server does not accept connections.
    socket.set_write_timeout(Some(until.left().max(Duration::from_millis(1))))?;
    socket.connect(&address)?;
    Ok(socket)
}

/// Connects to the first address of a host that accepts the connection, and begins a second connection there if `twice`.
fn tcp(host: &str, port: u16, twice: bool, until: BootInstant) -> io::Result<(Socket, Option<Socket>)> {
    let addresses = resolve(host, port, until)?;
    let mut last = io::Error::other("the host has no address");
    for (index, address) in addresses.iter().enumerate() {
        let share = share_of_time(until, addresses.len() - index).left();
        let second = if twice { begin(*address).ok() } else { None };
        match connect(*address, share) {
            Ok(socket) => return Ok((socket, second)),
            Err(error) => last = error,
        }
    }
    Err(last)
}

fn connect(address: SocketAddr, within: Duration) -> io::Result<Socket> {
    let (idle, interval, times) = KEEPALIVE;
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.connect_timeout(&address.into(), within.max(Duration::from_millis(1)))?;
    socket.set_tcp_nodelay(true)?;
    let keepalive = TcpKeepalive::new().with_time(idle).with_interval(interval).with_retries(times);
    socket.set_tcp_keepalive(&keepalive)?;
    Ok(socket)
}

/// Begins to connect. A write waits until the connection is there.
fn begin(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    match socket.connect(&address.into()) {
        Err(error) if error.raw_os_error() != Some(nix::errno::Errno::EINPROGRESS as i32) => return Err(error),
        _ => {}
    }
    socket.set_nonblocking(false)?;
    Ok(socket)
}

/// Returns the addresses of a host.
///
/// The C library has no timeout for lookups, so a thread does them. With a dead name server, this thread may outlive
/// the call.
fn resolve(host: &str, port: u16, until: BootInstant) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = host.parse() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    // An empty container has no such file. The C library would then ask a name server, against RFC 6761.
    let is_listed = |hosts: Vec<u8>| hosts.split(u8::is_ascii_whitespace).any(|word| word == b"localhost");
    if host.eq_ignore_ascii_case("localhost") && !fs::read("/etc/hosts").is_ok_and(is_listed) {
        return Ok(vec![(Ipv4Addr::LOCALHOST, port).into(), (Ipv6Addr::LOCALHOST, port).into()]);
    }
    let (sender, found) = mpsc::channel();
    let host = host.to_owned();
    let lookup = move || {
        let found = (&*host, port).to_socket_addrs().map(Iterator::collect);
        let found = found.map_err(|_| io::Error::other(format!("cannot find the host '{host}'")));
        // The caller may have given up.
        let _ = sender.send(found);
    };
    signal::spawn("resolver", lookup)?;
    found.recv_timeout(until.left()).map_err(|_| io::Error::other("the name server does not answer"))?
}

/// Returns the end of the time for the first of `count` hosts, so that a silent host leaves time for the others.
///
/// The hosts get equal parts. If that is too little for a distant server, the first host gets up to a third of the time.
pub(in crate::store) fn share_of_time(until: BootInstant, count: usize) -> BootInstant {
    let left = until.left();
    let equal_part = left / u32::try_from(count.max(1)).unwrap_or(u32::MAX);
    BootInstant::now().after(equal_part.max(DISTANT_LOGIN.min(left / 3)))
}
