//! Counts the keys of a long piece of work, for a subcommand that wants to show that.

use std::sync::OnceLock;
use std::time::Duration;

use super::clock::BootInstant;

/// How long work goes on before its first report, and between two reports.
const DELAY: Duration = Duration::from_secs(1);
const INTERVAL: Duration = Duration::from_millis(200);

/// The function that shows a text, or removes it.
static DISPLAY: OnceLock<fn(Option<&str>)> = OnceLock::new();

/// Lets `display` show the progress of all further work of this process.
pub(crate) fn show_with(display: fn(Option<&str>)) {
    DISPLAY.get_or_init(|| display);
}

/// The progress of one piece of work. It is removed from the display on drop.
pub(crate) struct Progress {
    done: usize,
    next_report: BootInstant,
    is_shown: bool,
}

impl Progress {
    pub(crate) fn start() -> Self {
        Self { done: 0, next_report: BootInstant::now().after(DELAY), is_shown: false }
    }

    /// Adds keys that are done. `total` is the number of all, if it is known.
    pub(crate) fn advance(&mut self, keys: usize, total: Option<usize>) {
        self.done += keys;
        let Some(display) = DISPLAY.get().filter(|_| self.next_report.left().is_zero()) else { return };
        let total = total.map(|total| format!(" of {total}")).unwrap_or_default();
        display(Some(&format!("dlock: {}{total} keys", self.done)));
        (self.next_report, self.is_shown) = (BootInstant::now().after(INTERVAL), true);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some(display) = DISPLAY.get().filter(|_| self.is_shown) {
            display(None);
        }
    }
}
