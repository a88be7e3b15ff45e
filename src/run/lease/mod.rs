//! What several verbs share to acquire, find and release a lease.

pub(crate) mod acquire;
pub(crate) mod enclosing_run;
pub(crate) mod obstacle;
pub(crate) mod outlived_run;
pub(crate) mod own_script;
pub(crate) mod prepare;
pub(crate) mod replace;
pub(crate) mod script_lease;
pub(crate) mod skip;
pub(crate) mod stop;
pub(crate) mod turn;
pub(crate) mod wait_progress;
