//! The events of a run, the loop that waits for them, and the deadline of its leases.

pub mod event;
pub mod event_loop;
pub mod joint_deadline;
