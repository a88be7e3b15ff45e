//! Finds the schedule of a run with `--catch-up`. The stored one wins, because a shell has another zone than the crontab.

use super::settings::Settings;
use super::{config, load_zone, once};
use crate::cli::args;
use crate::exit::ExitError;
use crate::job::{Calendar, Expression, Timetable, Zone};
use crate::model::{Key, Limits, Schedule};

/// What the options of such a run say about its job.
pub(crate) struct CatchUp {
    expression: Option<Expression>,
    zone: Option<Zone>,
    limits: Limits,
    /// Whether the options come from a crontab. Its hosts may not have stored the newest schedule yet, so that is no error.
    pub(crate) may_differ: bool,
}

impl CatchUp {
    /// Parses the options of a run. Returns `None` without `--catch-up`.
    pub(crate) fn read(run: &args::Run) -> Result<Option<Self>, ExitError> {
        if !run.catch_up {
            return Ok(None);
        }
        if once::period(run)?.is_some() {
            return Err(ExitError::usage(
                "'--once-per DUR' has no scheduled time to catch up on; leave out '--catch-up'",
            ));
        }
        Ok(Some(Self {
            expression: once::schedule(run).map(Expression::parse).transpose().map_err(ExitError::usage)?,
            zone: once::zone_flag(run).map(|flag| load_zone(Some(&flag))).transpose()?,
            limits: once::limits(run)?,
            may_differ: false,
        }))
    }

    /// Returns the `stored` timetable of a key, or that of the options if there is none.
    ///
    /// # Errors
    /// An [`ExitError`] with code 64 if there is neither, or if they differ.
    pub(crate) fn timetable(
        self,
        key: &Key,
        stored: Option<&Schedule>,
        settings: &Settings,
    ) -> Result<Timetable, ExitError> {
        let Some(stored) = stored else {
            let expression = self.expression.ok_or_else(|| {
                ExitError::usage(format!(
                    "'{key}' has no schedule in {}; check the name and the store, or add '--catch-up' to a line with '--schedule'",
                    settings.store.value.identity()
                ))
            })?;
            let zone = self.zone.map_or_else(|| load_zone(settings.time_zone.as_ref()), Ok)?;
            return Ok(Timetable { calendar: Calendar::new(expression, zone), limits: self.limits });
        };
        let has = format!("'{key}' has the schedule '{}' in {}", stored.expression, stored.zone);
        let calendar = Calendar::of(stored).ok_or_else(|| config(format!("{has}, which only a newer dlock knows")))?;
        if !self.may_differ && (self.expression.is_some() || self.zone.is_some()) {
            let named = calendar.clone().with(self.expression, self.zone);
            if !named.equals(stored) {
                return Err(ExitError::usage(format!(
                    "{has}, not '{}' in {}; '--catch-up' uses the stored one, so leave out '--schedule' and '--time-zone'",
                    named.expression(),
                    named.zone()
                )));
            }
        }
        Ok(Timetable { calendar, limits: stored.limits })
    }
}
