//! Turns `--once-per`, `--schedule`, `--catch-up` and their companions into the rule by which a run is skipped.

use std::time::Duration;

use super::duration::{parse_duration, parse_period, positive};
use super::origin::{Origin, Setting, config, flag};
use super::settings::Settings;
use super::spelling::nearest;
use super::time_zone::load_zone;
use crate::cli::args;
use crate::exit::ExitError;
use crate::job::{Calendar, Expression, Rule, Timetable, Zone};
use crate::model::{Key, Limits, Schedule};

/// The words of `--once-per`, each with the expression for the start of its period.
const PERIODS: [(&str, &str); 6] = [
    ("minute", "* * * * *"),
    ("hour", "0 * * * *"),
    ("day", "0 0 * * *"),
    ("week", "0 0 * * MON"),
    ("month", "0 0 1 * *"),
    ("year", "0 0 1 1 *"),
];

/// Parses the options of a run. Returns `None` if the run is never skipped.
///
/// # Errors
/// An [`ExitError`] with code 64 if an option is invalid, and with 78 if the time zone cannot be loaded.
pub(crate) fn job_rule(run: &args::Run, settings: &Settings) -> Result<Option<Rule>, ExitError> {
    let Some(text) = schedule(run) else {
        let companions = [
            ("--time-zone", &run.time_zone),
            ("--attempts", &run.attempts),
            ("--start-within", &run.start_within),
            ("--retry-after", &run.retry_after),
        ];
        if let Some((option, _)) = companions.iter().find(|(_, value)| value.is_some()) {
            let message = format!("'{option}' needs '--schedule', or '--once-per' with a word such as 'day'");
            return Err(ExitError::usage(message));
        }
        if run.done_exit_code.is_some() && run.once_per.is_none() {
            return Err(ExitError::usage("'--done-exit-code' needs '--schedule' or '--once-per'"));
        }
        return Ok(period(run)?.map(Rule::Within));
    };
    let expression = Expression::parse(text).map_err(ExitError::usage)?;
    let limits = limits(run)?;
    let zone = load_zone(zone_flag(run).as_ref().or(settings.time_zone.as_ref()))?;
    Ok(Some(Rule::Scheduled(Box::new(Timetable { calendar: Calendar::new(expression, zone), limits }))))
}

/// Returns the expression that `--schedule` or a word of `--once-per` names.
pub(super) fn schedule(run: &args::Run) -> Option<&str> {
    run.schedule.as_deref().or_else(|| run.once_per.as_deref().and_then(expression_of))
}

fn zone_flag(run: &args::Run) -> Option<Setting<String>> {
    run.time_zone.clone().map(|value| Setting { value, from: Origin::Flag("--time-zone") })
}

/// Parses `--attempts` and `--start-within`.
pub(super) fn limits(run: &args::Run) -> Result<Limits, ExitError> {
    let count = |name: &str, text: &str| match text.parse() {
        Ok(number @ 1..) => Ok(number),
        _ => Err(format!("{name} '{text}' is not a number of starts; give a whole number from 1 to {}", u32::MAX)),
    };
    let attempts = flag("--attempts", run.attempts.as_deref(), count)?;
    let window = flag("--start-within", run.start_within.as_deref(), positive)?;
    Ok(Limits {
        attempts: attempts.map(|attempts| attempts.value),
        start_within_ms: window.map(|window| window.value.as_millis().try_into().unwrap_or(u64::MAX)),
    })
}

/// Parses `--retry-after`.
pub(crate) fn retry_after(run: &args::Run) -> Result<Option<Duration>, ExitError> {
    run.retry_after.as_deref().map(|text| parse_duration("--retry-after", text)).transpose()
}

/// Returns the schedule that a word of `--once-per` stands for.
fn expression_of(word: &str) -> Option<&'static str> {
    PERIODS.iter().find(|(name, _)| name.eq_ignore_ascii_case(word)).map(|(_, expression)| *expression)
}

/// Parses the value of `--once-per` if it is a duration.
pub(super) fn period(run: &args::Run) -> Result<Option<Duration>, ExitError> {
    let Some(text) = run.once_per.as_deref().filter(|text| expression_of(text).is_none()) else { return Ok(None) };
    if text.starts_with(['@', '*']) || text.contains(" *") {
        return Err(ExitError::usage(format!("'{text}' is a schedule; write: --schedule '{text}'")));
    }
    if !text.is_empty() && text.chars().all(char::is_alphabetic) {
        let stem = text.strip_suffix("ly").unwrap_or(text);
        let word = nearest(stem, PERIODS.iter().map(|(name, _)| *name));
        let hint = word.map_or_else(
            || "use minute, hour, day, week, month, year, or a duration such as '20h'".into(),
            |word| format!("did you mean '{word}'?"),
        );
        return Err(ExitError::usage(format!("invalid period '{text}' for --once-per; {hint}")));
    }
    let advice = |error: String| if error.contains("at most") { format!("{error}; use '--schedule'") } else { error };
    parse_period("--once-per", text).map(Some).map_err(|error| ExitError::usage(advice(error)))
}

// Finds the schedule of a run with `--catch-up`. The stored one wins, because a shell has another zone than the crontab.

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
        if period(run)?.is_some() {
            return Err(ExitError::usage(
                "'--once-per DUR' has no scheduled time to catch up on; leave out '--catch-up'",
            ));
        }
        Ok(Some(Self {
            expression: schedule(run).map(Expression::parse).transpose().map_err(ExitError::usage)?,
            zone: zone_flag(run).map(|flag| load_zone(Some(&flag))).transpose()?,
            limits: limits(run)?,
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
