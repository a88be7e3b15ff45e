//! Reads and writes the variables that list the leases of the enclosing runs.

use std::env;
use std::ffi::OsString;

use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use super::origin::config;
use crate::exit::ExitError;
use crate::model::{Key, LeaseId, LevelId};
use crate::os::process::ProcessIdentity;

/// What stands for the store in an entry that names a level.
const LEVEL: &str = "level";

/// What stands for the store and the key in an entry with the `DLOCK_LEASE` of a script.
const SCRIPT: &str = "script";

/// The leases that the enclosing runs hold, outermost first.
///
/// `DLOCK_HELD` lists them separated by blanks. Each entry is `STORE,KEY,LEASE`, with the store and the key
/// percent-encoded. Each run also adds `level,LEASE,LEVEL`, so that a nested run can tell the runs around it from those beside
/// it. A run that replaces the `DLOCK_LEASE` of a script keeps that id as `script,script,LEASE`. Older versions take both for
/// keys of other stores, and pass them on.
///
/// `DLOCK_HELD_BY` lists the dlock processes that hold them, each as `LEASE,PROCESS`. A daemon that was started in a run
/// keeps both variables. It can tell from the processes that the run is over, and gets the key like any other process.
#[derive(Debug, Default)]
pub(crate) struct EnclosingLeases {
    held: Vec<(String, String, LeaseId)>,
    holders: Vec<(LeaseId, String)>,
    /// The id that a script has put into `DLOCK_LEASE`, unless an enclosing run has entered that lease.
    named: Option<LeaseId>,
    /// The leases of scripts that this run enters.
    of_scripts: Vec<LeaseId>,
}

impl EnclosingLeases {
    /// The name of the variable with the leases.
    pub(crate) const VARIABLE: &'static str = "DLOCK_HELD";

    /// The name of the variable with the processes.
    const HOLDERS_VARIABLE: &'static str = "DLOCK_HELD_BY";

    /// Reads the leases from the environment, without those of runs that are over.
    ///
    /// # Errors
    /// An [`ExitError`] with code 78 if dlock did not write `DLOCK_HELD`. Ignoring it could make this run wait for a key
    /// that an enclosing run holds.
    pub(crate) fn read() -> Result<Self, ExitError> {
        let read = |name| env::var_os(name).unwrap_or_default();
        let (held, holders) = (read(Self::VARIABLE), read(Self::HOLDERS_VARIABLE));
        let mut leases =
            held.to_str().and_then(|held| Self::parse(held, &holders.to_string_lossy())).ok_or_else(|| {
                config("DLOCK_HELD has a value that dlock did not write; unset it to ignore enclosing runs")
            })?;
        // Only `renew`, `release` and `check` need a valid id there.
        let named = read("DLOCK_LEASE").to_str().and_then(|id| LeaseId::parse(id).ok());
        let kept = leases.held.extract_if(.., |(store, ..)| store == SCRIPT).last().map(|(.., lease)| lease);
        leases.named = named.into_iter().chain(kept).find(|named| leases.held.iter().all(|(.., lease)| lease != named));
        // A run counts as not over if its process cannot be checked.
        leases.forget_if(|process| has_ended(process) == Some(true));
        Ok(leases)
    }

    fn parse(held: &str, holders: &str) -> Option<Self> {
        let decode = |part: &str| percent_decode_str(part).decode_utf8().ok().map(String::from);
        let entry = |entry: &str| {
            let mut parts = entry.split(',');
            let (store, key, lease) = (parts.next()?, parts.next()?, parts.next()?);
            parts.next().is_none().then_some((decode(store)?, decode(key)?, LeaseId::parse(lease).ok()?))
        };
        let holder = |entry: &str| {
            let (lease, process) = entry.split_once(',')?;
            Some((LeaseId::parse(lease).ok()?, process.to_owned()))
        };
        let held = held.split_ascii_whitespace().map(entry).collect::<Option<_>>()?;
        Some(Self { held, holders: holders.split_ascii_whitespace().filter_map(holder).collect(), ..Self::default() })
    }

    /// Forgets the leases whose holders have all ended.
    fn forget_if(&mut self, has_ended: impl Fn(&str) -> bool) {
        let holders = std::mem::take(&mut self.holders);
        self.held.retain(|(_, _, lease)| {
            let mut holders = holders.iter().filter(|(held, _)| held == lease).peekable();
            holders.peek().is_none() || holders.any(|(_, process)| !has_ended(process))
        });
        self.holders = holders.into_iter().filter(|(_, process)| !has_ended(process)).collect();
    }

    /// Forgets a lease whose run is over.
    pub(crate) fn forget(&mut self, lease: LeaseId) {
        self.held.retain(|(store, of, held)| if store == LEVEL { *of != lease.secret() } else { *held != lease });
        self.holders.retain(|(held, _)| *held != lease);
    }

    /// Returns the id that a script has put into `DLOCK_LEASE`.
    pub(crate) const fn named(&self) -> Option<LeaseId> {
        self.named
    }

    /// Lets this run enter the lease that its script holds on `key`, like that of an enclosing run.
    pub(crate) fn add_script(&mut self, store: &str, key: &Key, lease: LeaseId) {
        self.held.push((store.into(), key.as_str().into(), lease));
        self.add_level(lease, lease);
        self.of_scripts.push(lease);
    }

    /// Returns whether this run is directly inside a script that holds `lease`.
    pub(crate) fn is_of_script(&self, lease: LeaseId) -> bool {
        self.of_scripts.contains(&lease)
    }

    /// Returns whether this process can see that a holder of the lease still runs.
    pub(crate) fn has_live_holder(&self, lease: LeaseId) -> bool {
        self.holders.iter().any(|(held, process)| *held == lease && has_ended(process) == Some(false))
    }

    /// Returns whether a holder of the lease was a live process of this machine when this run began.
    pub(crate) fn has_local_holder(&self, lease: LeaseId) -> bool {
        self.holders.iter().any(|(held, process)| *held == lease && has_ended(process).is_some())
    }

    /// Returns the innermost lease that holds `key` in `store`.
    pub(crate) fn lease(&self, store: &str, key: &Key) -> Option<LeaseId> {
        let matches = |(held, name, _): &&(String, String, LeaseId)| held == store && name == key.as_str();
        self.held.iter().rev().find(matches).map(|(_, _, lease)| *lease)
    }

    /// Returns the levels of the enclosing runs in a lease.
    pub(crate) fn levels(&self, lease: LeaseId) -> Vec<LevelId> {
        let levels = self.held.iter().filter(|(store, of, _)| store == LEVEL && *of == lease.secret());
        levels.map(|(.., level)| *level).collect()
    }

    /// Adds the level of this run in a lease.
    pub(crate) fn add_level(&mut self, lease: LeaseId, level: LevelId) {
        self.held.push((LEVEL.into(), lease.secret(), level));
    }

    /// Adds leases that `process` holds. Returns the new values of the variables.
    pub(crate) fn with(
        mut self,
        store: &str,
        leases: &[(&Key, LeaseId)],
        process: Option<&str>,
    ) -> [(String, Option<OsString>); 2] {
        for (key, lease) in leases {
            if self.lease(store, key) != Some(*lease) {
                self.held.push((store.into(), key.as_str().into(), *lease));
            }
            self.holders.extend(process.map(|process| (*lease, process.to_owned())));
        }
        self.held.extend(self.named.map(|lease| (SCRIPT.into(), SCRIPT.into(), lease)));
        let encode = |part: &str| utf8_percent_encode(part, NON_ALPHANUMERIC).to_string();
        let held = self
            .held
            .iter()
            .map(|(store, key, lease)| format!("{},{},{}", encode(store), encode(key), lease.secret()))
            .collect::<Vec<_>>();
        let holders =
            self.holders.iter().map(|(lease, process)| format!("{},{process}", lease.secret())).collect::<Vec<_>>();
        [(Self::VARIABLE, held), (Self::HOLDERS_VARIABLE, holders)]
            .map(|(name, entries)| (name.into(), Some(entries.join(" ").into())))
    }
}

/// Returns whether a process of `DLOCK_HELD_BY` has ended, or `None` if this process cannot know.
fn has_ended(process: &str) -> Option<bool> {
    process.parse::<ProcessIdentity>().ok()?.has_ended()
}

#[cfg(test)]
mod tests {
    use super::EnclosingLeases;
    use crate::model::{Key, LeaseId};

    /// Reads back what the variables of a command contain.
    fn nested(leases: EnclosingLeases, store: &str, key: &Key, lease: LeaseId, process: &str) -> EnclosingLeases {
        let [held, holders] = leases
            .with(store, &[(key, lease)], Some(process))
            .map(|(_, value)| value.and_then(|value| value.into_string().ok()).expect("it is text"));
        EnclosingLeases::parse(&held, &holders).expect("we wrote it")
    }

    #[test]
    fn what_is_held_reads_back_and_names_the_innermost_lease() {
        let key = Key::parse("a, b%/c").expect("a key");
        let (one, two) = (LeaseId::new([1; 16]), LeaseId::new([2; 16]));
        let held = nested(EnclosingLeases::default(), "file:/x y", &key, one, "1");
        assert_eq!(held.lease("file:/x y", &key), Some(one));
        assert_eq!(held.lease("file:/x", &key), None);
        assert_eq!(nested(held, "file:/x y", &key, two, "2").lease("file:/x y", &key), Some(two));
        assert!(EnclosingLeases::parse("nonsense", "").is_none());
        assert!(EnclosingLeases::parse("", "nonsense").is_some());
    }

    #[test]
    fn a_lease_is_forgotten_once_all_its_holders_have_ended() {
        let key = Key::parse("k").expect("a key");
        let lease = LeaseId::new([1; 16]);
        let outer = nested(EnclosingLeases::default(), "s", &key, lease, "outer");
        // A second run has entered the lease again.
        let mut leases = nested(outer, "s", &key, lease, "inner");
        leases.forget_if(|process| process == "outer");
        assert_eq!(leases.lease("s", &key), Some(lease));
        leases.forget_if(|process| process == "inner");
        assert_eq!(leases.lease("s", &key), None);
        let mut unknown = EnclosingLeases::parse(&format!("s,k,{}", lease.secret()), "").expect("a lease");
        unknown.forget_if(|_| true);
        assert_eq!(unknown.lease("s", &key), Some(lease), "an older version does not name the process");
    }
}
