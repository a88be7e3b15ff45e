//! Acquires any one of several keys: `dlock run --or`.

use std::collections::BTreeSet;
use std::os::unix::net::UnixDatagram;
use std::sync::Arc;

use super::all_keys::{Acquisition, Waited};
use super::lease::enclosing::{self, OwnScript};
use super::lease::stop::{Skip, Stop};
use super::lease::turn::{self, Turn};
use super::lease::{acquire, wait_progress};
use crate::cli::args;
use crate::config;
use crate::connect::open_store;
use crate::exit::ExitError;
use crate::holder::LeaseSet;
use crate::holder::wait::{self, PoolClaim, Reopen, TakenKey};
use crate::model::{AcquireRequest, Key, SkipReason};
use crate::store::OpenMode;
use crate::url_scheme::Scheme;
use crate::view::messages;

/// Keys of which a run needs any one.
pub(super) struct KeyPool {
    /// The keys in the order of the command line.
    pub(super) keys: Vec<Key>,
    /// Carries the key that was acquired to the guardian, which is forked before that.
    choice: (UnixDatagram, UnixDatagram),
}

impl KeyPool {
    /// Parses the keys of a run. Returns `None` without `--or`.
    pub(super) fn read(run: &args::Run) -> Result<Option<Self>, ExitError> {
        if run.or.is_empty() {
            return Ok(None);
        }
        let mut keys = Vec::new();
        let mut named = BTreeSet::new();
        for name in [&run.key].into_iter().chain(&run.or) {
            let key = config::key(name)?;
            if named.insert(key.clone()) {
                keys.push(key);
            }
        }
        let choice = UnixDatagram::pair().and_then(|pair| pair.1.set_nonblocking(true).map(|()| pair));
        Ok(Some(Self { keys, choice: choice.map_err(|error| ExitError::os("cannot start the guardian", &error))? }))
    }

    /// Returns the key that dlock has acquired. Only the guardian calls this, and only once.
    pub(super) fn chosen(&self) -> Option<Key> {
        let mut index = [0; size_of::<usize>()];
        self.choice.1.recv(&mut index).ok()?;
        self.keys.get(usize::from_ne_bytes(index)).cloned()
    }

    /// Waits for one of the keys, and returns it. Adds its lease to the empty set `leases`.
    pub(super) fn acquire(&self, run: &mut Acquisition, leases: &mut LeaseSet) -> Result<Key, Stop> {
        let Acquisition { settings, store, .. } = *run;
        let options: Vec<_> = self.keys.iter().map(|key| run.requests().options_for(key)).collect();
        let requests = options.iter().map(|options| Ok((options.key.clone(), run.requests().request(options)?)));
        let requests: Vec<_> = requests.collect::<Result<_, ExitError>>()?;
        let is_database = Scheme::is_of_database(store.identity());
        let reopen = is_database.then(|| -> Reopen {
            let settings = settings.clone();
            Box::new(move || open_store(&settings, OpenMode::Lock))
        });
        let claim = PoolClaim::new(Arc::clone(store), reopen, requests.clone(), run.limit);
        let start_wait = |taken: &[TakenKey], _| {
            if let Some((taken, request)) = first_turn(taken, &requests) {
                // Another key may become free, even if this turn never ends.
                return turn::start_wait(store, taken, request).or_else(|| Some(Box::new(())));
            }
            let options = &run.plan.request;
            let is_endless = |taken: &TakenKey| {
                enclosing::way_out(&taken.holders).is_some()
                    || OwnScript::of_run(taken, options).is_some_and(|script| script.is_endless())
            };
            let scripts: Vec<_> = taken.iter().filter_map(|taken| OwnScript::of_run(taken, options)).collect();
            let can_enter = scripts.iter().any(|script| script.shared_lease().is_some());
            if can_enter || !taken.is_empty() && taken.iter().all(is_endless) {
                return None;
            }
            if let Some(script) = scripts.first() {
                script.announce_wait();
            }
            let mut progress = wait_progress::show(settings, &self.keys, None);
            for (key, request) in &requests {
                progress = turn::add_notice(progress, store, &TakenKey::find(taken, key), request);
            }
            Some(progress)
        };
        let ended = wait::wait(claim, *run.limit, leases, run.events, &start_wait)?;
        let answer = ended.conclude(run.limit)?;
        for options in &options {
            if run.finds_other_way(&answer, options)? {
                return self.acquire(run, leases);
            }
        }
        let position = |key: &Key| self.keys.iter().position(|other| other == key).unwrap_or_default();
        match run.accept(answer, |key| options[position(key)].clone())? {
            Waited::Lease(lease) => {
                let key = lease.key().clone();
                // Without it, a message of the guardian names the first key.
                let _ = self.choice.0.send(&position(&key).to_ne_bytes());
                leases.add(lease);
                run.report.set_key(&key);
                Ok(key)
            }
            Waited::Busy(taken) => Err(self.give_up(run, &taken, &requests).into()),
        }
    }

    /// Returns the skip of the run. Its message says who holds the keys.
    fn give_up(&self, run: &mut Acquisition, taken: &[TakenKey], requests: &[(Key, AcquireRequest)]) -> Skip {
        let options = &run.plan.request;
        let store = &**run.store;
        let turn =
            first_turn(taken, requests).and_then(|(taken, request)| Turn::find(&taken.key, &taken.holders, request));
        let own_script = taken.iter().find_map(|taken| OwnScript::of_run(taken, options));
        let gave_up = acquire::gave_up(options);
        let end = match (turn, way_out(taken), own_script) {
            (Some(turn), ..) => format!("; {}", turn.refusal(&gave_up)),
            (_, Some(way_out), _) => way_out.into(),
            (.., Some(script)) => gave_up + &script.refusal(),
            _ => {
                let holders: Vec<_> = taken.iter().flat_map(|taken| taken.holders.clone()).collect();
                acquire::other_slots(options.mode, &holders) + &gave_up
            }
        };
        let first = TakenKey::find(taken, &options.key);
        let holders = messages::all_taken(if taken.is_empty() { std::slice::from_ref(&first) } else { taken });
        let message = format!("no key is free{}: {holders}{end}", messages::place(run.settings, store));
        run.report.set_holders(&first.holders, first.now);
        let mut skip = Skip::busy(options, &first.holders, message);
        skip.cx = run.limit.last_requests();
        // The trace tells only of the first key.
        let is_paused = |key: &Key| TakenKey::find(taken, key).holders.iter().any(|holder| holder.pause.is_some());
        skip.reason = if self.keys.iter().all(is_paused) { SkipReason::Paused } else { SkipReason::Timeout };
        skip
    }
}

/// Returns the first key at which the run waits for its turn inside a lease, with the request for that key.
fn first_turn<'a>(
    taken: &'a [TakenKey],
    requests: &'a [(Key, AcquireRequest)],
) -> Option<(&'a TakenKey, &'a AcquireRequest)> {
    requests.iter().find_map(|(key, request)| {
        let taken = taken.iter().find(|taken| taken.key == *key)?;
        Turn::find(key, &taken.holders, request).map(|_| (taken, request))
    })
}

/// Returns how to get a key if an enclosing run holds all of them, so that a wait would never end.
fn way_out(taken: &[TakenKey]) -> Option<&'static str> {
    taken.iter().map(|taken| enclosing::way_out(&taken.holders)).reduce(Option::and)?
}
