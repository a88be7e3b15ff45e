//! The loop of `dlock cron` as a function from events to actions. Nothing here reads a clock, starts a process or prints.
//!
//! `main_loop.rs` gives it the events of real children, and the simulation those of simulated ones.
//!
//! - [`stage`] has the states of a job between a look and the start of its command, and all changes between them.
//! - [`step`] has the function. It passes each event on, and does what is due.
//! - The alarm depends on none of these states. It follows from the polls ([`alarms`]) and the reports ([`reports`]).

mod alarms;
mod ending;
mod outages;
mod outbox;
mod pace;
mod probes;
mod progress;
mod protocol;
mod reports;
mod runs;
mod stage;
mod step;

pub(super) use self::protocol::{Action, ChildId, End, Event, Task};
pub(super) use self::step::Machine;
