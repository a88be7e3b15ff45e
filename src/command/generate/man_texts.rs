//! The texts of the man pages, except for the options.

use crate::exit::TABLE;

/// The texts of one man page.
pub(super) struct Page {
    /// The paragraphs of the description.
    pub(super) about: &'static [&'static str],
    pub(super) exit: &'static [(&'static str, &'static str)],
    pub(super) examples: &'static [(&'static str, &'static str)],
}

pub(super) const DLOCK: Page = Page {
    about: &[
        "dlock runs a command while it holds a named lock, so that a job never overlaps itself. The lock is released \
         when the command ends. It is also released when dlock, the command or the machine dies. Waiting runs get the \
         lock in the order in which they asked for it.",
        "dlock cron runs the scheduled jobs of a crontab, each on one of any number of hosts. See dlock-cron(1).",
        "If no store is named, the locks are kept in a directory of this machine. dlock cron needs a named store. \
         Machines that share locks name the same server, see STORES.",
        "With --log-format json each message on stderr is a JSON object with schema (1), time (RFC 3339), level \
         (error, warn or info), code and message. The code names the kind of message and never changes.",
    ],
    exit: &[("0", "success"), ("others", "see the page of the verb")],
    examples: &[
        ("Run a backup that never overlaps itself", "dlock run backup -- /usr/local/bin/backup"),
        ("Show who holds locks", "dlock status"),
    ],
};

const RUN: Page = Page {
    about: &[
        "Acquires the lock KEY, runs CMD, and releases the lock when CMD and its background work have ended. Only -c \
         starts a shell, which is /bin/sh whatever SHELL says. CMD uses dlock's stdin, stdout and stderr. CMD finds \
         the name of the lock, the id of its lease and its fencing token in DLOCK_KEY, DLOCK_LEASE and DLOCK_FENCE. \
         A dlock run of the same KEY inside CMD does not wait: it enters the lock again. Parallel nested runs take \
         turns unless they are shared. The options -x, -e, --exclusive, --nb, --nonblocking and --timeout of \
         flock(1) are accepted, too.",
        "dlock passes signals to CMD, and exits as CMD does. If the lock is lost or revoked, or after --max-run, dlock \
         stops CMD and all processes that it started: with SIGTERM first, and with SIGKILL after --kill-after. If \
         dlock itself is killed, these processes are killed before another holder gets KEY. If dlock receives SIGTERM, \
         SIGHUP, SIGINT or SIGQUIT, it records no success, even if CMD exits with 0. When CMD has exited, dlock then \
         stops the processes that were in its session at the signal.",
        "A process that CMD leaves behind is background work while it is in the session of CMD, and still has the \
         stdout or stderr of dlock. All others are daemons, and keep running. With -o, dlock waits for no such \
         process. With --wait-for-background, it also waits for daemons, and treats them all like CMD.",
        "dlock-cron(1) is the way to run scheduled jobs. --schedule is for a line that must stay with cron or a timer, \
         which should start dlock every ten minutes. It says when the job is due, in the five fields of crontab(5). A \
         run counts for the most recent scheduled time, which CMD finds in DLOCK_SCHEDULED. dlock skips the run if the \
         job has already succeeded for that time.",
        "An attempt is a start of CMD for a scheduled time. --attempts limits the attempts for one scheduled time, on \
         all hosts together. CMD finds the number of its attempt in DLOCK_ATTEMPT. --start-within sets the window in \
         which an attempt may start. If other hosts also run the job, a host whose attempt has failed skips its next \
         run. --retry-after keeps all hosts from the next attempt for some time. By default, a skipped run exits with 75.",
        "--cron is short for -n -q -E 0. -w and --replace override -n, -v overrides -q, and -E sets another code. \
         At a terminal, dlock still says why \
         it skips a run. Outside the window of --start-within, it also skips the run if the store is unreachable.",
        "--dry-run starts and writes nothing. It prints the store, whether CMD would start now, and the next three \
         scheduled times. It exits with 0 if the store and CMD are usable, and otherwise with the code of the fault.",
        "--catch-up runs a job for its latest scheduled time, with the stored schedule and zone. It ignores \
         --attempts, --start-within, --retry-after and --replace, and waits only with -w. It is skipped if KEY is held or paused, or \
         if the job has succeeded.",
        "With --sequence, a run is skipped if a higher number waits for KEY, holds it or has held it. With --owner, \
         it enters the lease that dlock acquire has taken for that name, and exits with 76 once that lease has ended. \
         Runs with the same owner take turns.",
        "DUR is a duration such as 1h 30m, or a number of seconds.",
        "--report replaces FILE with one JSON object at the end of the run. The page man/reference/output.md lists its \
         fields. If dlock is killed, the old FILE stays.",
    ],
    exit: &TABLE,
    examples: &[
        (
            "In a crontab: skip this run if the last one is still running",
            "0 3 * * * dlock run --cron report -- /usr/local/bin/report",
        ),
        (
            "In the crontabs of many hosts: succeed once each night. Start at most three times, and never later than 06:00",
            "*/10 * * * * dlock run --cron --schedule '0 3 * * *' --start-within 3h --attempts 3 nightly -- nightly-report",
        ),
        (
            "Wait for at most five minutes, and stop a deploy after an hour",
            "dlock run -w 5m --max-run 1h deploy/prod -- ./deploy.sh",
        ),
        ("Make up for a night that has failed", "dlock run --catch-up nightly -- nightly-report"),
        ("Run at most three at once", "dlock run --slots 3 convert -- ffmpeg -i in.mov out.mp4"),
        (
            "Run only if no other run has held the lock since dlock fence",
            "F=$(dlock fence state); dlock run --if-fence $F state -- ./update",
        ),
    ],
};

const CRON: Page = Page {
    about: &[
        "Runs the jobs of the crontab FILE, in the foreground. Start it on any number of hosts with a common store: \
         each job runs on one of them. Each job needs the comment '# dlock: NAME [OPTIONS]' directly above its line. \
         NAME is its key, in which %H is the name of the host. DLOCK_STORE or DLOCK_STORE_FILE before the first job \
         names the store. DLOCK_STORE_ID and DLOCK_CONFIG may stand there, too.",
        "Without OPTIONS, a job gets one attempt within ten minutes after its time. Any exit code but 0 is a failure. \
         A new job is first due at its next time. DLOCK_OPTIONS gives default options to the lines below it, CRON_TZ \
         their zone, and SHELL their shell. Without a zone in FILE, all hosts use that of the last one to start.",
        "--attempts N starts a job up to N times, on any host, until it succeeds or its next time comes. --retry-after \
         DUR is the delay after a failure, one minute by default. --start-within DUR sets how late the job may start. \
         A job also takes these options of dlock-run(1): --max-run, --also, --replace, --time-zone, --kill-after, \
         --ignore-pause, --ttl, --min-hold, --note, --on-lost, --report, --max-reentry, --store-timeout, --close and \
         --wait-for-background.",
        "A job does not overlap itself, unless it has the option --overlap. Its run then releases the key half-way to the next \
         time. The command goes on, and its result still counts. A '~' or a range such as '0~29' for the minute or the hour is a value that \
         depends on NAME.",
        "DLOCK_ALARM is a command for the jobs below it. One host runs it if a job has used up its attempts, if its \
         window has closed, or if it has been due for an hour. The option --grace DUR of a job changes the hour, and \
         --alarm-after DUR lets a job fail for that long. The command gets a text on stdin, and one line in \
         DLOCK_SUMMARY. Each host also runs it if the store fails for five minutes while a job is due, if the store \
         loses its jobs, or if an edit breaks the file. One host runs it if a host with jobs of its own falls silent, \
         or if two crontabs have had a job of one name for a day.",
        "A job gets at most one alarm an hour. If nothing changes, a reminder comes after a day, and then each week. \
         DLOCK_RECOVERY is a command that runs when the job has succeeded or was dismissed.",
        "DLOCK_HOSTS=GROUP NUMBER names the hosts that run the file, and how many there must be. dlock hosts lists them. The alarm \
         runs if there have been too few for 20 minutes.",
        "After SIGTERM or SIGINT, dlock starts nothing more and waits for the running jobs. A second signal stops them. \
         dlock loads a changed file within seconds, or after SIGHUP or SIGUSR2. It keeps the old jobs if the file has an error.",
        "If the store fails, dlock logs that after --store-timeout, and keeps trying. So only --dry-run and --run exit \
         with 69, 73 or 77. An error in FILE gives 78.",
    ],
    exit: &[
        ("0", "a signal has ended it, or the check has passed"),
        ("1", "with --test-alarm, a command has failed"),
        ("126, 127", "with --dry-run, a command cannot be executed or was not found"),
        ("others", "with --run, those of dlock run"),
    ],
    examples: &[
        ("Give names to the jobs of a crontab", "crontab -l | dlock cron - --add-names >app.crontab"),
        (
            "Convert the jobs of one user of a system crontab",
            "dlock cron /etc/crontab --add-names --user root >root.crontab",
        ),
        ("Check the file, and list its jobs", "dlock cron app.crontab --dry-run"),
        ("Try the alarm", "dlock cron app.crontab --test-alarm"),
        ("Run a job by hand after a failure", "dlock cron app.crontab --run nightly"),
    ],
};

const STATUS: Page = Page {
    about: &[
        "Shows who holds each KEY, since when, and how many runs wait for it. Without KEY it shows all locks that are \
         held or waited for. A KEY with '*' selects the matching locks. --all includes those that are free. \
         With --json it prints one object, whose field names never change.",
    ],
    exit: &[("0", "at least one of the locks shown is held"), ("1", "none of them is held")],
    examples: &[
        ("Is the lock held?", "dlock status backup >/dev/null && echo busy"),
        ("Print JSON", "dlock status --json"),
    ],
};

const JOBS: Page = Page {
    about: &[
        "Shows a line for each lock that has a schedule, or a finished or skipped run: its state, its last run, a \
         symbol for each of its last days in UTC, and its next scheduled time. Times are local. The state is overdue, \
         failed, skipped, paused, due, running, dismissed, new or ok, and the lines are in that order. A job is \
         overdue if dlock overdue lists it. A new job waits for its first scheduled time.",
        "With --json it prints one object with a list 'jobs', whose field names never change. With --html it prints one \
         web page without scripts, which also has the durations, the last failures, and who holds and waits. The page shows \
         hosts, users, programs and notes to each reader.",
    ],
    exit: &[("0", "the jobs were listed, also if some are overdue")],
    examples: &[("How did the night go?", "dlock jobs")],
};

const OVERDUE: Page = Page {
    about: &[
        "Lists the scheduled jobs that have been due for longer than their grace, by the clock of the store. A job that is \
         not running is listed at once if its attempts are used up or its window has closed. A job does not become \
         overdue while its first attempt runs within --max-run. Without --json, dlock prints nothing if all is well. \
         The jobs of dlock-cron(1) need no such check for an alarm: they have DLOCK_ALARM.",
    ],
    exit: &[
        ("0", "no job is overdue"),
        ("1", "a job is overdue, or a PATTERN matches no job"),
        ("78", "no store is named, and the default directory has none of the locks"),
    ],
    examples: &[(
        "For a line of cron with --schedule: get a mail if the job did not run",
        "5 8 * * * dlock overdue nightly",
    )],
};

const FENCE: Page = Page {
    about: &[
        "Prints the last fencing token of KEY. This number grows each time KEY is acquired and each time it becomes \
         free. A resource that remembers the highest token it has seen can refuse a holder that lost the lock.",
    ],
    exit: &[("0", "always, unless the store fails")],
    examples: &[(
        "Run the job only if no other run held the lock meanwhile",
        "F=$(dlock fence nightly); dlock run --if-fence $F nightly -- ./job",
    )],
};

const ACQUIRE: Page = Page {
    about: &[
        "Acquires the lock KEY for a script that cannot be started by dlock run, and prints the id of the lease. The \
         lease outlives dlock. It ends when its --ttl has passed since it was acquired or last renewed. dlock renew \
         and dlock release need its id or its owner.",
        "If a signal arrives before the id is printed, or if dlock cannot write the id, dlock releases the lease. status \
         shows the process that called dlock as the holder. Without --while, dlock does not stop the script when the \
         lease is lost: the script must call dlock check.",
        "With --while PID, a background process renews the lease until the process PID ends. It stops PID if the lease is \
         lost. A dlock run of KEY enters the lease if DLOCK_LEASE names it.",
        "dlock acquire needs --while, an owner, --ttl or --min-hold. It refuses -E 0 and an empty DLOCK_OWNER.",
    ],
    exit: &[
        ("0", "the lock was acquired, and the id of its lease was printed"),
        ("75", "the lock stayed busy for the time given (-E changes this code)"),
        ("128 + n", "signal n arrived before that"),
    ],
    examples: &[
        ("Hold a lock until the script ends", "lease=$(dlock acquire deploy --while $$) || exit"),
        ("Release it earlier", "DLOCK_LEASE=$lease dlock release deploy"),
    ],
};

const RENEW: Page = Page {
    about: &[
        "Renews a lease of dlock acquire, so that it lasts --ttl from now. renew never shortens a lease. It cannot \
         renew a lease that has ended.",
    ],
    exit: &[("0", "the lease was renewed"), ("76", "the lease no longer holds the lock")],
    examples: &[("Ten more minutes, with DLOCK_KEY and DLOCK_LEASE exported", "dlock renew --ttl 10m || exit")],
};

const RELEASE: Page = Page {
    about: &["Releases a lease of dlock acquire. A dlock run releases its lock itself. To stop it, use dlock unlock."],
    exit: &[("0", "the lease was released"), ("76", "the lease no longer held the lock")],
    examples: &[(
        "Release the lock at the end of a script that exports DLOCK_KEY and DLOCK_LEASE",
        "trap 'dlock release' EXIT; trap 'exit 130' INT; trap 'exit 143' TERM",
    )],
};

const CHECK: Page = Page {
    about: &[
        "Asks the store whether the lease still holds the lock, and prints for how many more whole seconds it is \
         valid. The possible difference between the clocks is already subtracted. In a local directory, the lease of \
         dlock run does not expire, so check prints inf.",
    ],
    exit: &[("0", "the lease holds the lock"), ("76", "the lease is lost, or its holder was asked to release it")],
    examples: &[
        ("Before each step of a script that exports DLOCK_KEY and DLOCK_LEASE", "dlock check >/dev/null || exit"),
        ("Stop a step before the lease ends", "left=$(dlock check) && [ $left != 0 ] && timeout $left ./step"),
    ],
};

const GUARD: Page = Page {
    about: &[
        "Runs CMD unless guard has already seen a higher fencing token for RESOURCE. It protects a resource from a \
         holder that lost its lock without knowing it, for example because its machine was frozen or cut off. Run it \
         on the machine that owns the resource.",
        "dlock run gives each holder a higher token than all earlier holders, and guard remembers the highest one. \
         The same token is accepted again. While CMD runs, other guard commands for RESOURCE wait. guard passes \
         signals to CMD and stops it as dlock run does.",
        "The tokens are kept in a directory of this machine, and are on its disk before CMD starts. The directory is \
         that of --store file:DIR, else that of DLOCK_STORE or DLOCK_STORE_FILE if these name a directory, else the \
         default directory. All commands that write to RESOURCE must use the same directory. A RESOURCE and a lock of \
         the same name are independent.",
    ],
    exit: &[
        ("the command's", "it ran to its end"),
        ("128 + n", "signal n ended the command, or arrived before it was started"),
        (
            "76",
            "the fencing token is outdated, and the command was not run; or the remembered tokens were deleted while \
             it ran",
        ),
        ("126", "the command cannot be executed"),
        ("127", "the command was not found"),
    ],
    examples: &[
        ("In a job that runs under a lock", "dlock guard db -- psql -f update.sql"),
        (
            "The same for a database on another machine",
            "ssh dbhost dlock -S file:/srv/guards guard db --fence $DLOCK_FENCE -- psql -f update.sql",
        ),
    ],
};

const HISTORY: Page = Page {
    about: &[
        "Shows who held each KEY, or all locks if none is named, the oldest first. A PATTERN has * for any text.",
        "A row tells when the lock was acquired (local time), how long the holder waited, how long it held the lock, \
         and how that ended. The page man/reference/output.md explains each of these ends.",
        "Rows that begin with 'skipped' under HOW show the last run of each host that did not get the key, with the \
         reason.",
        "The store keeps the last 32 events of a key, and the last 8 unlocks and pauses. A finished run has two \
         events. On a server, the lease of a dead host expires after --ttl. In a directory, the next run records that the \
         holder died.",
        "With --timeline it draws a line for each lock, with time from left to right and a legend. A failure is never \
         hidden by a success in the same column. For older runs, the store keeps only counts for each hour or day.",
        "With --daily it lists the last 35 days in UTC: the successful, failed and lost runs, the scheduled times without a \
         success, and the longest successful run. With --json they are in the list 'days'.",
        "With --json it prints one object with all events, in UTC. For several keys or a pattern, its list 'keys' has \
         such an object for each lock. The field names never change.",
    ],
    exit: &[("0", "always, unless the store fails or a record cannot be read")],
    examples: &[
        ("What ran last night?", "dlock history --timeline"),
        ("Is the job getting slower?", "dlock history backup --daily"),
        ("Who held these locks?", "dlock history 'nightly/*' backup --since 12h"),
        (
            "When did the job last succeed?",
            "dlock history backup --json | jq -r '[.events[] | select(.exit == 0 and (.stopped | not))] | last.at'",
        ),
    ],
};

const METRICS: Page = Page {
    about: &[
        "Prints metrics of all locks that the store knows, in the text format of OpenMetrics. Prometheus and the \
         textfile collector of its node exporter read it. For each lock the metrics say whether it is held, by how \
         many holders and for how long, how many runs wait and for how long, its fencing token, how often and when it \
         was last acquired, when a command last succeeded, how often it failed, and whether the job is overdue. Each \
         group of DLOCK_HOSTS has its number of hosts.",
        "The store keeps the last 32 events of a key. Metrics that are not known from these are left out. If the \
         store fails, nothing is printed.",
    ],
    exit: &[("0", "always, unless the store fails")],
    examples: &[(
        "In a crontab, for a textfile collector",
        "* * * * * cd /var/lib/prometheus/node-exporter && dlock metrics >dlock.new && mv dlock.new dlock.prom",
    )],
};

const DOCTOR: Page = Page {
    about: &[
        "Checks whether the store is safe for locks. On a server it tries a lock on a key of its own. It prints the \
         settings in use and where they come from, the latency of the store, the difference between its clock and that \
         of this machine, and the version and configuration of the store. Then it prints each problem (finding) with \
         its consequence for locks and a remedy.",
        "On Redis, doctor checks more if the user has +info +config|get, and +cluster|info +cluster|slots on a \
         cluster.",
        "Each finding has an id. A finding that is accepted, with --accept or with 'accept' in the config file, is \
         still shown but does not change the exit code. Errors cannot be accepted. The page man/reference/doctor.md lists \
         all ids. With --json doctor prints one object, even if the store is unusable. Its field names never change.",
    ],
    exit: &[
        ("0", "no problems; there may be notes and accepted warnings"),
        ("1", "there are warnings: a lock may be lost, or runs would fail"),
    ],
    examples: &[
        ("Check a store before using it for the first time", "dlock doctor -S redis://redis.example"),
        ("Accept a Redis server that may lose locks", "dlock doctor --accept evicts-keys --accept not-persistent"),
        ("Print the findings for a program", "dlock doctor --json | jq -r '.findings[] | .severity + \": \" + .what'"),
    ],
};

const SETUP: Page = Page {
    about: &[
        "Prepares a store for locks. Running it again changes nothing. In PostgreSQL and MySQL it creates the tables, in NATS \
         the bucket, and on NFS the directory. In other stores it checks the access.",
        "Only setup makes an nfs: store. Otherwise a host without the mount would create its own locks. For the same \
         reason, it refuses a local file system without --local.",
        "It gives the store a random id if it has none, and prints the id. With that id in DLOCK_STORE_ID, or as store_id in \
         the config file, dlock refuses any other store. If DLOCK_STORE_ID is set, setup uses that id in place of a random one.",
        "A ring spreads locks over several Redis nodes. setup changes the ring to the nodes in the URL. It first \
         blocks new runs on all nodes, and waits for the holders of locks that move to another node. Then it opens the \
         ring with the new list of nodes, and refuses clients that still use the old URL. If such a lock is held for \
         longer than --wait, nothing changes. If setup is killed, the next setup completes its work.",
        "With --print it changes nothing. It prints the commands that an administrator can run instead, or says that \
         none are needed. For etcd these create the role that a user needs.",
    ],
    exit: &[
        ("0", "the store is ready, or the commands were printed"),
        ("75", "locks that would move are still held, and nothing was changed"),
    ],
    examples: &[
        ("Prepare a store before using it for the first time", "dlock setup -S redis://redis.example"),
        ("Add a fourth node to a ring", "dlock setup -S redis+ring://h1,h2,h3,h4 -w 1m"),
    ],
};

/// The page of each subcommand, in the order of the help.
pub(super) const VERBS: [(&str, Page); 23] = [
    ("run", RUN),
    ("cron", CRON),
    ("status", STATUS),
    ("jobs", JOBS),
    ("history", HISTORY),
    ("overdue", OVERDUE),
    ("unlock", UNLOCK),
    ("pause", PAUSE),
    ("resume", RESUME),
    ("wait", WAIT),
    ("dismiss", DISMISS),
    ("forget", FORGET),
    ("prune", PRUNE),
    ("hosts", HOSTS),
    ("acquire", ACQUIRE),
    ("renew", RENEW),
    ("release", RELEASE),
    ("check", CHECK),
    ("fence", FENCE),
    ("guard", GUARD),
    ("setup", SETUP),
    ("doctor", DOCTOR),
    ("metrics", METRICS),
];

/// The exit codes that all subcommands except `run` share. The table of `run` is complete.
pub(super) const COMMON: [(&str, &str); 6] = [
    ("64", "invalid arguments or an invalid name of a lock"),
    ("69", "the store cannot be reached"),
    ("71", "the operating system refused a request"),
    ("73", "the lock directory cannot be created or is not safe to use"),
    ("77", "the store refused access"),
    ("78", "invalid configuration or store URL"),
];

// The texts of the man pages of the verbs for maintenance.

const UNLOCK: Page = Page {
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

const RESUME: Page = Page {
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

const DISMISS: Page = Page {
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

const FORGET: Page = Page {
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

const PRUNE: Page = Page {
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

// The lists in the man page of dlock itself: stores, variables and files.

/// The forms of URLs, for the page of dlock itself.
pub(super) const STORES: [(&str, &str); 14] = [
    ("file:DIR", "a directory of this machine"),
    ("nfs:DIR", "a directory that many hosts share by NFS. dlock setup makes the store"),
    (
        "redis://USER:PASSWORD@HOST:PORT/DB?prefix=NAME",
        "a Redis or Valkey server. All parts except the host are optional. rediss:// uses TLS, with ?ca=FILE, \
         cert=FILE and key=FILE. With ?wait_replicas=N a lock counts as acquired once N replicas have it",
    ),
    ("redis+unix:///SOCKET", "a Redis or Valkey server on this machine"),
    ("redis+sentinel://SENTINEL,SENTINEL/MASTER", "the master that these sentinels watch"),
    ("redis+cluster://NODE,NODE", "a Redis or Valkey cluster"),
    ("redis+ring://NODE,NODE", "independent servers that share the keys by consistent hashing"),
    ("redis+quorum://NODE,NODE,NODE", "independent servers; a majority of them must grant each lock"),
    ("postgres://USER@HOST/DATABASE", "a table in a PostgreSQL database. The URL is read as libpq reads it"),
    ("mysql://USER@HOST/DATABASE", "a table in a MySQL or MariaDB database"),
    (
        "nats://HOST,HOST",
        "a bucket in NATS JetStream, with ?replicas=3 on three servers of a cluster. nats+tls:// uses TLS",
    ),
    ("s3://BUCKET/PATH", "objects in a bucket of S3, with ?endpoint=URL on another server than AWS"),
    ("etcd://HOST,HOST,HOST", "an etcd cluster. etcds:// uses TLS"),
    ("kubernetes://NAMESPACE", "Leases in Kubernetes, with the service account of a pod or with a kubeconfig"),
];

pub(super) const ENVIRONMENT: [(&str, &str); 19] = [
    ("DLOCK_STORE", "the store: its URL, or its name in the config file. --store overrides it"),
    ("DLOCK_STORE_FILE", "a file with the URL of the store, which keeps passwords out of argument lists"),
    ("DLOCK_STORE_ID", "the id that the store must have, as dlock setup prints it. Another store is refused with 78"),
    ("DLOCK_CONFIG", "the config file. --config overrides it"),
    ("DLOCK_NOTE", "the note of the lease. --note overrides it"),
    ("DLOCK_OWNER", "the owner of the lease. --owner overrides it"),
    (
        "DLOCK_KEY, DLOCK_LEASE, DLOCK_FENCE",
        "set for the command: the name of the lock, the id of its lease and its fencing token",
    ),
    ("DLOCK_SLOT", "set for the command of a run with --slots N: a number from 1 to N that no other holder has"),
    ("DLOCK_SCHEDULED", "set for the command of a run with a schedule: the time that the run is for, in RFC 3339"),
    ("DLOCK_ATTEMPT", "set for the command of a run with a schedule: the number of its start for that time, from 1"),
    (
        "DLOCK_HELD, DLOCK_HELD_BY",
        "set for the command: the locks that all enclosing runs hold, and their processes, so that it can enter them again",
    ),
    (
        "XDG_STATE_HOME",
        "where the default lock directory is, except for root. cron does not set it, so its jobs may use another \
         directory than a login shell",
    ),
    ("XDG_CONFIG_HOME", "where the config file of a user is, in dlock/config.toml"),
    ("HOME", "used without XDG_STATE_HOME and XDG_CONFIG_HOME, which default to ~/.local/state and ~/.config"),
    ("TZ", "the zone in which dlock shows times, and the default zone of a schedule"),
    (
        "CRON_TZ",
        "the zone of a schedule, in place of TZ. --time-zone overrides it. So does the config file, unless CRON_TZ \
         stands in the file of dlock cron",
    ),
    ("PATH", "where dlock looks for the command"),
    ("CI", "if it is not empty, --sequence and an owner need a named store"),
    ("NO_COLOR", "turns off bold and coloured text if it is not empty"),
];

pub(super) const FILES: [(&str, &str); 4] = [
    (
        "~/.config/dlock/config.toml",
        "the config file, in TOML. store (a URL or a name), ttl, kill_after, store_timeout and time_zone set the \
         defaults of the options of the same name. store_id is the id that the store must have. [stores.NAME] with url \
         or url_file names a store. accept lists the ids of doctor's findings that are accepted. Relative paths start \
         at the directory of the file",
    ),
    (
        "/etc/dlock.toml",
        "the config file for users who have none of their own. It also has the store and its id if the file of a user \
         names no store. With pinned = true its store is used for all users and cannot be overridden",
    ),
    ("/var/lib/dlock", "the default lock directory for root"),
    ("~/.local/state/dlock", "the default lock directory for other users"),
];
