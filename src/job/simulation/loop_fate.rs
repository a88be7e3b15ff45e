//! Decides how long an attempt of a loop takes, and how it ends.

use std::time::Duration;

use super::dice::Dice;
use super::loop_journal::Stint;
use super::loop_month::{Change, Incident, Month};
use super::times::{MINUTE, SECOND};
use crate::model::Timestamp;

/// How long a holder takes at most to notice that its lease is gone.
const HEARTBEAT: Duration = Duration::from_secs(10);

/// How an attempt ends.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    Exit(i32),
    /// The run is killed, or cannot release the key. Its lease expires.
    Error,
}

/// Returns when and how an attempt would end that starts `now`.
pub(super) fn draw(month: &Month, dice: &mut Dice, stint: &Stint, now: Timestamp) -> (Timestamp, Fate) {
    let Stint { host, schedule, .. } = *stint;
    let times = &month.schedules[schedule];
    // The other loops look at a running attempt once in each `retry_after`. This limits the number of those looks.
    let long = (times.next(now).since(times.latest(now)) * 3).min(month.retry_after.min(MINUTE) * 75);
    let at_once = SECOND / 50;
    let (longest, mut fate) = if month.is_broken[host] {
        (at_once, Fate::Exit(1))
    } else if month.is_flaky {
        let code = dice.pick(&[0, 0, 1]);
        let fate = if dice.one_in(12) { Fate::Error } else { Fate::Exit(code) };
        (dice.pick(&[at_once, at_once, at_once, at_once, at_once, SECOND * 20, SECOND * 20, MINUTE * 2, long]), fate)
    } else {
        (SECOND * 5, Fate::Exit(0))
    };
    let mut end = now.after(SECOND / 100 + dice.up_to(longest));
    if let Some(loss) = month.losses.iter().find(|loss| now < **loss && loss.after(HEARTBEAT) < end) {
        (end, fate) = (loss.after(HEARTBEAT), Fate::Exit(1));
    }
    let is_death = |incident: &&Incident| incident.host == host && incident.change == Change::Die;
    if let Some(death) = month.incidents.iter().filter(is_death).find(|death| (now..end).contains(&death.at)) {
        (end, fate) = (death.at, Fate::Error);
    }
    (end, if month.is_down(&(end..end)) { Fate::Error } else { fate })
}
