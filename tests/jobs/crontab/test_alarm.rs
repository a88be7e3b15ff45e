//! `dlock cron --test-alarm`.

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
    check(store, &job, &["--test-alarm", "--dry-run"]).says(64, &["--test-alarm"]);
    let text = format!("DLOCK_STORE=file:/dev/null/locks\nDLOCK_ALARM=true\n{job}");
    check(store, &text, &["--test-alarm"]).is(0, "crontab:2: DLOCK_ALARM: exit 0\n", "");
}
