//! The texts of the man pages of the verbs for maintenance.

use super::man::Page;

pub(super) const UNLOCK: Page = Page {
    about: &[
        "Tells the holder of KEY to stop its command and to release the lock, and waits until it has. So the next \
         holder does not overlap with it. On a terminal unlock shows the holder and asks for confirmation. Elsewhere \
         it needs --yes. It only frees the lease that it showed, not a newer one. If --lease names a waiter, the \
         waiter leaves the queue.",
        "With --force the lock is free at once, while the command of the former holder may still be stopping. A lease \
         of dlock acquire without --while is also freed at once: dlock cannot stop the script that holds it.",
        "A scheduled job that has attempts left starts again, and unlock says so. dlock dismiss prevents that.",
    ],
    exit: &[
        ("0", "the lock was freed, or the waiter was removed"),
        ("1", "the lock was free already"),
        ("75", "the holder did not stop in time, another lease than --lease holds the lock, or the answer was no"),
    ],
    examples: &[("Stop a deploy", "dlock unlock deploy/prod --yes")],
};

pub(super) const PAUSE: Page = Page {
    about: &[
        "Keeps KEY from being acquired on any host until the time of --for is over, say during maintenance. In KEY, \
         '*' stands for any text. A pattern also matches locks that no run has used yet. Running jobs continue, and \
         waiting runs go on waiting. A run that does not wait is skipped. A run with --ignore-pause still starts.",
        "A new pause of the same KEY replaces the earlier one. dlock resume ends a pause before its time.",
        "With --wait, dlock returns once the locks have no holder. A run around this command does not count. The pause stays \
         even if the wait fails.",
    ],
    exit: &[
        ("0", "the locks are paused; the names of those that are still held were printed"),
        ("1", "a pause has ended before it had reached all its locks, or during the wait"),
        ("75", "locks are still held after --wait"),
        ("78", "no store is named, and the default directory has none of the locks"),
    ],
    examples: &[
        ("Start no nightly jobs for four hours", "dlock pause 'nightly/*' --for 4h --note INC-42"),
        ("Before a deploy, also wait for the running jobs", "dlock pause 'app/*' --for 30m --wait 10m"),
    ],
};

pub(super) const RESUME: Page = Page {
    about: &[
        "Ends a pause. KEY is the text that was given to dlock pause. It can also be a single lock, which is then taken \
         out of all pauses. dlock names the jobs that have lost a scheduled time.",
    ],
    exit: &[("0", "the pauses have ended"), ("1", "one of the names was not paused")],
    examples: &[("The maintenance is over", "dlock resume 'nightly/*'")],
};

pub(super) const WAIT: Page = Page {
    about: &[
        "Waits until KEY has no holder, no pause and no waiter. It takes nothing and leaves no trace, so another run may \
         acquire KEY right afterwards. A KEY with '*' stands for all locks that match it.",
    ],
    exit: &[("0", "the lock is free"), ("75", "it is still taken after --wait, or held by the enclosing dlock run")],
    examples: &[("Reboot after the backup", "dlock wait -w 2h backup && reboot")],
};

pub(super) const DISMISS: Page = Page {
    about: &[
        "Gives up the scheduled times of a job that have passed without a success. They are no longer due, raise no \
         alarm, and get no further attempt, except by dlock cron --run or dlock run --catch-up. The next time runs as \
         usual. dlock history shows who dismissed the job, and no view shows a success.",
        "In KEY, '*' stands for any text. Such a pattern selects only the jobs that dlock jobs shows as failed or \
         overdue. On a terminal dismiss shows the jobs and asks for confirmation. Elsewhere it needs --yes. It stops no \
         run: dlock unlock does that.",
    ],
    exit: &[
        ("0", "the jobs were dismissed"),
        ("1", "a KEY had nothing to dismiss; the other jobs were dismissed"),
        ("75", "the question was answered with no"),
    ],
    examples: &[
        ("Give up a failed run", "dlock dismiss report --note 'sent by hand'"),
        ("Stop a job, without a retry", "dlock dismiss import --yes && dlock unlock import --yes"),
    ],
};

pub(super) const FORGET: Page = Page {
    about: &[
        "Removes the last success, the schedule, the attempts, the build number and the history of each KEY, so that a \
         removed job is no longer overdue. The fencing token, the counters of leases, pauses and what dlock guard \
         remembers stay. It asks for confirmation unless --yes is given.",
        "A line with --schedule or --once-per can then run again at once. forget warns if its --start-within is over. \
         To repeat a job of dlock cron, use dlock cron FILE --run NAME --again.",
        "A KEY is never a pattern. If one lock is held or has nothing to remove, dlock still forgets the others. After an \
         error of the store, it leaves out the remaining keys.",
    ],
    exit: &[
        ("0", "the data of all locks was removed"),
        ("1", "a lock has nothing to remove"),
        ("75", "a lock is held, or the question was answered with no"),
    ],
    examples: &[("Retire a job after removing its crontab line", "dlock forget nightly --yes")],
};

pub(super) const PRUNE: Page = Page {
    about: &[
        "Deletes the locks that match a PATTERN and that no run has asked for during --unused-for, with all their \
         history. A pause does not count as a use. It says how many locks it deletes and spares, and why. It asks for \
         confirmation unless --yes or --dry-run is given.",
        "It spares a lock that is held, cooling, waited for or paused, one that was resumed out of a pause that still \
         lasts, and one with a schedule. It spares a lock with a build number unless --build-numbers is given. dlock \
         forget retires a job with a schedule.",
        "It spares a lock with a success in the last 30 days unless --successes is given. If the history of that lock has \
         a run with --once-per, the lock stays even then, because the job would run again too early. dlock forget \
         removes that success.",
        "It never deletes a lock that a run has just acquired, and later fencing tokens are higher than those of the \
         deleted lock. It refuses a store that cannot guarantee this: a quorum, and some S3 servers. On most servers, it \
         needs a right that locks do not need.",
    ],
    exit: &[("0", "all old locks were deleted, or there are none"), ("75", "the question was answered with no")],
    examples: &[
        ("See what is old", "dlock prune '*' --unused-for 90d --dry-run"),
        ("Make room in a store that has filled within a month", "dlock prune 'order-*' --unused-for 1d --successes"),
        (
            "In a crontab: delete the locks of old pull requests",
            "0 4 * * 0 dlock prune -q 'pr-*' --unused-for 30d --build-numbers --yes",
        ),
    ],
};

pub(super) const HOSTS: Page = Page {
    about: &[
        "Lists each dlock cron whose crontab has the line DLOCK_HOSTS=GROUP NUMBER: its host, its version, its start, its last \
         report, and a checksum of its jobs. A checksum that most hosts do not share is marked with 'differs'.",
        "The state is running, broken (it cannot load its file), ending, late (it has missed a report) or silent (it has not \
         reported for 15 minutes). A silent host does not count. With --json it prints one object with a list 'groups', whose \
         field names never change.",
    ],
    exit: &[
        ("0", "the groups were listed, whether or not they have enough hosts"),
        ("1", "no host has reported for a GROUP"),
        ("75", "with --forget, the group still has a host"),
    ],
    examples: &[("Has the edit reached all hosts?", "dlock hosts shop")],
};
