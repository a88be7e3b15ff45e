//! The common part of all proxies. A relay listens on its own address and opens a connection to the server for each
//! client.

#[cfg(any(feature = "etcd", feature = "mysql", feature = "nats", feature = "postgres"))]
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;

use super::address::new_host;

/// A listener that forwards connections to a server. It stops on drop.
pub(crate) struct Relay {
    host: String,
    port: u16,
    server: (String, u16),
    connections: Connections,
    /// Whether new connections are refused.
    is_refusing: Arc<Mutex<bool>>,
    forward: Arc<dyn Fn(Pair) + Send + Sync>,
}

/// A client's connection to the proxy, and the matching connection to the server.
pub(crate) struct Pair {
    pub(crate) client: TcpStream,
    pub(crate) server: TcpStream,
}

/// All open connections of a proxy.
#[derive(Clone, Default)]
pub(crate) struct Connections(Arc<Mutex<Vec<TcpStream>>>);

/// What a proxy does with the data that it has read.
#[cfg(any(feature = "etcd", feature = "mysql", feature = "nats", feature = "postgres"))]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Forward,
    /// Drops the data.
    Discard,
    /// Drops the data and closes the connection.
    Close,
}

impl Relay {
    /// Starts a relay in front of a server, at the same port.
    ///
    /// `forward` forwards the data of each connection, in its own threads.
    pub(crate) fn before(
        server: &str,
        port: u16,
        connections: Connections,
        forward: impl Fn(Pair) + Send + Sync + 'static,
    ) -> Self {
        Self::at((new_host(), port), (server.to_owned(), port), connections, forward)
    }

    /// Starts a relay like [`Self::before`], at the given address.
    pub(crate) fn at(
        (host, port): (String, u16),
        server: (String, u16),
        connections: Connections,
        forward: impl Fn(Pair) + Send + Sync + 'static,
    ) -> Self {
        let relay = Self { host, port, server, connections, is_refusing: Arc::default(), forward: Arc::new(forward) };
        relay.admit();
        relay
    }

    pub(crate) fn host(&self) -> &str {
        &self.host
    }

    /// Closes all connections.
    pub(crate) fn cut(&self) {
        self.connections.cut();
    }

    /// Closes all connections, and refuses new ones.
    pub(crate) fn refuse(&self) {
        *lock(&self.is_refusing) = true;
        // Each connection wakes the listener, until it sees the flag and stops.
        while TcpStream::connect((&*self.host, self.port)).is_ok() {}
        self.cut();
    }

    /// Accepts connections, at first or again after `refuse`.
    pub(crate) fn admit(&self) {
        *lock(&self.is_refusing) = false;
        let listener = TcpListener::bind((&*self.host, self.port)).expect("the address is unused");
        let (server, connections) = (self.server.clone(), self.connections.clone());
        let (is_refusing, forward) = (Arc::clone(&self.is_refusing), Arc::clone(&self.forward));
        thread::spawn(move || {
            while let Ok((client, _)) = listener.accept() {
                if *lock(&is_refusing) {
                    return;
                }
                // If the server is down, the client's connection is closed.
                let Ok(server) = TcpStream::connect((&*server.0, server.1)) else { continue };
                for connection in [&client, &server] {
                    connection.set_nodelay(true).expect("it is TCP");
                    lock(&connections.0).push(copy(connection));
                }
                forward(Pair { client, server });
            }
        });
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.refuse();
    }
}

impl Connections {
    /// Closes all connections.
    pub(crate) fn cut(&self) {
        for connection in lock(&self.0).drain(..) {
            // The connection may be closed already.
            let _ = connection.shutdown(Shutdown::Both);
        }
    }
}

/// Forwards data in one direction until either side disconnects, in a new thread.
///
/// `judge` may change the data, and decides what happens to it.
#[cfg(any(feature = "etcd", feature = "mysql", feature = "nats", feature = "postgres"))]
pub(crate) fn pump((from, to): (&TcpStream, &TcpStream), mut judge: impl FnMut(&mut [u8]) -> Verdict + Send + 'static) {
    let (mut from, mut to) = (copy(from), copy(to));
    thread::spawn(move || {
        let mut bytes = vec![0; 1 << 20];
        while let Ok(length @ 1..) = from.read(&mut bytes) {
            let data = &mut bytes[..length];
            let verdict = judge(data);
            if verdict == Verdict::Close || verdict == Verdict::Forward && to.write_all(data).is_err() {
                break;
            }
        }
        end([from, to]);
    });
}

/// Closes both connections.
pub(crate) fn end(connections: [TcpStream; 2]) {
    for connection in connections {
        let _ = connection.shutdown(Shutdown::Both);
    }
}

pub(crate) fn copy(connection: &TcpStream) -> TcpStream {
    connection.try_clone().expect("the socket can be cloned")
}

/// Locks a mutex even if a test failed while it held the lock. The proxy must still shut down.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
