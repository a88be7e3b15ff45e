//! `--add-names`, and the warnings that it shares with `--dry-run`.

use std::fs;
use std::os::unix::fs::symlink;

use super::alarm::assert_has;
use super::{Loop, check, cron, write};
use crate::project::manual::run as shell;
use crate::support::{Running, Store, finish};

/// Returns the warnings of `--add-names` about a text, and the messages of `--dry-run` about the result.
fn messages(store: &Store, text: &str) -> [String; 2] {
    let converted = check(store, text, &["--add-names", "-q"]);
    assert!(converted.status.success(), "{converted:#?}");
    [converted.stderr, check(store, &converted.stdout, &["--dry-run"]).stderr]
}

#[test]
fn add_names_changes_nothing_else_and_warns_of_single_hosts() {
    let store = Store::new();
    let mut adding = Running::start(&mut store.dlock(&["cron", "-", "--add-names"]));
    adding.write_line("A=b\n@daily cd /tmp && ls\n# dlock: own\n@daily ls\n@hourly ls -l");
    let done = adding.finish();
    done.says(0, &["named 2 jobs; each will run on only one host", "'@%H'"]);
    assert_eq!(
        done.stdout,
        "A=b\n# dlock: ls\n@daily cd /tmp && ls\n# dlock: own\n@daily ls\n# dlock: ls-2\n@hourly ls -l\n"
    );
    check(&store, &done.stdout, &["--add-names"]).is(0, &done.stdout, "");
    assert!(check(&store, &done.stdout, &["--dry-run"]).status.success());
}

#[test]
fn each_line_that_behaves_otherwise_gets_one_warning_with_its_remedy() {
    let store = Store::new();
    for (text, line, words) in [
        ("@daily [ -d /mnt ] && ls", 1, "write 'if TEST; then …; fi'"),
        ("@daily flock -n lock ls", 1, "'-E 0'"),
        ("LOCK=flock --wait 0 lock\n@daily $LOCK ls", 2, "the same '--also KEY'"),
        ("# dlock: k --overlap\n* * * * * flock -n lock ls schedule:run", 2, "remove flock"),
        ("@daily ls >/tmp/a.out\n@hourly ls >/tmp/b.out", 1, "add the same '--also KEY'"),
        ("@daily ls 2>&1 | grep -v noise", 1, "'|| true'"),
        ("RANDOM_DELAY=30\n@daily ls", 1, "write '~'"),
        ("HOME=/tmp\n@daily ls", 1, "does not start the jobs in HOME"),
        ("@daily ls\nCRON_TZ=UTC", 2, "move it above"),
        ("A=b\n@daily ls 'sesame", 2, "/bin/sh cannot parse the command"),
        ("DLOCK_ALARM=cat \"sesame\n@daily ls\n@hourly id", 1, "/bin/sh cannot parse DLOCK_ALARM"),
        ("SHELL=/bin/bash\n@daily ls sesame )", 2, "/bin/bash cannot parse"),
        ("@daily \"$HOME/job sesame\" >log", 1, "remove the quotes"),
        ("@daily cd / && ${UNSET}/job", 1, "'$UNSET', which is not set"),
        ("@daily ls\n@hourly id\n@weekly ls >>a.log 2>&1", 1, "add the same '--also KEY'"),
        ("# dlock: k\n* * * * * ls schedule:run", 2, "add '--overlap --attempts 1"),
    ] {
        let [adding, dry_run] = messages(&store, text);
        assert!(adding.starts_with(&format!("dlock: crontab:{line}: ")), "{adding}");
        for said in [adding, dry_run] {
            assert!(said.contains(words) && said.lines().count() == 1 && !said.contains("sesame"), "{text}: {said}");
        }
        assert!(finish(&mut cron(&store, &["--dry-run"])).status.success(), "{text}");
    }
    assert_has(&messages(&store, "* * * * * run-one php artisan schedule:run")[0], &["remove flock, run-one"]);
    let [_, missing] = messages(&store, "@daily '/opt/my app/run'");
    assert!(missing.contains("/opt/my app/run") && !missing.contains("quotes"), "{missing}");
    // The loop accepts such a file in silence.
    write(&store, "RANDOM_DELAY=30\n# dlock: k\n@daily [ -d /mnt ] && ls 'open\n");
    let running = Loop::start(&store, &[]);
    running.await_log("loaded");
    assert_eq!(running.stop().lines().count(), 2);
}

#[test]
fn lines_that_behave_as_under_cron_get_no_warning() {
    let store = Store::new();
    for text in [
        "@daily if [ -d /mnt ]; then ls; fi\n@daily test -d /mnt || ls",
        "HOME=/tmp\nCRON_TZ=UTC\n@daily cd /tmp && ls",
        "APP=/bin\n@daily $APP/ls\n@daily ${UNSET:-/bin}/ls\n@daily . ./profile && $UNSET/job\n@daily '/bin/ls'",
        "SHELL=/bin/bash\n@daily cat <(ls)",
        "@daily \"$HOME/my app/run\"\n@daily ls >blog.sql\n@weekly ls >catalog.sql",
        "DB=a\n@daily ls\nDB=b\n@daily ls",
        "DLOCK_OPTIONS=--also db\n@daily ls\n@hourly ls",
    ] {
        assert_eq!(messages(&store, text), ["", ""], "{text}");
    }
}

#[test]
fn a_file_whose_jobs_are_commented_out_only_gets_a_warning() {
    for said in messages(&Store::new(), "#@daily ls\n") {
        assert!(said.contains("all jobs are commented out") && said.lines().count() == 1, "{said}");
    }
}

#[test]
fn only_a_real_sh_dash_or_bash_is_asked_and_it_runs_nothing() {
    let store = Store::new();
    let scripts = "for name in sh zsh; do printf '#!/bin/sh\\ntouch ran\\n' >$name; chmod +x $name; done";
    shell(&store, scripts);
    for shell in ["./sh", "./zsh", "/bin/sh", "/bin/bash"] {
        let text = format!("SHELL={shell}\nBASH_ENV=./sh\n@daily touch ran; echo $(touch ran)\n");
        assert_eq!(messages(&store, &text), ["", ""]);
        assert!(!store.path("ran").exists(), "{shell}");
    }
}

#[test]
fn a_dispatcher_gets_the_options_with_which_it_overlaps() {
    let store = Store::new();
    let line = "* * * * * cd /srv/shop/current && php artisan schedule:run\n";
    let done = check(&store, line, &["--add-names", "-q"]);
    let options = "--overlap --attempts 1 --start-within 20s --wait-for-background";
    done.says(0, &["crontab:1: added", options, "withoutOverlapping()"]);
    assert_eq!(done.stdout, format!("# dlock: shop-artisan-schedule:run {options}\n{line}"));
}

#[test]
fn a_likely_user_is_known_from_a_missing_program() {
    let store = Store::new();
    fs::create_dir(store.path("bin")).expect("a folder");
    for program in ["nobody", "shop", "dump", "wrap"] {
        symlink("/bin/true", store.path("bin").join(program)).expect("a link");
    }
    let names_option = |command: &str| {
        messages(&store, &format!("PATH=bin:/usr/bin:/bin\n0 5 * * * {command}\n")).map(|said| said.contains("--user"))
    };
    for command in [
        "root job",
        "nobody nobody import",
        "nobody dump",
        "shop cd /tmp && dump",
        "shop /usr/bin/shop import",
        "git cd /tmp && dump",
        "mysql mysqldump shop",
        "no-such-user /srv/cron.php",
        "no-such-user dump --all",
        "no-such-user /opt/blog/bin/tidy",
        "no-such-user php cron.php",
        "no-such-user test -x a || a",
        "no-such-user LANG=C tidy",
    ] {
        assert_eq!(names_option(command), [true; 2], "{command}");
    }
    for command in [
        "php artisan queue:work",
        "php /srv/shop/bin/console tidy",
        "node /srv/shop/bin/www",
        "no-such-tool sync /a /b",
        "no-such-tool /etc/tool.conf",
        "no-such-tool /srv/bin/tidy.dll",
        "npm test",
        "pypy3 /srv/shop/tidy.py",
        "wrap php cron.php",
        "shop import",
        "find . -delete",
    ] {
        assert_eq!(names_option(command), [false; 2], "{command}");
    }
}

#[test]
fn the_names_do_not_depend_on_the_programs_of_the_host() {
    let store = Store::new();
    let text = "PATH=.\n@daily wrap /srv/bin/tidy\n@daily deploy now\n";
    let without_programs = check(&store, text, &["--add-names"]).stdout;
    for program in ["wrap", "deploy"] {
        symlink("/bin/true", store.path(program)).expect("a link");
    }
    assert_eq!(check(&store, text, &["--add-names"]).stdout, without_programs);
}

#[test]
fn user_selects_the_lines_of_one_user_and_names_the_others() {
    let store = Store::new();
    let text = "A=b\r\n# note\r\n0 3\t* * *\troot\tls\r\n# dlock: own\r\n@daily web ls\r\nC=d\r\n@hourly web  ls -l\r\n@daily /bin/id\r\n";
    let root = check(&store, text, &["--add-names", "--user", "root", "-q"]);
    assert_eq!(root.stdout, "A=b\r\n# note\r\n# dlock: ls-root\r\n0 3\t* * *\tls\r\nC=d\r\n");
    assert_has(
        &root.stderr,
        &["crontab:5: left out a job of the user 'web'", "(also in line 7)", "crontab:8: left out"],
    );
    let web = check(&store, text, &["--add-names", "--user", "web"]);
    assert_eq!(web.stdout, "A=b\r\n# note\r\n# dlock: own\r\n@daily ls\r\nC=d\r\n# dlock: ls-web\r\n@hourly ls -l\r\n");
    assert!(check(&store, &web.stdout, &["--dry-run"]).status.success());

    let mixed = "@daily root ls\n@daily cd ./blog && ls\n";
    check(&store, mixed, &["--add-names", "--user", "root", "-q"])
        .says(0, &["crontab:2: left out a job without a user"]);
    check(&store, mixed, &["--add-names", "--user", "cd"]).says(64, &["no job of the user 'cd'"]);

    let typo = check(&store, text, &["--add-names", "--user", "wbe"]);
    typo.says(64, &["no job of the user 'wbe'; it has jobs of 'root', 'web'"]);
    assert_eq!(typo.stdout, "");
    check(&store, text, &["--user", "web"]).says(64, &["--add-names"]);
}
