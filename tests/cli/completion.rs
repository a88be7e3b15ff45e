//! Completion of keys, tested in real bash, zsh and fish processes on a terminal.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use nix::sys::stat::Mode;
use nix::unistd::mkfifo;

use crate::support::terminal::Terminal;
use crate::support::{DLOCK, Store, command, finish, has, wait_for};

/// Keys with characters that are special in shells.
const SPECIAL_KEYS: [&str; 14] = [
    "a b  c",
    "it's",
    "say \"x\"",
    "$HOME `id`",
    "back\\slash\\",
    "!! a!",
    "~root",
    "*",
    "#h [a]? {b,c}",
    "db:main=1@x",
    "deploy/prod",
    ";|&<>()",
    "ключ é",
    "東京\u{3000}a",
];

/// Each shell with arguments that skip its startup files, and the commands that load the completions.
const SHELLS: [(&str, &[&str], &str); 3] = [
    ("bash", &["--norc", "--noprofile", "-i"], "bind 'set show-all-if-ambiguous on'; . COMPLETIONS/dlock.bash"),
    ("zsh", &["-f", "-i"], "unsetopt prompt_sp; fpath=(COMPLETIONS $fpath); autoload -Uz compinit; compinit -u -D"),
    (
        "fish",
        &["--no-config", "-i"],
        "set fish_autosuggestion_enabled 0; function fish_prompt; echo '$ '; end; source COMPLETIONS/dlock.fish",
    ),
];

/// Keys of the line editor: start of line, end of line and backspace.
const LINE_START: &str = "\u{1}";
const LINE_END: &str = "\u{5}";
const BACKSPACE: &str = "\u{7f}";

/// Gives a shell dlock in its `PATH`, and a working directory with files that it could offer.
fn prepare(store: &Store, program: &mut Command) {
    let (bin, here) = (store.path("bin"), store.path("here"));
    if fs::create_dir(&bin).is_ok() {
        symlink(DLOCK.path(), bin.join("dlock")).expect("a link to dlock");
        let own = bin.join("very-own-command");
        fs::write(&own, "#!/bin/sh\necho \"I got $1\"\n").expect("a command");
        fs::set_permissions(&own, fs::Permissions::from_mode(0o755)).expect("it is made executable");
        fs::create_dir(&here).expect("a folder");
        fs::create_dir(here.join("alpha")).expect("a folder that is named as a key");
        fs::write(here.join("some-file"), "").expect("a file");
    }
    let path = std::env::var("PATH").unwrap_or_default();
    program.env("PATH", format!("{}:{path}", bin.display())).env("HOME", store.dir.path()).current_dir(here);
    program.env("DLOCK_STORE", store.url()).env("LC_ALL", "C.UTF-8").env("PS1", "$ ");
}

/// Starts a shell on a terminal that is too wide for lines to wrap, and waits for its prompt.
fn prompt(store: &Store, shell: &str) -> Terminal {
    let (_, args, setup) = SHELLS.into_iter().find(|(name, ..)| *name == shell).expect("a known shell");
    let mut program = command(shell);
    program.args(args);
    prepare(store, &mut program);
    let mut terminal = Terminal::start_sized(store, &mut program, 50, 400);
    let completions = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("completions");
    terminal.types(&setup.replace("COMPLETIONS", &format!("'{}'", completions.display())));
    terminal.types("\necho rea''dy\n");
    terminal.shows("ready");
    clear(&mut terminal);
    terminal
}

/// Clears the screen and waits for the prompt.
///
/// Input that arrives before the prompt is echoed twice and bypasses the line editor.
fn clear(terminal: &mut Terminal) {
    terminal.types("clear\n");
    terminal.await_screen(|screen| screen.trim() == "$");
}

/// Calls `work` with each installed shell.
fn in_each_shell(work: impl Fn(&str)) {
    for (shell, ..) in SHELLS {
        if has(shell) && has("clear") {
            work(shell);
        }
    }
}

/// Returns the URL of another store of the same kind. It needs no escapes within single quotes.
fn other_store(store: &Store, number: usize) -> String {
    if let Some(path) = store.url().strip_prefix("file:") {
        return format!("file:{path}-{number}");
    }
    let (server, query) = store.url().split_once("?prefix=").unwrap_or((store.url(), ""));
    let prefix = query.split('&').next().unwrap_or_default();
    format!("{server}?prefix={prefix}p{number}{}", &query[prefix.len()..])
}

/// Types the beginning of a line, lets the shell complete it, and returns the completed line.
///
/// Tries again if nothing was completed, because the store can be too slow for a completion on a loaded machine.
fn complete(terminal: &mut Terminal, line: &str) -> String {
    terminal.types(line);
    loop {
        terminal.types("\tZ");
        let screen = terminal.await_screen(|screen| screen.trim_end().ends_with('Z'));
        terminal.types(BACKSPACE);
        terminal.await_screen(|screen| !screen.trim_end().ends_with('Z'));
        let last = screen.trim_end().lines().last().expect("there is a line").trim_end_matches('Z').to_owned();
        // Ctrl-U, which clears the line, is not echoed.
        if !last.ends_with(line.trim_start_matches('\u{15}')) {
            return last;
        }
    }
}

/// Types `line`, a tab and `Z`, and lets the shell print the resulting line with `|0` after it. Returns the screen.
fn print_completed(terminal: &mut Terminal, line: &str) -> String {
    terminal.types(&format!("{line}\tZ"));
    // The typed text has no `|0`, so its echo does not end the wait.
    terminal.types(&format!("{LINE_START}printf '%s|%d\\n' '{LINE_END}' 0\n"));
    terminal.await_screen(|screen| screen.contains("|0"))
}

/// Waits until `dlock keys` offers exactly `keys` for the last of `words`. A loaded machine may need several attempts.
#[track_caller]
fn await_offer(store: &Store, words: &[&str], keys: &[&str]) {
    let text: String = keys.iter().flat_map(|key| [key, "\n"]).collect();
    wait_for(&format!("{keys:?} to be offered for {words:?}"), || {
        let done = store.run(&[&["keys"], words].concat());
        done.is(0, &done.stdout, "");
        done.stdout == text
    });
}

// A debug build is too slow for completions on a cluster.
#[test(quick(file, redis), all(each_kind), calm)]
fn unlock_completes_held_keys_and_other_verbs_complete_all_keys(store: &Store) {
    store.run(&["run", "free", "--", "true"]).is(0, "", "");
    let _one = store.hold("held/one");
    let _two = store.hold("held/two");
    await_offer(store, &["--", "dlock", "unlock", ""], &["held/one", "held/two"]);
    for verb in ["run", "status", "fence", "acquire", "renew", "release", "check"] {
        await_offer(store, &["--", "dlock", verb, ""], &["free", "held/one", "held/two"]);
    }
    await_offer(store, &["--bash=t", "--", "dlock unlock held/t"], &["two"]);
    // No key is expected after the key, after an option with a value, or after `--`.
    for words in [&["unlock", "k", ""][..], &["unlock", "--lease", ""], &["run", "k", "--", ""], &["man", ""], &[""]] {
        store.run(&[&["keys", "--", "dlock"], words].concat()).is(1, "", "");
    }
}

#[test(quick(file, redis), calm)]
fn completion_uses_the_store_named_on_the_command_line(store: &Store) {
    let other = other_store(store, 1);
    store.run(&["-S", &other, "run", "other", "--", "true"]).is(0, "", "");
    fs::write(store.path("url"), &other).expect("a file with a URL");
    await_offer(store, &["--", "dlock", "-S", &other, "fence", ""], &["other"]);
    await_offer(store, &["--", "dlock", "fence", &format!("--store={other}"), ""], &["other"]);
    await_offer(store, &["--", "dlock", "fence", ""], &[]);
    wait_for("the file to be read", || {
        let mut keys = store.dlock(&["keys", "--", "dlock", "--store-file", "~/url", "fence", ""]);
        finish(keys.env("HOME", store.dir.path())).stdout == "other\n"
    });
}

#[test(quick(file, redis), calm)]
fn every_shell_completes_keys(store: &Store) {
    for key in ["alpha", "beta:1", "beta:2"] {
        store.run(&["run", key, "--", "true"]).is(0, "", "");
    }
    let _held = store.hold("held");
    in_each_shell(|shell| {
        let mut terminal = prompt(store, shell);
        // If the store lists its keys in time but does not read them in time, free keys are offered too.
        wait_for(&format!("{shell} to complete the held key"), || {
            let screen = print_completed(&mut terminal, "dlock unlock ");
            clear(&mut terminal);
            screen.contains("dlock unlock held Z|")
        });
        let mut becomes = |typed: &str, line: &str| {
            let completed = complete(&mut terminal, typed);
            assert!(completed.ends_with(line), "{shell} makes {completed:?} of {typed:?}");
        };
        becomes("dlock run held --also al", " dlock run held --also alpha ");
        becomes("\u{15}dlock status be", " dlock status beta:");
        becomes("1 al", " dlock status beta:1 alpha ");
        terminal.types("\n");
        terminal.await_screen(|screen| {
            let shows = |key: &str| screen.lines().any(|line| line.starts_with(key) && line.contains(" free "));
            shows("alpha ") && shows("beta:1 ") && !shows("beta:2")
        });
    });
}

#[test(quick(file, redis), calm)]
fn every_shell_quotes_special_characters_in_keys(store: &Store) {
    let urls: Vec<String> = (0..SPECIAL_KEYS.len()).map(|number| other_store(store, number)).collect();
    let fences = urls.iter().zip(SPECIAL_KEYS).map(|(url, key)| {
        store.run(&["-S", url, "run", key, "--", "true"]).is(0, "", "");
        store.run(&["-S", url, "fence", key]).stdout.trim().to_owned()
    });
    let fences: Vec<String> = fences.collect();
    in_each_shell(|shell| {
        let mut terminal = prompt(store, shell);
        for ((url, fence), key) in urls.iter().zip(&fences).zip(SPECIAL_KEYS) {
            for open in ["", "'", "\""] {
                // Fish expands an unquoted `~` to a home directory.
                let open = if shell == "fish" && open.is_empty() && key.starts_with('~') { "\\~" } else { open };
                complete(&mut terminal, &format!("dlock -S '{url}' fence {open}"));
                terminal.types("\n");
                terminal.await_screen(|screen| screen.lines().any(|line| line == fence));
                clear(&mut terminal);
            }
        }
    });
}

/// Checks that the shells complete `line` with neither a key nor a file, and print no error.
fn offers_nothing(store: &Store, line: &str) {
    in_each_shell(|shell| {
        let mut terminal = prompt(store, shell);
        let screen = print_completed(&mut terminal, line);
        assert!(screen.contains(&format!("{line}Z|")), "{shell}:\n{screen}");
        for word in ["dlock: ", "some-file", "alpha", "rror"] {
            assert!(!screen.contains(word), "{shell}:\n{screen}");
        }
    });
}

#[test(calm)]
fn an_empty_or_invalid_store_offers_no_keys() {
    let store = Store::new();
    offers_nothing(&store, "dlock unlock ");
    assert!(store.is_untouched());
    for url in ["file:/proc/1/nothing", "nonsense:", "redis://127.0.0.1:1", "file:"] {
        store.run(&["keys", "--", "dlock", "-S", url, "unlock", ""]).is(0, "", "");
    }
    fs::create_dir(store.path("locks")).expect("a directory");
    fs::write(store.path("locks/k.lock"), "no record").expect("a file");
    fs::write(store.path("locks/@.lock"), "no record").expect("a file");
    await_offer(&store, &["--", "dlock", "fence", ""], &["k"]);
}

#[test(calm)]
fn a_key_with_invisible_characters_is_not_offered() {
    let store = Store::new();
    for key in ["a\u{202e}b", "plain"] {
        store.run(&["run", "-q", key, "--", "true"]).is(0, "", "");
    }
    await_offer(&store, &["--", "dlock", "fence", ""], &["plain"]);
}

#[test(calm)]
fn completion_does_not_wait_for_a_silent_pipe() {
    let store = Store::new();
    mkfifo(&store.path("url"), Mode::S_IRWXU).expect("a pipe that nobody writes to");
    let url = store.path("url").display().to_string();
    let mut keys = command(DLOCK.path());
    keys.args(["keys", "--", "dlock", "--store-file", &url, "unlock", ""]);
    assert_shorter!(fastest_of_three(&mut keys), Duration::from_secs(1));

    // With a file in place of the pipe, the same line offers a key. So only the pipe has kept it from doing that.
    let _holder = store.hold("held");
    fs::remove_file(&url).expect("it is ours");
    fs::write(&url, store.url()).expect("a file");
    wait_for("the key to be offered", || finish(&mut keys).stdout == "held\n");
}

/// Returns the shortest of three run times of a `dlock keys` that prints nothing. A loaded machine may delay a run.
fn fastest_of_three(keys: &mut Command) -> Duration {
    let times = (0..3).map(|_| {
        let start = Instant::now();
        finish(keys).is(0, "", "");
        start.elapsed()
    });
    times.min().expect("three times")
}

#[test]
fn the_shell_completes_commands_and_files_after_the_dashes() {
    let store = Store::new();
    in_each_shell(|shell| {
        let mut terminal = prompt(&store, shell);
        terminal.types("dlock run -w 5 k -- very-o\tsome-f\t\n");
        terminal.shows("I got some-file");
    });
}

#[test(calm)]
fn fish_completes_keys_without_a_terminal() {
    let store = Store::new();
    store.run(&["run", "a b", "--", "true"]).is(0, "", "");
    if has("fish") {
        let mut fish = command("fish");
        let script = "source $argv[1]; complete -C 'dlock fence '; complete -C 'dlock fence x'";
        let file = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("completions/dlock.fish");
        fish.args(["--no-config", "-c", script]).arg(file);
        prepare(&store, &mut fish);
        wait_for("fish to offer the key", || finish(&mut fish).stdout == "a b\n");
    }
}

#[cfg(feature = "redis")]
mod redis {
    use std::time::Duration;

    use super::{await_offer, fastest_of_three, offers_nothing};
    use crate::support::redis::{REDIS, on_a_server};

    #[test(all(redis), calm)]
    fn completion_returns_within_a_second_if_the_server_is_silent() {
        on_a_server(REDIS, |store| {
            store.run(&["run", "alpha", "--", "true"]).is(0, "", "");
            await_offer(store, &["--", "dlock", "fence", ""], &["alpha"]);
            store.server().freeze();
            for verb in ["unlock", "fence"] {
                let time = fastest_of_three(&mut store.dlock(&["keys", "--", "dlock", verb, ""]));
                assert_shorter!(time, Duration::from_secs(1), "{verb}");
            }
            offers_nothing(store, "dlock fence ");
            store.server().thaw();
        });
    }

    #[test(all(redis), calm)]
    fn completion_offers_at_most_500_keys_with_the_first_and_the_last() {
        on_a_server(REDIS, |store| {
            let mut add = redis::cmd("ZADD");
            add.arg("dlock:index");
            for number in 0..2000 {
                add.arg(1).arg(format!("{}{number:04}", if number < 1000 { "a" } else { "b" }));
            }
            add.exec(&mut store.server().connection()).expect("they are added");
            let first = (0..499).map(|number| format!("a{number:04}"));
            let some: Vec<String> = first.chain(["b1999".into()]).collect();
            let some: Vec<&str> = some.iter().map(String::as_str).collect();
            await_offer(store, &["--", "dlock", "fence", ""], &some);
            await_offer(store, &["--", "dlock", "fence", "b1998"], &["b1998"]);
        });
    }
}
