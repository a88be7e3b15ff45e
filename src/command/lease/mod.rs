//! What several verbs share to acquire, find and release a lease.

pub(super) mod acquire;
pub(super) mod enclosing_run;
pub(super) mod obstacle;
pub(super) mod outlived_run;
pub(super) mod own_script;
pub(super) mod replace;
pub(super) mod script_lease;
pub(super) mod skip;
pub(super) mod turn;
pub(super) mod wait_progress;
