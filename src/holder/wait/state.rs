//! Decides each step of a wait: when to ask the store, and when to give up.
//!
//! [`WaitState::next`] takes the result of a step and returns the next one. It does no I/O, so the simulation can run it.

use std::mem;
use std::time::Duration;

use nix::sys::signal::Signal;

use super::limit::{FIRST_TIMEOUT, GRACE, WaitLimit};
use crate::holder::retry::{backoff_after_refusals, timed_out};
use crate::os::clock::BootInstant;
use crate::store::retry::{LONGEST_TRY, MAX_BACKOFF, REQUEST_TIMEOUT, backoff_time};
use crate::store::{ErrorKind, StoreError};

/// The minimum timeout of a try. The error of a request that was cut short says nothing about the store.
const MIN_TIMEOUT: Duration = Duration::from_millis(200);

/// The longest delay before the second try on a crowded store, and before later ones. It doubles each time, because each
/// try costs the store about as much as a hand-over.
const CROWD_BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(16));

/// That delay grows by this many times as long as the refusal took.
const RELIEF_FACTOR: u32 = 16;

/// The first and the longest delay of a waiter that may have a place in the queue, which it would lose.
const QUEUED_BACKOFF: (Duration, Duration) = (MAX_BACKOFF, Duration::from_secs(2));

/// How many times `--store-timeout` a run without `-w` waits for room. A store that never has any is set up wrongly.
const CROWDED_FACTOR: u32 = 30;

/// How many times `--store-timeout` dlock tries a store that was crowded and then fell silent. It may still be busy.
const BUSY_FACTOR: u32 = 6;

/// A store that answers, but has no room for this client.
struct Crowd {
    since: BootInstant,
    error: StoreError,
    backoff: Duration,
}

/// A store that does not serve this client.
struct Outage {
    since: BootInstant,
    error: StoreError,
    /// For how much longer tries may go without an answer before the store counts as silent.
    silence_left: Duration,
    /// How often in a row the store has refused the credentials.
    refusals: u32,
}

impl Outage {
    /// Returns whether the error of this outage names the cause better than a later `error`.
    ///
    /// The later try has used up its `timeout`, which may have been too short for a distant store.
    fn explains(&self, error: &StoreError, timeout: Duration) -> bool {
        if [error.kind, ErrorKind::Crowded].contains(&self.error.kind) {
            return timeout < REQUEST_TIMEOUT;
        }
        // The store has given a reason. Only a silence that is much longer than that answer shows that it is down now.
        error.kind == ErrorKind::Unreachable && timeout <= self.silence_left
    }
}

/// The state of a wait.
pub(crate) struct WaitState {
    pub(super) limit: WaitLimit,
    /// The step that is under way.
    step: Step,
    step_began: BootInstant,
    /// Whether a try may get the key. One that only reads can be abandoned.
    may_write: bool,
    /// Whether a request for the key has got no answer, and may yet take effect. Only a further request can settle that.
    is_unsettled: bool,
    /// The error of such a request, until the store has decided about the key. A crowded store answers, but decides nothing.
    undecided: Option<StoreError>,
    /// Whether the store has found the key busy.
    pub(super) was_taken: bool,
    /// When it has last done so.
    pub(super) confirmed_at: BootInstant,
    crowd: Option<Crowd>,
    outage: Option<Outage>,
    /// Since when the store refuses to notify this client, although it may take its requests.
    watch_refused_since: Option<BootInstant>,
    /// The result, and until when a pending try may delay it.
    end: Option<(End, BootInstant)>,
}

impl WaitState {
    /// Returns the state of a wait that begins now, and its first step. `may_write` is whether that may get the key.
    pub(super) fn start(limit: WaitLimit, now: BootInstant, may_write: bool, retry_after: Duration) -> (Self, Step) {
        // A request before the wait may have been throttled. `-w` does not apply yet, so the sleep has to fit into it.
        let room = limit.timeouts.store.min(limit.until.map_or(Duration::MAX, |until| until.since(now) / 2));
        let step = if !may_write || retry_after.is_zero() || retry_after > room {
            Step::Try(FIRST_TIMEOUT.min(limit.timeouts.store))
        } else {
            Step::Sleep(retry_after)
        };
        let state = Self {
            limit: limit.renewed(),
            step,
            step_began: now,
            may_write,
            is_unsettled: false,
            undecided: None,
            was_taken: false,
            confirmed_at: now,
            crowd: None,
            outage: None,
            watch_refused_since: None,
            end: None,
        };
        (state, step)
    }

    /// Takes the result of the last step, and returns the next one.
    ///
    /// `may_write` is whether the next try may get the key. The server wants no request for `retry_after`.
    pub(super) fn next(&mut self, now: BootInstant, news: News, may_write: bool, retry_after: Duration) -> Step {
        self.tick(now);
        let last = mem::replace(&mut self.step, Step::Stop);
        if self.end.is_some() {
            return Step::Stop;
        }
        let step = self.decide(now, last, news, retry_after);
        // A request that has to follow the last one gets as much time as a pending one.
        let grace = if matches!((last, step), (Step::Try(_), Step::Try(_))) { GRACE } else { Duration::ZERO };
        if self.deadline().is_some_and(|deadline| deadline.after(grace) <= now) {
            self.time_out(now);
        }
        if self.end.is_none() {
            self.step = step;
            self.step_began = now;
            self.may_write = may_write;
        }
        self.step
    }

    /// Returns the end of `-w` if it applies now. An unreachable store, and a request without an answer, get more time.
    fn deadline(&self) -> Option<BootInstant> {
        let answers = self.outage.is_none() || self.crowd.is_some();
        let end = self.limit.end().filter(|_| answers)?;
        if !self.is_unsettled {
            return Some(end);
        }
        self.outage.is_none().then(|| end.after(self.limit.timeouts.store))
    }

    /// Returns when [`WaitState::tick`] or [`WaitState::end`] must be called, unless there is news before.
    pub(crate) fn due(&self) -> Option<BootInstant> {
        match (&self.end, self.step) {
            (Some((_, latest)), _) => Some(*latest),
            // If dlock left now, a lease that this try gets would block the key for its ttl.
            (None, Step::Try(_)) if self.may_write => None,
            (None, Step::Try(_)) => self.deadline().map(|deadline| deadline.after(GRACE)),
            (None, _) => self.deadline(),
        }
    }

    /// Ends the wait if `-w` is over.
    pub(crate) fn tick(&mut self, now: BootInstant) {
        if self.due().is_some_and(|due| due <= now) {
            self.time_out(now);
        }
    }

    fn time_out(&mut self, now: BootInstant) {
        let wait = self.limit.timeouts.wait.unwrap_or_default();
        let end = match (&self.crowd, &self.undecided) {
            (Some(crowd), None) if self.was_taken => End::InDoubt(timed_out(&crowd.error, wait)),
            (Some(Crowd { error, .. }), _) | (None, Some(error)) => End::Failed(timed_out(error, wait)),
            // An earlier wait of the run has used up the time.
            _ if self.limit.is_only_crowded => {
                let error =
                    StoreError::new(ErrorKind::Crowded, "the store was overloaded, and then too slow to grant the key");
                End::Failed(timed_out(&error, wait))
            }
            _ => End::GaveUp,
        };
        self.leave(now, end);
    }

    /// Ends the wait before its time, as if `-w` were over.
    pub(super) fn give_up(&mut self, now: BootInstant) {
        self.leave(now, End::GaveUp);
    }

    /// Ends the wait without the key, unless it has a result.
    fn leave(&mut self, now: BootInstant, end: End) {
        if self.end.is_some() {
            return;
        }
        let latest = match self.step {
            Step::Try(timeout) if self.may_write => self.step_began.after(timeout),
            _ => now,
        };
        let is_fast = self.was_taken && self.limit.slow_answer.is_none() && self.crowd.is_none() && !self.is_pending();
        self.limit.begin_to_leave(latest, is_fast);
        self.end = Some((end, latest));
    }

    /// Ends the wait because of a signal, whatever other result it has.
    pub(crate) fn interrupt(&mut self, now: BootInstant, signal: Signal) {
        if !matches!(self.end, Some((End::Signal(_), _))) {
            self.end = Some((End::Signal(signal), now.after(GRACE)));
        }
    }

    /// Returns the result of the wait, or `None` if it goes on.
    ///
    /// A pending request should reach the store before the release that takes it back, so it delays the result.
    pub(crate) fn end(&self, now: BootInstant) -> Option<End> {
        let (end, latest) = self.end.as_ref()?;
        (!self.is_pending() || *latest <= now).then(|| end.clone())
    }

    /// Returns whether the store answers, but may have granted the key to a request that got no answer.
    pub(super) const fn may_hold_key(&self) -> bool {
        self.undecided.is_some() && self.outage.is_none()
    }

    /// Returns whether a request was sent and not answered yet.
    pub(super) const fn is_pending(&self) -> bool {
        matches!(self.step, Step::Try(_))
    }

    /// Returns the step after the `last` one.
    fn decide(&mut self, now: BootInstant, last: Step, news: News, retry_after: Duration) -> Step {
        let was_watching = matches!(last, Step::Watch(_));
        let took = now.since(self.step_began);
        // The wait for a silent server shows neither how fast the others are, nor that they still answer.
        let has_waited_in_vain = matches!(news, News::SomeTaken) && has_timed_out(last, took);
        if matches!(last, Step::Try(_)) && !matches!(news, News::Failed(_)) {
            self.undecided = None;
            if !has_waited_in_vain {
                self.limit.note_latency(took);
            }
        }
        match news {
            News::Granted if self.limit.end().is_some_and(|end| end.after(GRACE) < now) => {
                self.time_out(now);
                Step::Stop
            }
            News::Granted | News::Refused => self.stop(End::Answered, now),
            News::Taken | News::SomeTaken => {
                self.confirmed_at = if has_waited_in_vain { self.step_began } else { now };
                self.taken(now)
            }
            News::Again => {
                self.note_answer();
                self.next_try_after(now, retry_after)
            }
            News::Woken if was_watching => {
                self.watch_refused_since = None;
                self.next_try_after(now, retry_after)
            }
            News::Woken => self.retry(now),
            News::Failed(error) if !self.may_pass(&error) => self.stop(End::Failed(error), now),
            News::Failed(error) if was_watching => self.watch_failed(now, error, retry_after),
            News::Failed(error) => self.after_failed_try(now, last, error, retry_after),
        }
    }

    fn after_failed_try(&mut self, now: BootInstant, failed: Step, error: StoreError, retry_after: Duration) -> Step {
        let may_be_done = self.may_write && error.maybe_done;
        match error.kind {
            // Another write was faster, so the store answers. That may have been an earlier one of this client.
            ErrorKind::Contended => {
                self.outage = None;
                self.note_failure(may_be_done, &error);
                self.limit.has_waited |= self.limit.waits();
                Step::Sleep(retry_after.max(backoff_time(MAX_BACKOFF).saturating_sub(now.since(self.step_began))))
            }
            // The store answers, and will soon decide. If `-w` ends before that, the key has not been found busy.
            ErrorKind::Recovering => {
                self.note_answer();
                self.crowd = None;
                self.undecided = Some(error);
                Step::Sleep(backoff_time(MAX_BACKOFF))
            }
            _ if self.waits_for_room(&error, retry_after) => self.crowded(now, failed, error, retry_after),
            // The end of `-w` has cut the try short.
            _ if !may_be_done && self.deadline().is_some_and(|deadline| deadline <= now) => Step::Stop,
            _ => {
                self.note_failure(may_be_done, &error);
                self.unreachable(now, failed, error, retry_after)
            }
        }
    }

    /// Returns whether the store has told the run to wait, so that `-w` applies instead of `--store-timeout`.
    fn waits_for_room(&self, error: &StoreError, retry_after: Duration) -> bool {
        // A locked table only makes the store slow. A short `-w` must not give it less time than `-n` does.
        if error.is_blocked() && !self.limit.has_waited && self.limit.is_shorter_than_store_timeout() {
            return false;
        }
        // A server that names a time answers, too.
        self.limit.waits() && (error.kind == ErrorKind::Crowded || !retry_after.is_zero())
    }

    fn note_failure(&mut self, may_be_done: bool, error: &StoreError) {
        if may_be_done {
            self.is_unsettled = true;
            self.undecided.get_or_insert_with(|| error.clone());
        }
    }

    fn note_answer(&mut self) {
        self.outage = None;
        self.is_unsettled = false;
    }

    fn stop(&mut self, end: End, at: BootInstant) -> Step {
        self.end = Some((end, at));
        Step::Stop
    }

    /// Returns whether an error may be over soon.
    ///
    /// A store that has served this client and now refuses it may have new credentials, which reach this host later.
    fn may_pass(&self, error: &StoreError) -> bool {
        error.is_temporary() || error.kind == ErrorKind::Refused && self.was_taken
    }

    fn taken(&mut self, now: BootInstant) -> Step {
        self.was_taken = true;
        self.limit.is_only_crowded = false;
        self.limit.has_waited |= self.limit.waits();
        self.crowd = None;
        let had_failed = self.outage.is_some();
        self.note_answer();
        if !self.limit.waits() {
            self.give_up(now);
        }
        // The error that has ended the last watch may occur again at once.
        Step::Watch(if had_failed { backoff_time(MAX_BACKOFF) } else { Duration::ZERO })
    }

    /// Returns the next try of a wait that goes well. A request whose error did not matter may have got a `retry_after`.
    fn next_try_after(&self, now: BootInstant, retry_after: Duration) -> Step {
        if retry_after.is_zero() {
            self.next_try(now, false)
        } else {
            Step::Sleep(retry_after.min(self.limit.timeouts.store))
        }
    }

    /// Returns the next try after a sleep, or ends the wait if the store has no time left.
    fn retry(&mut self, now: BootInstant) -> Step {
        let Some(outage) = self.outage.as_ref().filter(|outage| self.end_of(outage) <= now) else {
            return self.next_try(now, true);
        };
        let tried = Duration::from_secs(self.end_of(outage).since(outage.since).as_secs());
        self.stop(End::Failed(timed_out(&outage.error, tried.max(self.limit.timeouts.store))), now)
    }

    fn next_try(&self, now: BootInstant, is_retry: bool) -> Step {
        let time = self.outage.as_ref().map_or(self.limit.timeouts.store, |outage| self.end_of(outage).since(now));
        // A slow store needs a long try, and a lost request a further one.
        let mut timeout = (time * 2 / 3).clamp(REQUEST_TIMEOUT, LONGEST_TRY).min(time);
        if self.outage.is_none() && (self.was_taken || self.crowd.is_some()) {
            timeout = timeout.min(REQUEST_TIMEOUT);
        }
        // A waiter that was just woken is likely to get the key. To cut that request short would only need another one.
        if let Some(deadline) = self.deadline().filter(|_| is_retry || !self.was_taken) {
            timeout = timeout.min(deadline.after(GRACE).since(now));
        }
        Step::Try(timeout.max(MIN_TIMEOUT))
    }

    /// Returns until when dlock tries a store that does not answer.
    fn end_of(&self, outage: &Outage) -> BootInstant {
        let usual = outage.since.after(self.limit.timeouts.store);
        if self.crowd.is_none() {
            return usual;
        }
        let busy = outage.since.after(self.limit.timeouts.store.saturating_mul(BUSY_FACTOR));
        self.limit.until.map_or(busy, |until| until.clamp(usual, busy))
    }

    /// Lets a request find out why a watch has failed.
    fn watch_failed(&mut self, now: BootInstant, error: StoreError, retry_after: Duration) -> Step {
        let timeout = self.limit.timeouts.store;
        // A watch that has lasted long was not refused at its start.
        if now.since(self.step_began) > timeout {
            self.watch_refused_since = None;
        }
        if !error.is_temporary() && now.since(*self.watch_refused_since.get_or_insert(now)) >= timeout {
            return self.stop(End::Failed(error), now);
        }
        if error.kind == ErrorKind::Crowded || !retry_after.is_zero() {
            self.crowd = Some(Crowd { since: now, error: error.clone(), backoff: QUEUED_BACKOFF.0 });
        }
        self.outage = Some(Outage { since: now.after(retry_after), error, silence_left: FIRST_TIMEOUT, refusals: 0 });
        Step::Sleep(retry_after)
    }

    /// Waits for room in the store, for as long as `-w` allows.
    fn crowded(&mut self, now: BootInstant, failed: Step, error: StoreError, retry_after: Duration) -> Step {
        self.limit.is_only_crowded |= !self.limit.has_waited;
        self.limit.has_waited = true;
        self.note_answer();
        let since = self.crowd.as_ref().map_or(self.step_began, |crowd| crowd.since);
        let longest = self.limit.timeouts.store.saturating_mul(CROWDED_FACTOR);
        let left = self.limit.until.unwrap_or(since.after(longest)).since(now);
        if self.limit.until.is_none() && left.is_zero() {
            return self.stop(End::Failed(timed_out(&error, longest)), now);
        }
        let (first, highest) = if self.was_taken { QUEUED_BACKOFF } else { CROWD_BACKOFF };
        let backoff = self.crowd.as_ref().map_or(first, |crowd| highest.min(crowd.backoff * 2));
        self.crowd = Some(Crowd { since, error, backoff });
        let took = now.since(self.step_began);
        let delay = if has_timed_out(failed, took) {
            // The try has waited itself, for example in the queue of a pooler.
            backoff_time(backoff).saturating_sub(took)
        } else {
            // A store that is slow to refuse is overloaded. Clients that it has not answered yet need its time.
            backoff_time(highest.min(backoff + took * RELIEF_FACTOR))
        };
        // A long delay must not use up the last chance.
        Step::Sleep(delay.min(MAX_BACKOFF.max(left / 2)).max(retry_after.min(left)))
    }

    /// Tries a store again until its time is over. `failed` is the try.
    fn unreachable(&mut self, now: BootInstant, failed: Step, error: StoreError, retry_after: Duration) -> Step {
        let took = now.since(self.step_began);
        let used_up = match failed {
            Step::Try(timeout) if has_timed_out(failed, took) => Some(timeout),
            _ => None,
        };
        let silence_left = FIRST_TIMEOUT.max(took * 2);
        let mut outage = match self.outage.take() {
            // A try of a client that has waited before may have been too short for a slow store, and does not count.
            None if self.limit.has_waited => Outage { since: now, error, silence_left, refusals: 0 },
            // The first try is short, so another one follows in any case.
            None if retry_after.is_zero() => {
                self.outage = Some(Outage { since: self.step_began, error, silence_left, refusals: 0 });
                return self.next_try(now, true);
            }
            None => Outage { since: self.step_began, error, silence_left, refusals: 0 },
            Some(outage) if used_up.is_some_and(|timeout| outage.explains(&error, timeout)) => {
                Outage { silence_left: outage.silence_left.saturating_sub(took), ..outage }
            }
            Some(outage) => Outage { error, silence_left, ..outage },
        };
        outage.refusals = if outage.error.is_temporary() { 0 } else { outage.refusals + 1 };
        let backoff = self.crowd.as_ref().map_or(backoff_after_refusals(outage.refusals), |crowd| crowd.backoff);
        let left = self.end_of(&outage).since(now);
        self.outage = Some(outage);
        if left < MIN_TIMEOUT {
            return Step::Sleep(left);
        }
        // The last try should be sent in time, without many others right before it.
        Step::Sleep(backoff_time(backoff).max(retry_after).min(left.saturating_sub(MIN_TIMEOUT)))
    }
}

/// Returns whether a try that `took` this long has used up its time.
fn has_timed_out(step: Step, took: Duration) -> bool {
    matches!(step, Step::Try(timeout) if took > timeout * 9 / 10)
}

// The steps of a wait, their results, and the ways in which a wait ends.

/// What the caller of [`WaitState`](super::State) has to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Send the next request, with this timeout.
    Try(Duration),
    /// Sleep for this time, and then until the key may be free.
    Watch(Duration),
    Sleep(Duration),
    /// Send no more requests. [`WaitState::end`](super::WaitState::end) tells why.
    Stop,
}

/// The result of a step.
#[derive(Debug)]
pub(super) enum News {
    Granted,
    /// The store has given an answer that no wait can change.
    Refused,
    /// The key is busy.
    Taken,
    /// Some keys of a pool are busy. The servers of the others have not answered.
    SomeTaken,
    /// The store has answered, and another request has to follow at once.
    Again,
    /// A watch or a sleep is over.
    Woken,
    Failed(StoreError),
}

/// Why a wait has ended.
#[derive(Clone, Debug)]
pub(crate) enum End {
    /// The result is that of the last try.
    Answered,
    /// The caller does not wait any longer for the busy key.
    GaveUp,
    /// `-w` is over. The key was busy, but the store has failed with this error since.
    InDoubt(StoreError),
    Failed(StoreError),
    Signal(Signal),
}

#[cfg(test)]
mod tests {
    use std::iter;

    use super::*;
    use crate::holder::wait::limit::Timeouts;
    use crate::store::Rejection;

    #[test]
    fn a_try_without_an_answer_does_not_excuse_the_store_as_slow() {
        let at = |millis| BootInstant::since_boot(Duration::from_millis(millis));
        let timeouts =
            Timeouts { wait: Some(Duration::from_secs(10)), store: Duration::from_secs(10), release: Duration::MAX };
        let (mut state, _) = WaitState::start(WaitLimit::new(timeouts, at(0)), at(0), false, Duration::ZERO);
        let silence = News::Failed(StoreError::new(ErrorKind::Unreachable, "it did not answer in time"));
        for (millis, news) in [(10, News::Taken), (5100, News::Woken), (10_100, silence)] {
            state.next(at(millis), news, false, Duration::ZERO);
        }
        assert!(matches!(state.end(at(10_100)), Some(End::GaveUp)));
        assert!(state.limit.needs_fresh_answer(at(10), at(10_100)));
    }

    /// Returns the error after `--store-timeout`, if each try gets the status 423 after the next of these `latencies`.
    fn last_error(store_timeout: u64, mut latencies: impl Iterator<Item = u64>) -> String {
        let timeouts = Timeouts { wait: None, store: Duration::from_secs(store_timeout), release: Duration::MAX };
        let unknown = StoreError { rejection: Some(Rejection::Unknown), ..StoreError::new(ErrorKind::Unfit, "423") };
        let mut now = BootInstant::since_boot(Duration::ZERO);
        let (mut state, mut step) = WaitState::start(WaitLimit::new(timeouts, now), now, true, Duration::ZERO);
        loop {
            let (took, news) = match step {
                Step::Try(timeout) => match latencies.next().map(Duration::from_millis) {
                    Some(latency) if latency <= timeout => (latency, News::Failed(unknown.clone())),
                    _ => (timeout, News::Failed(StoreError::new(ErrorKind::Unreachable, "silence"))),
                },
                Step::Sleep(time) | Step::Watch(time) => (time, News::Woken),
                Step::Stop => break,
            };
            now = now.after(took);
            step = state.next(now, news, true, Duration::ZERO);
        }
        let Some(End::Failed(error)) = state.end(now) else { panic!("the wait has not failed") };
        error.message
    }

    #[test]
    fn a_last_try_that_is_too_short_does_not_hide_what_the_store_has_said() {
        for (timeout, latency) in [(2, 600), (2, 1100), (20, 6000)] {
            assert_eq!(last_error(timeout, iter::repeat(latency)), format!("423; gave up after {timeout}s"));
        }
    }

    #[test]
    fn an_old_answer_does_not_hide_that_the_store_has_fallen_silent() {
        assert_eq!(last_error(5, iter::once(10)), "silence; gave up after 5s");
        assert_eq!(last_error(50, iter::repeat_n(5000, 2)), "silence; gave up after 50s");
    }
}
