//! What a user of flock(1) types first either works, or gets one line that says what to do.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use crate::cli::config::dlock;
use crate::stores::file::users::{ALICE, is_root, shared, user};
use crate::support::schema::assert_schema;
use crate::support::terminal::Terminal;
use crate::support::{DLOCK, Done, Running, Store, command, finish};

/// Runs a line of shell in the test's directory. `dlock` is the binary under test.
fn typed(store: &Store, line: &str) -> Done {
    let script = format!("dlock() {{ \"$0\" \"$@\"; }}; {line}");
    let mut shell = command("sh");
    finish(shell.args(["-c", &script, DLOCK.path()]).current_dir(store.dir.path()).env("DLOCK_STORE", store.url()))
}

fn write_program(store: &Store, name: &str, text: &str) {
    // A descriptor of this process might be inherited by another test's child, and keep the file busy.
    finish(command("sh").args(["-c", "printf %s \"$1\" >\"$0\""]).arg(store.path(name)).arg(text)).is(0, "", "");
    fs::set_permissions(store.path(name), fs::Permissions::from_mode(0o755)).expect("it is ours");
}

#[test]
fn the_string_of_c_runs_in_a_shell_under_the_lock() {
    let store = Store::new();
    for options in ["k -c", "k --command", "-n k -c", "k -xnc"] {
        typed(&store, &format!("dlock run {options} 'cd / && echo $PWD $DLOCK_KEY; exit 3'")).is(3, "/ k\n", "");
    }
    typed(&store, "SHELL=/bin/false dlock -q run --command='echo a' k").is(0, "a\n", "");
    let _holder = store.hold("k");
    typed(&store, "dlock run -n k -c 'echo a'").says(75, &["'k' is held"]);
}

#[test]
fn all_spellings_of_the_options_of_flock_are_accepted() {
    let store = Store::new();
    let _holder = store.holding("k", &["-s"], "echo ready; cat >/dev/null");
    for options in [
        "-xn",
        "-ne",
        "-x -e -n -n",
        "-s -xn",
        "--exclusive --nb",
        "--nonblocking",
        "--timeout 0",
        "--timeout=.01",
        "-w 1h --wait 0",
        "-xw0 -E 3",
    ] {
        typed(&store, &format!("dlock run {options} --conflict-exit-code 9 k -- true")).says(9, &["'k' is held"]);
        typed(&store, &format!("dlock acquire --ttl=30s {options} -E9 k")).says(9, &["'k' is held"]);
    }
    for options in ["-xsn", "-son", "--shared --close --nb", "-s -s -n"] {
        typed(&store, &format!("dlock run {options} k -- echo in")).is(0, "in\n", "");
    }
    assert!(typed(&store, "dlock run --verbose -x other -- true").stderr.contains("acquired"));
    typed(&store, "dlock wait --timeout 0 other").is(0, "", "");
    typed(&store, "dlock run -x --slots 2 k -- true").says(64, &["cannot be used with"]);
    typed(&store, "dlock run -o --wait-for-background k -- true").says(64, &["cannot be used with"]);
    let help = store.run(&["run", "-h"]).stdout;
    assert!(help.contains("-c, --command"), "{help}");
    assert!(["--exclusive", "--close", "--nb", "--timeout"].iter().all(|option| !help.contains(option)), "{help}");
}

#[test]
fn options_of_flock_without_an_equivalent_name_the_way_in_dlock() {
    let store = Store::new();
    for line in ["dlock -u 9", "dlock -n --unlock 9", "dlock run -nu k -- true", "dlock acquire -u k"] {
        typed(&store, line).says(64, &["has no equivalent", "'dlock release KEY LEASE'"]);
    }
    for line in ["dlock -F k true", "dlock run --no-fork k -- true", "dlock run -xF k -c true"] {
        typed(&store, line).says(64, &["has no equivalent", "leave it out"]);
    }
}

#[test]
fn a_wrong_line_is_answered_with_the_corrected_one() {
    let store = Store::new();
    for (line, corrected) in [
        ("-n job.lock cmd", "dlock run -n job.lock -- cmd"),
        ("-xw 5 job.lock ls -l", "dlock run -xw 5 job.lock -- ls -l"),
        ("/var/lock/x sh -c 'a b'", "dlock run /var/lock/x -- sh -c 'a b'"),
        ("backup tar cf x", "dlock run backup -- tar cf x"),
        ("-n job.lock -c 'a && b'", "dlock run -n job.lock -c 'a && b'"),
        ("-n run k true", "dlock run -n k -- true"),
        ("-n 9", "lease=$(dlock acquire -n KEY --while $$)"),
        ("run -w 5 200", "lease=$(dlock acquire -w 5 KEY --while $$)"),
        ("run k 'a && b'", "dlock run k -c 'a && b'"),
        ("run k -c ls -l x", "dlock run k -c 'ls -l x'"),
        ("run -c true", "dlock run KEY -c true"),
        ("run k", "dlock run k -- CMD"),
        ("run -nonblock k -- true", "dlock run --nonblock k -- true"),
        ("run k -schedule @daily -- true", "dlock run k --schedule @daily -- true"),
        ("run --timeout k -- true", "dlock run --timeout 10m k -- true"),
        ("acquire -n k -- true", "dlock run -n k -- true"),
        ("wait -n k", "dlock wait -w 0 k"),
    ] {
        typed(&store, &format!("dlock {line}")).says(64, &[&format!(": {corrected}\n")]);
    }
    // These lines are not meant as runs.
    for line in ["unlok k", "-q unlok k", "-w 5 status k", "fence", "acquire", "run k -c 'a b' --fly"] {
        let done = typed(&store, &format!("dlock {line}"));
        done.says(64, &["--help"]);
        assert!(!done.stderr.contains("write"), "{done:#?}");
    }
    assert!(store.is_untouched());
}

#[test]
fn other_wrong_lines_are_answered_with_what_to_do() {
    let store = Store::new();
    for (line, advice) in [
        ("run -n 5 k -- true", "'-w DUR'"),
        ("run a b -- true", "'--also KEY'"),
        ("run -w 5 -n k -- true", "keep '-n'"),
        ("run k -c a -- b", "keep one of them"),
        ("version", "'dlock --version'"),
        ("rm k", "'dlock unlock KEY'"),
        ("-v", "a verb is missing"),
    ] {
        typed(&store, &format!("dlock {line}")).says(64, &[advice]);
    }
    typed(&store, "dlock history -v 'a/*'").says(0, &["no key named 'a/*' was ever held"]);
}

#[test]
fn a_message_that_quotes_the_command_hides_its_password() {
    let store = Store::new();
    for line in ["-n k psql URL", "k -- psql URL", "run k -c psql URL", "acquire k -- psql URL", "run k -- 'psql URL'"]
    {
        let done = typed(&store, &format!("dlock {}", line.replace("URL", "postgres://u:hunter2@h/db")));
        assert!(done.stderr.contains("(hidden)") && !done.stderr.contains("hunter2"), "{done:#?}");
    }
}

#[test]
fn a_key_that_is_the_path_of_the_command_causes_a_warning() {
    let store = Store::new();
    typed(&store, "echo '#!/bin/sh' >job; chmod +x job").is(0, "", "");
    for command in ["./job", "sh ./job"] {
        typed(&store, &format!("dlock run ./job -- {command}")).says(0, &["'./job' is only a name"]);
    }
    typed(&store, "dlock run job -- ./job").is(0, "", "");
}

#[test]
fn a_default_directory_that_cannot_be_created_names_the_option() {
    if is_root() {
        let store = shared();
        let mut run = user(&store, ALICE, ALICE, &["run", "job", "--", "true"]);
        let done = finish(run.env_remove("DLOCK_STORE").env_remove("XDG_STATE_HOME").env("HOME", store.dir.path()));
        done.says(73, &["cannot create", "'-S file:DIR'"]);
    }
}

#[test]
fn a_key_that_is_a_lock_file_causes_a_warning() {
    let store = Store::new();
    fs::write(store.path("job.lock"), "4711\n").expect("a file");
    let done = typed(&store, "dlock run \"$PWD/job.lock\" -- echo in");
    done.says(0, &["job.lock' is only a name", "flock"]);
    assert_eq!(done.stdout, "in\n");
    typed(&store, "dlock run k --also job.lock -- true").says(0, &["is only a name"]);
    fs::write(store.path("Cargo.lock"), "[[package]]\n".repeat(20)).expect("a file");
    fs::write(store.path("data"), "").expect("a file");
    for key in ["-q job.lock", "missing.lock", "Cargo.lock", "data"] {
        typed(&store, &format!("dlock run {key} -- true")).is(0, "", "");
    }
    typed(&store, "dlock acquire --ttl=30s job.lock").says(0, &["is only a name"]);
}

#[test]
fn a_key_that_is_an_open_file_descriptor_causes_a_warning() {
    let store = Store::new();
    typed(&store, "( dlock acquire --ttl=30s 9 ) 9>file").says(0, &["not the file descriptor", "--while $$"]);
    typed(&store, "( dlock acquire --ttl=30s -q 8 >/dev/null ) 8>file").is(0, "", "");
    typed(&store, "dlock acquire --ttl=30s 4711 >/dev/null && dlock acquire --ttl=30s 1 >file").is(0, "", "");
}

#[test]
fn the_verb_help_prints_the_help() {
    let store = Store::new();
    store.run(&["help"]).is(0, &store.run(&["--help"]).stdout, "");
    store.run(&["help", "help"]).is(0, &store.run(&["--help"]).stdout, "");
    store.run(&["help", "run"]).is(0, &store.run(&["run", "--help"]).stdout, "");
    store.run(&["help", "statu"]).says(64, &["unrecognized verb 'statu'", "'status'"]);
    store.run(&["run", "help", "--", "echo", "help"]).is(0, "help\n", "");
}

#[test]
fn the_verbs_rerun_and_logs_name_the_way_in_dlock() {
    let store = Store::new();
    for line in ["dlock rerun", "dlock rerun nightly", "dlock rerun app.crontab nightly"] {
        typed(&store, line).says(64, &["unrecognized verb 'rerun'", "'dlock cron FILE --run NAME'", "'--catch-up'"]);
    }
    for line in ["dlock logs", "dlock logs -f nightly", "dlock log nightly"] {
        typed(&store, line).says(64, &["keeps no output", "log of the service", "mail", "'dlock history KEY'"]);
    }
}

/// Returns the long names of the options that a help text lists.
fn options_in(help: &str) -> Vec<&str> {
    let entries = help.lines().filter(|line| line.starts_with("  -") || line.starts_with("      --"));
    entries.filter_map(|line| line.split_whitespace().find(|word| word.starts_with("--"))).collect()
}

#[test]
fn the_short_help_of_run_has_the_common_options_and_points_to_the_others() {
    let store = Store::new();
    let short = store.run(&["run", "-h"]).stdout;
    let common = "--help --nonblock --wait --conflict-exit-code --cron --shared --slots --sequence --also --max-run \
        --dry-run --command --schedule --attempts --start-within --catch-up --store";
    assert_eq!(options_in(&short).join(" "), common);
    assert!(short.contains("\nSchedule:\n") && short.ends_with("\n'dlock run --help' lists all options.\n"), "{short}");
    for line in ["dlock -q run k -nh", "dlock run k -h -- ls --help"] {
        typed(&store, line).is(0, &short, "");
    }
    store.run(&["status", "-h"]).is(0, &store.run(&["status", "--help"]).stdout, "");
}

#[test]
fn the_long_help_the_man_page_and_the_completions_have_all_options_of_run() {
    let store = Store::new();
    let long = store.run(&["run", "--help"]).stdout;
    let man = store.run(&["man", "run"]).stdout.replace("\\-", "-");
    let completions = store.run(&["completions", "zsh"]).stdout;
    let definition = dlock::cli::definition();
    let run = definition.find_subcommand("run").expect("the verb");
    for option in run.get_arguments().chain(definition.get_arguments()).filter(|option| !option.is_hide_set()) {
        let Some(name) = option.get_long().map(|name| format!("--{name}")) else { continue };
        assert!(options_in(&long).contains(&&*name) && completions.contains(&name), "{name}");
        let text = option.get_help().expect("a text").to_string();
        let start = text.split('\'').next().unwrap_or_default();
        assert!(man.contains(&name) && man.contains(start), "{name}");
    }
}

/// Returns the names of the keys in a report of `status --json`.
fn keys_in(json: &str) -> Vec<String> {
    let report = assert_schema("status", json);
    let keys = report["keys"].as_array().expect("a list").iter();
    keys.map(|key| key["key"].as_str().expect("a name").to_owned()).collect()
}

#[test(quick(file, redis))]
fn status_shows_the_keys_that_match_a_pattern(store: &Store) {
    let shows = |args: &[&str], code: i32, keys: &[&str]| {
        let done = store.run(&[&["status", "--json"], args].concat());
        assert_eq!(done.status.code(), Some(code), "{done:#?}");
        assert_eq!(keys_in(&done.stdout), keys, "{args:?}");
    };
    store.run(&["run", "nightly/free", "--", "true"]).is(0, "", "");
    shows(&["nightly/*"], 1, &["nightly/*"]);
    let _holders = [store.hold("nightly/a"), store.hold("other")];
    shows(&["nightly/*"], 0, &["nightly/a"]);
    shows(&["--all", "nightly/*"], 0, &["nightly/a", "nightly/free"]);
    shows(&["*/a", "nightly/a", "unused"], 0, &["nightly/a", "unused"]);
    shows(&["weekly/*"], 1, &["weekly/*"]);
    store.run(&["run", "nightly/*", "--", "true"]).is(0, "", "");
    // A key of that name is only one more match.
    shows(&["nightly/*"], 0, &["nightly/a"]);
    shows(&["--all", "nightly/*"], 0, &["nightly/*", "nightly/a", "nightly/free"]);
    store.run(&["wait", "nightly/*", "-w", "0"]).says(75, &["'nightly/a' is held by"]);
    assert!(store.run(&["pause", "nightly/free", "--for", "1h"]).status.success());
    shows(&["*free"], 1, &["nightly/free"]);
}

#[test]
fn resume_takes_a_name_with_a_star_as_a_pattern_although_it_is_a_key() {
    let store = Store::new();
    store.run(&["run", "a*", "--", "true"]).is(0, "", "");
    store.run(&["pause", "*", "--for", "1h"]).is(0, "", "");
    store.run(&["resume", "a*"]).says(1, &["'a*' is not paused; these are paused: '*'"]);
    store.run(&["run", "-n", "a*", "--", "true"]).says(75, &["is paused"]);
}

#[test(quick(file, redis))]
fn status_watches_a_pattern(store: &Store) {
    let mut watcher = Running::start(&mut store.dlock(&["status", "--watch", "--json", "nightly/*"]));
    watcher.read_line().expect("the first state");
    let _holders = [store.hold("other"), store.hold("nightly/a")];
    assert_eq!(keys_in(&watcher.read_line().expect("a change")), ["nightly/a"]);
}

#[test]
fn a_script_whose_interpreter_cannot_start_is_explained() {
    let store = Store::new();
    write_program(&store, "inner", "#!/none\n");
    for (text, code, words) in [
        ("#!/bin/sh\r\necho a\r\n", 127, ["'/bin/sh'", "CRLF"]),
        ("#! /none/python -u\n", 127, ["'/none/python'", "does not exist"]),
        ("#!bash\n", 127, ["'bash'", "whole path"]),
        ("#!./inner\n", 127, ["'./inner'", "its own loader or interpreter"]),
        ("#!/etc/passwd\n", 126, ["interpreter '/etc/passwd'", "permission denied"]),
        ("#!/none\u{1b}[2J\n", 127, [r"'/none\u{1b}[2J'", "does not exist"]),
    ] {
        write_program(&store, "job", text);
        typed(&store, "dlock run k -- ./job").says(code, &words);
        typed(&store, "PATH=$PWD dlock run k -- job").says(code, &words);
    }
    write_program(&store, "job", "#!/usr/bin/env sh\r\necho a\r\n");
    let done = typed(&store, "dlock run k -- ./job");
    assert!(done.status.code() == Some(127) && done.stderr.contains("(CRLF)"), "{done:#?}");
    write_program(&store, "job", "#!/usr/bin/env sh\nexit 127\n");
    typed(&store, "dlock run k -- ./job").is(127, "", "");
}

#[test]
fn a_command_that_is_no_program_is_explained() {
    let store = Store::new();
    for words in ["'a && b'", "cd /", "A=b true"] {
        typed(&store, &format!("dlock run k -- {words}")).says(127, &["dlock run KEY -c 'LINE'"]);
    }
    fs::write(store.path("my-job"), "true").expect("a file");
    typed(&store, "dlock run k -- my-job").says(127, &["write './my-job'"]);
    typed(&store, "dlock run k -- ./my-job").says(126, &["chmod +x"]);
}

#[test]
fn history_shows_127_for_a_command_that_was_not_found() {
    let store = Store::new();
    store.run(&["run", "k", "--", "/none"]).says(127, &[]);
    assert!(store.run(&["history", "k"]).stdout.contains("exit 127"));
}

#[test]
fn doctor_notes_a_config_file_that_chooses_none_of_its_stores() {
    let store = Store::new();
    let doctor = |first_line: &str, options: &[&str]| {
        fs::write(store.path("config"), format!("{first_line}\n[stores.prod]\nurl = '{}'", store.url()))
            .expect("a file");
        finish(&mut dlock(&store, &[&["doctor", "--config", "config"], options].concat())).stdout
    };
    let report = doctor("", &[]);
    assert!(report.contains("note: '") && report.contains("has [stores.prod] but no 'store ='"), "{report}");
    for report in [doctor("store = 'prod'", &[]), doctor("", &["-S", "prod"])] {
        assert!(report.contains("sound") && !report.contains("[stores.prod]"), "{report}");
    }
}

#[test]
fn narrow_tables_omit_the_least_useful_columns_first() {
    let store = Store::new();
    let (key, note) = ("deploy/production/eu", "build 4711 of main");
    store.run(&["run", key, "--note", note, "--", "sh", "-c", "kill $$"]);
    let _holder = store.holding(key, &["--note", note], "echo ready; cat >/dev/null");
    for (args, columns, whole) in [
        (&["history", key][..], 80, &["signal 15", note][..]),
        (&["history", key], 40, &["signal 15"]),
        (&["status", "--watch"], 80, &[key, "exclusive", note]),
        (&["status", "--watch"], 40, &[key, "exclusive"]),
    ] {
        let mut terminal = Terminal::start_sized(&store, command(DLOCK.path()).args(args), 24, columns);
        let screen = terminal.await_screen(|screen| whole.iter().all(|text| screen.contains(text)));
        assert!(!screen.contains("LEASE") && !screen.contains("WAITED"), "{screen}");
        if args[0] == "status" {
            terminal.types("\u{3}");
        }
        terminal.ends();
    }
}

#[test]
fn a_relative_directory_from_stdin_starts_at_the_working_directory() {
    let store = Store::new();
    for (text, options) in [
        ("file:here", "--store-file /dev/stdin"),
        ("file:here", "--store-file /dev/fd/0"),
        ("store = 'file:here'", "--config /dev/stdin"),
        ("stores.a.url = 'file:here'", "--config /dev/stdin -S a"),
    ] {
        let nested = "cd /; [ $(\"$0\" fence k) = $DLOCK_FENCE ]";
        let line = format!("unset DLOCK_STORE; echo \"{text}\" | dlock run {options} k -- sh -c '{nested}' \"$0\"");
        typed(&store, &line).is(0, "", "");
        fs::remove_dir_all(store.path("here")).expect("the locks are in the working directory");
    }
}
