//! Lists the established TCP connections of the machine.
//!
//! `/proc/net/tcp` also lists those that were closed in the last minute. Other tests leave tens of thousands of them, which take
//! too long to read.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::{AsRawFd as _, OwnedFd};

use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket};

use super::activity::open_files;

/// A TCP connection, as reported by `sock_diag(7)`.
pub(super) struct Connection {
    local: SocketAddrV4,
    pub(super) peer: Ipv4Addr,
    /// Milliseconds since data was last sent, and since data last arrived.
    since_sent: u32,
    since_received: u32,
}

impl Connection {
    #[cfg_attr(
        not(any(feature = "etcd", feature = "kubernetes")),
        expect(dead_code, reason = "other servers tell whether a client waits")
    )]
    pub(super) fn is_idle(&self) -> bool {
        let is_confirmation = self.since_received.saturating_sub(self.since_sent) < 50 && self.since_sent > 200;
        self.since_received <= self.since_sent || is_confirmation
    }
}

/// Returns the connections of a process: the local address with its port, and the address of the peer.
pub(super) fn local_addresses(pid: i32) -> Vec<(String, String)> {
    let files = open_files(pid);
    let mut connections = connections();
    // Several descriptors may share a connection.
    let own = files.iter().filter_map(|file| connections.remove(&socket_inode(file)?));
    own.map(|connection| (connection.local.to_string(), connection.peer.to_string())).collect()
}

/// Returns the inode in the target of a file descriptor, if that is a socket.
pub(super) fn socket_inode(target: &str) -> Option<u64> {
    target.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
}

/// Returns all TCP connections of the machine by inode.
pub(super) fn connections() -> BTreeMap<u64, Connection> {
    let kernel = socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::NetlinkSockDiag);
    let kernel = kernel.expect("netlink sockets are available");
    send(kernel.as_raw_fd(), &request(), MsgFlags::empty()).expect("the kernel accepts the request");
    let mut found = BTreeMap::new();
    while read_replies(&kernel, &mut found) {}
    found
}

/// Returns the request for all established IPv4 connections with their TCP information: `inet_diag_req_v2` in
/// `linux/inet_diag.h`.
fn request() -> Vec<u8> {
    const LENGTH: u32 = 72;
    /// `SOCK_DIAG_BY_FAMILY`, with `NLM_F_REQUEST` and `NLM_F_DUMP`.
    const KIND: [u16; 2] = [20, 0x301];
    /// The bit for `INET_DIAG_INFO`.
    const INFO: u8 = 1 << 1;
    /// The bit for `TCP_ESTABLISHED`.
    const ESTABLISHED: u32 = 1 << 1;
    let mut bytes = LENGTH.to_ne_bytes().to_vec();
    bytes.extend(KIND.iter().flat_map(|word| word.to_ne_bytes()));
    bytes.extend([0; 8]);
    bytes.extend([2, 6, INFO, 0]);
    bytes.extend(ESTABLISHED.to_ne_bytes());
    bytes.resize(LENGTH as usize, 0);
    bytes
}

/// Reads the next replies into `found`. Returns `false` after the last one.
fn read_replies(kernel: &OwnedFd, found: &mut BTreeMap<u64, Connection>) -> bool {
    /// `SOCK_DIAG_BY_FAMILY`. Any other type is an end or an error.
    const ENTRY: u16 = 20;
    let mut bytes = vec![0; 1 << 16];
    let length = recv(kernel.as_raw_fd(), &mut bytes, MsgFlags::empty()).expect("the server answers");
    let mut rest = &bytes[..length];
    while rest.len() >= 16 {
        let length = word(rest, 0) as usize;
        if u16::from_ne_bytes([rest[4], rest[5]]) != ENTRY {
            return false;
        }
        if let Some((inode, connection)) = parse_connection(&rest[16..length]) {
            found.insert(inode, connection);
        }
        rest = &rest[length.next_multiple_of(4).min(rest.len())..];
    }
    true
}

/// Parses one connection: `inet_diag_msg` in `linux/inet_diag.h`, followed by attributes that include `tcp_info`.
fn parse_connection(bytes: &[u8]) -> Option<(u64, Connection)> {
    const LENGTH: usize = 72;
    const INFO: u16 = 2;
    let [host, peer] = [8, 24].map(|offset| Ipv4Addr::from(word(bytes, offset).to_ne_bytes()));
    let local = SocketAddrV4::new(host, u16::from_be_bytes([bytes[4], bytes[5]]));
    let inode = u64::from(word(bytes, LENGTH - 4));
    let mut rest = bytes.get(LENGTH..)?;
    while rest.len() >= 4 {
        let (length, kind) = (u16::from_ne_bytes([rest[0], rest[1]]), u16::from_ne_bytes([rest[2], rest[3]]));
        let length = usize::from(length);
        if kind == INFO {
            let info = &rest[4..length];
            return Some((
                inode,
                Connection { local, peer, since_sent: word(info, 44), since_received: word(info, 52) },
            ));
        }
        rest = rest.get(length.next_multiple_of(4)..)?;
    }
    None
}

fn word(bytes: &[u8], offset: usize) -> u32 {
    u32::from_ne_bytes([bytes[offset], bytes[offset + 1], bytes[offset + 2], bytes[offset + 3]])
}
