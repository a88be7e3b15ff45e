//! Finds the lines whose exit code is a failure although nothing is wrong. Cron ignores exit codes, so such lines are common.

use super::calls::{Call, is_short_option};
use super::wrappers::file_name;

/// Returns whether a line begins with a test that makes it fail, as in `[ -d /mnt ] && backup`.
pub(crate) fn has_guard(calls: &[Call]) -> bool {
    let mut deciding = calls.iter().filter(|call| call.decides).skip_while(|call| call.is_set_up());
    let fails =
        |call: &Call| call.program() == Some("exit") && call.arguments().first().is_some_and(|code| code != "0");
    let mut all = calls.iter().skip_while(|call| call.is_set_up());
    deciding.next().is_some_and(Call::is_test) && deciding.any(|call| !call.is_test())
        || all.next().is_some_and(Call::is_test) && all.next().is_some_and(fails) && all.next().is_some()
}

/// Returns whether a line fails at once if flock(1) finds its file locked.
pub(crate) fn has_impatient_flock(calls: &[Call]) -> bool {
    calls.iter().filter(|call| call.decides).filter_map(Call::flock_arguments).any(|arguments| {
        // With this, an option and the value 0 are one word, however they are written.
        let options = arguments.join(" ").replace(" 0", "0").replace("=0", "0");
        let has = |short, long: &[&str]| {
            options.split(' ').any(|word| is_short_option(word) && word.contains(short) || long.contains(&word))
        };
        let gives_up = has("n", &["--nb", "--nonblock", "--nonblocking"]) || has("w0", &["--timeout0", "--wait0"]);
        gives_up && !has("E0", &["--conflict-exit-code0"])
    })
}

/// Returns whether a line ends with `| grep -v`, which fails if it has nothing to print.
pub(crate) fn has_last_filter(calls: &[Call]) -> bool {
    let is_grep = |call: &Call| matches!(call.program().map(file_name), Some("grep" | "egrep" | "fgrep"));
    calls.last().is_some_and(|call| call.decides && call.is_piped && is_grep(call) && call.has_option('v'))
}

#[cfg(test)]
mod tests {
    use super::{has_guard, has_impatient_flock};
    use crate::crontab::calls::parse;

    #[test]
    fn a_guard_is_a_test_whose_failure_is_that_of_the_line() {
        for line in [
            "[ \"$STAGE\" = live ] && job",
            "/usr/bin/test -x a -a \\! -d b && sleep 9 && job >log 2>&1",
            "command -v job >/dev/null && job | logger",
            "cd /srv && . ./env && [[ -f a || -f b ]] && job;",
            "test -e a || test -x b && job",
            "[ -x a ] && if [ ! -d b ]; then a; fi",
            "test -x a && { [ -r b ] && . b; nice a; }",
            "setup; { date | grep -q Mon && job; } >>log",
            "! pgrep job && job",
            "[ -x job ] && source job",
            "[ -f a ] || exit 1; job",
            "(( $(date +%W) % 2 )) && job",
            "nice bash -lc 'cd /srv && [ -d a ] && job'",
        ] {
            assert!(has_guard(&parse(line)), "{line}");
        }
        for line in [
            "cd /srv && job",
            "test -x a || ( cd / && job )",
            "[ -f a ] && job || true",
            "[ -r a ] && . a; job",
            "if [ -f a ] && [ -f b ]; then job; fi",
            "([ -f a ] && job) | logger",
            "[ -f a ] && job &",
            "dump && test -s file && upload",
            "test -s backup && test -s copy",
            "echo '[ a ] && b'",
            "make test && deploy",
            "[ -f a ] || exit 0; job",
        ] {
            assert!(!has_guard(&parse(line)), "{line}");
        }
    }

    #[test]
    fn flock_counts_if_it_gives_up_with_an_error() {
        for line in [
            "flock -n f job",
            "cd a && nice /usr/bin/flock -xn f -c 'a; b'",
            "flock -w 0 f job",
            "flock --timeout=0 f job",
            "(flock -n 9 && job) 9>f",
        ] {
            assert!(has_impatient_flock(&parse(line)), "{line}");
        }
        for line in
            ["flock f job -n", "flock -n -E 0 f job", "flock -nE0 f job", "flock -n f job || true", "/flockherd/job -n"]
        {
            assert!(!has_impatient_flock(&parse(line)), "{line}");
        }
    }
}
