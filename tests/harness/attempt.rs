//! Runs a test once, in a thread of its own, and keeps what the harness knows about that attempt.
//!
//! The kernel's name of that thread identifies the attempt. Threads that the test starts inherit the name, which a
//! thread-local variable would not do.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CString;
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, Once, PoisonError};
use std::time::{Duration, Instant};
use std::{mem, panic, process, thread};

use nix::sys::prctl;

use crate::verdict::Evidence;
use crate::{diagnosis, load};

/// How often the limit and the timers of guardians are checked.
const INTERVAL: Duration = Duration::from_millis(50);

/// How long a test that hung has to clean up after its processes were killed.
const CLEAN_UP: Duration = Duration::from_secs(3);

/// The running attempts, by the name of their threads.
static RUNNING: Mutex<BTreeMap<String, Arc<Attempt>>> = Mutex::new(BTreeMap::new());

/// One run of a test.
pub(crate) struct Attempt {
    pub(crate) thread_name: String,
    pub(crate) started: Instant,
    notes: Mutex<Notes>,
}

/// What an attempt has started and seen.
#[derive(Default)]
pub(crate) struct Notes {
    pub(crate) evidence: Evidence,
    /// Whether the test has shared holders or slots.
    pub(crate) shares_keys: bool,
    /// Whether the test has finished a round since the last check of its limit.
    pub(crate) has_advanced: bool,
    /// The guardians to watch, each with the time of its timer at the last check.
    pub(crate) guardians: BTreeMap<i32, Option<Instant>>,
    /// The URLs of the stores.
    pub(crate) urls: BTreeSet<String>,
    /// The logs of the test's own servers, each with the address of the server.
    pub(crate) logs: BTreeMap<PathBuf, String>,
    pub(crate) remarks: Remarks,
    /// The seed, if the test has asked for it.
    pub(crate) seed: Option<u64>,
    /// The messages of the first and the last panic.
    messages: Vec<String>,
    /// When and where the first thread panicked.
    panic: Option<(Instant, String)>,
}

/// What the caller has to know about a test that has passed.
#[derive(Debug, Default)]
pub struct Remarks {
    /// Why the test, or a part of it, could not run.
    pub skipped: BTreeSet<String>,
    /// The shortest lease or time limit of the test.
    pub shortest_limit: Option<Duration>,
}

/// How an attempt has ended.
pub(crate) enum End {
    Passed(Remarks),
    Failed(Failure),
    /// It has not ended within its limit. The text shows its processes.
    Hung(String),
}

/// An attempt that failed.
pub(crate) struct Failure {
    pub(crate) started: Instant,
    /// When it failed. It may have ended much later.
    pub(crate) at: Instant,
    /// Where it failed, and the beginning of the message.
    pub(crate) description: String,
    /// The whole messages.
    pub(crate) report: String,
    pub(crate) evidence: Evidence,
}

/// Runs a test until it ends or `limit` is over.
pub(crate) fn run(name: &str, body: impl FnOnce() + Send + 'static, limit: Duration) -> End {
    let attempt = Attempt::register();
    // The channel is closed when the body has returned or panicked.
    let (alive, end) = mpsc::channel::<()>();
    let thread_name = CString::new(&*attempt.thread_name).expect("it has no zero byte");
    let test = thread::Builder::new().name(name.into()).spawn(move || {
        let _alive = alive;
        prctl::set_name(&thread_name).expect("a thread can be named");
        body();
    });
    let test = test.expect("a thread starts");
    // A stall adds only one interval to this time. On a busy machine, only a part of each interval counts.
    let mut waited = Duration::ZERO;
    while waited < limit && end.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
        attempt.check_guardians();
        waited = if mem::take(&mut attempt.notes().has_advanced) {
            Duration::ZERO
        } else {
            waited + load::usable_part(INTERVAL)
        };
    }
    attempt.check_guardians();
    let end = if waited >= limit {
        let limit = humantime::format_duration(limit);
        let processes = diagnosis::describe(&attempt);
        let report = format!("{}\n{name} has not ended after {limit}\n{processes}", attempt.notes().report());
        diagnosis::kill_processes(&attempt);
        // A thread cannot be killed. If it still hangs after this, it ends with the process.
        let _ = end.recv_timeout(CLEAN_UP);
        End::Hung(report)
    } else if test.join().is_ok() {
        End::Passed(mem::take(&mut attempt.notes().remarks))
    } else {
        let notes = attempt.notes();
        let (at, description) = notes.panic.clone().unwrap_or((Instant::now(), "an unknown place".into()));
        let evidence = notes.evidence.clone();
        End::Failed(Failure { started: attempt.started, at, description, report: notes.report(), evidence })
    };
    lock(&RUNNING).remove(&attempt.thread_name);
    diagnosis::kill_late_releases();
    end
}

impl Notes {
    /// Returns the messages of a failed attempt, and its seed.
    fn report(&self) -> String {
        let mut lines = self.messages.clone();
        lines.extend(self.seed.map(|seed| format!("DLOCK_TEST_SEED={seed} repeats the cases of this test")));
        lines.join("\n")
    }
}

impl Remarks {
    pub(crate) fn add_limit(&mut self, limit: Duration) {
        self.shortest_limit = Some(limit.min(self.shortest_limit.unwrap_or(limit)));
    }
}

impl Attempt {
    fn register() -> Arc<Self> {
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        static HOOK: Once = Once::new();
        HOOK.call_once(note_panics);
        let thread_name = format!("attempt-{}", COUNT.fetch_add(1, Ordering::Relaxed));
        let attempt =
            Arc::new(Self { thread_name: thread_name.clone(), started: Instant::now(), notes: Mutex::default() });
        lock(&RUNNING).insert(thread_name, Arc::clone(&attempt));
        attempt
    }

    /// Returns the attempt that the calling thread belongs to, or `None` in a thread that tests share.
    pub(crate) fn current() -> Option<Arc<Self>> {
        let thread_name = prctl::get_name().expect("a thread has a name");
        lock(&RUNNING).get(&*thread_name.to_string_lossy()).cloned()
    }

    /// Returns a text that no other attempt on this machine has.
    pub(crate) fn mark(&self) -> String {
        format!("{}-{}", process::id(), self.thread_name)
    }

    /// Returns whether this is the mark of an attempt of this process that has ended.
    pub(crate) fn has_ended(mark: &str) -> bool {
        mark.strip_prefix(&format!("{}-", process::id())).is_some_and(|name| !lock(&RUNNING).contains_key(name))
    }

    pub(crate) fn notes(&self) -> MutexGuard<'_, Notes> {
        lock(&self.notes)
    }

    /// Notes the timers of guardians that have expired since the last check.
    fn check_guardians(&self) {
        let Notes { guardians, evidence, .. } = &mut *self.notes();
        for (guardian, due) in guardians {
            let now = Instant::now();
            evidence.deadlines.extend(due.filter(|due| *due <= now));
            *due = diagnosis::timer_of(*guardian).map(|left| now + left);
        }
    }
}

/// Makes each panic note its time and place in its attempt.
fn note_panics() {
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        if let Some((attempt, place)) = Attempt::current().zip(panic.location()) {
            let payload = panic.payload();
            let message = payload.downcast_ref::<String>().map(String::as_str).or(payload.downcast_ref().copied());
            let beginning: String = message.unwrap_or_default().chars().take_while(|c| *c != '\n').take(80).collect();
            let description = format!("{}:{}: {beginning}", place.file(), place.line());
            let mut notes = attempt.notes();
            notes.panic.get_or_insert((Instant::now(), description));
            // A property test panics for each case that it tries, and names the smallest case last.
            notes.messages.truncate(1);
            notes.messages.push(panic.to_string());
        }
        print(panic);
    }));
}

/// Locks a mutex, even if a test has panicked with it.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
