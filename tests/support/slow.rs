//! A proxy before a store of any kind, which makes its requests slow.

use std::any::Any;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use super::Store;
use super::address::PORT;
use super::http_proxy::{Fate, Kind, Proxy};
use super::relay::{Connections, Pair, Relay, Verdict, lock, pump};

/// A connection that was silent for this long begins a new request.
const IDLE: Duration = Duration::from_millis(150);

/// A delay that outlasts each test.
pub(crate) const SILENCE: Duration = Duration::from_secs(300);

/// A running proxy. It stops on drop.
pub(crate) struct SlowProxy {
    /// The store as clients of the proxy see it.
    pub(crate) store: Store,
    delay: Arc<Mutex<Duration>>,
    _server: Box<dyn Any>,
}

impl SlowProxy {
    pub(crate) fn before(store: &Store) -> Self {
        let delay = Arc::<Mutex<Duration>>::default();
        let current = Arc::clone(&delay);
        let (url, server): (_, Box<dyn Any>) = if ["s3:", "kubernetes:"].iter().any(|it| store.url().starts_with(it)) {
            let proxy = Proxy::before(store, move |kind| match *lock(&current) {
                delay if kind == Kind::Write || delay == SILENCE => Fate::Delay(delay),
                _ => Fate::Forward,
            });
            (proxy.url.clone(), Box::new(proxy))
        } else {
            let (mut url, mut relays) = (store.url().to_owned(), Vec::new());
            for host in
                store.url().split(['/', '@', ',', '?']).filter_map(|part| part.strip_suffix(&format!(":{PORT}")))
            {
                let current = Arc::clone(&current);
                let relay = Relay::before(host, PORT, Connections::default(), move |pair| forward(&pair, &current));
                url = url.replace(&format!("{host}:"), &format!("{}:", relay.host()));
                relays.push(relay);
            }
            (url, Box::new(relays))
        };
        Self { store: Store::new().at_url(&url), delay, _server: server }
    }

    /// Lets each request take this much longer, however many round trips it has. Over HTTP only writes do, except in
    /// [`SILENCE`].
    pub(crate) fn delay(&self, delay: Duration) {
        *lock(&self.delay) = delay;
    }
}

fn forward(Pair { client, server }: &Pair, delay: &Arc<Mutex<Duration>>) {
    let (delay, mut last) = (Arc::clone(delay), None::<Instant>);
    pump((client, server), move |_| {
        let delay = *lock(&delay);
        if delay == SILENCE {
            return Verdict::Discard;
        }
        if last.is_none_or(|last| last.elapsed() > IDLE) {
            thread::sleep(delay);
        }
        last = Some(Instant::now());
        Verdict::Forward
    });
    pump((server, client), |_| Verdict::Forward);
}
