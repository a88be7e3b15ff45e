//! A proxy before a store of any kind, which makes its requests slow.

use std::any::Any;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use super::Store;
use super::address::PORT;
use super::http_proxy::{Fate, Kind, Proxy};
use super::redis::{Server, Servers};
use super::relay::{Connections, Pair, Relay, Verdict, lock, pump};

/// A connection that was silent for this long begins a new request.
const IDLE: Duration = Duration::from_millis(150);

/// The password by which the proxy knows a client that it does not delay. Redis takes any for its default user.
const BYPASS: &str = "bypass";

/// A delay that outlasts each test.
pub(crate) const SILENCE: Duration = Duration::from_secs(300);

/// What a proxy does to requests.
#[derive(Default)]
struct Delay {
    span: Duration,
    is_for_each_round_trip: bool,
    /// Whether a request has had to wait for that.
    was_met: bool,
    /// The time before which connections were opened that pass nothing on.
    forgotten_at: Option<Instant>,
    /// The time after which such connections were opened.
    ignores_from: Option<Instant>,
}

/// A running proxy. It stops on drop.
pub(crate) struct SlowProxy {
    /// The store as clients of the proxy see it.
    pub(crate) store: Store,
    /// The way to a ring without delay. Its servers know the addresses that its first client has used.
    bypass: Option<Store>,
    delay: Arc<Mutex<Delay>>,
    _server: Box<dyn Any>,
}

impl SlowProxy {
    pub(crate) fn before(store: &Store) -> Self {
        let delay = Arc::<Mutex<Delay>>::default();
        let current = Arc::clone(&delay);
        let (url, server): (_, Box<dyn Any>) = if ["s3:", "kubernetes:"].iter().any(|it| store.url().starts_with(it)) {
            let proxy = Proxy::before(store, move |kind| {
                let mut delay = lock(&current);
                if kind == Kind::Write && delay.forgotten_at.take().is_some() {
                    return Fate::Delay(SILENCE);
                }
                if kind == Kind::Write || delay.span == SILENCE { Fate::Delay(delay.span) } else { Fate::Forward }
            });
            (proxy.url.clone(), Box::new(proxy))
        } else if let Some(Servers::Sentinels(group)) = &store.servers {
            before_group(store, &group.servers, &group.sentinels, &delay)
        } else if let Some(Servers::Cluster(group)) = &store.servers {
            before_group(store, &group.nodes, &[], &delay)
        } else {
            let (mut url, mut relays) = (store.url().to_owned(), Vec::new());
            for host in
                store.url().split(['/', '@', ',', '?']).filter_map(|part| part.strip_suffix(&format!(":{PORT}")))
            {
                let current = Arc::clone(&current);
                let relay =
                    Relay::before(host, PORT, Connections::default(), move |pair| forward(&pair, &current, PORT));
                url = url.replace(&format!("{host}:"), &format!("{}:", relay.host()));
                relays.push(relay);
            }
            (url, Box::new(relays))
        };
        let bypass = url.strip_prefix("redis+ring://").map(|rest| format!("redis+ring://default:{BYPASS}@{rest}"));
        let bypass = bypass.map(|url| Store::new().at_url(&url));
        Self { store: Store::new().at_url(&url), bypass, delay, _server: server }
    }

    /// Returns the store behind the proxy, for requests that are not delayed.
    pub(crate) fn bypass<'a>(&'a self, store: &'a Store) -> &'a Store {
        self.bypass.as_ref().unwrap_or(store)
    }

    /// Lets each request take this much longer, however many round trips it has. Over HTTP only writes do, except in
    /// [`SILENCE`].
    pub(crate) fn delay(&self, delay: Duration) {
        *lock(&self.delay) = Delay { span: delay, ..Delay::default() };
    }

    /// Delays all that a client sends over a plain connection.
    pub(crate) fn delay_each_round_trip(&self, delay: Duration) {
        *lock(&self.delay) = Delay { span: delay, is_for_each_round_trip: true, ..Delay::default() };
    }

    /// Lets the open connections fall silent, as a firewall does that forgets them. Over HTTP, the next write gets no answer.
    pub(crate) fn forget_connections(&self) {
        lock(&self.delay).forgotten_at = Some(Instant::now());
    }

    /// Lets only the open connections answer, as a server does that has a long queue of logins.
    pub(crate) fn ignore_new_connections(&self) {
        lock(&self.delay).ignores_from = Some(Instant::now());
    }

    /// Returns whether a request on a plain connection has met the present delay.
    pub(crate) fn has_delayed(&self) -> bool {
        lock(&self.delay).was_met
    }
}

/// Starts relays for a group of Redis servers that name each other. Only the `slow` ones have the delay.
fn before_group(store: &Store, slow: &[Server], fast: &[Server], delay: &Arc<Mutex<Delay>>) -> (String, Box<dyn Any>) {
    static NEXT_PORT: AtomicU16 = AtomicU16::new(PORT + 10);
    let port = NEXT_PORT.fetch_add(1, Ordering::Relaxed);
    let start = |server: &Server, delay: Arc<Mutex<Delay>>| {
        let forward = move |pair| forward(&pair, &delay, port);
        Relay::at((server.host.clone(), port), (server.host.clone(), PORT), Connections::default(), forward)
    };
    let mut relays: Vec<_> = slow.iter().map(|server| start(server, Arc::clone(delay))).collect();
    relays.extend(fast.iter().map(|server| start(server, Arc::default())));
    (store.url().replace(&format!(":{PORT}"), &format!(":{port}")), Box::new(relays))
}

/// Forwards a connection. Where a reply of Redis names the port of a server, the client gets `port`.
fn forward(Pair { client, server }: &Pair, delay: &Arc<Mutex<Delay>>, port: u16) {
    let (delay, mut last) = (Arc::clone(delay), None::<Instant>);
    let opened = Instant::now();
    let mut is_bypass = false;
    pump((client, server), move |request| {
        is_bypass |= request.windows(BYPASS.len()).any(|bytes| bytes == BYPASS.as_bytes());
        if is_bypass {
            return Verdict::Forward;
        }
        let Delay { span, is_for_each_round_trip, forgotten_at, ignores_from, .. } = *lock(&delay);
        if span == SILENCE || forgotten_at.is_some_and(|at| opened < at) || ignores_from.is_some_and(|at| at < opened) {
            return Verdict::Discard;
        }
        if is_for_each_round_trip || last.is_none_or(|last| last.elapsed() > IDLE) {
            lock(&delay).was_met = true;
            thread::sleep(span);
        }
        last = Some(Instant::now());
        Verdict::Forward
    });
    let (old, new) = (format!("{PORT}\r\n"), format!("{port}\r\n"));
    pump((server, client), move |reply| {
        for at in 1..reply.len() {
            if b":\n".contains(&reply[at - 1]) && reply[at..].starts_with(old.as_bytes()) {
                reply[at..at + new.len()].copy_from_slice(new.as_bytes());
            }
        }
        Verdict::Forward
    });
}
