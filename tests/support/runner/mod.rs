//! Selects the declared tests and runs them. The command line is that of other Rust tests, with two more options.

mod admission;
mod declaration;

use std::env;
use std::fs::OpenOptions;
use std::io::Write as _;
use std::process::ExitCode;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use clap::Parser;
use clap::builder::PossibleValuesParser;
use libtest_mimic::{Completion, Failed, Trial};

use self::admission::Admission;
pub(crate) use self::admission::Load;
pub(crate) use self::declaration::{Body, Declaration, Test, Tier, all_tests};
use super::stores::EACH_KIND;

/// A busy machine can miss a lease or a time limit that is shorter than this.
const LONG_LIMIT: Duration = Duration::from_secs(10);

static OPTIONS: LazyLock<Options> = LazyLock::new(Options::parse);

#[derive(Parser)]
#[command(args_override_self = true)]
struct Options {
    /// Run the tests of this tier [default: quick, or all with a FILTER or --store]
    #[arg(long)]
    tier: Option<Tier>,

    /// Run only the tests on this kind of store. Tests without a server count as `file`
    #[arg(long, value_parser = PossibleValuesParser::new(EACH_KIND.fixtures().iter().map(|store| store.kind)))]
    store: Vec<String>,

    #[command(flatten)]
    libtest: libtest_mimic::Arguments,

    /// Further filters. A test has to match only one
    #[arg(value_name = "FILTER")]
    further_filters: Vec<String>,
}

impl Options {
    /// Returns whether the filters and the stores select a test, whatever its tier.
    fn selects(&self, test: &Test) -> bool {
        let libtest = &self.libtest;
        let matches = |word: &String| if libtest.exact { test.name == *word } else { test.name.contains(word) };
        let is_named = libtest.filter.is_none() || libtest.filter.iter().chain(&self.further_filters).any(matches);
        let has_store = self.store.is_empty() || self.store.iter().any(|kind| test.kinds.contains(kind.as_str()));
        is_named && has_store && !libtest.skip.iter().any(matches)
    }
}

/// Returns the tier of this run.
pub(crate) fn tier() -> Tier {
    let names_tests = OPTIONS.libtest.filter.is_some() || !OPTIONS.store.is_empty();
    OPTIONS.tier.unwrap_or(if names_tests { Tier::All } else { Tier::Quick })
}

/// Returns what the user has to change if a path would break the shell scripts of the tests, or `LD_PRELOAD`.
fn unusable_path() -> Option<&'static str> {
    if super::DLOCK.path().contains(['\'', '"']) {
        return Some("the path of the binary has a quote; move the clone");
    }
    if env::temp_dir().to_string_lossy().contains([' ', '\'', '"']) {
        return Some("TMPDIR has a space or a quote; name another directory there");
    }
    None
}

/// Runs or lists the tests that the command line selects.
pub(crate) fn main() -> ExitCode {
    if let Some(advice) = unusable_path() {
        writeln!(std::io::stderr(), "the tests cannot run: {advice}").expect("stderr is open");
        return ExitCode::FAILURE;
    }
    let mut libtest = OPTIONS.libtest.clone();
    libtest.filter = None;
    let threads = env::var("RUST_TEST_THREADS").ok().map(|text| text.parse().expect("RUST_TEST_THREADS is a number"));
    libtest.test_threads.get_or_insert(threads.unwrap_or_else(admission::most_tests));

    let mut tests = all_tests();
    tests.retain(|test| OPTIONS.selects(test));
    // A plain `--list` shows all tests. Those of other tiers count as ignored, for programs such as nextest.
    if !libtest.list || OPTIONS.tier.is_some() {
        tests.retain(|test| test.tiers.contains(&tier()));
    }
    if !libtest.list {
        tests.sort_by_key(|test| test.declaration.load);
    }
    let is_ignored = |test: &Test| test.declaration.is_ignored || !test.tiers.contains(&tier());
    let will_run = |test: &&Test| {
        if is_ignored(test) { libtest.ignored || libtest.include_ignored } else { !libtest.ignored }
    };
    let admission = Arc::new(Admission::new(tests.iter().filter(will_run).map(|test| test.declaration.load)));

    let mut trials = Vec::new();
    for test in tests {
        let admission = Arc::clone(&admission);
        let is_ignored = is_ignored(&test);
        let trial = Trial::ignorable_test(test.name.clone(), move || {
            let _place = admission.enter(test.declaration.load);
            run(&test)
        });
        trials.push(trial.with_ignored_flag(is_ignored));
    }
    libtest_mimic::run(&libtest, trials).exit_code()
}

/// Runs a test, and checks that it has declared its need of a calm machine.
fn run(test: &Test) -> Result<Completion, Failed> {
    let remarks = harness::run(&test.name, test.body())?;
    if let Some(limit) = remarks.shortest_limit
        && limit < LONG_LIMIT
        && matches!(test.declaration.load, Load::Usual | Load::Crowd)
    {
        let advice = format!("allow {LONG_LIMIT:?} or more, or declare the test as 'calm' or 'alone'");
        return Err(format!("a busy machine can miss its lease or time limit of {limit:?}; {advice}").into());
    }
    if remarks.skipped.is_empty() {
        return Ok(Completion::Completed);
    }
    let reasons = Vec::from_iter(remarks.skipped).join("; ");
    // `tests/run` counts the lines of this file.
    if let Some(path) = env::var_os("DLOCK_TEST_SKIPS") {
        OpenOptions::new().append(true).open(path)?.write_all(format!("{reasons}\n").as_bytes())?;
    }
    Ok(Completion::ignored_with(reasons))
}
