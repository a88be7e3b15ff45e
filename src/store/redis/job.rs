//! Applies the rules of a job, which the lock script does not have.
//!
//! The client reads the fields of the job, applies the rule of the model, and sets the fields that the rule has changed. The
//! script refuses that write if a field of the job has changed since the read. Then the client begins again. Heartbeats and
//! waiters change none of these fields, so they cannot delay such a write.

use serde_json::{Map, Value, json};

use super::RedisStore;
use super::error::RequestError;
use super::pool::RequestOptions;
use super::record::{self, Encoding, Field, JOB_FIELDS, RESULT_FIELDS};
use super::reply::Reply;
use crate::model::{JobNote, Key, Record, Timestamp};
use crate::store::Cx;

impl RedisStore {
    /// Applies a note, and returns whether it had an effect.
    pub(super) fn apply_note(&self, cx: Cx, key: &Key, note: &JobNote) -> Result<bool, RequestError> {
        let is_mark = matches!(note, JobNote::Mark(_));
        let options = if is_mark { self.options(cx) } else { self.durable(cx) };
        if let JobNote::Start { level, starts } = note {
            // A start only depends on the lease, so it needs no read.
            let starts = json!(starts).to_string();
            let values = json!({ "starts": starts }).to_string();
            let is_noted = self.run_script_with(options, key, "start", &[&level.secret(), &values])?.is("noted")?;
            if is_noted {
                self.note_starts(*level, starts);
            }
            return Ok(is_noted);
        }
        // Each release changes the results, so other rules would lose races for nothing.
        let results: &[_] = if matches!(note, JobNote::Success { .. }) { &RESULT_FIELDS } else { &[] };
        self.change_job(options, key, &[&JOB_FIELDS, results].concat(), |job, now| job.note_job(&now, note))
    }

    /// Applies a rule to the job of a key, and returns whether it had an effect.
    ///
    /// `rule` gets a record with only these `fields`, and the time of the server. It may add an event, and runs again after a lost race.
    fn change_job(
        &self,
        options: RequestOptions,
        key: &Key,
        fields: &[Field],
        rule: impl Fn(&mut Record, Timestamp) -> bool,
    ) -> Result<bool, RequestError> {
        loop {
            let read = self.run_script_with(options, key, "look", &["record"]).map_err(RequestError::unchanged)?;
            let (now, stored) = read.read(Reply::record_fields)?;
            let before = read.read(|_| record::parse_part(key, fields, &stored))?;
            let mut after = before.clone();
            let has_effect = rule(&mut after, now);

            let expected = fields.iter().map(|(name, _)| (*name, or_false(stored.get(*name).cloned())));
            let expected = expected.collect::<Value>().to_string();
            let values = if has_effect { changes(fields, &before, &after).to_string() } else { String::new() };
            let event = after.events.back().map_or_default(|event| Encoding::ForLua.encode(&json!(event)));
            // A rule without an effect is sent, too. Like each write, it removes ended leases, and fails on a replica.
            let written = self.run_script_with(options, key, "set", &[&expected, &values, &event])?;
            if !written.is("changed")? {
                return Ok(has_effect);
            }
            if options.until.left().is_zero() {
                return Err(RequestError::Contended.unchanged());
            }
        }
    }
}

/// Returns the new texts of the `fields` that differ between two records.
fn changes(fields: &[Field], before: &Record, after: &Record) -> Value {
    let (before, after) = (json!(before), json!(after));
    let mut values = Map::new();
    for &(name, encoding) in fields {
        if before.get(name) != after.get(name) {
            values.insert(name.into(), or_false(after.get(name).map(|value| encoding.encode(value))));
        }
    }
    values.into()
}

/// Returns the text of a field, or `false`, by which the script knows a missing field.
fn or_false(text: Option<String>) -> Value {
    text.map_or(false.into(), Value::from)
}
