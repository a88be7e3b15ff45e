//! Compares the new binary with that of the latest release: its flags, its JSON fields and its metrics.

use std::collections::BTreeSet;

use serde_json::Value;

use super::command_lines::{check_exit_codes, lines, run};
use super::released;
use crate::support::{DLOCK, command, finish};

/// The released subcommands.
const VERBS: &str = "run status unlock pause resume fence acquire renew release check guard history metrics doctor setup \
                     keys completions man wait overdue forget jobs cron prune dismiss hosts";

#[test(ci)]
fn the_command_lines_are_those_of_the_released_version() {
    if let Some(old) = released() {
        check_exit_codes(old);
    }
}

/// Returns the flags that a help text lists, for example `-n` and `--nonblock`.
fn flags(help: &str) -> BTreeSet<&str> {
    let lines = help.lines().filter(|line| line.trim_start().starts_with('-'));
    let names = |line| {
        let words = str::split_whitespace(line).take_while(|word| word.starts_with('-'));
        words.map(|word| word.trim_end_matches(','))
    };
    lines.flat_map(names).collect()
}

#[test(ci)]
fn each_released_flag_is_tested_in_a_command_line() {
    let Some(old) = released() else { return };
    let help_flags = ["-h", "--help"];
    let mut missing = Vec::new();
    for verb in VERBS.split(' ') {
        let help = finish(command(old).args([verb, "--help"])).stdout;
        let (own, global) = help.split_once("Global options:").expect("a help text ends with the global options");
        // The global options and `--help` are the same for all subcommands.
        let named = if verb == "run" { &flags(own) | &flags(global) } else { flags(own) };
        let lines: Vec<&str> = lines().map(|(_, line)| line).filter(|line| line.contains(verb)).collect();
        let is_there = |flag: &str| lines.iter().any(|line| line.split([' ', '\'']).any(|word| word == flag));
        missing.extend(
            named
                .into_iter()
                .filter(|flag| !is_there(flag) && !help_flags.contains(flag))
                .map(|flag| format!("{verb} {flag}")),
        );
    }
    assert_eq!(missing, Vec::<String>::new());
}

/// A script that prints a JSON document of each kind: for a key that is held and waited for, for a key in its minimum
/// hold time, for pauses, refusals and successes, for schedules, builds and owners, for runs, for attempts and
/// replacements, for jobs and their months, for stopped and skipped jobs, for a crontab and its hosts, for a
/// dismissal, for old keys, and for a store with an id.
const DOCUMENTS: &str = "
    dlock run --note n --min-hold 1h cooling -- sh -c 'exit 3'
    dlock acquire --ttl 30 --json --note n held
    dlock run --note n held -- true &
    until dlock status held | grep -q waiting; do sleep 0.01; done
    dlock status --json
    timeout 1 dlock status --watch --json held
    dlock run -n --note n held -- true
    dlock history --json held
    SUDO_USER=alice dlock unlock --yes --note n held; wait
    dlock history --json held
    dlock history --json cooling
    dlock run -n --report busy cooling -- true; cat busy
    dlock run --report ran free -- true; cat ran
    dlock run -v --log-format json free -- true 2>&1
    dlock run -n --log-format json cooling -- true 2>&1
    dlock doctor --json
    dlock -S file:new doctor --json --accept no-directory
    dlock -S file:/dev/null/locks doctor --json
    dlock run --report also free --also other -- sh -c 'kill $$'; cat also
    dlock run --report done --once-per 1h free -- true; cat done
    dlock history --json free
    dlock acquire --ttl 30 --slots 2 slots >id
    SUDO_USER=alice dlock pause 'f*' --for 1h --note n
    dlock status --all --json
    dlock run -n --report paused free -- true; cat paused
    dlock resume 'f*' --note n
    dlock history --json free
    dlock run --report scheduled --schedule @yearly job -- true; cat scheduled
    dlock run --report done --log-format json --schedule @yearly job -- true 2>&1; cat done
    dlock run --schedule @yearly late -- false
    dlock overdue --json --grace 0
    dlock status --json job late
    dlock history --json job
    dlock acquire --json --owner pr --sequence 7 --first --ignore-pause build
    dlock run --report step --owner pr build -- dlock status --json build; cat step
    dlock run --report old --log-format json --sequence 6 build -- true 2>&1; cat old
    dlock history --json build
    dlock run --report pool build --or spare --slots 2 -- true; cat pool
    dlock run --schedule @yearly --attempts 1 --start-within 400d spent -- false
    dlock run --report spent --log-format json --schedule @yearly --attempts 1 spent -- true 2>&1; cat spent
    dlock run --report closed --log-format json --schedule @yearly --start-within 1ms closed -- true 2>&1; cat closed
    dlock overdue --json spent unknown
    dlock status --json spent closed
    dlock acquire --ttl 1h --sequence 1 replaced >id
    dlock run --report newer --replace --sequence 2 replaced -- dlock status --json replaced; cat newer
    dlock history --json --since 1h replaced spent closed
    dlock run --report caught --catch-up spent -- true; cat caught
    dlock jobs --json --grace 0
    for _ in $(seq 17); do dlock run month -- true; done
    dlock run month -c 'exit 3'; dlock run month -c 'kill $$'
    dlock history --json month
    dlock history --log-format json month 2>&1 >table
    dlock history --daily --json month
    dlock history --daily --json month late
    dlock run --schedule @yearly stopped -c 'trap \"exit 0\" TERM; echo >ready; while :; do sleep 0.05; done' &
    until test -e ready; do sleep 0.01; done; kill $!; wait
    dlock history --json stopped
    dlock status --json stopped
    dlock run -n skipped --also cooling -- true
    dlock jobs --json skipped
    printf 'DLOCK_HOSTS=shop 2\\nDLOCK_ALARM=true\\n# dlock: late --attempts 2 --retry-after 0\\n@yearly echo out; false\\n' >tab
    dlock cron tab --log-format json >log 2>&1 &
    until grep -q alarm-sent log && dlock hosts | grep -q running; do sleep 0.01; done
    dlock hosts --json; kill $!; wait
    for code in loaded job-started job-output job-failed alarm-sent stopping; do grep -m 1 $code log; done
    dlock dismiss late --yes --note n
    dlock history --json late
    dlock status --json late
    dlock jobs --json late
    dlock run unused -- false
    dlock prune '*' --unused-for 0s --yes --json
    DLOCK_STORE_ID=$(dlock setup) dlock doctor --json
";

/// The number of documents that this script prints.
const DOCUMENT_COUNT: usize = 63;

/// The fields whose values are fixed words.
const WORDS: [&str; 10] = ["code", "event", "id", "level", "mode", "outcome", "reason", "result", "severity", "state"];

/// Adds the paths of all values in a JSON document to `found`, each with its type or its fixed word.
fn shape(value: &Value, place: &str, found: &mut BTreeSet<String>) {
    let kind = match value {
        Value::Object(fields) => {
            return fields.iter().for_each(|(name, value)| shape(value, &format!("{place}.{name}"), found));
        }
        Value::Array(items) => return items.iter().for_each(|item| shape(item, &format!("{place}[]"), found)),
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(word) if WORDS.iter().any(|name| place.ends_with(&format!(".{name}"))) => word,
        Value::String(_) => "text",
    };
    found.insert(format!("{place}: {kind}"));
}

#[test(ci)]
fn all_released_json_fields_still_exist() {
    let Some(old) = released() else { return };
    let [old, new] = [old, DLOCK.path()].map(|binary| {
        let done = run(binary, DOCUMENTS);
        let documents = serde_json::Deserializer::from_str(&done.stdout).into_iter::<Value>();
        let shape = |document: serde_json::Result<Value>| {
            let mut found = BTreeSet::new();
            shape(&document.unwrap_or_else(|error| panic!("{error}: {done:#?}")), "", &mut found);
            found
        };
        documents.map(shape).collect::<Vec<_>>()
    });
    assert_eq!((old.len(), new.len()), (DOCUMENT_COUNT, DOCUMENT_COUNT));
    for (old, new) in old.iter().zip(&new) {
        let missing: Vec<&String> = old.difference(new).collect();
        assert!(missing.is_empty(), "{missing:?} of {old:#?}");
    }
}

#[test(ci)]
fn all_released_metrics_still_exist() {
    let Some(old) = released() else { return };
    let [old, new] = [old, DLOCK.path()].map(|binary| {
        let script =
            "dlock run --once-per day k -- true; dlock acquire --ttl 30 k >id; dlock run -n k -- true; dlock metrics";
        let done = run(binary, script);
        let name =
            |line: &str| line.rsplit_once(' ').filter(|_| !line.starts_with("# HELP")).map(|(name, _)| name.to_owned());
        done.stdout.lines().filter_map(name).collect::<BTreeSet<_>>()
    });
    assert!(old.iter().any(|name| name.contains("reason=\"held\"")), "{old:#?}");
    for metric in ["dlock_missed_times_total", "dlock_failures_total", "dlock_last_duration_seconds"] {
        assert!(old.iter().any(|name| name.starts_with(metric)), "{metric}: {old:#?}");
    }
    assert_eq!(old.difference(&new).collect::<Vec<_>>(), Vec::<&String>::new());
}

/// Creates the dumps in `tests/released/data/` with the released binary.
#[test(all)]
#[ignore = "it overwrites the dumps"]
fn write_dumps() {
    super::data::write::write_all(released().expect("the released binary"));
}
