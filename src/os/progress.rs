//! Counts the keys of a long piece of work, for a subcommand that wants to show that.

use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use super::clock::BootInstant;
use super::mutex::lock;

/// How long work goes on before its first report, and between two reports.
const DELAY: Duration = Duration::from_secs(1);
const INTERVAL: Duration = Duration::from_millis(200);

/// The function that shows a text, or removes it.
static DISPLAY: OnceLock<fn(Option<&str>)> = OnceLock::new();

/// Lets `display` show the progress of all further work of this process.
pub(crate) fn show_with(display: fn(Option<&str>)) {
    DISPLAY.get_or_init(|| display);
}

/// The count of the work that is going on.
static COUNT: Mutex<Option<Count>> = Mutex::new(None);

struct Count {
    done: usize,
    /// The keys that the present step has done. They are not in `done` yet.
    in_step: usize,
    total: Option<usize>,
    next_report: BootInstant,
    is_shown: bool,
}

/// The progress of one piece of work. It is removed from the display on drop.
///
/// Work that starts during other work is a step of it. Its keys count for the outer work, until that advances itself.
pub(crate) struct Progress {
    is_outermost: bool,
}

impl Progress {
    pub(crate) fn start() -> Self {
        let Some(mut count) = DISPLAY.get().map(|_| lock(&COUNT)) else { return Self { is_outermost: false } };
        let is_outermost = count.is_none();
        let next_report = BootInstant::now().after(DELAY);
        count.get_or_insert(Count { done: 0, in_step: 0, total: None, next_report, is_shown: false });
        Self { is_outermost }
    }

    /// Adds keys that are done. `total` is the number of all, if it is known. The count begins again when it becomes known.
    pub(crate) fn advance(&self, keys: usize, total: Option<usize>) {
        let Some(display) = DISPLAY.get() else { return };
        let Some(count) = &mut *lock(&COUNT) else { return };
        if self.is_outermost {
            count.done = keys + if total == count.total { count.done } else { 0 };
            (count.in_step, count.total) = (0, total);
        } else {
            count.in_step += keys;
        }
        if count.next_report.left().is_zero() {
            let done = (count.done + count.in_step).min(count.total.unwrap_or(usize::MAX));
            let total = count.total.map_or_default(|total| format!(" of {total}"));
            display(Some(&format!("dlock: {done}{total} keys")));
            (count.next_report, count.is_shown) = (BootInstant::now().after(INTERVAL), true);
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some(display) = DISPLAY.get().filter(|_| self.is_outermost)
            && lock(&COUNT).take().is_some_and(|count| count.is_shown)
        {
            display(None);
        }
    }
}
