//! Changes a record apart from the life of a lease, and deletes it.

use serde_json::json;

use super::RedisStore;
use super::error::RequestError;
use super::record::JOB_FIELDS;
use super::reply::Reply;
use super::script::micros;
use crate::model::{Key, LevelId, Pause, Record, Unlocked};
use crate::store::{Cx, Edit, Edited};

impl RedisStore {
    /// Translates an edit into an operation of the lock script.
    pub(super) fn send_edit(&self, cx: Cx, key: &Key, edit: &Edit) -> Result<Edited, RequestError> {
        let run = |key: &Key, op, args: &[&str]| self.run_script(cx, key, op, args);
        Ok(match edit {
            Edit::Revoke { leases, force, by } => {
                let mut args = vec![if *force { "1" } else { "0" }.to_owned(), json!(by).to_string()];
                args.extend(leases.iter().map(|lease| lease.secret()));
                let args: Vec<&str> = args.iter().map(String::as_str).collect();
                let unlock = |_, key| run(key, "unlock", &args)?.read(Reply::unlocked);
                // The key itself comes last, so that the caller finds it again after a failure.
                self.with_copies(key).iter().rev().try_fold(Unlocked::default(), unlock)?.into()
            }
            Edit::RemoveWaiter { waiter, by } => {
                run(key, "remove", &[&waiter.secret(), &json!(by).to_string()])?.is("removed")?.into()
            }
            Edit::Pause { pause, instead_of } => {
                let args = pause_arguments(pause, *instead_of);
                for copy in self.with_copies(key) {
                    run(&copy, "pause", &[&args])?;
                }
                Edited::default()
            }
            Edit::NoteRefusal(refused) => {
                let info = json!(refused.info).to_string();
                let by = refused.by.as_ref().map_or_else(String::new, |by| json!(by).to_string());
                run(key, "refuse", &[&refused.reason, &refused.info.host, &info, &by])?;
                Edited::default()
            }
            Edit::SetSchedule(schedule) => {
                run(key, "schedule", &[&json!(schedule).to_string()])?;
                Edited::default()
            }
            Edit::NoteJob(note) => self.apply_note(cx, key, note)?.into(),
            Edit::Forget(state) => {
                let job_fields = JOB_FIELDS.map(|(name, _)| name).join(" ");
                run(key, "forget", &[&json!(state).to_string(), &job_fields])?.is("forgotten")?.into()
            }
        })
    }

    /// Deletes a key if it `is_unused`, and each field of its record is still as it was read. Returns whether it is gone.
    pub(super) fn delete_record(
        &self,
        cx: Cx,
        key: &Key,
        is_unused: &dyn Fn(&Record) -> bool,
    ) -> Result<bool, RequestError> {
        let read = self.run_script(cx, key, "look", &[])?;
        let Some(record) = self.current(read.read(|reply| reply.record(key))?) else { return Ok(true) };
        if !is_unused(&record) {
            return Ok(false);
        }
        let (_, fields) = read.read(Reply::record_fields)?;
        let fields: Vec<&str> = fields.iter().flat_map(|(name, value)| [name.as_str(), value]).collect();
        self.run_script(cx, key, "delete", &fields)?.is("deleted")
    }
}

/// Returns the arguments of `pause`.
fn pause_arguments(pause: &Pause, instead_of: Option<LevelId>) -> String {
    let mut args = json!({
        "lease": pause.lease,
        "fence": pause.since.micros().to_string(),
        "left": micros(pause.left),
        "pattern": pause.pattern,
        "info": json!(pause.info).to_string(),
    });
    if let Some(level) = instead_of {
        args["instead_of"] = level.secret().into();
    }
    args.to_string()
}
