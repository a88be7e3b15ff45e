//! Configuration mistakes that would make one of two jobs lock in another store than the user means.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::process::{Command, Stdio};

use nix::unistd::geteuid;
use serde_json::Value;

use crate::cli::config::dlock;
use crate::stores::file::directory::with_mounts;
use crate::stores::file::users::{ALICE, copy_dlock, is_root, user};
use crate::support::schema::assert_schema;
use crate::support::{DLOCK, Done, Store, command, finish, has, wait_for};

fn write(store: &Store, name: &str, text: &str) {
    let path = store.path(name);
    fs::create_dir_all(path.parent().expect("it is in a folder")).expect("a folder");
    fs::write(path, text.replace("LOCKS", store.url())).expect("a file");
}

/// Returns the finding with this id from the output of `doctor --json`.
fn finding<'a>(report: &'a Value, id: &str) -> Option<&'a Value> {
    report["findings"].as_array().expect("a list").iter().find(|finding| finding["id"] == id)
}

fn report_of(command: &mut Command) -> Value {
    report(&finish(command))
}

fn report(done: &Done) -> Value {
    assert_schema("doctor", &done.stdout)
}

#[test]
fn a_nested_dlock_uses_the_store_that_was_read_from_a_pipe() {
    if !has("bash") {
        return;
    }
    let store = Store::new();
    write(&store, "config", "store = 'LOCKS'\nttl = 60");
    write(&store, "url", "LOCKS");
    for options in [
        "--config <(cat config)",
        "--store-file <(cat url)",
        "--config /dev/stdin <config",
        "--config /dev/fd/7 7<config",
        "--config fifo",
    ] {
        let script = format!(
            "[ -p fifo ] || mkfifo fifo; case '{options}' in *fifo) cat config >fifo & esac
            '{DLOCK}' run k {options} -- sh -c 'exec </dev/null 7</dev/null
                echo $DLOCK_FENCE; \"$0\" fence k; \"$0\" run -n k -- \"$0\" fence k' '{DLOCK}'"
        );
        let mut bash = command("bash");
        bash.args(["-c", &script]).current_dir(store.dir.path()).env_remove("DLOCK_CONFIG");
        let done = finish(bash.env("HOME", store.path("home")));
        let fences: Vec<&str> = done.stdout.lines().collect();
        let is_one = fences.len() == 3 && fences.iter().all(|fence| *fence == fences[0]);
        assert!(is_one && done.stderr.is_empty(), "{options}: {done:#?}");
    }
}

#[test]
fn a_named_config_file_without_settings_is_refused_if_it_would_choose_the_store() {
    let store = Store::new();
    for text in ["", "\n", " \t\n\n", "# store = 'LOCKS'\n", "\n  # one\n# two", "[stores]\n"] {
        write(&store, "config.toml", text);
        let done = finish(&mut dlock(&store, &["--config", "config.toml", "fence", "k"]));
        done.says(78, &["--config: the config file '", "config.toml'", "'/dev/null'"]);
        let by_variable = finish(dlock(&store, &["fence", "k"]).env("DLOCK_CONFIG", "config.toml"));
        by_variable.says(78, &["DLOCK_CONFIG: the config file"]);
        finish(&mut dlock(&store, &["--config", "config.toml", "-S", store.url(), "fence", "k"])).is(0, "0\n", "");
    }
    let mut from_stdin = dlock(&store, &["--config", "/dev/stdin", "fence", "k"]);
    finish(from_stdin.stdin(Stdio::null())).says(78, &["no setting"]);
    finish(&mut dlock(&store, &["--config", "/dev/null", "fence", "no-such-key"])).is(0, "0\n", "");
    // The default config file may consist of comments, as a template.
    write(&store, "home/.config/dlock/config.toml", "# store = 'redis://HOST'\n");
    finish(&mut dlock(&store, &["fence", "no-such-key"])).is(0, "0\n", "");
}

#[test]
fn a_nested_dlock_whose_config_file_is_gone_uses_no_other_store() {
    if !has("bash") {
        return;
    }
    let store = Store::new();
    write(&store, "config", "store = 'LOCKS'");
    let job =
        r#"(until [ -e go ]; do sleep 0.02; done; "$0" run k -- true; echo $? >code) >/dev/null 2>said </dev/null &"#;
    let mut bash = command("bash");
    bash.args(["-c", &format!("'{DLOCK}' run k --config <(cat config) -- sh -c '{job}' '{DLOCK}'; touch go")]);
    bash.current_dir(store.dir.path()).env_remove("DLOCK_CONFIG").env("HOME", store.path("home"));
    finish(&mut bash).is(0, "", "");
    let code = || fs::read_to_string(store.path("code")).unwrap_or_default();
    wait_for("the job in the background", || code().ends_with('\n'));
    assert_eq!(code(), "78\n", "{:?}", fs::read_to_string(store.path("said")));
    assert!(!store.path("home").exists());
}

/// Paths that contain placeholders or syntax of another program, each with a word of the error message.
const UNEXPANDED: [(&str, &str); 14] = [
    ("$HOME/x", "'$'"),
    ("${X}/y", "'$'"),
    ("/a/$(id -un)/x", "'$'"),
    ("%h/x", "'%'"),
    ("/run/%i/locks", "'%'"),
    ("{{x}}", "placeholder"),
    ("/a/{user}/x", "placeholder"),
    ("/a/<name>", "placeholder"),
    ("/a/@PREFIX@/x", "placeholder"),
    ("\"/a\"", "quotation mark"),
    ("LOCKS # of the team", "comment"),
    ("LOCKS\t;one", "comment"),
    ("LOCKS;", "';'"),
    ("LOCKS\nDLOCK_NOTE=x", "line end"),
];

#[test]
fn a_directory_with_an_unexpanded_placeholder_is_refused_unless_it_exists() {
    let store = Store::new();
    let locks = store.path("locks").display().to_string();
    for (path, words) in UNEXPANDED {
        let path = path.replace("LOCKS", &locks);
        let url = format!("file:{path}");
        let fence = |options: &[&str]| dlock(&store, &[options, &["fence", "k"]].concat());
        let quoted = serde_json::json!(url).to_string();
        write(&store, "by_url.toml", &format!("store = {quoted}"));
        write(&store, "by_name.toml", &format!("store = 'a'\n[stores.a]\nurl = {quoted}"));
        write(&store, "url", &url);
        finish(&mut fence(&["-S", &url])).says(78, &["--store: the directory", words, "write the whole path"]);
        finish(fence(&[]).env("DLOCK_STORE", &url)).says(78, &["DLOCK_STORE: the directory", words]);
        finish(&mut fence(&["--config", "by_url.toml"])).says(78, &["by_url.toml' line 1: the directory", words]);
        finish(&mut fence(&["--config", "by_name.toml"])).says(78, &["store 'a': the directory", words]);
        if !path.contains('\n') {
            finish(&mut fence(&["--store-file", "url"])).says(78, &["url': the directory", words]);
        }
        if !path.starts_with('/') || path.starts_with(&locks) {
            fs::create_dir_all(store.path(&path)).expect("a folder");
            finish(&mut fence(&["-S", &url])).says(0, &["--store: the directory", words, "dlock uses it"]);
            finish(&mut fence(&["-q", "-S", &url])).is(0, "0\n", "");
        }
    }
}

#[test]
fn whitespace_around_a_directory_is_ignored_unless_it_exists_by_that_name() {
    let store = Store::new();
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    let fence = store.run(&["fence", "k"]).stdout;
    for (before, after) in [("", "\r"), ("", "\r\n"), ("", " "), ("", " \t "), (" ", ""), ("", "\u{a0}")] {
        let url = format!("file:{before}{}{after}", store.path("locks").display());
        finish(&mut dlock(&store, &["-S", &url, "fence", "k"])).is(0, &fence, "");
        finish(dlock(&store, &["fence", "k"]).env("DLOCK_STORE", &url)).is(0, &fence, "");
    }
    let url = format!("{}\r", store.url());
    fs::create_dir(store.path("locks\r")).expect("a folder");
    finish(&mut dlock(&store, &["-S", &url, "fence", "k"])).says(0, &["begins or ends with a blank", "dlock uses it"]);
    let done = finish(&mut dlock(&store, &["-q", "-S", &url, "fence", "k"]));
    done.is(0, "0\n", "");
    // The name of a directory need not be UTF-8.
    let latin = OsStr::from_bytes(b"file:\xe9 ");
    finish(dlock(&store, &["fence", "k"]).env("DLOCK_STORE", latin)).is(0, "0\n", "");
}

#[test]
fn dlock_warns_about_misspelled_variables() {
    let store = Store::new();
    for (name, meant) in [
        ("DLOCK_STOREFILE", "DLOCK_STORE_FILE"),
        ("DLOCK_URL", "DLOCK_STORE"),
        ("DLOCK_STORE_URL", "DLOCK_STORE"),
        ("dlock_store", "DLOCK_STORE"),
        ("DLOCK_CONFIG_FILE", "DLOCK_CONFIG"),
    ] {
        let words = format!("dlock: the variable {name} is not read; did you mean {meant}?\n");
        finish(store.dlock(&["fence", "k"]).env(name, "hunter2")).is(0, "0\n", &words);
        finish(store.dlock(&["-q", "fence", "k"]).env(name, "hunter2")).is(0, "0\n", "");
    }
    let mut in_kubernetes = store.dlock(&["fence", "k"]);
    for name in ["DLOCK_PORT", "DLOCK_SERVICE_HOST", "DLOCK_SERVICE_PORT", "DLOCK_PORT_6379_TCP", "DLOCK_STORE_PORT"] {
        in_kubernetes.env(name, "tcp://10.0.0.1:6379");
    }
    in_kubernetes.env("DLOCK_STORE_PORT_6379_TCP_ADDR", "10.0.0.1").env("DLOCK_STORE_SERVICE_HOST", "10.0.0.1");
    finish(&mut in_kubernetes).is(0, "0\n", "");
    // A script may keep its store in such a variable and pass it as a flag.
    finish(store.dlock(&["-S", store.url(), "fence", "k"]).env("DLOCK_URL", store.url())).is(0, "0\n", "");
}

/// Runs a script with the test's `etc` as `/etc`, and with a user's config file that names no store.
fn on_a_machine(store: &Store, script: &str) -> Option<Done> {
    write(store, "home/.config/dlock/config.toml", "ttl = 20");
    let prepare = "mount --bind etc /etc; unset DLOCK_CONFIG; export HOME=$PWD/home;";
    with_mounts(store, &format!("{prepare} {script}"))
}

#[test]
fn the_machine_config_has_the_store_and_its_id_if_the_user_config_names_no_store() {
    let store = Store::new();
    let id = store.run(&["setup"]).store_id().to_owned();
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    let fence = store.run(&["fence", "k"]).stdout;
    let config = format!(
        "store = 'team'
store_id = '{id}'
[stores.team]
url = 'LOCKS'"
    );
    write(&store, "etc/dlock.toml", &config);
    let Some(done) = on_a_machine(&store, "\"$1\" fence k") else { return };
    done.is(0, &fence, "");
    let run = |script: &str| on_a_machine(&store, script).expect("as before");
    run("\"$1\" -S team fence k").is(0, &fence, "");
    run("DLOCK_CONFIG=$HOME/.config/dlock/config.toml \"$1\" fence k").is(0, &fence, "");
    run(": >$HOME/.config/dlock/config.toml; \"$1\" run outer -- \"$1\" fence k").is(0, &fence, "");
    assert!(finding(&report(&run("\"$1\" doctor --json")), "hidden-store").is_none());
    // A nested run has the store of the machine and the settings of the user, also with another home.
    run("\"$1\" run outer -- env HOME=/ \"$1\" fence k").is(0, &fence, "");
    run("\"$1\" run outer -- \"$1\" run -k 19 k -- true").says(64, &["the ttl of 20s"]);
    // The id counts for any store, as it does without the user's file. A file that is named on purpose stands alone.
    run("\"$1\" -S file:other run k -- true").says(78, &[&id]);
    for line in ["\"$1\" --config $HOME/.config/dlock/config.toml", "DLOCK_CONFIG=/dev/null \"$1\""] {
        let alone = report(&run(&format!("{line} doctor --json")));
        assert!(!alone.to_string().contains(store.url()), "{alone}");
    }

    write(&store, "etc/dlock.toml", &config.replace(&id, "other"));
    run("\"$1\" fence k").says(78, &["not 'other'"]);
    write(&store, "etc/dlock.toml", "store_id = 'other'");
    run(&format!("\"$1\" -S {} fence k", store.url())).says(78, &["not 'other'"]);
    write(&store, "etc/dlock.toml", "store = 3");
    run("\"$1\" fence k").says(78, &["'/etc/dlock.toml' line 1: 'store' must be a string"]);
}

#[test]
fn every_user_uses_the_store_pinned_in_the_machine_config() {
    let store = Store::new();
    write(&store, "etc/dlock.toml", "store = 'team'\npinned = true\n[stores.team]\nurl = 'LOCKS'");
    store.run(&["run", "k", "--", "true"]).is(0, "", "");
    let fence = store.run(&["fence", "k"]).stdout;
    let Some(done) = on_a_machine(&store, "\"$1\" fence k") else { return };
    done.is(0, &fence, "");
    let run = |script: &str| on_a_machine(&store, script).expect("as before");
    run("rm home/.config/dlock/config.toml; \"$1\" fence k").is(0, &fence, "");
    run("\"$1\" --config /dev/null fence k").is(0, &fence, "");
    run("DLOCK_STORE=file:$PWD/locks \"$1\" fence k").is(0, &fence, "");
    run("\"$1\" run other -- sh -c 'cd /; [ $(\"$0\" fence other) = $DLOCK_FENCE ]' \"$1\"").is(0, "", "");
    let words = "names another store than '/etc/dlock.toml', which pins the store for all users";
    for (script, source, remedy) in [
        ("\"$1\" -S file:x fence k", "--store", "leave it out"),
        ("rm home/.config/dlock/config.toml; \"$1\" -S file:x fence k", "--store", "leave it out"),
        ("DLOCK_STORE=file:x \"$1\" fence k", "DLOCK_STORE", "unset it"),
        ("echo file:x >url; DLOCK_STORE_FILE=url \"$1\" fence k", "DLOCK_STORE_FILE", "unset it"),
        ("echo 'store = \"file:x\"' >c; \"$1\" --config c fence k", "/c'", "remove 'store' from it"),
    ] {
        run(script).says(78, &[source, words, remedy]);
    }
    run("chmod 600 /etc/dlock.toml; \"$1\" fence k").says(0, &["pins the store for all users", "chmod 644"]);
    run("chmod 644 /etc/dlock.toml; \"$1\" fence k").is(0, &fence, "");
    // `guard` may use another directory than the pinned store.
    run("\"$1\" guard -S file:$PWD/guards --fence 7 db -- echo in").is(0, "in\n", "");
    write(&store, "etc/dlock.toml", "store = 3\npinned = true");
    run("\"$1\" fence k").says(78, &["'/etc/dlock.toml' line 1: 'store' must be a string"]);
    write(&store, "etc/dlock.toml", "pinned = true");
    run("\"$1\" fence k").says(78, &["'/etc/dlock.toml' line 1: 'pinned' needs 'store'"]);
    // Without a valid pin, a mistake in a file that is not read does no harm.
    write(&store, "etc/dlock.toml", "store = 3");
    run("\"$1\" --config /dev/null -S file:x fence k").is(0, "0\n", "");
}

#[test]
fn a_service_with_the_home_of_another_user_uses_the_pinned_store() {
    if !is_root() {
        return;
    }
    let store = Store::new();
    copy_dlock(&store.path("dlock"));
    let prepare = format!("chmod 755 .; chmod 700 home; install -d -m 700 -o {ALICE} locks");
    let service = format!("setpriv --reuid={ALICE} --regid={ALICE} --clear-groups ./dlock");
    let run = |variable: &str, args: &str| on_a_machine(&store, &format!("{prepare}; {variable} {service} {args}"));
    let config = "store = 'team'\npinned = true\n[stores.team]\nurl = 'LOCKS'";
    write(&store, "etc/dlock.toml", config);
    let Some(done) = run("", "run k -- ./dlock run -n k -- echo in") else { return };
    done.is(0, "in\n", "");
    let run = |variable: &str, args: &str| run(variable, args).expect("as before");
    run("", "-S team fence k").is(0, &run("", "fence k").stdout, "");
    assert!(store.key_file("k").exists());

    // The file of the user may name another store.
    write(&store, "etc/dlock.toml", &config.replace("true", "false"));
    run("", "fence k").says(78, &["permission denied", "set HOME to", "DLOCK_CONFIG"]);
    run("XDG_CONFIG_HOME=$HOME", "fence k").says(78, &["permission denied", "set XDG_CONFIG_HOME to"]);
}

#[test]
fn doctor_finds_config_files_that_are_not_read() {
    let store = Store::new();
    let doctor = || report_of(&mut dlock(&store, &["doctor", "--json"]));
    write(&store, "home/.config/dlock/prod.url", "LOCKS");
    write(&store, "home/.config/dlock/config.toml.bak", "");
    write(&store, "home/dlock", "the program");
    assert!(finding(&doctor(), "unread-config").is_none());
    for name in [
        ".config/dlock.toml",
        ".config/dlock/config.toml.txt",
        ".config/dlock/config.yaml",
        ".config/dlock/Config.toml",
        ".config/dlock/dlock.toml",
        ".dlock.toml",
        ".dlockrc",
    ] {
        let name = format!("home/{name}");
        write(&store, &name, "store = 'LOCKS'");
        let report = doctor();
        let found = finding(&report, "unread-config").unwrap_or_else(|| panic!("{name}: {report:#}"));
        let what = format!("'{}' exists and is not read", store.path(&name).display());
        assert!(found["what"] == what && found["severity"] == "warning", "{found:#}");
        // A file that the user names is read.
        let named = report_of(dlock(&store, &["doctor", "--json"]).env("DLOCK_CONFIG", store.path(&name)));
        assert!(finding(&named, "unread-config").is_none(), "{named:#}");
        fs::remove_file(store.path(&name)).expect("it is ours");
    }
}

#[test]
fn doctor_shows_the_default_directory_and_its_source() {
    let store = Store::new();
    let doctor = |set: &[(&str, &str)]| {
        let args = ["doctor", "--json"];
        let as_root = geteuid().is_root();
        let mut dlock = if as_root { user(&store, ALICE, ALICE, &args) } else { dlock(&store, &args) };
        dlock.env_remove("DLOCK_STORE").env_remove("XDG_STATE_HOME").env("HOME", "/home/nobody");
        report_of(dlock.envs(set.iter().copied()))
    };
    let decided = |report: &Value| {
        let settings = report["settings"].as_array().expect("a list");
        let store = settings.iter().find(|setting| setting["name"] == "store").expect("it is there");
        ["value", "from", "by"].map(|name| store[name].as_str().unwrap_or_default().to_owned())
    };
    let in_cron = doctor(&[]);
    assert_eq!(decided(&in_cron), ["/home/nobody/.local/state/dlock", "default", "HOME"]);
    assert!(finding(&in_cron, "state-home").is_none());
    let in_a_shell = doctor(&[("XDG_STATE_HOME", "/srv/state")]);
    assert_eq!(decided(&in_a_shell), ["/srv/state/dlock", "default", "XDG_STATE_HOME"]);
    let found = finding(&in_a_shell, "state-home").expect("it is found");
    let what = found["what"].as_str().expect("a text");
    assert!(what.contains("'/srv/state/dlock'") && what.contains("'/home/nobody/.local/state/dlock'"), "{what}");
    let mistaken = doctor(&[("XDG_STATE_HOME", "/srv/state\r")]);
    assert_eq!(decided(&mistaken)[0], "/srv/state/dlock");
    if is_root() {
        let as_root = report_of(&mut dlock(&store, &["doctor", "--json"]));
        assert_eq!(decided(&as_root), ["/var/lib/dlock", "default", "root"]);
    }
}

#[test]
fn an_accepted_finding_is_shown_and_does_not_change_the_exit_code() {
    let store = Store::new();
    write(&store, "home/.dlockrc", "");
    let doctor = |args: &[&str]| finish(&mut dlock(&store, &[&["doctor"], args].concat()));
    let open = doctor(&[]);
    assert!(open.status.code() == Some(1) && open.stdout.contains("\n  id:  unread-config\n"), "{open:#?}");
    let accepted = doctor(&["--accept", "unread-config", "--accept", "state-home"]);
    assert!(accepted.status.success() && accepted.stderr.is_empty(), "{accepted:#?}");
    assert!(
        accepted.stdout.contains("\naccepted warning: '") && accepted.stdout.ends_with(", 1 accepted finding\n"),
        "{accepted:#?}"
    );
    let json = report(&doctor(&["--json", "--accept", "unread-config"]));
    assert_eq!(finding(&json, "unread-config").expect("it is shown")["accepted"], true);
    write(&store, "home/.config/dlock/config.toml", "accept = ['evicts-keys', 'unread-config']");
    let by_file = doctor(&[]);
    assert!(by_file.status.success() && by_file.stdout.contains("\naccepted warning: '"), "{by_file:#?}");
    write(&store, "home/.config/dlock/config.toml", "accept = [\n'unread-config',\n'evict-keys']");
    let unknown = doctor(&["--accept", "of-tomorrow"]);
    assert!(unknown.status.success(), "{unknown:#?}");
    assert!(unknown.stderr.contains("--accept: this dlock knows no finding 'of-tomorrow'\n"), "{unknown:#?}");
    assert!(unknown.stderr.contains("line 3: this dlock knows no finding 'evict-keys'; did you mean 'evicts-keys'?\n"));
    assert_eq!(unknown.stderr.lines().count(), 2, "{unknown:#?}");
    // An error cannot be accepted, because dlock cannot take any lock.
    fs::remove_file(store.path("home/.config/dlock/config.toml")).expect("it is ours");
    write(&store, "file", "");
    let error = doctor(&["-S", "file:file", "--accept", "untrusted"]);
    error.says(73, &["'untrusted' is an error, which cannot be accepted"]);
}
