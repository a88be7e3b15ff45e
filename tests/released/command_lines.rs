//! The command lines of the released versions still work: arguments, variables, settings and exit codes.
//!
//! Since 0.8.0, `dlock acquire` has to say what ends its lease. So the lines of earlier versions have got `--ttl 30`, their default.

use std::os::unix::fs::symlink;
use std::process::Stdio;

use crate::support::{DLOCK, Done, Store, command, finish};

/// Lines of shell scripts for version 0.1.0, with their exit codes.
///
/// `dlock` runs in an empty directory on this machine.
const LINES_0_1_0: &[(i32, &str)] = &[
    // Exit codes.
    (0, "dlock run k -- true"),
    (3, "dlock run k -- sh -c 'exit 3'"),
    (143, "dlock run k -- sh -c 'kill $$'"),
    (64, "dlock run k true"),
    (64, "dlock run '' -- true"),
    (69, "dlock -S redis://127.0.0.1:1 --store-timeout 0.1 run k -- true"),
    (73, "dlock -S file:/dev/null/locks run k -- true"),
    (73, "dlock run --report /dev/null/report k -- true"),
    (75, "dlock run k -- env -u DLOCK_HELD dlock run -n k -- true"),
    (76, "dlock run k -- sh -c 'rm locks/k.lock; exec sleep 60'"),
    (78, "dlock -S ftp://host run k -- true"),
    (78, "dlock --config missing run k -- true"),
    (124, "dlock run --max-run 0.1 k -- sleep 60"),
    (126, "dlock run k -- /dev/null"),
    (127, "dlock run k -- no-such-command"),
    // Flags of `run` and `acquire`.
    (0, "dlock run -n k -- true && dlock run --nonblock k -- true"),
    (0, "dlock run -w 5 k -- true && dlock run --wait 1m k -- true"),
    (9, "dlock acquire --ttl 30 k >id && dlock run -n -E 9 k -- true"),
    (9, "dlock acquire --ttl 30 k >id && dlock run -w 0 --conflict-exit-code 9 k -- true"),
    (0, "dlock run --if-fence 0 k -- true"),
    (75, "dlock run --if-fence 1 k -- true"),
    (0, "dlock run -s k -- env -u DLOCK_HELD dlock run -n --shared k -- true"),
    (
        75,
        "dlock run --slots 2 k -- env -u DLOCK_HELD dlock run --slots 2 k -- env -u DLOCK_HELD dlock run -n --slots 2 k -- true",
    ),
    (0, "dlock run --ttl 10s --min-hold 1ms --note 'a b' --max-reentry 0 k -- true"),
    (0, "dlock run -k 1s k -- true && dlock run --kill-after 1s k -- true"),
    (7, "dlock run --on-lost continue k -- sh -c 'exit 7'"),
    (0, "dlock run --on-lost stop --report report.json k -- true && grep -q '\"outcome\": *\"ran\"' report.json"),
    (0, "dlock acquire --ttl 30 --json k | grep -q '\"lease\"'"),
    (75, "dlock acquire --ttl 30 k >id && dlock acquire --ttl 30 -n k"),
    (75, "dlock acquire --ttl 30 k >id && dlock acquire --ttl 30 --nonblock k"),
    (5, "dlock acquire --ttl 30 -E 5 -w 1 --if-fence 5 k"),
    (5, "dlock acquire --ttl 30 --conflict-exit-code 5 --wait 1 --if-fence 5 k"),
    (0, "dlock acquire -s --ttl 1m --min-hold 1ms --note n k && dlock acquire --ttl 30 -n --shared k"),
    (0, "dlock acquire --ttl 30 --slots 2 k"),
    // Leases of scripts.
    (0, "id=$(dlock acquire --ttl 30 k) && dlock renew --ttl 1m k $id && dlock check k $id && dlock release k $id"),
    (0, "export DLOCK_KEY=k DLOCK_LEASE=$(dlock acquire --ttl 30 k) && dlock renew && dlock check && dlock release"),
    (76, "dlock check k 00000000000000000000000000000000"),
    // Commands that show, unlock and guard.
    (0, "dlock run k -- dlock status k"),
    (1, "dlock status"),
    (0, "dlock run a/b -- dlock status --prefix a/ --all --json"),
    (0, "dlock run k -- timeout 3 dlock status --watch --json | grep -q '\"held\":true'"),
    (1, "dlock unlock --yes k"),
    (0, "dlock acquire --ttl 30 k >id && dlock unlock --lease $(head -c 8 id) -w 5 --force --yes k"),
    (0, "dlock acquire --ttl 30 k >id && dlock unlock --wait 5 --yes k"),
    (0, "dlock run k -- true && test $(dlock fence k) -gt 1000000000000000"),
    (76, "dlock guard --fence 5 file -- true && dlock guard --fence 4 file -- true"),
    (0, "dlock run k -- dlock guard file -- true"),
    (0, "dlock run k -- true && dlock history k && dlock history --json k"),
    (0, "dlock run k -- true && dlock metrics --prefix k | grep -q '^dlock_held_seconds{key=\"k\"} 0'"),
    (0, "dlock doctor && dlock doctor --json"),
    (0, "dlock setup && dlock setup -w 1 && dlock setup --wait 1 && dlock setup --print"),
    (0, "dlock completions bash && dlock completions zsh && dlock completions fish && dlock man && dlock man run"),
    (0, "dlock run k -- dlock keys -- dlock unlock '' | grep -q k && dlock keys --bash '' -- 'dlock unlock '"),
    // Global options, before and after the subcommand.
    (0, "dlock -S file:other run k -- test -e other/k.lock"),
    (0, "echo file:other >url && dlock run --store-file url k -- test -e other/k.lock"),
    (
        0,
        "dlock --store file:other --store-timeout 5s -q --log-format text run k -- true && dlock --quiet run k -- true",
    ),
    (0, "dlock --verbose run k -- true"),
    (0, "dlock run k --log-format json -v -- true"),
    (0, "dlock --version && dlock -V && dlock --help && dlock -h && dlock run --help"),
    // Variables.
    (0, "DLOCK_STORE=file:other dlock run k -- test -e other/k.lock"),
    (0, "unset DLOCK_STORE; echo file:other >url && DLOCK_STORE_FILE=url dlock run k -- test -e other/k.lock"),
    (0, "unset DLOCK_STORE; XDG_STATE_HOME=$PWD/state HOME=$PWD dlock run k -- true"),
    (0, "DLOCK_NOTE='a b' dlock run k -- dlock status k | grep -q 'a b'"),
    (
        0,
        "dlock run k -- sh -c '[ $DLOCK_KEY = k ] && [ ${#DLOCK_LEASE} = 32 ] && [ $DLOCK_FENCE -gt 0 ] && [ -n \"$DLOCK_HELD\" ]'",
    ),
    (0, "DLOCK_FENCE=7 dlock guard file -- sh -c '[ $DLOCK_FENCE = 7 ]'"),
    // Settings.
    (
        0,
        "unset DLOCK_STORE; echo file:other >url
         printf '%s\\n' 'store = \"x\"' 'ttl = \"1m\"' 'kill_after = 7' 'store_timeout = \"3s\"' '[stores.x]' \\
             'url = \"file:x\"' '[stores.y]' 'url_file = \"url\"' >config.toml
         export DLOCK_CONFIG=config.toml
         dlock doctor --json | tr -d ' \\n' >told
         grep -q '\"name\":\"ttl\",\"value\":\"1m\"' told && grep -q '\"name\":\"kill_after\",\"value\":\"7s\"' told &&
             grep -q '\"name\":\"store_timeout\",\"value\":\"3s\"' told &&
             dlock run k -- test -e x/k.lock && dlock run -S y k -- test -e other/k.lock",
    ),
];

/// Lines for what version 0.2.0 has added or changed.
const LINES_0_2_0: &[(i32, &str)] = &[
    // Flags of `run`.
    (75, "dlock run --once-per 1h k -- true && dlock run --once-per 1h k -- true"),
    (0, "dlock run --once-per 1h k -- false; dlock run --once-per 1h k -- true"),
    (0, "dlock run --once-per 1h k -- true && dlock run --once-per 1h -E 0 k -- false"),
    (64, "dlock run --once-per 31d k -- true"),
    (0, "dlock run a --also b --also c -- sh -c 'dlock status b && dlock status c'"),
    (75, "dlock acquire --ttl 30 b >id && dlock run -n a --also b -- true"),
    (0, "dlock run --wait-for-background k -- sh -c '(sleep 0.2; touch late) >&- 2>&- &' && test -e late"),
    (0, "dlock run --note $(printf %02000d 0) k -- true"),
    // Pauses.
    (75, "dlock pause k --for 1h && dlock run -n k -- true"),
    (75, "dlock pause 'a/*' b --for 30d --note n && dlock acquire --ttl 30 -n a/k"),
    (64, "dlock pause k"),
    (64, "dlock pause k --for 31d"),
    (0, "dlock pause 'a/*' b --for 1h && dlock resume 'a/*' b --note n && dlock run -n a/k -- true"),
    (0, "dlock pause '*' --for 1h && dlock resume k && dlock run -n k -- true"),
    (1, "dlock resume k"),
    (1, "dlock pause k --for 1h || exit 9; dlock status"),
    (1, "dlock pause k --for 1h || exit 9; dlock unlock --yes k"),
    // Other subcommands.
    (0, "dlock acquire --ttl 30 k >id && dlock unlock --yes --note INC-7 k && dlock history k | grep -q INC-7"),
    (0, "dlock doctor --accept in-memory --accept no-directory --json | tr -d ' ' | grep -q '\"accepted\":true'"),
    (0, "dlock man pause && dlock man resume"),
    // Variables.
    (0, "dlock run k -- sh -c '[ -n \"$DLOCK_HELD_BY\" ]'"),
    (75, "dlock run k -- env -u DLOCK_HELD dlock run k -- true"),
    (0, "dlock acquire --ttl 30 k >id && SUDO_USER=alice dlock unlock --yes k && dlock history k | grep -q alice"),
    (0, "NO_COLOR=1 dlock run k -- dlock status"),
    (
        0,
        "unset DLOCK_STORE DLOCK_CONFIG; mkdir -p xdg/dlock; echo 'store = \"file:x\"' >xdg/dlock/config.toml
         XDG_CONFIG_HOME=$PWD/xdg dlock run k -- test -e xdg/dlock/x/k.lock",
    ),
    (78, "DLOCK_STORE_FILE=url dlock run k -- true"),
    (78, "DLOCK_STORE= dlock run k -- true"),
    // Settings.
    (
        0,
        "echo 'accept = [\"no-directory\"]' >config.toml
         dlock --config config.toml doctor --json | tr -d ' ' | grep -q '\"accepted\":true'",
    ),
    (0, "printf 'store = \"file:x\"\\npinned = true\\n' >config.toml && dlock --config config.toml run k -- true"),
    (78, "echo 'pinned = true' >config.toml && dlock --config config.toml run k -- true"),
    (78, "unset DLOCK_STORE; : >config.toml; dlock --config config.toml status"),
    (0, "echo file:$PWD/other | dlock --store-file /dev/stdin run k -- dlock run inner -- test -e other/inner.lock"),
    (0, "echo file:other | iconv -f UTF-8 -t UTF-16 >url && dlock --store-file url run k -- test -e other/k.lock"),
    // Stores.
    (0, "dlock -S FILE:other run k -- test -e other/k.lock"),
    (78, "dlock -S 'file:$HOME/locks' run k -- true"),
];

/// Lines for what version 0.3.0 has added.
const LINES_0_3_0: &[(i32, &str)] = &[
    // Schedules.
    (75, "dlock run --schedule @yearly k -- true && dlock run --schedule '0 0 1 1 *' k -- true"),
    (0, "dlock run --schedule @yearly k -- false; dlock run --schedule @yearly k -- true"),
    (9, "dlock run --once-per year k -- true && dlock run --once-per year --done-exit-code 9 k -- true"),
    (0, "dlock run --once-per day --time-zone Asia/Tokyo k -- printenv DLOCK_SCHEDULED | grep -q 'T00:00:00+09:00$'"),
    (
        0,
        "echo 'time_zone = \"Asia/Tokyo\"' >config.toml
         dlock --config config.toml run --once-per day k -- printenv DLOCK_SCHEDULED | grep -q '+09:00$'",
    ),
    (64, "dlock run --schedule '0 25 * * *' k -- true"),
    (0, "dlock overdue && dlock run --schedule @yearly k -- true && dlock overdue 'k*' --grace 0"),
    (1, "dlock run --schedule @yearly k -- false; dlock overdue --grace 0 --json"),
    (0, "dlock run --schedule @yearly k -- true && dlock forget k --yes && dlock run --schedule @yearly k -- true"),
    (75, "dlock acquire --ttl 30 k >id && dlock forget k --yes"),
    (0, "dlock wait k && dlock wait -w 1 k"),
    (75, "dlock acquire --ttl 30 k >id && dlock wait --wait 0.1 k"),
    // Pipelines.
    (75, "dlock run --sequence 7 k -- true && dlock run --sequence 6 k -- true"),
    (0, "dlock acquire --ttl 30 --sequence 7 --first --ignore-pause k"),
    (0, "dlock pause k --for 1h && dlock run -n --first --ignore-pause k -- true"),
    (0, "dlock acquire --owner pr k && dlock run -n --owner pr k -- true && dlock renew --owner pr k"),
    (
        0,
        "dlock acquire --owner pr k && dlock check --owner pr k && dlock release --owner pr k && dlock run -n k -- true",
    ),
    (0, "export DLOCK_OWNER=pr; dlock acquire k && dlock run -n k -- true && dlock release k"),
    (0, "sh -c 'dlock acquire --while $$ k >id && dlock status k' && dlock wait -w 60 k"),
    (0, "dlock acquire --ttl 30 a >id && dlock run -n a --or b -- printenv DLOCK_KEY | grep -qx b"),
    (0, "dlock run --slots 2 k -- printenv DLOCK_SLOT | grep -qx 1"),
    // For users of flock.
    (3, "dlock run k -c 'true && exit 3'"),
    (3, "dlock run k --command 'exit 3'"),
    (0, "dlock run -x -e --exclusive -o --close k -- true"),
    (0, "dlock run --nb k -- true && dlock run --nonblocking k -- true && dlock run --timeout 1 k -- true"),
    (0, "dlock help && dlock help run && dlock man overdue && dlock man wait && dlock man forget"),
    (0, "dlock run a/b -- dlock status 'a/*'"),
];

/// Lines for what version 0.4.0 has added or changed.
const LINES_0_4_0: &[(i32, &str)] = &[
    // Schedules.
    (75, "dlock run --schedule @yearly --attempts 1 k -- false; dlock run --schedule @yearly --attempts 1 k -- true"),
    (2, "for _ in 1 2; do dlock run --schedule @yearly --attempts 2 k -c 'exit $DLOCK_ATTEMPT'; done"),
    (0, "dlock run --schedule @yearly --start-within 400d k -- true"),
    (75, "dlock run --schedule @yearly --start-within 1ms k -- true"),
    (64, "dlock run --attempts 1 k -- true"),
    (64, "dlock run --start-within 1h k -- true"),
    (0, "CRON_TZ=Asia/Tokyo dlock run --schedule @daily k -- printenv DLOCK_SCHEDULED | grep -q 'T00:00:00+09:00$'"),
    (1, "dlock overdue unknown"),
    // Replacements.
    (0, "dlock acquire --ttl 1h k >id && dlock run --replace k -- true"),
    (76, "id=$(dlock acquire --ttl 1h k) && dlock acquire --ttl 30 --replace k && dlock check k $id"),
    (75, "dlock acquire --ttl 1h --sequence 7 k >id && dlock run --replace --sequence 6 k -- true"),
    // Histories.
    (0, "dlock run a/k --also b -- true && dlock history && dlock history 'a/*' b --since 1h | grep -q a/k"),
    (0, "dlock run a/k -- true && dlock history --timeline | grep -q a/k"),
    // The id of a store.
    (0, "id=$(dlock setup) && DLOCK_STORE_ID=$id dlock run k -- true"),
    (0, "DLOCK_STORE_ID=Ours_1.a-b dlock setup && dlock setup | grep -qx Ours_1.a-b"),
    (78, "dlock setup || exit 9; DLOCK_STORE_ID=other dlock run k -- true"),
    (78, "DLOCK_STORE_ID= dlock run k -- true"),
    (78, "id=$(dlock setup) && dlock resume dlock:id || exit 9; DLOCK_STORE_ID=$id dlock run k -- true"),
    (0, "echo 'store_id = \"ours\"' >config.toml && dlock --config config.toml setup | grep -qx ours"),
];

/// Lines for what version 0.5.0 has added or changed.
const LINES_0_5_0: &[(i32, &str)] = &[
    // Flags of `run`.
    (3, "dlock run --cron k -c 'exit 3'"),
    (0, "dlock acquire --ttl 30 k >id && dlock run --cron k -- false 2>said && test ! -s said"),
    (0, "dlock run --dry-run --schedule @yearly k -- touch ran && test ! -e ran"),
    (64, "dlock run --dry-run --schedule '0 25 * * *' k -- true"),
    (2, "dlock run --schedule @yearly --attempts 1 k -- false; dlock run --catch-up k -c 'exit $DLOCK_ATTEMPT'"),
    (75, "dlock run --schedule @yearly k -- true && dlock run --catch-up k -- true"),
    // Jobs and their months.
    (0, "dlock run --schedule @yearly a/k -- true && dlock jobs && dlock jobs 'a/*' --grace 0 --json | grep -q a/k"),
    (0, "dlock run k -- true && dlock history k --daily && dlock history --daily --json | grep -q longest_ms"),
    (0, "dlock man jobs"),
    (75, "dlock acquire --ttl 30 a/k >id && dlock wait -w 0.1 'a/*'"),
    // Stores.
    (0, "printf '# ours\\nfile:other\\n' >url && dlock --store-file url run k -- test -e other/k.lock"),
];

/// Lines for what version 0.6.0 has added or changed.
const LINES_0_6_0: &[(i32, &str)] = &[
    // Flags of `run`.
    (75, "for _ in 1 2; do dlock run -n --schedule @yearly --attempts 2 --retry-after 1h k -- false; done"),
    // Crontabs.
    (0, "printf '# dlock: k\\n@yearly touch ran\\n' >tab && dlock cron tab --dry-run && test ! -e ran"),
    (127, "printf '# dlock: k\\n@yearly ./missing\\n' | dlock cron - --dry-run"),
    (78, "echo '@yearly true' | dlock cron - --dry-run"),
    (0, "echo '@yearly true' | dlock cron - --add-names | dlock cron - --dry-run"),
    (3, "printf 'CODE=3\\n# dlock: k\\n@yearly exit $CODE\\n' >tab && dlock cron tab --run k"),
    (75, "printf '# dlock: k\\n@yearly true\\n' >tab; dlock cron tab --run k || exit 9; dlock cron tab --run k"),
    (0, "printf '# dlock: k\\n@yearly true\\n' >tab && dlock cron tab --run k && dlock cron tab --run k --again"),
    (
        0,
        "printf '%s\\n' DLOCK_STORE=file:other CRON_TZ=UTC SHELL=/bin/sh DLOCK_ALARM=true 'DLOCK_OPTIONS=--attempts 2' \
             '# dlock: k@%H --retry-after 5m --start-within 3h --max-run 2h --grace 3h --also db --replace' \
             '0 3 * * * true' | dlock cron - --dry-run",
    ),
    (
        0,
        "dlock run --schedule @yearly k -- false
         printf '# dlock: k --attempts 2 --retry-after 0\\n@yearly echo ran; sleep 600\\n' >tab; mkfifo out
         dlock cron tab --no-prefix --stop-after 0 >out & read line <out; kill $! && wait $! && test \"$line\" = ran",
    ),
    // Views.
    (0, "dlock run --schedule @yearly k -- true && dlock jobs --html | grep -q '<table'"),
    (0, "dlock run k -- true && dlock history --daily --grace 2h && dlock metrics --grace 2h"),
    (0, "dlock man cron && dlock man prune"),
    // Old keys.
    (0, "dlock run k -- false; dlock prune '*' --unused-for 0s --dry-run --json && test -e locks/k.lock"),
    (0, "dlock run --sequence 7 k -- false; dlock prune k --unused-for 0s --build-numbers --yes | grep 'deleted 1'"),
];

/// Lines for what version 0.7.0 has added or changed.
const LINES_0_7_0: &[(i32, &str)] = &[
    // Crontabs.
    (0, "echo '@yearly app true' | dlock cron - --add-names --user app | dlock cron - --dry-run"),
    (
        0,
        "printf '%s\\n' 'DLOCK_HOSTS=shop 3' DLOCK_ALARM=true DLOCK_RECOVERY=true '# dlock: k --alarm-after 1h' '~ 3 * * * true' \
             '# dlock: each --overlap' '* * * * * true' '# dlock: last' '0 3 * * 5-6L true' | dlock cron - --dry-run",
    ),
    (
        0,
        "printf '%s\\n' 'DLOCK_ALARM=echo $DLOCK_SUMMARY >sent' '# dlock: k' '@yearly true' >tab
         dlock cron tab --test-alarm && test -s sent",
    ),
    // Hosts.
    (
        0,
        "printf '%s\\n' 'DLOCK_HOSTS=shop 1' '# dlock: k' '@yearly true' >tab; dlock cron tab &
         until dlock hosts shop --json | grep -q running; do sleep 0.01; done
         kill $! && wait $! && dlock hosts && dlock hosts shop --forget",
    ),
    (1, "dlock hosts shop"),
    // Maintenance.
    (0, "dlock run --schedule @yearly k -- false; dlock dismiss k --yes --note n && dlock overdue --grace 0"),
    (1, "dlock dismiss 'k*' --yes"),
    (0, "dlock run k -- true && dlock pause k --for 1h --wait 1m"),
    (75, "dlock acquire --ttl 1m k >id && dlock pause k --for 1h -w 0"),
    (0, "dlock run a -- true && dlock run b -- true && dlock forget a b --yes"),
    (0, "dlock run k -- true && dlock prune k --unused-for 0s --successes --yes | grep 'deleted 1'"),
    (0, "dlock man dismiss && dlock man hosts"),
];

/// Lines that need a kind of store, with its feature. Their sockets are missing in the directory of the test.
const SERVER_LINES: &[(bool, i32, &str)] = &[
    (cfg!(feature = "redis"), 69, "dlock -S unix://$PWD/socket --store-timeout 0.1 run k -- true"),
    (cfg!(feature = "mysql"), 69, "dlock -S 'mysql://u@/d?socket=socket' --store-timeout 0.1 run k -- true"),
    (cfg!(feature = "mysql"), 0, "dlock -S 'mariadb://u@/d?socket=socket' setup --print | grep -q dlock_life"),
    (
        cfg!(feature = "postgres"),
        0,
        "PGHOST=$PWD PGPORT=7 dlock -S postgres://u@/d --store-timeout 0.1 status 2>&1 | grep -q \"$PWD/.s.PGSQL.7\"",
    ),
    (cfg!(feature = "kubernetes"), 78, "dlock -S 'kubernetes://jobs?kubeconfig=missing' run k -- true"),
    (cfg!(feature = "kubernetes"), 0, "dlock -S k8s://jobs setup --print | grep -q leases"),
    (
        cfg!(feature = "s3"),
        69,
        "AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=s AWS_REGION=r AWS_ENDPOINT_URL=http://127.0.0.1:1 \
             dlock -S s3://bucket --store-timeout 0.1 run k -- true",
    ),
    (cfg!(feature = "nfs"), 0, "dlock -S nfs:share setup --local && dlock -S nfs:share run k -- test -d share/k.key"),
    (cfg!(feature = "nfs"), 78, "dlock -S nfs:share run k -- true"),
    (cfg!(feature = "nfs"), 78, "dlock -S nfs:share setup --local || exit 9; dlock -S file:share run k -- true"),
];

/// Returns the lines of all released versions that this build can run. Another test checks that they contain every flag.
pub(super) fn lines() -> impl Iterator<Item = (i32, &'static str)> {
    let old = LINES_0_1_0.iter().filter(|(_, line)| cfg!(feature = "redis") || !line.contains("redis:"));
    let servers = SERVER_LINES.iter().filter(|(is_built, ..)| *is_built).map(|&(_, code, line)| (code, line));
    old.chain(LINES_0_2_0)
        .chain(LINES_0_3_0)
        .chain(LINES_0_4_0)
        .chain(LINES_0_5_0)
        .chain(LINES_0_6_0)
        .chain(LINES_0_7_0)
        .copied()
        .chain(servers)
}

/// Runs a script in a new directory, where `dlock` is this binary.
pub(super) fn run(binary: &str, script: &str) -> Done {
    let store = Store::new();
    symlink(binary, store.path("dlock")).expect("a link to dlock");
    let path = std::env::var("PATH").unwrap_or_default();
    let mut shell = command("sh");
    shell.args(["-c", script]).current_dir(store.dir.path());
    shell.env("PATH", format!("{}:{path}", store.dir.path().display())).env("DLOCK_STORE", "file:locks");
    finish(shell.stdin(Stdio::null()))
}

/// Checks the exit codes of all lines with a binary.
pub(super) fn check_exit_codes(binary: &str) {
    for (code, line) in lines() {
        let done = run(binary, line);
        // The shell converts a command's death by a signal into an exit code.
        assert_eq!(done.status.code(), Some(code), "{line}\n{done:#?}");
    }
}

#[test]
fn released_command_lines_keep_their_exit_codes() {
    check_exit_codes(DLOCK.path());
}
