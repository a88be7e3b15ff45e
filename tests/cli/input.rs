//! Invalid input: dlock explains it in one line, exits with the documented code, and leaks no lease.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::process::Stdio;

use dlock::exit::TABLE;
use nix::sys::signal::Signal;

use crate::support::{DLOCK, Done, Running, Store, command, finish, unread_pipe};

#[test]
fn an_invalid_key_is_refused_before_the_store_is_touched() {
    let store = Store::new();
    let long = "x".repeat(201);
    for (key, words) in
        [("", "at least one"), (&*long, "at most 200 bytes, this one has 201"), ("a\nb", "control"), (" a", "blank")]
    {
        for verb in ["run", "status", "unlock", "fence", "guard"] {
            let more: &[&str] = match verb {
                "run" => &["--", "true"],
                "guard" => &["--fence", "1", "--", "true"],
                _ => &[],
            };
            store.run(&[&[verb, key], more].concat()).says(64, &["a key", words]);
        }
    }
    let mut dlock = store.dlock(&["run"]);
    dlock.arg(OsStr::from_bytes(b"a\xff")).args(["--", "true"]);
    finish(&mut dlock).says(64, &["the key is not valid UTF-8"]);
    assert!(!store.path("locks").exists());
}

#[test]
fn a_key_may_look_like_a_path_or_have_a_long_encoding() {
    let store = Store::new();
    let long = "é".repeat(100);
    for key in ["..", ".", ".hidden", "/etc/passwd", "a b", "%2E", &*long, &"x".repeat(200)] {
        store.run(&["run", key, "--", "sh", "-c", "printf %s \"$DLOCK_KEY\""]).is(0, key, "");
    }
    let done = store.run(&["status", "--all", "--json"]);
    let status: serde_json::Value = serde_json::from_str(&done.stdout).expect("status prints JSON");
    assert_eq!(status["keys"].as_array().map(Vec::len), Some(8), "each has a record of its own");
    assert_eq!(fs::read_dir(store.dir.path()).expect("a folder").count(), 1, "nothing is outside the directory");
}

#[test]
fn invalid_durations_are_refused() {
    let store = Store::new();
    let cases: [(&[&str], &str); 14] = [
        (&["--ttl", "0"], "--ttl must be more than 0"),
        (&["--ttl", "499ms"], "--ttl must be at least 500ms"),
        (&["--ttl", "-5s"], "negative"),
        (&["--ttl", "99999999999999999999y"], "--ttl"),
        (&["--ttl", "1000y"], "a hundred years"),
        (&["--ttl", "soon"], "'soon' is not a span of time"),
        (&["--ttl", ""], "'' is not a span of time"),
        (&["-k", "0"], "--kill-after must be more than 0"),
        (
            &["-k", "8001ms", "--ttl", "12"],
            "8s 1ms (--kill-after) must be at most two thirds of the ttl of 12s (--ttl)",
        ),
        (&["-w", "-1"], "negative"),
        (&["-w", "1e3"], "'1e3' is not a span of time"),
        (&["--max-run", "0"], "--max-run must be more than 0"),
        (&["--min-hold", "x"], "--min-hold 'x'"),
        (&["--store-timeout", "0"], "--store-timeout must be more than 0"),
    ];
    for (options, words) in cases {
        store.run(&[&["run", "k"], options, &["--", "true"]].concat()).says(64, &[words]);
    }
    assert!(!store.path("locks").exists());
}

#[test]
fn bad_usage_is_explained_in_one_line() {
    let store = Store::new();
    let cases: [(&[&str], &str); 25] = [
        (&["status", "\u{2013}json"], "write '--json'"),
        (&[], "a verb is missing"),
        (&["walk"], "unrecognized verb 'walk'"),
        (&["histroy"], "a similar verb exists: 'history'"),
        (&["lock", "k"], "'dlock run KEY -- CMD'"),
        (&["ls"], "'dlock status'"),
        (&["-n", "run", "k", "--", "true"], "write: dlock run -n k -- true"),
        (&["run", "k\n", "--", "true"], "ends with a line break"),
        (&["statsu"], "some similar verbs exist: 'setup', 'status'"),
        (&["fence"], "<KEY>"),
        (&["fence", "a", "b"], "'b'"),
        (&["run"], "<KEY>"),
        (&["run", "k"], "<CMD>"),
        (&["run", "k", "--"], "<CMD>"),
        (&["run", "k", "--", ""], "the command has no name"),
        (&["run", "--fly", "k", "--", "true"], "'--fly'"),
        (&["run", "-E", "600", "k", "--", "true"], "600 is not in 0..=255"),
        (&["run", "-E", "-1", "k", "--", "true"], "-1 is not in 0..=255"),
        (&["run", "-s", "--slots", "2", "k", "--", "true"], "cannot be used with"),
        (&["run", "--slots", "-1", "k", "--", "true"], "invalid value '-1'"),
        (&["run", "--slots", "0", "k", "--", "true"], "--slots needs at least 1"),
        (&["run", "-n", "-w", "1", "k", "--", "true"], "cannot be used with"),
        (&["run", "--if-fence", "x", "k", "--", "true"], "'x'"),
        (&["run", "--on-lost", "cry", "k", "--", "true"], "'cry'"),
        (&["-q", "-v", "status"], "cannot be used with"),
    ];
    for (args, words) in cases {
        store.run(args).says(64, &[words]);
    }
    assert!(!store.path("locks").exists());
}

#[test]
fn a_missing_double_dash_shows_the_corrected_line() {
    let store = Store::new();
    let cases: [(&[&str], &str); 8] = [
        (&["run", "k", "true"], "run k -- true"),
        (&["run", "-w", "5", "k", "echo", "-n", "it's"], r"run -w 5 k -- echo -n 'it'\''s'"),
        (&["run", "k", "-w", "5", "sh", "-c", "exit 3"], "run k -w 5 -- sh -c 'exit 3'"),
        (&["-q", "run", "-n", "k", "true"], "-q run -n k -- true"),
        (&["run", "--note", "a b", "k", "echo", "$HOME", "*", ""], "run --note 'a b' k -- echo '$HOME' '*' ''"),
        (&["run", "a b", "ls", "-l"], "run 'a b' -- ls -l"),
        (&["guard", "db", "--fence", "7", "sh", "-c", "exit 3"], "guard db --fence 7 -- sh -c 'exit 3'"),
        (&["guard", "-S", "file:x", "db", "psql"], "guard -S file:x db -- psql"),
    ];
    for (args, line) in cases {
        store.run(args).is(64, "", &format!("dlock: '--' is missing before the command; write: dlock {line}\n"));
    }
    for (args, line) in [
        (&["k", "--", "echo", "a b"][..], "run k -- echo 'a b'"),
        (&["-S", "file:x", "-n", "k", "--", "true"], "run -S file:x -n k -- true"),
    ] {
        store.run(args).is(64, "", &format!("dlock: the verb 'run' is missing; write: dlock {line}\n"));
    }
    for (args, line) in [
        (&["run", "--", "true"][..], "run KEY -- true"),
        (&["run", "-n", "--", "echo", "a b"], "run -n KEY -- echo 'a b'"),
        (&["-S", "file:x", "run", "-w", "5", "--", "true"], "-S file:x run -w 5 KEY -- true"),
        (&["guard", "--fence", "7", "--", "true"], "guard --fence 7 KEY -- true"),
    ] {
        store.run(args).is(64, "", &format!("dlock: the key is missing; write: dlock {line}\n"));
    }
    for (args, option, line) in [
        (&["run", "-w", "k", "--", "true"][..], "-w", "run -w 10m k -- true"),
        (&["run", "--ttl", "7zip", "--", "true"], "--ttl", "run --ttl 10m 7zip -- true"),
        (&["run", "k", "-w", "--", "true"], "-w", "run k -w 10m -- true"),
        (&["run", "--wait=k", "--", "true"], "--wait", "run --wait 10m k -- true"),
        (
            &["run", "-n", "--max-run", "a b", "--", "echo", "a b"],
            "--max-run",
            "run -n --max-run 10m 'a b' -- echo 'a b'",
        ),
    ] {
        let message = format!("dlock: the time after '{option}' is missing; write, for example: dlock {line}\n");
        store.run(args).is(64, "", &message);
    }
    // dlock suggests no corrected line if it cannot know that the user meant a run.
    for args in [&["rnu", "k", "--", "true"][..], &["unlok", "k"]] {
        let done = store.run(args);
        done.says(64, &[]);
        assert!(!done.stderr.contains("is missing; write"), "{done:#?}");
    }
    store.run(&["run", "k", "--", "-w", "5", "true"]).says(127, &["put dlock's options before '--'"]);
    std::fs::remove_dir_all(store.path("locks")).expect("that run has created it");
    // An unknown option is not taken for the beginning of the command.
    for args in [["run", "k", "--fly", "true"], ["run", "k", "-9", "true"]] {
        let done = store.run(&args);
        done.says(64, &["unexpected argument", args[2]]);
        assert!(!done.stderr.contains("--'") && !done.stderr.contains("-- "), "{done:#?}");
    }
    assert!(!store.path("locks").exists());
}

#[test]
fn two_stores_on_the_command_line_are_refused() {
    let store = Store::new();
    let url = format!("file:{}", store.path("locks").display());
    for args in [
        ["run", "--store", &url, "--store-file", "url", "k", "--", "true"],
        ["--store", &url, "run", "--store-file", "url", "k", "--", "true"],
        ["--store-file", "url", "run", "--store", &url, "k", "--", "true"],
    ] {
        finish(store.dlock(&args).current_dir(store.dir.path())).says(64, &["--store", "cannot be used"]);
    }
    assert!(!store.path("locks").exists());
}

#[test]
fn a_deleted_working_directory_breaks_only_relative_paths() {
    let store = Store::new();
    let script = "mkdir gone && cd gone && rmdir ../gone && exec \"$@\"";
    let run = |store_url: &str| {
        let mut shell = command("sh");
        shell.args(["-c", script, "sh", DLOCK.path(), "run", "k", "--", "echo", "in"]);
        finish(shell.env("DLOCK_STORE", store_url).current_dir(store.dir.path()))
    };
    run(&format!("file:{}", store.path("locks").display())).is(0, "in\n", "");
    run("file:locks").says(73, &["'locks'"]);
}

#[test]
fn an_invalid_store_is_bad_configuration() {
    let store = Store::new();
    let run = |name: &str, value: &str| {
        let mut dlock = store.dlock(&["run", "k", "--", "true"]);
        finish(dlock.env_remove("DLOCK_STORE").env(name, value))
    };
    run("DLOCK_STORE", "gopher://x:secret@y").says(78, &["unsupported scheme 'gopher:'"]);
    assert!(!run("DLOCK_STORE", "gopher://x:secret@y").stderr.contains("secret"));
    run("DLOCK_STORE", "/var/tmp/x").says(78, &["'file:/var/tmp/x'"]);
    run("DLOCK_STORE", "localhost").says(78, &["DLOCK_STORE: ", "it is not a store URL"]);
    run("DLOCK_STORE", "file:").says(78, &["needs a directory"]);
    run("DLOCK_STORE", "file://host/x").says(78, &["has no host"]);
    run("DLOCK_STORE", "file:~/x").says(78, &["does not support '~'"]);
    for name in ["DLOCK_STORE", "DLOCK_STORE_FILE"] {
        run(name, "").says(78, &[name, "is set, but empty"]);
    }
    run("DLOCK_STORE_FILE", "/nonexistent").says(78, &["'/nonexistent'"]);
    for (text, words) in [("", "one line"), ("file:a\nfile:b\n", "one line"), ("gopher:x\n", "not a store URL")] {
        fs::write(store.path("url"), text).expect("a file");
        run("DLOCK_STORE_FILE", &store.path("url").to_string_lossy()).says(78, &[words]);
    }
    finish(store.dlock(&["run", "k", "--", "true"]).env("DLOCK_STORE_FILE", "x")).says(78, &["both set"]);
}

#[test]
fn a_nested_command_gets_the_url_file_and_not_its_content() {
    let store = Store::new();
    fs::write(store.path("url"), format!("file:{}\n", store.path("locks").display())).expect("a file");
    let script = format!("echo ${{DLOCK_STORE-none}} $DLOCK_STORE_FILE; '{DLOCK}' run -n k -- echo in");
    let mut dlock = store.dlock(&["run", "--store-file", "url", "k", "--", "sh", "-c", &script]);
    let done = finish(dlock.env_remove("DLOCK_STORE").current_dir(store.dir.path()));
    done.is(0, &format!("none {}\nin\n", store.path("url").display()), "");
}

#[test]
fn a_nested_command_sees_either_the_url_or_the_url_file() {
    let store = Store::new();
    let file = store.path("url");
    // Some editors begin a file with a byte order mark.
    std::fs::write(&file, format!("\u{feff}{}\r\n", store.url())).expect("the test's directory is writable");
    let file = file.to_string_lossy();
    let inner = format!("'{DLOCK}' run k -- sh -c 'echo ${{DLOCK_STORE-none}} ${{DLOCK_STORE_FILE-none}}'");
    let mut by_url = store.dlock(&["run", "-S", store.url(), "k", "--", "sh", "-c", &inner]);
    finish(by_url.env_remove("DLOCK_STORE").env("DLOCK_STORE_FILE", &*file)).is(
        0,
        &format!("{} none\n", store.url()),
        "",
    );
    let mut by_file = store.dlock(&["run", "--store-file", &file, "k", "--", "sh", "-c", &inner]);
    finish(&mut by_file).is(0, &format!("none {file}\n"), "");
}

#[test]
fn help_begins_with_the_daily_verbs_and_groups_the_options() {
    let help = |args: &[&str]| finish(command(DLOCK.path()).args(args).env("COLUMNS", "80"));
    let done = help(&["--help"]);
    let groups: Vec<&str> = done.stdout.split("\n\n").filter(|part| part.starts_with("Verbs ")).collect();
    assert!(done.status.success() && groups.len() == 4, "{}", done.stdout);
    let daily: Vec<&str> = groups[0].lines().skip(1).filter_map(|line| line.split_whitespace().next()).collect();
    assert_eq!(daily, ["run", "cron", "status", "jobs", "history", "overdue"]);
    assert!(done.stdout.lines().take_while(|line| *line != "Global options:").count() <= 39, "{}", done.stdout);
    let run = help(&["run", "--help"]);
    for group in ["Waiting:", "Lease:", "Command:", "Global options:"] {
        assert!(run.stdout.contains(group), "{group} is missing");
    }
    for text in [&done.stdout, &run.stdout, &help(&["status", "--help"]).stdout, &help(&["unlock", "--help"]).stdout] {
        assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
    }
    help(&["--version"]).is(0, &format!("dlock {}\n", env!("CARGO_PKG_VERSION")), "");
}

/// Runs dlock with the arguments in `script` and a limit on file descriptors. Kills it after 30 s.
fn with_descriptors(store: &Store, limit: u32, script: &str) -> Done {
    let script = format!("ulimit -n {limit}; exec '{DLOCK}' {script}");
    let mut shell = command("timeout");
    shell.args(["-s", "KILL", "30", "sh", "-c", &script]);
    finish(shell.env("DLOCK_STORE", format!("file:{}", store.path("locks").display())).stdin(Stdio::null()))
}

#[test(quick, ci, crowd)]
fn too_few_file_descriptors_are_reported_and_leak_no_lease() {
    /// More descriptors than any verb needs. With this limit, each command ends as without one.
    const ENOUGH: u32 = 18;
    let store = Store::new();
    let _holder = store.hold("held");
    let cases = [
        ("run -n k -- true", 0),
        ("run -n k -- sh -c 'exit 9'", 9),
        ("run -n held -- true", 75),
        ("run -w 0.1 held -- true", 75),
        ("status", 0),
        ("fence k", 0),
        ("unlock --yes k", 1),
    ];
    for (script, code) in cases {
        let mut done = None;
        for limit in 3..=ENOUGH {
            let now = with_descriptors(&store, limit, script);
            let loader = now.status.code() == Some(127) && now.stderr.contains("shared libraries");
            if now.status.code() != Some(code) && !loader {
                now.says(71, &["too many open files"]);
            }
            let left = store.status("held");
            assert_eq!(left["holders"].as_array().map(Vec::len), Some(1), "{script}, {limit}");
            assert_eq!(left["queue"].as_array().map(Vec::len), Some(0), "{script}, {limit}");
            done = Some(now);
        }
        assert_eq!(done.and_then(|done| done.status.code()), Some(code), "{script}");
        store.run(&["run", "-n", "k", "--", "true"]).is(0, "", "");
    }
}

#[test]
fn writing_to_a_full_disk_is_an_error_and_to_a_closed_pipe_is_not() {
    let store = Store::new();
    let _holder = store.hold("k");
    for args in
        [&["fence", "k"][..], &["status"], &["status", "--json"], &["--help"], &["run", "--help"], &["--version"]]
    {
        let full = fs::File::options().write(true).open("/dev/full").expect("there is /dev/full");
        finish(store.dlock(args).stdout(Stdio::from(full))).says(71, &["cannot write to stdout", "no space left"]);
        finish(store.dlock(args).stdout(unread_pipe())).is(0, "", "");
    }
}

#[test]
fn every_documented_exit_code_occurs() {
    let store = Store::new();
    let lost = format!("rm '{}'; exec sleep 60", store.key_file("k").display());
    let run = |options: &[&str], command: &[&str]| store.run(&[&["run"], options, &["--"], command].concat());
    for (code, when) in TABLE {
        let done = match code {
            "the command's" => {
                run(&["k"], &["sh", "-c", "exit 250"]).is(250, "", "");
                continue;
            }
            "128 + n" => {
                run(&["k"], &["sh", "-c", "kill -HUP $$"]).died_of(Signal::SIGHUP);
                continue;
            }
            "64" => run(&["-E", "600", "k"], &["true"]),
            "69" => {
                let _locked = store.keep_mutex("k");
                run(&["k"], &["true"])
            }
            // 70 needs a bug, which a unit test of src/command simulates. 77 needs a store with passwords.
            "70" | "77" => continue,
            "71" => with_descriptors(&store, 6, "run k -- true"),
            "73" => finish(store.dlock(&["run", "k", "--", "true"]).env("DLOCK_STORE", "file:/proc/none")),
            "75" => {
                let _holder = store.hold("busy");
                run(&["-n", "busy"], &["true"])
            }
            "76" => run(&["k"], &["sh", "-c", &lost]),
            "78" => finish(store.dlock(&["run", "k", "--", "true"]).env("DLOCK_STORE", "gopher:x")),
            "124" => run(&["--max-run", "0.1s", "k"], &["sleep", "60"]),
            "126" => run(&["k"], &["/etc/passwd"]),
            "127" => run(&["k"], &["/none"]),
            _ => panic!("no test has {code}: {when}"),
        };
        done.says(code.parse().expect("a number"), &[]);
    }
    run(&["-n", "k"], &["true"]).is(0, "", "");
}

#[test]
fn errors_escape_control_characters_in_arguments() {
    let store = Store::new();
    let word = "a\u{1b}[31mb\nc\u{202e}d";
    for args in [
        &[word][..],
        &["run", word, "--", "true"],
        &["run", "k", "--", word],
        &["run", "k", word],
        &["run", "--ttl", word, "k", "--", "true"],
        &["status", "--store", word],
        &["status", "--store-file", word],
    ] {
        let done = store.run(args);
        assert!(matches!(done.status.code(), Some(64 | 78 | 127)), "{done:#?}");
        assert_eq!(done.stderr.lines().count(), 1, "{done:#?}");
        assert!(done.stderr.trim_end().chars().all(|c| !c.is_control() && c != '\u{202e}'), "{done:#?}");
    }
}

#[test]
fn dlock_warns_about_probable_typos_and_continues() {
    let store = Store::new();
    let cases: [(&[&str], &str); 15] = [
        (&["--ttl", "5M", "k"], "5 minutes are '5m'"),
        (&["--max-run", "3.600", "k"], "3s 600ms"),
        (&["--note", &"é".repeat(501), "k"], "dlock keeps the first 1000"),
        (&["a\u{a0}b"], "a no-break space (U+00A0)"),
        (&["\u{feff}k"], "a byte order mark"),
        (&["a\u{200b}b"], "a zero-width character"),
        (&["cafe\u{301}"], "a decomposed letter"),
        (&["\u{201c}k\u{201d}"], "a typographic quote"),
        (&["\u{2018}k"], "a typographic quote"),
        (&["a\u{2013}b"], "a dash that is not '-'"),
        (&["a\u{ad}b"], "a soft hyphen"),
        (&["a\u{202e}b"], "a text direction mark"),
        (&["\u{ff4b}"], "a full-width character"),
        (&["prod/b\u{430}ckup"], "'b\u{430}ckup' in the key"),
        (&["\u{391}BC"], "mixes two alphabets"),
    ];
    for (words, warning) in cases {
        let run = |quiet: &[&str]| store.run(&[&["run", "-n"], quiet, words, &["--", "true"]].concat());
        run(&[]).says(0, &[warning]);
        run(&["-q"]).is(0, "", "");
    }
    let long = store.run(&["run", "--note", &"é".repeat(501), "k", "--", DLOCK.path(), "status", "--json", "k"]);
    assert!(long.stdout.contains(&format!("\"{}\"", "é".repeat(500))), "{long:#?}");
    let composed = store.hold("café");
    store.run(&["run", "-n", "cafe\u{301}", "--", "true"]).says(0, &["is another lock"]);
    composed.finish().is(0, "", "");
    for key in ["café", "ключ", "a b", "naïve/x", "鍵", "prod-ключ", "5µs"] {
        store.run(&["run", "-n", key, "--", "true"]).is(0, "", "");
    }
}

#[test]
fn a_named_pipe_without_a_writer_is_an_error_and_a_late_writer_is_read() {
    let store = Store::new();
    let pipe = store.path("pipe");
    nix::unistd::mkfifo(&pipe, nix::sys::stat::Mode::S_IRWXU).expect("a pipe");
    let name = &*pipe.to_string_lossy();
    let options = ["--store-file", "--config"];
    let dlocks = options.map(|option| Running::start(&mut store.dlock(&["run", option, name, "k", "--", "true"])));
    // The files of a URL are read before dlock connects.
    #[cfg(feature = "redis")]
    let dlocks = dlocks.into_iter().chain([Running::start(&mut store.dlock(&[
        "-S",
        &format!("rediss://127.0.0.1:1?ca={name}"),
        "run",
        "k",
        "--",
        "true",
    ]))]);
    for dlock in dlocks {
        dlock.finish().says(78, &["no program writes to it"]);
    }
    let mut dlock = store.dlock(&["run", "--store-file", name, "k", "--", "echo", "in"]);
    let dlock = Running::start(dlock.env_remove("DLOCK_STORE"));
    fs::write(&pipe, format!("file:{}\n", store.path("locks").display())).expect("dlock reads it");
    dlock.finish().is(0, "in\n", "");
}
