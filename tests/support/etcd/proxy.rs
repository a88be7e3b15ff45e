//! A proxy in front of an etcd server that simulates network faults.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use nix::unistd::Pid;

use super::{PEERS, PORT, Server};
use crate::support::Running;
use crate::support::relay::{Connections, Pair, Relay, Verdict, copy, lock, pump};
use crate::support::sockets::listens;
use crate::support::tcp::local_addresses;

/// A running proxy. It stops on drop.
pub(crate) struct Proxy {
    relay: Relay,
    state: Arc<Mutex<State>>,
}

/// A fault that affects one connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The request arrives, but all replies are lost.
    Mute,
    /// The request arrives, but the connection ends before the reply.
    Cut,
}

#[derive(Default)]
struct State {
    /// The delay of the server's replies.
    delay: Duration,
    /// The fault that affects the next connection on which a client sends this text.
    fault: Option<(&'static str, Fault)>,
    /// Whether clients get the answer of a server that only speaks HTTP/1.1.
    refuses_http_2: bool,
    /// Whether all data is dropped while connections stay open.
    drops_all: bool,
    /// The process whose connections drop all data.
    blocked_process: Option<Pid>,
    /// The local ports of that process's connections.
    blocked_ports: BTreeSet<u16>,
}

impl Proxy {
    /// Starts a proxy between clients and a server.
    pub(crate) fn to(server: &str) -> Self {
        Self::before(server, PORT)
    }

    /// Starts a proxy between a server and the other members of its cluster.
    pub(super) fn to_peer(server: &str) -> Self {
        Self::before(server, PEERS)
    }

    fn before(server: &str, port: u16) -> Self {
        let state = Arc::default();
        let shared = Arc::clone(&state);
        let relay = Relay::before(server, port, Connections::default(), move |pair| forward(&pair, &shared));
        Self { relay, state }
    }

    /// Returns its address.
    pub(crate) fn host(&self) -> &str {
        self.relay.host()
    }

    /// Returns the URL `of` a store with the proxy in place of the server.
    pub(crate) fn url(&self, of: &str) -> String {
        let query = of.split_once('?').map_or_else(String::new, |(_, query)| format!("?{query}"));
        format!("etcd://{}:{PORT}{query}", self.host())
    }

    /// Returns whether a dlock is blocked until the server sends an event.
    pub(crate) fn is_listened_to_by(&self, dlock: &Running) -> bool {
        listens(dlock.pid().as_raw(), &[self.host().to_owned()])
    }

    /// Behaves like a proxy that only speaks HTTP/1.1 from now on.
    pub(crate) fn refuse_http_2(&self) {
        lock(&self.state).refuses_http_2 = true;
    }

    /// Delays all replies of the server.
    pub(crate) fn delay(&self, delay: Duration) {
        lock(&self.state).delay = delay;
    }

    /// Sets the fault for the next connection on which a client sends this text.
    pub(crate) fn inject(&self, words: &'static str, fault: Fault) {
        lock(&self.state).fault = Some((words, fault));
    }

    /// Returns whether that fault has occurred.
    pub(crate) fn fault_occurred(&self) -> bool {
        lock(&self.state).fault.is_none()
    }

    /// Drops all data in both directions from now on.
    pub(crate) fn drop_all(&self) {
        lock(&self.state).drops_all = true;
    }

    /// Forwards data again, over new connections. The old ones are closed, because they have lost data.
    pub(crate) fn heal(&self) {
        let mut state = lock(&self.state);
        state.drops_all = false;
        state.blocked_process = None;
        state.blocked_ports.clear();
        drop(state);
        self.cut();
    }

    /// Closes all connections.
    pub(crate) fn cut(&self) {
        self.relay.cut();
    }
}

/// Cuts a server off from the other members of its cluster, in both directions.
///
/// `proxies` contains, for each of the `servers`, the proxy through which the others reach it.
pub(super) fn cut_off(isolated: &Server, servers: &[Server], proxies: &[Proxy]) {
    for (server, proxy) in servers.iter().zip(proxies) {
        if server.host == isolated.host {
            proxy.drop_all();
            continue;
        }
        let mut state = lock(&proxy.state);
        state.blocked_process = Some(isolated.pid());
        state.blocked_ports = ports(isolated.pid(), proxy.host()).collect();
    }
}

/// Returns the local ports of a process's connections to this host.
///
/// Connections to other hosts are left out, because other processes may use the same ports there.
fn ports(pid: Pid, host: &str) -> impl Iterator<Item = u16> {
    let port = |(local, _): (String, String)| local.rsplit(':').next().and_then(|port| port.parse().ok());
    local_addresses(pid.as_raw()).into_iter().filter(move |(_, peer)| peer == host).filter_map(port)
}

impl State {
    /// Returns what to do with data on a connection from this port.
    fn verdict(&self, port: u16) -> Verdict {
        if self.drops_all || self.blocked_ports.contains(&port) { Verdict::Discard } else { Verdict::Forward }
    }
}

/// Checks whether a new connection comes from the blocked process.
fn register_connection(state: &Mutex<State>, host: &str, port: u16) {
    let Some(pid) = lock(state).blocked_process else { return };
    // The state is not locked meanwhile, because that would delay the heartbeats of the other members.
    let is_blocked = ports(pid, host).any(|other| other == port);
    let mut state = lock(state);
    if is_blocked && state.blocked_process == Some(pid) {
        state.blocked_ports.insert(port);
    } else {
        state.blocked_ports.remove(&port);
    }
}

/// Forwards data between a client and the server.
fn forward(Pair { client, server }: &Pair, state: &Arc<Mutex<State>>) {
    // The port and the address that the client connected from and to.
    let port = client.peer_addr().map_or(0, |from| from.port());
    let host = client.local_addr().map_or_else(|_| String::new(), |at| at.ip().to_string());
    register_connection(state, &host, port);
    let occurred = Arc::new(Mutex::new(None));
    let (shared, fault) = (Arc::clone(state), Arc::clone(&occurred));
    let mut answers = copy(client);
    pump((client, server), move |data| {
        let mut state = lock(&shared);
        if state.refuses_http_2 && data.starts_with(b"PRI * HTTP/2.0") {
            // The client may be gone.
            let _ = answers.write_all(b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n");
            return Verdict::Close;
        }
        let contains = |words: &str| data.windows(words.len()).any(|part| part == words.as_bytes());
        if let Some((_, next)) = state.fault.take_if(|(words, _)| contains(words)) {
            *lock(&fault) = Some(next);
        }
        state.verdict(port)
    });
    let shared = Arc::clone(state);
    pump((server, client), move |_| {
        let delay = lock(&shared).delay;
        thread::sleep(delay);
        match *lock(&occurred) {
            Some(Fault::Cut) => Verdict::Close,
            Some(Fault::Mute) => Verdict::Discard,
            None => lock(&shared).verdict(port),
        }
    });
}
