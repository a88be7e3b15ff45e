//! The checks of an alarm before it is needed: `--test-alarm` and `--dry-run`.

use std::fs;

use super::check;
use crate::support::Store;

const JOB: &str = "0 3 * * * touch ran\n";

#[test(quick(file))]
fn each_distinct_command_runs_once_with_the_variables_of_its_first_job(store: &Store) {
    let alarm = "DLOCK_ALARM=echo \"$DLOCK_REASON $TO ${DLOCK_SUMMARY% on *}\" >>told; cat >text\n";
    let text = format!(
        "TO=ops\n{alarm}DLOCK_RECOVERY=echo fine\n# dlock: a\n{JOB}DLOCK_ALARM=echo no way >&2; exit 7\n# dlock: b\n{JOB}\
         {alarm}# dlock: c\n{JOB}"
    );
    let done = check(store, &text, &["--test-alarm"]);
    let results = "crontab:2: DLOCK_ALARM: exit 0\ncrontab:6: DLOCK_ALARM: exit 7\nrecovery: fine\ncrontab:3: DLOCK_RECOVERY: exit 0\n";
    done.is(1, results, "alarm: no way\n");
    let read = |name| fs::read_to_string(store.path(name)).expect("the command has written it");
    assert_eq!(read("told"), "test ops a test of DLOCK_ALARM\n");
    assert!(read("text").ends_with("Jobs with this command: 'a', 'c'\n") && !store.path("ran").exists());
}

#[test(quick(file))]
fn the_test_needs_an_alarm_but_no_working_store(store: &Store) {
    let job = format!("# dlock: k\n{JOB}");
    check(store, &job, &["--test-alarm"]).says(78, &["no job of 'crontab' has an alarm; set DLOCK_ALARM"]);
    check(store, &format!("DLOCK_ALARM=true\n{JOB}"), &["--test-alarm"]).says(78, &["crontab:2: "]);
    for option in ["--dry-run", "--again", "--stop-after=1m"] {
        check(store, &job, &["--test-alarm", option]).says(64, &["--test-alarm"]);
    }
    let text = format!("DLOCK_STORE=file:/dev/null/locks\nDLOCK_ALARM=true\n{job}");
    check(store, &text, &["--test-alarm"]).is(0, "crontab:2: DLOCK_ALARM: exit 0\n", "");
}

#[test(quick(file))]
fn slips_in_an_alarm_get_a_warning_or_an_error(store: &Store) {
    let job = "0 3 * * * true\n";
    for (text, code, words) in [
        (format!("# dlock: k\n{job}DLOCK_ALARM=true\n"), 0, "crontab:3: DLOCK_ALARM holds only for the jobs below it"),
        (format!("# dlock: k --alarm-after 2h\n{job}"), 0, "crontab:1: '--alarm-after' has no effect without"),
        (format!("DLOCK_ALARM=true\n# dlock: k --alarm-after 2\n{job}"), 78, "--alarm-after '2' needs a unit"),
        (format!("DLOCK_ALARM=true\n# dlock: k --alarm-after soon\n{job}"), 78, "crontab:2: --alarm-after"),
        (format!("DLOCK_RECOVERY=true\n# dlock: k\n{job}"), 0, "DLOCK_RECOVERY has no effect without an alarm"),
        (format!("DLOCK_RECOVER=true\n# dlock: k\n{job}"), 0, "did you mean DLOCK_RECOVERY?"),
        (format!("DLOCK_ALARM=true\nDLOCK_RECOVERY=no-such-mailer\n# dlock: k\n{job}"), 127, "crontab:2: "),
        (format!("DLOCK_ALERT=true\n# dlock: k\n{job}"), 0, "did you mean DLOCK_ALARM?"),
        (format!("DLOCK_ALARM=ops@example.org\n# dlock: k\n{job}"), 0, "crontab:1: DLOCK_ALARM needs a command"),
        (format!("DLOCK_ALARM=no-such-mailer ops\n# dlock: k\n{job}"), 127, "crontab:1: "),
        (format!("DLOCK_ALARM=true\n# dlock: k --grace 2\n{job}"), 78, "crontab:2: --grace '2' needs a unit"),
        (format!("DLOCK_ALARM=true\n# dlock: k --grace soon\n{job}"), 78, "crontab:2: --grace"),
    ] {
        let done = check(store, &text, &["--dry-run"]);
        assert!(done.status.code() == Some(code) && done.stderr.contains(words), "{text}: {done:?}");
    }
    let text = format!("DLOCK_ALARM=true\nDLOCK_OPTIONS=--grace 3h\n# dlock: k --grace 2h\n{job}");
    assert_eq!(check(store, &text, &["--dry-run"]).stderr, "");
    assert!(check(store, &text, &["--run", "k"]).status.success());
}
