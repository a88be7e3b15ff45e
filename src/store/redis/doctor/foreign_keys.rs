//! Finds out whether an application keeps its data in the database of the locks.

use redis::{Value, cmd};

use crate::codes::FindingId;
use crate::store::diagnosis::Finding;
use crate::store::redis::address::Endpoint;
use crate::store::redis::error::RequestError;
use crate::store::redis::{RedisStore, reply};

/// How many keys a server looks at for one `SCAN`. That takes it about a millisecond.
const KEYS_PER_SCAN: usize = 1000;

/// The most calls of `SCAN`, whatever the size of the database.
const MAX_SCANS: usize = 5;

/// The parts that a store has once, or once for each slot of a cluster.
const STORE_PARTS: [&str; 4] = ["index", "in_use", "node", "ring"];

/// The parts that a store has for each key, besides the lists `wake:…`.
const KEY_PARTS: [&str; 5] = ["record", "queue", "waiters", "life", "events"];

impl RedisStore {
    /// Returns a finding if a sample of the database has a key of another program. It names none of them.
    pub(super) fn check_foreign_keys(&self, server: &Endpoint) -> Option<Finding> {
        // A proxy may close the connection at a command that it lacks. Locks need no `SCAN`.
        let found = self.has_foreign_keys(server).inspect_err(|failure| log::debug!("{failure:?}"));
        found.unwrap_or(false).then(shared_database)
    }

    fn has_foreign_keys(&self, server: &Endpoint) -> Result<bool, RequestError> {
        let mut cursor = "0".to_owned();
        for _ in 0..MAX_SCANS {
            let scan = cmd("SCAN").arg(&cursor).arg("COUNT").arg(KEYS_PER_SCAN).take();
            // A user with only the rights that dlock needs may not scan.
            let Ok(replies) = self.ask_about(server, &[scan])? else { return Ok(false) };
            let [Value::Array(page)] = &replies[..] else { return Err(RequestError::Protocol) };
            let [next, Value::Array(names)] = &page[..] else { return Err(RequestError::Protocol) };
            if !names.iter().all(|name| reply::text(name).is_some_and(|name| is_of_dlock(name, &self.address.prefix))) {
                return Ok(true);
            }
            reply::text(next).ok_or(RequestError::Protocol)?.clone_into(&mut cursor);
            if cursor == "0" {
                break;
            }
        }
        Ok(false)
    }
}

/// Returns whether a name has this store's `prefix`, or the form that any store of dlock gives its names.
fn is_of_dlock(name: &str, prefix: &str) -> bool {
    let is_own = name.strip_prefix(prefix).is_some_and(|rest| rest.starts_with(':'));
    let is_of_key = |(_, part): (&str, &str)| KEY_PARTS.contains(&part) || part.starts_with("wake:");
    let without_slot = name.split_once(":{").map_or(name, |(start, _)| start);
    let is_of_store = without_slot.rsplit_once(':').is_some_and(|(_, part)| STORE_PARTS.contains(&part));
    is_own || is_of_store || name.split_once("}:").is_some_and(is_of_key)
}

fn shared_database() -> Finding {
    Finding::note(
        FindingId::ForeignKeys,
        "the database has keys of another program, and the store has no id",
        "if that program empties the database, as many do at a deployment, dlock takes it for a new store: held keys are \
         free, and finished jobs run again",
        "give dlock a database or a server of its own; or run 'dlock setup' and put its id into DLOCK_STORE_ID, so that \
         runs fail after such a loss",
    )
}

#[cfg(test)]
mod tests {
    use super::is_of_dlock;

    #[test]
    fn the_names_of_other_stores_are_not_foreign() {
        for name in ["p:new", "a:b:{k:1}:record", "a:{k}:wake:end:1", "a:index", "a:in_use:{3x}", "a:node", "a:ring"] {
            assert!(is_of_dlock(name, "p"), "{name}");
        }
        for name in ["page", "index", "cache:1", "bull:{mail}:wait", "user:{7}", ":1:views"] {
            assert!(!is_of_dlock(name, "p"), "{name}");
        }
    }
}
