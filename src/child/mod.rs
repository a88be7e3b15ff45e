//! Runs the command and stops it in time, together with all processes that it has started.
//!
//! This module does not know about leases, only about deadlines.

mod background;
mod cancel;
mod group_signals;
mod guardian;
mod handle;
mod launch;
mod message;
mod process_tree;
mod relay;
mod supervise;
mod supervisor;

pub(crate) use self::handle::{Guardian, Side};
pub(crate) use self::launch::{Environment, Program, find_program, is_executable, places_of_program};
pub(crate) use self::message::Work;
pub(crate) use self::process_tree::{children_of, warn_of_kill, warn_of_protected};
pub(crate) use self::relay::SAME_SENDER;
pub(crate) use self::supervise::{Policy, StopReason};
pub(crate) use self::supervisor::{Outcome, Supervisor};
pub(crate) use crate::os::channel::MAX_FDS as MAX_SIGNS_OF_LIFE;
pub(crate) use crate::os::enclosing_runs::Awaited;
