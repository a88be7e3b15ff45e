//! Requests a key, and waits until its record may have changed.
//!
//! A waiter sleeps on its own list (`BLPOP`), at most until the next end of a lease that the record names.

use std::io;
use std::time::Duration;

use redis::{Value, cmd};
use serde_json::json;

use super::address::Endpoint;
use super::cluster::{Redirection, RoutedCommand, disagreement};
use super::error::RequestError;
use super::pool::{RequestOptions, is_refusal};
use super::reply::{self, AcquireReply, QueuedReply, Reply, ScriptReply, accepted};
use super::script::micros;
use super::{RedisStore, lock};
use crate::model::{AcquireRequest, Decision, Key, LeaseId, LevelId, Timestamp, WAITER_TTL, WaitMode};
use crate::os::clock::BootInstant;
use crate::store::{Cx, StoreError, WaitFor};

/// The first time limit for a waiter's request if another server may take over.
///
/// A waiter that hangs on a frozen server would miss the offer of the new one. The limit grows if the servers are slow.
pub(super) const WAITER_TIMEOUT: Duration = Duration::from_secs(1);

/// The default time to wait for messages to a holder.
const HOLD_WAIT: Duration = Duration::from_secs(16);

/// The delay after which other waiters react to an overdue end. They do so if the watcher is dead, too.
const OVERDUE_GRACE: Duration = Duration::from_millis(1500);

/// The minimum of the same delay if another server may take over.
///
/// The queue of the new server may be an old copy in which many waiters are dead. Up to a quarter of a second is added
/// to this, so that the waiters do not all react at once.
const FAILOVER_OVERDUE_GRACE: Duration = Duration::from_millis(200);

/// The time by which a server may exceed the timeout of a blocking command.
const REPLY_GRACE: Duration = Duration::from_secs(1);

/// How often to check whether awaited leases have ended.
///
/// Several processes may wait for the same lease, and only one of them gets the message.
const END_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How often a waiter reads the record if another server may take over.
///
/// The new server's queue may be an old copy that begins with waiters that have already had their turn. This interval
/// is short enough to take an offer before the waiter is passed over, and to pass over the others.
const FAILOVER_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The maximum number of redirections while waiting.
const MAX_REDIRECTS: usize = 4;

/// A waiter's position in the queue, and what it watches for.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct QueuePosition {
    /// The server's clock in its last message, and the local time of that message.
    clock: (Timestamp, BootInstant),
    /// When the next lease or offer may end without a message, and whether this waiter is the one that watches for it.
    next_end: Option<Timestamp>,
    is_watcher: bool,
    /// How long to leave an overdue end to the watcher.
    grace: Duration,
    /// When the last sign of life was sent, and how long it counts.
    last_sign: BootInstant,
    sign_ttl: Duration,
}

impl QueuePosition {
    fn new(queued: QueuedReply, heard: BootInstant, sign_ttl: Duration, grace: Duration) -> Self {
        let QueuedReply { now, next_end, is_watcher } = queued;
        Self { clock: (now, heard), next_end, is_watcher, grace, last_sign: heard, sign_ttl }
    }

    /// Returns when to send the next sign of life.
    ///
    /// That leaves time for a second try. Together with reading the record and the next sleep, it makes three
    /// commands every 16 seconds.
    fn next_sign(&self) -> BootInstant {
        self.last_sign.after(self.sign_ttl * 2 / 3)
    }

    /// Returns the server's clock at a local time.
    fn server_time_at(&self, instant: BootInstant) -> Timestamp {
        self.clock.0.after(instant.since(self.clock.1))
    }

    /// Returns the local time at which the server's clock shows `stamp`.
    fn local_time_of(&self, stamp: Timestamp) -> BootInstant {
        self.clock.1.after(stamp.since(self.clock.0))
    }

    /// Returns when to read the record.
    fn next_check(&self) -> Option<BootInstant> {
        self.next_end.map(|next| self.local_time_of(next.after(self.watch_grace())))
    }

    /// Returns whether the next end should have happened by now.
    fn is_overdue(&self) -> bool {
        let now = self.server_time_at(BootInstant::now());
        self.next_end.is_some_and(|next| next.after(self.watch_grace()) <= now)
    }

    fn watch_grace(&self) -> Duration {
        if self.is_watcher { Duration::ZERO } else { self.grace }
    }

    /// Applies a message of the lock script: `watch NEXT NOW`. Returns `None` if it is another message.
    fn apply_message(&mut self, message: &str) -> Option<()> {
        let mut numbers = message.strip_prefix("watch ")?.split(' ');
        let next = numbers.next()?;
        let now = numbers.next()?.parse().map(Timestamp::from_micros).ok()?;
        // The message may be old, so it only corrects a clock that is behind.
        if now > self.server_time_at(BootInstant::now()) {
            self.clock = (now, BootInstant::now());
        }
        self.next_end = next.parse().map(Timestamp::from_micros).ok();
        self.is_watcher = true;
        Some(())
    }
}

impl RedisStore {
    /// Sends a request to acquire a key.
    pub(super) fn request_key(
        &self,
        key: &Key,
        request: &AcquireRequest,
        within: Duration,
    ) -> Result<ScriptReply, RequestError> {
        let args = acquire_arguments(request, self.voter_stamp.as_deref());
        let options = RequestOptions { level: Some(request.level), ..self.durable(Cx::within(within)) };
        self.run_script_with(options, key, "acquire", &[&args])
    }

    /// Requests a key from a server that is no voter.
    pub(super) fn request_alone(
        &self,
        key: &Key,
        request: &AcquireRequest,
        within: Duration,
    ) -> Result<Decision, StoreError> {
        let waits = request.wait_mode != WaitMode::None && self.router.has_failover();
        let (sent, limit) = (BootInstant::now(), *lock(&self.waiter_timeout));
        let reply = self.request_key(key, request, if waits { within.min(limit) } else { within });
        let heard = BootInstant::now();
        if let Ok(reply) = &reply {
            self.note_level(request.level, reply, sent, request.ttl.unwrap_or_default());
        }
        *lock(&self.waiter_timeout) = match &reply {
            Ok(_) => WAITER_TIMEOUT.max(heard.since(sent) * 2),
            Err(failure) if failure.is_timeout() => within.min(limit).max(WAITER_TIMEOUT) * 3 / 2,
            Err(_) => limit,
        };
        let read = |reply: &Reply| Ok(self.record_answer(request, reply.acquire_result()?, heard));
        reply.and_then(|reply| reply.read(read)).map_err(|failure| self.store_error(failure))
    }

    /// Stores the clock and the queue position of an answer that arrived at `heard`, and returns its result.
    pub(super) fn record_answer(
        &self,
        request: &AcquireRequest,
        AcquireReply { answer, clock, queued }: AcquireReply,
        heard: BootInstant,
    ) -> Decision {
        self.store_clock(clock);
        let mut positions = lock(&self.positions);
        match queued {
            Some(queued) => positions.insert(
                request.level,
                QueuePosition::new(queued, heard, sign_of_life_ttl(request), self.overdue_grace(request.level)),
            ),
            None => positions.remove(&request.level),
        };
        answer
    }

    /// Returns how long a waiter leaves an overdue end to the watcher.
    fn overdue_grace(&self, level: LevelId) -> Duration {
        if !self.router.has_failover() {
            return OVERDUE_GRACE;
        }
        FAILOVER_OVERDUE_GRACE + Duration::from_millis(u64::from(level.secret().bytes().fold(0, u8::wrapping_add)))
    }

    /// Waits for a change. Returns whether there was a message or another reason to ask again.
    pub(super) fn await_change(
        &self,
        key: &Key,
        wait_for: &WaitFor,
        timeout: Option<Duration>,
    ) -> Result<bool, RequestError> {
        let until = timeout.map(|timeout| BootInstant::now().after(timeout));
        match wait_for {
            WaitFor::Turn(level) => self.await_turn(key, *level, until).map(|()| true),
            // Leave some of the time to the caller, and an idle connection for the release when the command ends.
            WaitFor::Hold(level) => {
                let span = timeout.unwrap_or(HOLD_WAIT);
                let list = self.part_name(key, &format!("wake:{}", level.secret()));
                self.pop(key, &[list], span * 9 / 10, span / 10, 1).map(|message| message.is_some())
            }
            WaitFor::Ends(leases) => {
                let span = timeout.map_or(END_POLL_INTERVAL, |timeout| timeout.min(END_POLL_INTERVAL));
                let list = |lease: &LeaseId| self.part_name(key, &format!("wake:end:{}", lease.secret()));
                let lists: Vec<String> = leases.iter().map(list).collect();
                self.pop(key, &lists, span, REPLY_GRACE, 0).map(|message| message.is_some())
            }
        }
    }

    /// Sleeps until it is time to ask for the key again.
    fn await_turn(&self, key: &Key, level: LevelId, until: Option<BootInstant>) -> Result<(), RequestError> {
        let Some(mut position) = lock(&self.positions).get(&level).copied() else { return Ok(()) };
        let initial = position;
        let list = self.part_name(key, &format!("wake:{}", level.secret()));
        let outcome = loop {
            let sign = position.next_sign();
            let wake = [Some(sign), position.next_check(), until].into_iter().flatten().min().unwrap_or(sign);
            let span = if self.router.has_failover() { wake.left().min(FAILOVER_POLL_INTERVAL) } else { wake.left() };
            match self.pop(key, std::slice::from_ref(&list), span, REPLY_GRACE, 0) {
                Err(failure) => break Err(failure),
                Ok(Some(message)) if position.apply_message(&message).is_some() => continue,
                Ok(Some(_)) => break Ok(()),
                Ok(None) => {}
            }
            if until.is_some_and(|until| until.left().is_zero()) {
                break Ok(());
            }
            let sends_sign = sign.left().is_zero();
            match self.check_record(key, level, &mut position, sends_sign) {
                Ok(true) => {}
                done => break done.map(drop),
            }
        };
        let mut positions = lock(&self.positions);
        // A waiter of a quorum may have asked this node in the meantime. The position in that reply is newer.
        if positions.get(&level) == Some(&initial) {
            positions.insert(level, position);
        }
        outcome
    }

    /// Reads the next end from the record, and sends a sign of life if that is due.
    ///
    /// Returns whether to keep sleeping. That is not so if the end has passed, or if the waiter is no longer in the
    /// queue.
    fn check_record(
        &self,
        key: &Key,
        level: LevelId,
        position: &mut QueuePosition,
        sends_sign: bool,
    ) -> Result<bool, RequestError> {
        let slot = self.slot(key);
        let request = |command| RoutedCommand::new(slot, command);
        let mut requests = vec![request(cmd("HGET").arg(self.part_name(key, "record")).arg("next").take())];
        if sends_sign {
            let good_until = position.server_time_at(BootInstant::now()).after(position.sign_ttl).micros();
            let mut sign = cmd("ZADD");
            sign.arg(self.part_name(key, "life")).arg("XX").arg("CH").arg(good_until).arg(level.secret());
            requests.push(request(sign));
        }
        let mut replies = vec![Value::Nil; requests.len()];
        for (indexes, answers) in self.router.ask_all(&requests, self.options(Cx::default())) {
            let (answers, server) = answers?;
            for (index, reply) in indexes.into_iter().zip(answers) {
                replies[index] = accepted(reply).map_err(|failure| failure.at_server(&server))?;
            }
        }
        if sends_sign {
            position.last_sign = BootInstant::now();
            if replies.pop().as_ref().and_then(reply::number) == Some(0) {
                return Ok(false);
            }
        }
        // While there are waiters, the record names the next end. If it does not, the record was lost.
        let Some(next) = replies.first().and_then(reply::number).map(Timestamp::from_micros) else { return Ok(false) };
        position.next_end = Some(next);
        let sleep_on = !position.is_overdue();
        if !position.is_watcher && !self.router.has_failover() {
            // The watcher takes care of it unless something goes wrong.
            position.next_end = None;
        }
        Ok(sleep_on)
    }

    /// Takes a message from one of the lists, or returns `None` if there is none within `span`.
    ///
    /// The server may exceed that by `grace`. A holder leaves this number of idle connections `reserved`.
    fn pop(
        &self,
        key: &Key,
        lists: &[String],
        span: Duration,
        grace: Duration,
        reserved: usize,
    ) -> Result<Option<String>, RequestError> {
        let slot = self.slot(key);
        let until = BootInstant::now().after(span);
        let mut server = self.router.server_of(slot, until.after(grace))?;
        let mut asking = false;
        for _ in 0..MAX_REDIRECTS {
            let popped = self.pop_at(&server, asking, lists, until, grace, reserved);
            let refusal = match &popped {
                Ok(refusal @ Value::ServerError(_)) => Some(refusal),
                Ok(_) => None,
                // The server may only be slow. The next renewal of a holder has no time to look for it again.
                Err(failure) if failure.is_timeout() && reserved > 0 => None,
                Err(_) => {
                    self.router.update_route(Cx::default(), slot, &server, None);
                    None
                }
            };
            match refusal.and_then(|refusal| self.router.update_route(Cx::default(), slot, &server, Some(refusal))) {
                Some(Redirection::Moved(to)) => (server, asking) = (to, false),
                Some(Redirection::Ask(to)) => (server, asking) = (to, true),
                Some(Redirection::TryAgain | Redirection::Down) | None => {
                    return match popped.map_err(|failure| failure.at_server(&server))? {
                        Value::Nil => Ok(None),
                        Value::Array(pair) => Ok(pair.get(1).and_then(reply::text).map(str::to_owned)),
                        Value::ServerError(error) => Err(RequestError::from(error).at_server(&server)),
                        _ => Err(RequestError::Protocol.at_server(&server)),
                    };
                }
            }
        }
        Err(disagreement().at_server(&server))
    }

    fn pop_at(
        &self,
        server: &Endpoint,
        asking: bool,
        lists: &[String],
        until: BootInstant,
        grace: Duration,
        reserved: usize,
    ) -> Result<Value, RequestError> {
        let pool = &self.router.pool;
        // The server may have restarted, and then the holder has to renew at once.
        if reserved > 0 && pool.is_closed(server) {
            return Err(RequestError::Io(io::ErrorKind::UnexpectedEof.into()));
        }
        let mut connection = match pool.take_idle(server, reserved) {
            Some(connection) => connection,
            None => pool.open(server, until.after(grace))?,
        };
        if asking {
            let replies = connection.ask(&[cmd("ASKING")], until.after(grace).left())?;
            if let Some(refusal) = replies.into_iter().find(is_refusal) {
                return Ok(refusal);
            }
        }
        // Zero would mean no timeout.
        let span = until.left().max(Duration::from_millis(10));
        let mut pop = cmd("BLPOP");
        pop.arg(lists).arg(format!("{:.3}", span.as_secs_f64()));
        let reply = connection.ask_blocking(pop, span, grace)?;
        pool.keep(Cx::default(), connection);
        Ok(reply)
    }
}

/// Returns the arguments of `acquire`. In a quorum, the stamp of the server list belongs to them.
fn acquire_arguments(request: &AcquireRequest, voter_stamp: Option<&str>) -> String {
    let mut args = json!({
        "lease": request.lease,
        "level": request.level,
        "mode": request.mode,
        "ttl": micros(request.ttl.unwrap_or_default()),
        "good_for": micros(sign_of_life_ttl(request)),
        "min_hold": micros(request.min_hold),
        "max_reentry": request.max_reentry,
        "attended": request.attended,
        "info": json!(request.info).to_string(),
    });
    if let Some(fence) = request.if_fence {
        args["if_fence"] = fence.to_string().into();
    }
    if let Some(proposal) = request.proposal {
        args["fence"] = proposal.fence.to_string().into();
        args["again"] = proposal.again.into();
        args["list"] = voter_stamp.into();
    }
    args.to_string()
}

/// Returns for how long an acquire request counts as a sign of life of the waiter.
fn sign_of_life_ttl(request: &AcquireRequest) -> Duration {
    match request.wait_mode {
        WaitMode::None => Duration::ZERO,
        // This store notices a dead waiter only by its silence.
        WaitMode::Attended => WAITER_TTL,
        WaitMode::SignOfLife(span) => span,
    }
}
