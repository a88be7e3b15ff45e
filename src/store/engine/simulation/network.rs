//! The way between the clients and the server. It delays and loses messages, and freezes clients.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use super::memory::{Refusal, RequestError, Tables};
use super::weather::{Forecast, Weather};
use super::{FAULTS_END, below, up_to};
use crate::os::clock::{BootInstant, sleep};
use crate::store::lock;

/// The longest time that a message usually takes.
const LATENCY: Duration = Duration::from_millis(20);

/// The longest freeze of a client, and the longest delay of a late request. It is longer than all leases and signs of life.
const MAX_DELAY: Duration = Duration::from_secs(40);

type LateRequest = Box<dyn FnOnce(&mut Tables) + Send>;

pub(super) struct Network {
    tables: Mutex<Tables>,
    /// The requests whose clients have given up, each with the time of its arrival.
    late: Mutex<Vec<(BootInstant, LateRequest)>>,
    /// Each kind of fault hits one in this many requests.
    rarity: u64,
    forecast: Mutex<Forecast>,
    cut: Mutex<Option<Cut>>,
    /// How often clients have begun to connect.
    connections: AtomicU32,
    /// Whether the server tells holders that they are many.
    pub(super) has_many_holders: AtomicBool,
}

/// A time `from` which the open connections are silent for good. So are those that are opened `until` a later time.
#[derive(Clone, Copy)]
pub(super) struct Cut {
    pub(super) from: BootInstant,
    pub(super) until: BootInstant,
}

impl Network {
    pub(super) fn new(tables: Tables, rarity: u64, forecast: Forecast) -> Self {
        let (tables, forecast) = (Mutex::new(tables), Mutex::new(forecast));
        Self {
            tables,
            late: Mutex::default(),
            rarity,
            forecast,
            cut: Mutex::default(),
            connections: AtomicU32::new(0),
            has_many_holders: AtomicBool::new(false),
        }
    }

    pub(super) fn weather(&self) -> Weather {
        lock(&self.forecast).now()
    }

    /// Replaces the forecast by one spell of `weather`.
    pub(super) fn set_weather(&self, weather: Weather, until: BootInstant) {
        *lock(&self.forecast) = Forecast(vec![(until, weather)]);
    }

    pub(super) fn cut(&self, cut: Cut) {
        *lock(&self.cut) = Some(cut);
    }

    pub(super) fn connections(&self) -> u32 {
        self.connections.load(Ordering::Relaxed)
    }

    /// Opens a connection. Returns when that began.
    pub(super) fn connect(&self, until: BootInstant) -> Result<BootInstant, RequestError> {
        let opened = BootInstant::now();
        self.connections.fetch_add(1, Ordering::Relaxed);
        self.pass(opened, until)?;
        if let Weather::Queue(delay) = self.weather() {
            sleep(delay.min(until.left()));
        }
        let is_full = self.weather() == Weather::Full;
        self.request(until, move |_| if is_full { Err(RequestError::Server(Refusal::Full)) } else { Ok(opened) })?
    }

    /// Waits in vain if a connection that was `opened` then is cut.
    pub(super) fn pass(&self, opened: BootInstant, until: BootInstant) -> Result<(), RequestError> {
        let is_cut = lock(&self.cut).is_some_and(|cut| cut.from.left().is_zero() && opened <= cut.until);
        if is_cut { silence(until) } else { Ok(()) }
    }

    /// Returns whether a fault occurs now.
    pub(super) fn fails(&self) -> bool {
        BootInstant::now() < FAULTS_END && below(self.rarity) == 0
    }

    /// Does the same as [`Self::request`] for a write, which a slow server executes also if its client has given up.
    pub(super) fn write<T>(
        &self,
        until: BootInstant,
        write: impl FnOnce(&mut Tables) -> T + Send + 'static,
    ) -> Result<T, RequestError> {
        let weather = self.weather();
        if let Weather::Slow(delay) | Weather::Lagging(delay, _) = weather {
            if until.left() < delay {
                lock(&self.late).push((BootInstant::now().after(delay), Box::new(|tables| drop(write(tables)))));
                return silence(until);
            }
            sleep(delay);
        }
        let reply = self.request(until, write);
        if let Weather::Lagging(_, lag) = weather {
            if until.left() < lag {
                return silence(until);
            }
            sleep(lag);
        }
        reply
    }

    /// Sends a request, and waits for its reply until `until`.
    pub(super) fn request<T>(
        &self,
        until: BootInstant,
        request: impl FnOnce(&mut Tables) -> T + Send + 'static,
    ) -> Result<T, RequestError> {
        self.freeze_sometimes();
        if until.left().is_zero() || self.fails() {
            return silence(until);
        }
        if self.fails() {
            lock(&self.late).push((until.after(some_delay()), Box::new(|tables| drop(request(tables)))));
            return silence(until);
        }
        sleep(up_to(LATENCY));
        if let Weather::Throttled(retry_after) = self.weather() {
            return Err(RequestError::Server(Refusal::Throttled(retry_after)));
        }
        let reply = {
            let mut tables = lock(&self.tables);
            for (_, late) in lock(&self.late).extract_if(.., |(arrival, _)| arrival.left().is_zero()) {
                late(&mut tables);
            }
            request(&mut tables)
        };
        if self.fails() {
            // A connection that breaks leaves time for another try.
            return if below(2) == 0 {
                silence(until)
            } else {
                Err(RequestError::Io(std::io::ErrorKind::UnexpectedEof.into()))
            };
        }
        sleep(up_to(LATENCY));
        self.freeze_sometimes();
        Ok(reply)
    }

    fn freeze_sometimes(&self) {
        if self.fails() {
            sleep(some_delay());
        }
    }
}

/// Waits in vain for a reply.
fn silence<T>(until: BootInstant) -> Result<T, RequestError> {
    sleep(until.left());
    Err(RequestError::Timeout)
}

/// Returns a delay. Short ones are as likely as long ones.
fn some_delay() -> Duration {
    up_to(MAX_DELAY / (1 << below(8)))
}
