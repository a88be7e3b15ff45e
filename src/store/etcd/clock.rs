//! The time in records.
//!
//! etcd decides nothing by a clock, and has no request for the time. But each answer of HTTP has a date. A host whose clock is
//! wrong goes by that date, so that all hosts agree within a second. gRPC has no dates, so dlock also sends a request of
//! HTTP: without TLS beside the first request, and with TLS after it.

use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::error::RequestError;
use super::wire::api;
use super::wire::connection::Connection;
use super::{EtcdBackend, lock};
use crate::model::Timestamp;
use crate::os::clock::BootInstant;

/// The resolution of the date in microseconds.
const SECOND: i64 = 1_000_000;

/// The precision of the time. A host whose clock is within the second of the date goes by its own clock.
pub(super) const PRECISION: Duration = Duration::from_secs(1);

/// How soon to ask again for a date that did not come.
const ASK_AGAIN: Duration = Duration::from_secs(60);

/// When dlock has asked for the time, and with what success.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClockCheck {
    at: BootInstant,
    /// What this host's clock showed when the host started. It changes if the clock is set.
    clock_start: i64,
    /// The date that a member had told by then.
    date: Option<Timestamp>,
}

impl EtcdBackend {
    /// Returns the time of the cluster, as far as this process knows it, or that of the test clock.
    pub(super) fn clock(&self) -> Timestamp {
        lock(&self.clock).unwrap_or_else(|| own_clock().moved(self.ahead.load(Ordering::Relaxed)))
    }

    /// Returns the time of this host, or that of the test clock.
    pub(super) fn host_clock(&self) -> Timestamp {
        lock(&self.clock).unwrap_or_else(own_clock)
    }

    pub(super) fn has_test_clock(&self) -> bool {
        lock(&self.clock).is_some()
    }

    /// Returns whether to ask for the time, because no member has told it, or this host's clock was set since.
    pub(super) fn must_ask_time(&self) -> bool {
        lock(&self.clock_check).is_none_or(|check| {
            check.was_set() || check.date.is_none() && BootInstant::now().since(check.at) > ASK_AGAIN
        })
    }

    /// Returns whether a member has told the time. If not, [`Self::clock`] is the clock of this host.
    pub(super) fn knows_time(&self) -> bool {
        self.earliest_time().is_some()
    }

    /// Returns a time that the clock of a member has certainly reached, or `None` if no member has told the time.
    pub(super) fn earliest_time(&self) -> Option<Timestamp> {
        let check = (*lock(&self.clock_check))?;
        Some(check.date?.after(BootInstant::now().since(check.at)))
    }

    /// Learns the time of the cluster from the last answer, or from a request of its own if that has no date.
    pub(super) fn learn_time(&self, connection: &mut Connection, until: BootInstant) {
        let date = if connection.has_date() {
            connection.take_date(until)
        } else if self.must_ask_time() {
            connection.ask_date(until)
        } else {
            return;
        };
        let date = date.and_then(|(date, sent)| Some((parse_http_date(&date)?, sent)));
        let check = ClockCheck { at: BootInstant::now(), clock_start: clock_start(), date: date.map(|(date, _)| date) };
        let before = lock(&self.clock_check).replace(check);
        let ahead = match date {
            Some((date, sent)) => {
                let took = i64::try_from(check.at.since(sent).as_micros()).unwrap_or(i64::MAX);
                correction(self.ahead.load(Ordering::Relaxed), date, own_clock(), took)
            }
            // The correction was for another clock.
            None if before.is_some_and(|before| before.was_set()) => 0,
            None => return,
        };
        self.ahead.store(ahead, Ordering::Relaxed);
    }

    /// Returns the time after an answer of a member.
    pub(super) fn time(&self, connection: &mut Connection, until: BootInstant) -> Result<Timestamp, RequestError> {
        connection.request(&api::names_in(&self.address.keys_prefix(), "", 1), until)?;
        self.learn_time(connection, until);
        Ok(self.clock())
    }
}

impl ClockCheck {
    /// Returns whether this host's clock was set since.
    fn was_set(&self) -> bool {
        Duration::from_micros(self.clock_start.abs_diff(clock_start())) > PRECISION / 2
    }
}

/// Returns what this host's clock showed when the host started, in microseconds. It only changes if the clock is set.
fn clock_start() -> i64 {
    let since_boot = i64::try_from(BootInstant::now().as_duration().as_micros()).unwrap_or(i64::MAX);
    own_clock().micros().cast_signed().saturating_sub(since_boot)
}

fn own_clock() -> Timestamp {
    Timestamp::default().after(crate::os::clock::wall_clock())
}

/// Returns how far the members are ahead of this host. `ahead` is the value so far, which stays if it can be right.
///
/// The answer with this `date` arrived at `now` by the clock of this host, and `took` so many microseconds.
fn correction(ahead: i64, date: Timestamp, now: Timestamp, took: i64) -> i64 {
    // The member read its clock between the request and the answer, and has left out the fraction of the second.
    let least = date.micros().cast_signed().saturating_sub(now.micros().cast_signed());
    let most = least.saturating_add(SECOND).saturating_add(took);
    ahead.clamp(least, most)
}

/// Parses a date of HTTP: `Fri, 27 Nov 2026 21:12:42 GMT`.
fn parse_http_date(text: &str) -> Option<Timestamp> {
    const MONTHS: [&str; 12] = ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];
    let parts: Vec<&str> = text.split_ascii_whitespace().collect();
    let [_, day, month, year, time, _] = parts[..] else { return None };
    let month = MONTHS.iter().position(|name| *name == month)? + 1;
    let time = humantime::parse_rfc3339(&format!("{year}-{month:02}-{day}T{time}Z")).ok()?;
    let since_epoch: Duration = SystemTime::duration_since(&time, UNIX_EPOCH).ok()?;
    Some(Timestamp::default().after(since_epoch))
}

#[cfg(test)]
mod tests {
    use super::{SECOND, correction, parse_http_date};
    use crate::model::Timestamp;

    #[test]
    fn a_clock_is_corrected_only_as_far_as_the_date_proves_it_wrong() {
        const HOUR: i64 = 3600 * SECOND;
        let date = parse_http_date("Fri, 27 Nov 2026 21:12:42 GMT").expect("a date");
        assert_eq!(date.micros(), 1_795_813_962_000_000);
        let own = |ahead: i64| Timestamp::from_micros(date.micros()).moved(ahead);
        for (now, took, expected) in
            [(0, 0, 0), (SECOND - 1, 0, 0), (SECOND + 400, 400, 0), (-HOUR, 0, HOUR), (HOUR, 400, SECOND + 400 - HOUR)]
        {
            assert_eq!(correction(0, date, own(now), took), expected, "{now}");
        }
        for invalid in ["", "Fri, 27 Nov 2026", "Fri, 27 anF 2026 21:12:42 GMT", "a b c d e f"] {
            assert_eq!(parse_http_date(invalid), None, "{invalid}");
        }
        // A later answer makes the correction more exact.
        assert_eq!(correction(HOUR, date, own(-HOUR - 300), 0), HOUR + 300);
    }
}
