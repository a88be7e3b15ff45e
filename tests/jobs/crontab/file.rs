//! What the file of `dlock cron` may say, and the options that check it.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use super::alarm::assert_has;
use super::{check, cron, write};
use crate::jobs::schedule::has_zones;
use crate::support::{Store, finish, host_name, wait_for};

const JOB: &str = "# dlock: k\n@daily true\n";

#[test]
fn each_error_has_its_line_and_its_remedy() {
    let store = Store::new();
    let faults = [
        ("@daily true", "has no name; write '# dlock: NAME'"),
        ("# dlock: a\n@daily true\n# dlock: a", "the name 'a' is in line 2, too"),
        ("@daily true\n# dlock: b\n@daily root true", "'root' is a user"),
        ("# dlock: c\n@reboot true", "as a service"),
        ("# dlock: d\n@daily date +%F", "write '\\%'"),
        ("# dlock: e\n0 0 3 * * * true", "six fields"),
        ("# dlock: f\n0 24 * * * true", "invalid hour '24'"),
        ("# dlock: g --max-run 30", "needs a unit"),
        ("@daily true\n# dlock: h --atempts 3", "'--attempts'"),
        ("@daily true\n# dlock: i -w 5m", "use '--start-within'"),
        ("@daily true\n# dlock: j --ttl 1s -k 1s", "two thirds"),
        ("@daily true\n# dlock: --attempts 3", "the name of the job is missing"),
        ("@daily true\n# dlock: l --note 'open", "a quote is not closed"),
        ("@daily true\nDLOCK_OPTIONS=--slots 2", "'--slots' does not fit"),
        ("DLOCK_OPTIONS=--max-run", "a value is required for '--max-run"),
        ("CRON_TZ=Mars/Olympus", "'Mars/Olympus'"),
        ("DLOCK_STORE=file:/other", "before the first job"),
        ("export A=b", "no 'export'"),
    ];
    let text: String = faults.iter().flat_map(|(lines, _)| [lines, "\n"]).collect();
    for options in [&[][..], &["--dry-run"], &["--run", "a"]] {
        let done = check(&store, &text, options);
        assert_eq!(
            (done.status.code(), &*done.stdout, done.stderr.lines().count()),
            (Some(78), "", faults.len()),
            "{done:#?}"
        );
        let mut number = 0;
        for ((lines, remedy), message) in faults.iter().zip(done.stderr.lines()) {
            number += lines.lines().count();
            assert!(
                message.starts_with(&format!("dlock: crontab:{number}: ")) && message.contains(remedy),
                "{message}"
            );
        }
    }
    assert!(store.is_untouched());
}

#[test]
fn a_file_that_cannot_be_a_crontab_is_refused() {
    let store = Store::new();
    finish(&mut cron(&store, &[])).says(78, &["cannot read the crontab 'crontab': no such file"]);
    check(&store, "A=b\n# 2 jobs follow. For example:\n# 0 5 * * 1 tar -c /home\n", &[])
        .says(78, &["crontab: the file has no jobs"]);
    check(&store, &format!("{JOB}{}", "#\n".repeat(1 << 19)), &[]).says(78, &["longer than 1 MiB"]);
    check(&store, &format!("A={}\n{JOB}", "a".repeat(20_000)), &[]).says(78, &["crontab:1: the variables take more"]);
    write(&store, JOB);
    fs::set_permissions(store.path("crontab"), Permissions::from_mode(0o666)).expect("it is ours");
    finish(&mut cron(&store, &[])).says(78, &["all users may write", "chmod o-w"]);
    store.run(&["cron", "redis://:secret@host"]).is(
        64,
        "",
        "dlock: the crontab must be a file, not a URL; use --store to name a store\n",
    );
}

#[test]
fn each_kind_of_slip_gets_one_warning() {
    let store = Store::new();
    let text = "MAILTO=a\nMAILTO=b\nDLOCK_TTL=1m\n# dlock: a\n@daily true &\n# dlock: b\n@daily true &>log\n# dlock: c@%h\n\
                @daily true &>log &\nSHELL=/bin/bash\n# dlock: d\n@daily true &>log\n# dlock: far\n# a note\n\
                # dlock: e --attempts 2 --start-within 1m\n@daily echo dlock run --once-per day\n";
    let done = check(&store, text, &["--dry-run", "-q"]);
    let expected = [
        (
            "1",
            "ignores MAILTO, and mails no output; remove it, and let DLOCK_ALARM tell you of failed jobs (also in line 2)",
        ),
        ("3", "does not read DLOCK_TTL"),
        ("5", "remove the '&' (also in line 9)"),
        ("7", "2>&1' (also in line 9)"),
        ("8", "only '%H'"),
        ("13", "belongs to no job"),
        ("15", "no retry can start in time"),
        ("16", "a schedule of its own"),
    ];
    assert_eq!((done.status.code(), done.stderr.lines().count()), (Some(0), expected.len()), "{done:#?}");
    for ((line, words), message) in expected.iter().zip(done.stderr.lines()) {
        assert!(message.starts_with(&format!("dlock: crontab:{line}: ")) && message.contains(words), "{message}");
    }
}

#[test]
fn the_store_of_the_file_wins_over_the_environment_but_not_over_the_flag() {
    let store = Store::new();
    let url = |name| format!("file:{}", store.path(name).display());
    let store_of = |text: &str, options: &[&str]| {
        write(&store, text);
        let mut command = cron(&store, &["--dry-run"]);
        let done = finish(command.args(options).env_remove("DLOCK_STORE").env("DLOCK_STORE_FILE", store.path("url")));
        done.stdout.lines().next().unwrap_or(&done.stderr).replace("store: ", "")
    };
    fs::write(store.path("url"), url("environment")).expect("a file");
    let named = format!("DLOCK_STORE={}\n{JOB}", url("file"));
    assert_eq!(store_of(JOB, &[]), url("environment"));
    assert_eq!(store_of(&named, &[]), url("file"));
    assert_eq!(store_of(&named, &["-S", &url("flag")]), url("flag"));
}

#[test]
fn the_default_directory_is_refused() {
    let store = Store::new();
    write(&store, JOB);
    let refusal = ["each host would run each job", "DLOCK_STORE=file:DIR"];
    finish(cron(&store, &[]).env_remove("DLOCK_STORE")).says(78, &refusal);
    // An enclosing run passes its default directory on by name.
    let marker = format!("{} {}", nix::unistd::geteuid(), store.url());
    finish(cron(&store, &[]).env("DLOCK_STORE_DEFAULT", marker)).says(78, &refusal);
}

#[test]
fn a_dry_run_lists_the_jobs_with_their_limits_and_writes_nothing() {
    if !has_zones() {
        return;
    }
    let store = Store::new();
    let hosts = super::Hosts::at(&store, "02:30");
    fs::write(store.path("config"), "time_zone = 'Asia/Tokyo'").expect("a file");
    let text = "\u{feff}# dlock: plain\r\n0\t3 * * *\ttrue\r\nCRON_TZ=Europe/Berlin\r\nDLOCK_OPTIONS=--max-run 2h --attempts 3\r\n\
                # dlock: tries\r\n@daily true\r\n# dlock: own --max-run 5m --start-within 3h\r\n*/5 * * * * true";
    write(&store, text);
    let table = "\
JOB    SCHEDULE     ZONE           ATTEMPTS  WITHIN     MAX RUN  NEXT
plain  0 3 * * *    Asia/Tokyo     1         10m        -        2025-03-02T03:00:00+09:00
tries  @daily       Europe/Berlin  3         next time  2h       2025-03-02T00:00:00+01:00
own    */5 * * * *  Europe/Berlin  3         3h         5m       2025-03-01T03:35:00+01:00
";
    hosts.run(&["cron", "crontab", "--dry-run", "--config", "config"]).is(
        0,
        &format!("store: {}\n{table}", store.url()),
        "",
    );
    assert!(store.is_untouched());
}

#[test]
fn a_dry_run_looks_for_commands_as_their_shell_would() {
    let store = Store::new();
    fs::create_dir(store.path("bin")).expect("a folder");
    std::os::unix::fs::symlink("/bin/sh", store.path("bin/job")).expect("a link");
    let dry_run = |variable: &str, command: &str| {
        check(&store, &format!("{variable}\n# dlock: k\n@daily {command}\n"), &["--dry-run"])
    };
    for (variable, command) in
        [("PATH=bin", "job"), ("APP=bin", "$APP/job"), ("", "cd bin && ./job"), ("", "$UNKNOWN/job")]
    {
        assert!(dry_run(variable, command).status.success(), "{command}");
    }
    // Only `cd DIR &&` is looked through.
    for command in ["cd bin; ./job argument", "cd bin;./job", "cd bin || exit; ./job", "cd -P bin && ./job"] {
        assert!(dry_run("", command).status.success(), "{command}");
    }
    for (variable, command, missing) in [
        ("", "job", "'job'"),
        ("PATH=bin", "env", "'env'"),
        ("APP=etc", "${APP}/job", "'etc/job'"),
        ("", "cd etc && true", "directory 'etc'"),
        ("", "cd bin && ./other", "other'"),
        ("", "'bin/job -x'", "'bin/job -x'"),
        ("SHELL=/bin/nosh", "true", "'/bin/nosh'"),
    ] {
        dry_run(variable, command).says(127, &["crontab:3: cannot find", missing]);
    }
    dry_run("", "{{ user }} job").says(127, &["crontab:3: ", "fill in the template"]);
}

#[test]
#[cfg(feature = "redis")]
fn no_message_has_the_password_in_the_file() {
    let store = Store::new();
    let url = format!("redis://:secret@{}:1", crate::support::address::new_host());
    let done = check(&store, &format!("DLOCK_STORE={url}\n{JOB}"), &["--dry-run", "--store-timeout", "100ms"]);
    assert!(!done.status.success() && !done.stderr.contains("secret"), "{done:#?}");
    assert!(done.stderr.contains("all users can read the password in 'crontab'"), "{done:#?}");
    let done = check(&store, "# dlock: k redis://:secret@host\n@daily true\n", &[]);
    assert!(done.status.code() == Some(78) && !done.stderr.contains("secret"), "{done:#?}");
}

#[test]
fn a_dry_run_lists_all_errors_of_a_line() {
    let text = "# dlock: k --atempts 3 --max-run 5\n61 25 * * * root date +%F\n@reboot no-such-program\n";
    let done = check(&Store::new(), text, &["--dry-run"]);
    let expected = [
        "'--attempts'",
        "needs a unit",
        "invalid minute",
        "invalid hour",
        "is a user",
        "at '%'",
        "'@reboot'",
        "has no name",
        "cannot find",
    ];
    assert_eq!((done.status.code(), done.stderr.lines().count()), (Some(78), expected.len()), "{done:#?}");
    assert_has(&done.stderr, &expected);
}

#[test]
fn a_tilde_gives_each_key_its_own_value_which_is_stored_and_shown() {
    let store = Store::new();
    let hosts = super::Hosts::at(&store, "02:59");
    hosts.write("# dlock: backup\n~ 3 * * * true\n# dlock: rotate@%H\n~ ~ * * 1 true\n");
    assert!(hosts.run(&["cron", "crontab", "--dry-run"]).stdout.contains("45 3 * * *"));
    let loops = [hosts.start("web1"), hosts.start("web2")];
    for (key, schedule) in [("backup", "45 3 * * *"), ("rotate@web1", "0 23 * * 1"), ("rotate@web2", "49 19 * * 1")] {
        hosts.await_due(key, "2025");
        assert_eq!(store.status(key)["schedule"]["expression"], schedule);
    }
    hosts.pass("03:45", &[&loops[0], &loops[1]]);
    wait_for("the run", || loops.iter().any(|running| running.count("'backup' has succeeded") == 1));
    store.run(&["run", "k", "--schedule=H 3 * * *", "--", "true"]).says(64, &["write '~'", "'dlock cron'"]);
}

#[test]
fn the_variables_of_the_file_reach_only_the_command() {
    let store = Store::new();
    let command = r#"echo "$0|$A|$B|$INHERITED|$DLOCK_KEY|$DLOCK_SCHEDULED|${DLOCK_CRON_CHANNEL-}|$PATH|100\%"; pwd; read -r line"#;
    let job = super::due_job(&store, &format!("k@{}", host_name()), command).replace(&host_name(), "%H");
    // dlock itself would fail with this zone.
    write(&store, &format!("A=old\nA = ' $HOME '\nPATH=/nowhere\nTZ=Mars/Olympus\nSHELL=/bin/bash\n{job}B=below\n"));
    let running = super::Loop::of(
        &store,
        "loop",
        cron(&store, &["--no-prefix"]).env("INHERITED", "yes").env("SHELL", "/bin/false"),
    );
    running.await_log("has failed after");
    let output = running.read("out");
    let (before, after) = output.split_once("T00:00:00+00:00").expect("the schedule is in UTC");
    assert!(before.starts_with(&format!("/bin/bash| $HOME||yes|k@{}|20", host_name())), "{output}");
    assert_eq!(after, format!("||/nowhere|100%\n{}\n", store.dir.path().display()));
}

#[test]
fn a_job_does_not_get_the_login_shell_of_dlock() {
    let store = Store::new();
    write(&store, &format!("DLOCK_STORE={}\n# dlock: k\n@daily echo $0 $SHELL\n", store.url()));
    finish(cron(&store, &["--run", "k"]).env("SHELL", "/sbin/nologin")).is(0, "/bin/sh /bin/sh\n", "");
}

#[cfg(feature = "redis")]
#[test(quick(redis), calm)]
fn a_dry_run_refuses_an_option_that_the_store_does_not_support() {
    if !crate::support::has(crate::support::redis::REDIS) {
        return;
    }
    let jobs = "# dlock: a --replace\n@daily true\n# dlock: b\n@hourly true\n# dlock: c --replace\n@weekly true\n";
    assert!(check(&Store::new(), jobs, &["--dry-run"]).status.success());
    let done = check(&Store::on_quorum(), jobs, &["--dry-run"]);
    let refusals: Vec<&str> =
        done.stderr.lines().filter(|line| line.contains("does not support '--replace'")).collect();
    assert!(done.status.code() == Some(78) && done.stdout.is_empty(), "{done:#?}");
    assert!(matches!(refusals[..], [a, c] if a.contains(":2:") && c.contains(":6:")), "{done:#?}");
}
