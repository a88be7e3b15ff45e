//! Reports the slips in a line: always to a user who watches, and otherwise once for a key, so that cron sends one mail.

use std::io::{self, IsTerminal};
use std::ops::ControlFlow;
use std::sync::Arc;

use nix::sys::signal::Signal;

use crate::config::slips::Slip;
use crate::event_loop::EventLoop;
use crate::holder::REQUEST_TIMEOUT;
use crate::holder::wait::{self, Answer, WaitLimit};
use crate::model::{JobNote, Key, Mark};
use crate::output::{self, Level};
use crate::store::{Store, StoreError};

/// Prints the slips, even with `-q`, if stderr is a terminal or the line `is_check`. Returns those that are not printed.
pub(super) fn show(slips: Vec<Slip>, is_check: bool) -> Vec<Slip> {
    if slips.is_empty() || !is_check && !io::stderr().is_terminal() {
        return slips;
    }
    slips.iter().for_each(print);
    Vec::new()
}

/// Prints each slip that the record of `key` has no mark for. The requests are the first part of a wait with this `limit`.
pub(super) fn show_once(
    slips: Vec<Slip>,
    key: &Key,
    store: &Arc<dyn Store>,
    limit: &mut WaitLimit,
    events: &mut EventLoop,
) -> Result<ControlFlow<Signal>, StoreError> {
    for slip in slips {
        let key = key.clone();
        let mark =
            JobNote::Mark(Mark { name: format!("slip {:08x}", crc32fast::hash(slip.message.as_bytes())), rank: 1 });
        // Most runs find the mark, and so need no write.
        let raise = move |store: &dyn Store| store.note_job(&key, &mark, REQUEST_TIMEOUT);
        match wait::look(store, limit, events, raise)? {
            Answer::Found(false) => {}
            Answer::Signal(signal) => return Ok(ControlFlow::Break(signal)),
            // In doubt, the user rather gets a warning twice.
            _ => print(&slip),
        }
    }
    Ok(ControlFlow::Continue(()))
}

fn print(slip: &Slip) {
    output::print_always(Level::Warn, slip.code, &slip.message);
}
