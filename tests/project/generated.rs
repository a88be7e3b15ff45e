//! The generated completions and manual pages: they are up to date and valid.

use std::fs;
use std::path::PathBuf;

use crate::support::{DLOCK, command, finish, has};

fn root(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(name)
}

#[track_caller]
fn is_up_to_date(file: &str, args: &[&str]) {
    let done = finish(command(DLOCK.path()).args(args));
    let committed = fs::read_to_string(root(file)).unwrap_or_default();
    assert!(done.status.success() && done.stdout == committed, "{file} is out of date; run tests/regenerate");
}

#[test]
fn completions_are_up_to_date_and_valid() {
    for (shell, file) in [("bash", "dlock.bash"), ("zsh", "_dlock"), ("fish", "dlock.fish")] {
        let file = format!("completions/{file}");
        is_up_to_date(&file, &["completions", shell]);
        if has(shell) {
            finish(command(shell).arg("-n").arg(root(&file))).is(0, "", "");
        }
    }
}

#[test]
fn bash_completes_verbs_and_options() {
    if !has("bash") {
        return;
    }
    let script = r#"
        . "$1"
        complete_words() { COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1)); COMPREPLY=(); _dlock dlock "${!#}" x; echo "${COMPREPLY[*]}"; }
        complete_words dlock ru
        complete_words dlock run --if
    "#;
    let done = finish(command("bash").args(["-c", script, "bash"]).arg(root("completions/dlock.bash")));
    done.is(0, "run\n--if-fence\n", "");
}

#[test]
fn man_pages_are_up_to_date_and_complete() {
    is_up_to_date("man/dlock.1", &["man"]);
    let mut pages = vec!["dlock".to_owned()];
    for verb in dlock::cli::definition().get_subcommands().filter(|verb| !verb.is_hide_set()) {
        let verb = verb.get_name();
        is_up_to_date(&format!("man/dlock-{verb}.1"), &["man", verb]);
        pages.push(format!("dlock-{verb}"));
    }
    for page in pages {
        let path = root(&format!("man/{page}.1"));
        let text = fs::read_to_string(&path).expect("the page is there");
        for section in ["NAME", "SYNOPSIS", "DESCRIPTION", "OPTIONS", "EXIT STATUS", "ENVIRONMENT", "FILES", "EXAMPLES"]
        {
            assert!(
                text.contains(&format!(".SH {section}\n")) || text.contains(&format!(".SH \"{section}\"\n")),
                "{page} lacks {section}"
            );
        }
        if has("mandoc") {
            finish(command("mandoc").args(["-T", "lint", "-W", "error"]).arg(&path)).is(0, "", "");
        }
    }
}

#[test]
fn the_synopsis_of_a_man_page_has_the_values_of_options_and_repeated_arguments() {
    let page = finish(command(DLOCK.path()).args(["man", "pause"])).stdout.replace("\\-", "-");
    assert!(page.contains("[OPTIONS] --for <DUR> <KEY>...\n"), "{page}");
}

#[test]
fn the_manual_has_the_table_of_exit_codes() {
    let page = fs::read_to_string(root("man/reference/exit-codes.md")).expect("the page is there");
    for (code, words) in dlock::exit::TABLE {
        let row = format!("| {code} | {words} |");
        assert!(page.contains(&row), "man/reference/exit-codes.md lacks the row {row}");
    }
}

#[test]
fn the_help_of_cron_has_the_common_options_of_a_job_and_the_man_page_has_all() {
    let (_, list) = include_str!("../../src/cli/job_options.rs").split_once("const FITTING").expect("the list");
    let names = list.lines().skip(1).map_while(|line| line.trim().strip_prefix('"')?.strip_suffix("\","));
    let options: Vec<String> = names.map(|name| format!("--{name}")).collect();
    let help = finish(command(DLOCK.path()).args(["cron", "--help"])).stdout;
    let (_, common) = help.split_once("\nCommon options of a job").expect("the help has the heading");
    let common: Vec<&str> = common.split_whitespace().filter(|word| word.starts_with("--")).collect();
    assert!(common.len() >= 3 && common.iter().all(|listed| options.iter().any(|option| option == listed)), "{help}");
    let man_page = finish(command(DLOCK.path()).args(["man", "cron"])).stdout.replace("\\-", "-");
    let manual = super::manual::page("dlock-cron") + &super::manual::page("reference/crontab");
    for option in &options {
        assert!(man_page.contains(option) && manual.contains(option), "{option} is missing");
    }
}
