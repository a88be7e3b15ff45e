# Print an optspec for argparse to handle cmd's options that are independent of any subcommand.
function __fish_dlock_global_optspecs
    string join \n S/store= store-file= config= store-timeout= q/quiet v/verbose log-format= h/help V/version
end

function __fish_dlock_needs_command
    # Figure out if the current invocation already has a command.
    set -l cmd (commandline -opc)
    set -e cmd[1]
    argparse -s (__fish_dlock_global_optspecs) -- $cmd 2>/dev/null
    or return
    if set -q argv[1]
        # Also print the command, so this can be used to figure out what it is.
        echo $argv[1]
        return 1
    end
    return 0
end

function __fish_dlock_using_subcommand
    set -l cmd (__fish_dlock_needs_command)
    test -z "$cmd"
    and return 1
    contains -- $cmd[1] $argv
end

complete -c dlock -n "__fish_dlock_needs_command" -s S -l store -d 'The store\'s URL, or its name in the config file (or DLOCK_STORE) [default: a directory of this user, except for \'cron\']' -r
complete -c dlock -n "__fish_dlock_needs_command" -l store-file -d 'Read the store\'s URL from FILE (or DLOCK_STORE_FILE)' -r
complete -c dlock -n "__fish_dlock_needs_command" -l config -d 'Read settings from FILE (or DLOCK_CONFIG)' -r
complete -c dlock -n "__fish_dlock_needs_command" -l store-timeout -d 'Retry an unreachable store for DUR [default: 10s]' -r
complete -c dlock -n "__fish_dlock_needs_command" -l log-format -d 'Print messages as text or json [default: text]' -r -f -a "text\t'Lines of text'
json\t'One JSON object in each line'"
complete -c dlock -n "__fish_dlock_needs_command" -s q -l quiet -d 'Print only errors and important warnings'
complete -c dlock -n "__fish_dlock_needs_command" -s v -l verbose -d 'Print more messages'
complete -c dlock -n "__fish_dlock_needs_command" -s h -l help -d 'Print help'
complete -c dlock -n "__fish_dlock_needs_command" -s V -l version -d 'Print version'
complete -c dlock -n "__fish_dlock_needs_command" -f -a "run" -d 'Run a command while holding a lock'
complete -c dlock -n "__fish_dlock_needs_command" -f -a "cron" -d 'Run the jobs of a crontab, each on one of many hosts'
complete -c dlock -n "__fish_dlock_needs_command" -f -a "status" -d 'Show who holds locks and who waits for them'
complete -c dlock -n "__fish_dlock_needs_command" -f -a "jobs" -d 'Show the state of all jobs, with problems first'
complete -c dlock -n "__fish_dlock_needs_command" -f -a "history" -d 'Show who held locks and how each run ended'
complete -c dlock -n "__fish_dlock_needs_command" -f -a "overdue" -d 'List the scheduled jobs that have not succeeded in time'
complete -c dlock -n "__fish_dlock_needs_command" -f -a "unlock" -d 'Stop the holder of a lock, and free the lock'
complete -c dlock -n "__fish_dlock_needs_command" -f -a "pause" -d 'Keep all runs from acquiring a lock for some time'
complete -c dlock -n "__fish_dlock_needs_command" -f -a "resume" -d 'End a pause'
complete -c dlock -n "__fish_dlock_needs_command" -f -a "wait" -d 'Wait until a lock is free, without taking it'
complete -c dlock -n "__fish_dlock_needs_command" -f -a "dismiss" -d 'Give up the times of a job that have passed without a success'
complete -c dlock -n "__fish_dlock_needs_command" -f -a "forget" -d 'Remove the schedule, build number and past runs of free locks'
complete -c dlock -n "__fish_dlock_needs_command" -f -a "prune" -d 'Delete the locks that no run has asked for in a long time'
complete -c dlock -n "__fish_dlock_needs_command" -f -a "hosts" -d 'Show the hosts that run each crontab'
complete -c dlock -n "__fish_dlock_needs_command" -f -a "acquire" -d 'Acquire a lock, and print the id of the lease'
complete -c dlock -n "__fish_dlock_needs_command" -f -a "renew" -d 'Extend a lease from \'dlock acquire\''
complete -c dlock -n "__fish_dlock_needs_command" -f -a "release" -d 'End a lease from \'dlock acquire\''
complete -c dlock -n "__fish_dlock_needs_command" -f -a "check" -d 'Print how many seconds a lease has left'
complete -c dlock -n "__fish_dlock_needs_command" -f -a "fence" -d 'Print the last fencing token of a lock, or 0 for a new lock'
complete -c dlock -n "__fish_dlock_needs_command" -f -a "guard" -d 'Run a command unless its fencing token is outdated'
complete -c dlock -n "__fish_dlock_needs_command" -f -a "setup" -d 'Create what a store needs, and print its id'
complete -c dlock -n "__fish_dlock_needs_command" -f -a "doctor" -d 'Check whether the store is safe for locks'
complete -c dlock -n "__fish_dlock_needs_command" -f -a "metrics" -d 'Print metrics of all locks for Prometheus'
complete -c dlock -n "__fish_dlock_needs_command" -f -a "completions" -d 'Print a completion script for a shell'
complete -c dlock -n "__fish_dlock_needs_command" -f -a "man" -d 'Print a man page'
complete -c dlock -n "__fish_dlock_using_subcommand run" -s w -l wait -d 'Wait for the lock for at most DUR [default: no limit]' -r
complete -c dlock -n "__fish_dlock_using_subcommand run" -s E -l conflict-exit-code -d 'Exit with N if the lock stays busy or the run is skipped [default: 75]' -r
complete -c dlock -n "__fish_dlock_using_subcommand run" -l if-fence -d 'Acquire the lock only if it is free and its last fencing token is N' -r
complete -c dlock -n "__fish_dlock_using_subcommand run" -l slots -d 'Let up to N holders have the lock at once' -r
complete -c dlock -n "__fish_dlock_using_subcommand run" -l ttl -d 'Time after which the lock is free if its holder no longer renews it, at least 500ms [default: 175s plus --kill-after; 30s on a quorum]' -r
complete -c dlock -n "__fish_dlock_using_subcommand run" -l min-hold -d 'Keep the lock for at least DUR, even if it is released sooner' -r
complete -c dlock -n "__fish_dlock_using_subcommand run" -l note -d 'A note for others, shown by status (or DLOCK_NOTE)' -r
complete -c dlock -n "__fish_dlock_using_subcommand run" -l sequence -d 'The build number; skip this build if a newer build waits for the lock, holds it or has held it' -r
complete -c dlock -n "__fish_dlock_using_subcommand run" -l owner -d 'Share a lease of \'dlock acquire\' among all commands with this NAME (or DLOCK_OWNER)' -r
complete -c dlock -n "__fish_dlock_using_subcommand run" -l also -d 'Hold KEY as well while the command runs; can be repeated' -x -k -a '(__fish_dlock_at_key; string join \n -- $__fish_dlock_offered)'
complete -c dlock -n "__fish_dlock_using_subcommand run" -l or -d 'Take KEY instead if it is free first; can be repeated' -x -k -a '(__fish_dlock_at_key; string join \n -- $__fish_dlock_offered)'
complete -c dlock -n "__fish_dlock_using_subcommand run" -l max-reentry -d 'Let the command call \'dlock run\' with the same KEY, up to N levels deep; only the N of the inner run counts [default: 16]' -r
complete -c dlock -n "__fish_dlock_using_subcommand run" -s k -l kill-after -d 'Time between SIGTERM and SIGKILL when the command is stopped [default: 5s, or a third of --ttl if that is less]' -r
complete -c dlock -n "__fish_dlock_using_subcommand run" -l max-run -d 'Stop the command after DUR, and exit with 124' -r
complete -c dlock -n "__fish_dlock_using_subcommand run" -l on-lost -d 'If the lock is lost, stop the command or let it continue: stop, continue [default: stop]' -r -f -a "stop\t'Stop it'
continue\t'Let it continue. dlock still exits with 76'"
complete -c dlock -n "__fish_dlock_using_subcommand run" -l report -d 'Write a JSON report of the run to FILE' -r
complete -c dlock -n "__fish_dlock_using_subcommand run" -l schedule -d 'When the job is due, such as \'0 3 * * *\'. After a success, all hosts skip it until it is due again. dlock does not wait for that time: cron or a timer must start dlock' -r
complete -c dlock -n "__fish_dlock_using_subcommand run" -l once-per -d 'Skip runs for DUR after a success. In place of DUR, write minute, hour, day, week, month or year for one success in each calendar period' -r
complete -c dlock -n "__fish_dlock_using_subcommand run" -l time-zone -d 'The zone of the schedule, such as Europe/Berlin [default: the local one]' -r
complete -c dlock -n "__fish_dlock_using_subcommand run" -l done-exit-code -d 'Exit with N if the job has succeeded already [default: as -E]' -r
complete -c dlock -n "__fish_dlock_using_subcommand run" -l attempts -d 'Start the command at most N times for one scheduled time' -r
complete -c dlock -n "__fish_dlock_using_subcommand run" -l start-within -d 'Start the command no later than DUR after the scheduled time' -r
complete -c dlock -n "__fish_dlock_using_subcommand run" -l retry-after -d 'After a failure, start no further attempt for DUR' -r
complete -c dlock -n "__fish_dlock_using_subcommand run" -s c -l command -d 'Run STRING with sh -c, in place of CMD' -r
complete -c dlock -n "__fish_dlock_using_subcommand run" -s S -l store -d 'The store\'s URL, or its name in the config file (or DLOCK_STORE) [default: a directory of this user, except for \'cron\']' -r
complete -c dlock -n "__fish_dlock_using_subcommand run" -l store-file -d 'Read the store\'s URL from FILE (or DLOCK_STORE_FILE)' -r
complete -c dlock -n "__fish_dlock_using_subcommand run" -l config -d 'Read settings from FILE (or DLOCK_CONFIG)' -r
complete -c dlock -n "__fish_dlock_using_subcommand run" -l store-timeout -d 'Retry an unreachable store for DUR [default: 10s]' -r
complete -c dlock -n "__fish_dlock_using_subcommand run" -l log-format -d 'Print messages as text or json [default: text]' -r -f -a "text\t'Lines of text'
json\t'One JSON object in each line'"
complete -c dlock -n "__fish_dlock_using_subcommand run" -s n -l nonblock -d 'Do not wait if the lock is held'
complete -c dlock -n "__fish_dlock_using_subcommand run" -s s -l shared -d 'Share the lock with other --shared holders'
complete -c dlock -n "__fish_dlock_using_subcommand run" -l first -d 'Queue ahead of all waiters without --first or --replace'
complete -c dlock -n "__fish_dlock_using_subcommand run" -l ignore-pause -d 'Get the lock although it is paused'
complete -c dlock -n "__fish_dlock_using_subcommand run" -l cron -d 'Skip silently if the lock is held: short for -n -q -E 0'
complete -c dlock -n "__fish_dlock_using_subcommand run" -s o -l close -d 'Release the lock when the command ends, even if background processes still have its output'
complete -c dlock -n "__fish_dlock_using_subcommand run" -l wait-for-background -d 'Hold the lock until all background processes of the command have ended, even daemons'
complete -c dlock -n "__fish_dlock_using_subcommand run" -l dry-run -d 'Start nothing: check this line, and tell what it would do now'
complete -c dlock -n "__fish_dlock_using_subcommand run" -l catch-up -d 'Run a job now that has failed or missed its time; ignores --attempts, --start-within and --retry-after'
complete -c dlock -n "__fish_dlock_using_subcommand run" -l replace -d 'Stop the holders, and go first in the queue'
complete -c dlock -n "__fish_dlock_using_subcommand run" -s x -l exclusive
complete -c dlock -n "__fish_dlock_using_subcommand run" -s q -l quiet -d 'Print only errors and important warnings'
complete -c dlock -n "__fish_dlock_using_subcommand run" -s v -l verbose -d 'Print more messages'
complete -c dlock -n "__fish_dlock_using_subcommand run" -s h -l help -d 'Print help'
complete -c dlock -n "__fish_dlock_using_subcommand cron" -l run -d 'Run this job now, so that it counts for its latest scheduled time' -r
complete -c dlock -n "__fish_dlock_using_subcommand cron" -l user -d 'With --add-names: print only the jobs of this user of a file like /etc/crontab, without the column of users' -r
complete -c dlock -n "__fish_dlock_using_subcommand cron" -l stop-after -d 'After SIGTERM or SIGINT, wait at most DUR for running jobs, and then stop them [default: no limit]' -r
complete -c dlock -n "__fish_dlock_using_subcommand cron" -s S -l store -d 'The store\'s URL, or its name in the config file (or DLOCK_STORE) [default: a directory of this user, except for \'cron\']' -r
complete -c dlock -n "__fish_dlock_using_subcommand cron" -l store-file -d 'Read the store\'s URL from FILE (or DLOCK_STORE_FILE)' -r
complete -c dlock -n "__fish_dlock_using_subcommand cron" -l config -d 'Read settings from FILE (or DLOCK_CONFIG)' -r
complete -c dlock -n "__fish_dlock_using_subcommand cron" -l store-timeout -d 'Retry an unreachable store for DUR [default: 10s]' -r
complete -c dlock -n "__fish_dlock_using_subcommand cron" -l log-format -d 'Print messages as text or json [default: text]' -r -f -a "text\t'Lines of text'
json\t'One JSON object in each line'"
complete -c dlock -n "__fish_dlock_using_subcommand cron" -l dry-run -d 'Start nothing: check the file, the store and the commands, and list the jobs'
complete -c dlock -n "__fish_dlock_using_subcommand cron" -l again -d 'With --run: repeat a job that has succeeded'
complete -c dlock -n "__fish_dlock_using_subcommand cron" -l add-names -d 'Print the file with a name above each job that has none, and warn of the lines that need an edit'
complete -c dlock -n "__fish_dlock_using_subcommand cron" -l test-alarm -d 'Run each alarm command and recovery command once, with a test message'
complete -c dlock -n "__fish_dlock_using_subcommand cron" -l no-prefix -d 'Pass the output of the jobs on as it is, without their names'
complete -c dlock -n "__fish_dlock_using_subcommand cron" -s q -l quiet -d 'Print only errors and important warnings'
complete -c dlock -n "__fish_dlock_using_subcommand cron" -s v -l verbose -d 'Print more messages'
complete -c dlock -n "__fish_dlock_using_subcommand cron" -s h -l help -d 'Print help'
complete -c dlock -n "__fish_dlock_using_subcommand status" -l prefix -d 'Only locks whose names begin with PREFIX' -r
complete -c dlock -n "__fish_dlock_using_subcommand status" -s S -l store -d 'The store\'s URL, or its name in the config file (or DLOCK_STORE) [default: a directory of this user, except for \'cron\']' -r
complete -c dlock -n "__fish_dlock_using_subcommand status" -l store-file -d 'Read the store\'s URL from FILE (or DLOCK_STORE_FILE)' -r
complete -c dlock -n "__fish_dlock_using_subcommand status" -l config -d 'Read settings from FILE (or DLOCK_CONFIG)' -r
complete -c dlock -n "__fish_dlock_using_subcommand status" -l store-timeout -d 'Retry an unreachable store for DUR [default: 10s]' -r
complete -c dlock -n "__fish_dlock_using_subcommand status" -l log-format -d 'Print messages as text or json [default: text]' -r -f -a "text\t'Lines of text'
json\t'One JSON object in each line'"
complete -c dlock -n "__fish_dlock_using_subcommand status" -l all -d 'Also show locks that are free'
complete -c dlock -n "__fish_dlock_using_subcommand status" -l json -d 'Print JSON'
complete -c dlock -n "__fish_dlock_using_subcommand status" -l watch -d 'Keep showing the state as it changes; with --json, one object for each change'
complete -c dlock -n "__fish_dlock_using_subcommand status" -s q -l quiet -d 'Print only errors and important warnings'
complete -c dlock -n "__fish_dlock_using_subcommand status" -s v -l verbose -d 'Print more messages'
complete -c dlock -n "__fish_dlock_using_subcommand status" -s h -l help -d 'Print help'
complete -c dlock -n "__fish_dlock_using_subcommand jobs" -l grace -d 'Give a job DUR after its scheduled time to succeed [default: its own, or 1h]' -r
complete -c dlock -n "__fish_dlock_using_subcommand jobs" -s S -l store -d 'The store\'s URL, or its name in the config file (or DLOCK_STORE) [default: a directory of this user, except for \'cron\']' -r
complete -c dlock -n "__fish_dlock_using_subcommand jobs" -l store-file -d 'Read the store\'s URL from FILE (or DLOCK_STORE_FILE)' -r
complete -c dlock -n "__fish_dlock_using_subcommand jobs" -l config -d 'Read settings from FILE (or DLOCK_CONFIG)' -r
complete -c dlock -n "__fish_dlock_using_subcommand jobs" -l store-timeout -d 'Retry an unreachable store for DUR [default: 10s]' -r
complete -c dlock -n "__fish_dlock_using_subcommand jobs" -l log-format -d 'Print messages as text or json [default: text]' -r -f -a "text\t'Lines of text'
json\t'One JSON object in each line'"
complete -c dlock -n "__fish_dlock_using_subcommand jobs" -l json -d 'Print JSON'
complete -c dlock -n "__fish_dlock_using_subcommand jobs" -l html -d 'Print a web page that needs no further file'
complete -c dlock -n "__fish_dlock_using_subcommand jobs" -s q -l quiet -d 'Print only errors and important warnings'
complete -c dlock -n "__fish_dlock_using_subcommand jobs" -s v -l verbose -d 'Print more messages'
complete -c dlock -n "__fish_dlock_using_subcommand jobs" -s h -l help -d 'Print help'
complete -c dlock -n "__fish_dlock_using_subcommand history" -l since -d 'Only the last DUR [default with --timeline: 24h]' -r
complete -c dlock -n "__fish_dlock_using_subcommand history" -l grace -d 'Give a job DUR after its scheduled time to succeed [default: its own, or 1h]' -r
complete -c dlock -n "__fish_dlock_using_subcommand history" -s S -l store -d 'The store\'s URL, or its name in the config file (or DLOCK_STORE) [default: a directory of this user, except for \'cron\']' -r
complete -c dlock -n "__fish_dlock_using_subcommand history" -l store-file -d 'Read the store\'s URL from FILE (or DLOCK_STORE_FILE)' -r
complete -c dlock -n "__fish_dlock_using_subcommand history" -l config -d 'Read settings from FILE (or DLOCK_CONFIG)' -r
complete -c dlock -n "__fish_dlock_using_subcommand history" -l store-timeout -d 'Retry an unreachable store for DUR [default: 10s]' -r
complete -c dlock -n "__fish_dlock_using_subcommand history" -l log-format -d 'Print messages as text or json [default: text]' -r -f -a "text\t'Lines of text'
json\t'One JSON object in each line'"
complete -c dlock -n "__fish_dlock_using_subcommand history" -l json -d 'Print all events, or the days, as JSON'
complete -c dlock -n "__fish_dlock_using_subcommand history" -l timeline -d 'Draw the runs, with a line for each lock'
complete -c dlock -n "__fish_dlock_using_subcommand history" -l daily -d 'List the last 35 days with their numbers of runs and their longest run'
complete -c dlock -n "__fish_dlock_using_subcommand history" -s q -l quiet -d 'Print only errors and important warnings'
complete -c dlock -n "__fish_dlock_using_subcommand history" -s v -l verbose -d 'Print more messages'
complete -c dlock -n "__fish_dlock_using_subcommand history" -s h -l help -d 'Print help'
complete -c dlock -n "__fish_dlock_using_subcommand overdue" -l grace -d 'Give a job DUR after its scheduled time to succeed [default: its own, or 1h]' -r
complete -c dlock -n "__fish_dlock_using_subcommand overdue" -s S -l store -d 'The store\'s URL, or its name in the config file (or DLOCK_STORE) [default: a directory of this user, except for \'cron\']' -r
complete -c dlock -n "__fish_dlock_using_subcommand overdue" -l store-file -d 'Read the store\'s URL from FILE (or DLOCK_STORE_FILE)' -r
complete -c dlock -n "__fish_dlock_using_subcommand overdue" -l config -d 'Read settings from FILE (or DLOCK_CONFIG)' -r
complete -c dlock -n "__fish_dlock_using_subcommand overdue" -l store-timeout -d 'Retry an unreachable store for DUR [default: 10s]' -r
complete -c dlock -n "__fish_dlock_using_subcommand overdue" -l log-format -d 'Print messages as text or json [default: text]' -r -f -a "text\t'Lines of text'
json\t'One JSON object in each line'"
complete -c dlock -n "__fish_dlock_using_subcommand overdue" -l json -d 'Print JSON'
complete -c dlock -n "__fish_dlock_using_subcommand overdue" -s q -l quiet -d 'Print only errors and important warnings'
complete -c dlock -n "__fish_dlock_using_subcommand overdue" -s v -l verbose -d 'Print more messages'
complete -c dlock -n "__fish_dlock_using_subcommand overdue" -s h -l help -d 'Print help'
complete -c dlock -n "__fish_dlock_using_subcommand unlock" -l lease -d 'Stop only this holder, or remove this waiter; status shows the ID under LEASE' -r
complete -c dlock -n "__fish_dlock_using_subcommand unlock" -s w -l wait -d 'Give the holder at most DUR to stop [default: the time until its lease ends, or 30s in a directory]' -r
complete -c dlock -n "__fish_dlock_using_subcommand unlock" -l note -d 'The reason, shown by history and to the holder' -r
complete -c dlock -n "__fish_dlock_using_subcommand unlock" -s S -l store -d 'The store\'s URL, or its name in the config file (or DLOCK_STORE) [default: a directory of this user, except for \'cron\']' -r
complete -c dlock -n "__fish_dlock_using_subcommand unlock" -l store-file -d 'Read the store\'s URL from FILE (or DLOCK_STORE_FILE)' -r
complete -c dlock -n "__fish_dlock_using_subcommand unlock" -l config -d 'Read settings from FILE (or DLOCK_CONFIG)' -r
complete -c dlock -n "__fish_dlock_using_subcommand unlock" -l store-timeout -d 'Retry an unreachable store for DUR [default: 10s]' -r
complete -c dlock -n "__fish_dlock_using_subcommand unlock" -l log-format -d 'Print messages as text or json [default: text]' -r -f -a "text\t'Lines of text'
json\t'One JSON object in each line'"
complete -c dlock -n "__fish_dlock_using_subcommand unlock" -l force -d 'Free the lock at once; the old command may then overlap with the next one'
complete -c dlock -n "__fish_dlock_using_subcommand unlock" -l yes -d 'Do not ask for confirmation'
complete -c dlock -n "__fish_dlock_using_subcommand unlock" -s q -l quiet -d 'Print only errors and important warnings'
complete -c dlock -n "__fish_dlock_using_subcommand unlock" -s v -l verbose -d 'Print more messages'
complete -c dlock -n "__fish_dlock_using_subcommand unlock" -s h -l help -d 'Print help'
complete -c dlock -n "__fish_dlock_using_subcommand pause" -l for -d 'How long, at most 30d' -r
complete -c dlock -n "__fish_dlock_using_subcommand pause" -s w -l wait -d 'Wait at most DUR until the locks have no holder' -r
complete -c dlock -n "__fish_dlock_using_subcommand pause" -l note -d 'The reason, shown by status and to all who want the lock' -r
complete -c dlock -n "__fish_dlock_using_subcommand pause" -s S -l store -d 'The store\'s URL, or its name in the config file (or DLOCK_STORE) [default: a directory of this user, except for \'cron\']' -r
complete -c dlock -n "__fish_dlock_using_subcommand pause" -l store-file -d 'Read the store\'s URL from FILE (or DLOCK_STORE_FILE)' -r
complete -c dlock -n "__fish_dlock_using_subcommand pause" -l config -d 'Read settings from FILE (or DLOCK_CONFIG)' -r
complete -c dlock -n "__fish_dlock_using_subcommand pause" -l store-timeout -d 'Retry an unreachable store for DUR [default: 10s]' -r
complete -c dlock -n "__fish_dlock_using_subcommand pause" -l log-format -d 'Print messages as text or json [default: text]' -r -f -a "text\t'Lines of text'
json\t'One JSON object in each line'"
complete -c dlock -n "__fish_dlock_using_subcommand pause" -s q -l quiet -d 'Print only errors and important warnings'
complete -c dlock -n "__fish_dlock_using_subcommand pause" -s v -l verbose -d 'Print more messages'
complete -c dlock -n "__fish_dlock_using_subcommand pause" -s h -l help -d 'Print help'
complete -c dlock -n "__fish_dlock_using_subcommand resume" -l note -d 'A note for history' -r
complete -c dlock -n "__fish_dlock_using_subcommand resume" -s S -l store -d 'The store\'s URL, or its name in the config file (or DLOCK_STORE) [default: a directory of this user, except for \'cron\']' -r
complete -c dlock -n "__fish_dlock_using_subcommand resume" -l store-file -d 'Read the store\'s URL from FILE (or DLOCK_STORE_FILE)' -r
complete -c dlock -n "__fish_dlock_using_subcommand resume" -l config -d 'Read settings from FILE (or DLOCK_CONFIG)' -r
complete -c dlock -n "__fish_dlock_using_subcommand resume" -l store-timeout -d 'Retry an unreachable store for DUR [default: 10s]' -r
complete -c dlock -n "__fish_dlock_using_subcommand resume" -l log-format -d 'Print messages as text or json [default: text]' -r -f -a "text\t'Lines of text'
json\t'One JSON object in each line'"
complete -c dlock -n "__fish_dlock_using_subcommand resume" -s q -l quiet -d 'Print only errors and important warnings'
complete -c dlock -n "__fish_dlock_using_subcommand resume" -s v -l verbose -d 'Print more messages'
complete -c dlock -n "__fish_dlock_using_subcommand resume" -s h -l help -d 'Print help'
complete -c dlock -n "__fish_dlock_using_subcommand wait" -s w -l wait -d 'Wait for at most DUR [default: no limit]' -r
complete -c dlock -n "__fish_dlock_using_subcommand wait" -s S -l store -d 'The store\'s URL, or its name in the config file (or DLOCK_STORE) [default: a directory of this user, except for \'cron\']' -r
complete -c dlock -n "__fish_dlock_using_subcommand wait" -l store-file -d 'Read the store\'s URL from FILE (or DLOCK_STORE_FILE)' -r
complete -c dlock -n "__fish_dlock_using_subcommand wait" -l config -d 'Read settings from FILE (or DLOCK_CONFIG)' -r
complete -c dlock -n "__fish_dlock_using_subcommand wait" -l store-timeout -d 'Retry an unreachable store for DUR [default: 10s]' -r
complete -c dlock -n "__fish_dlock_using_subcommand wait" -l log-format -d 'Print messages as text or json [default: text]' -r -f -a "text\t'Lines of text'
json\t'One JSON object in each line'"
complete -c dlock -n "__fish_dlock_using_subcommand wait" -s q -l quiet -d 'Print only errors and important warnings'
complete -c dlock -n "__fish_dlock_using_subcommand wait" -s v -l verbose -d 'Print more messages'
complete -c dlock -n "__fish_dlock_using_subcommand wait" -s h -l help -d 'Print help'
complete -c dlock -n "__fish_dlock_using_subcommand dismiss" -l note -d 'A note for history' -r
complete -c dlock -n "__fish_dlock_using_subcommand dismiss" -s S -l store -d 'The store\'s URL, or its name in the config file (or DLOCK_STORE) [default: a directory of this user, except for \'cron\']' -r
complete -c dlock -n "__fish_dlock_using_subcommand dismiss" -l store-file -d 'Read the store\'s URL from FILE (or DLOCK_STORE_FILE)' -r
complete -c dlock -n "__fish_dlock_using_subcommand dismiss" -l config -d 'Read settings from FILE (or DLOCK_CONFIG)' -r
complete -c dlock -n "__fish_dlock_using_subcommand dismiss" -l store-timeout -d 'Retry an unreachable store for DUR [default: 10s]' -r
complete -c dlock -n "__fish_dlock_using_subcommand dismiss" -l log-format -d 'Print messages as text or json [default: text]' -r -f -a "text\t'Lines of text'
json\t'One JSON object in each line'"
complete -c dlock -n "__fish_dlock_using_subcommand dismiss" -l yes -d 'Do not ask for confirmation'
complete -c dlock -n "__fish_dlock_using_subcommand dismiss" -s q -l quiet -d 'Print only errors and important warnings'
complete -c dlock -n "__fish_dlock_using_subcommand dismiss" -s v -l verbose -d 'Print more messages'
complete -c dlock -n "__fish_dlock_using_subcommand dismiss" -s h -l help -d 'Print help'
complete -c dlock -n "__fish_dlock_using_subcommand forget" -s S -l store -d 'The store\'s URL, or its name in the config file (or DLOCK_STORE) [default: a directory of this user, except for \'cron\']' -r
complete -c dlock -n "__fish_dlock_using_subcommand forget" -l store-file -d 'Read the store\'s URL from FILE (or DLOCK_STORE_FILE)' -r
complete -c dlock -n "__fish_dlock_using_subcommand forget" -l config -d 'Read settings from FILE (or DLOCK_CONFIG)' -r
complete -c dlock -n "__fish_dlock_using_subcommand forget" -l store-timeout -d 'Retry an unreachable store for DUR [default: 10s]' -r
complete -c dlock -n "__fish_dlock_using_subcommand forget" -l log-format -d 'Print messages as text or json [default: text]' -r -f -a "text\t'Lines of text'
json\t'One JSON object in each line'"
complete -c dlock -n "__fish_dlock_using_subcommand forget" -l yes -d 'Do not ask for confirmation'
complete -c dlock -n "__fish_dlock_using_subcommand forget" -s q -l quiet -d 'Print only errors and important warnings'
complete -c dlock -n "__fish_dlock_using_subcommand forget" -s v -l verbose -d 'Print more messages'
complete -c dlock -n "__fish_dlock_using_subcommand forget" -s h -l help -d 'Print help'
complete -c dlock -n "__fish_dlock_using_subcommand prune" -l unused-for -d 'Only locks that no run has asked for during DUR, such as 30d' -r
complete -c dlock -n "__fish_dlock_using_subcommand prune" -s S -l store -d 'The store\'s URL, or its name in the config file (or DLOCK_STORE) [default: a directory of this user, except for \'cron\']' -r
complete -c dlock -n "__fish_dlock_using_subcommand prune" -l store-file -d 'Read the store\'s URL from FILE (or DLOCK_STORE_FILE)' -r
complete -c dlock -n "__fish_dlock_using_subcommand prune" -l config -d 'Read settings from FILE (or DLOCK_CONFIG)' -r
complete -c dlock -n "__fish_dlock_using_subcommand prune" -l store-timeout -d 'Retry an unreachable store for DUR [default: 10s]' -r
complete -c dlock -n "__fish_dlock_using_subcommand prune" -l log-format -d 'Print messages as text or json [default: text]' -r -f -a "text\t'Lines of text'
json\t'One JSON object in each line'"
complete -c dlock -n "__fish_dlock_using_subcommand prune" -l build-numbers -d 'Also delete locks with a build number; an old build can then get them again'
complete -c dlock -n "__fish_dlock_using_subcommand prune" -l successes -d 'Also delete locks with a success in the last 30 days, unless a recent run had --once-per'
complete -c dlock -n "__fish_dlock_using_subcommand prune" -l dry-run -d 'Delete nothing; list the locks that would be deleted'
complete -c dlock -n "__fish_dlock_using_subcommand prune" -l yes -d 'Do not ask for confirmation'
complete -c dlock -n "__fish_dlock_using_subcommand prune" -l json -d 'Print JSON'
complete -c dlock -n "__fish_dlock_using_subcommand prune" -s q -l quiet -d 'Print only errors and important warnings'
complete -c dlock -n "__fish_dlock_using_subcommand prune" -s v -l verbose -d 'Print more messages'
complete -c dlock -n "__fish_dlock_using_subcommand prune" -s h -l help -d 'Print help'
complete -c dlock -n "__fish_dlock_using_subcommand hosts" -s S -l store -d 'The store\'s URL, or its name in the config file (or DLOCK_STORE) [default: a directory of this user, except for \'cron\']' -r
complete -c dlock -n "__fish_dlock_using_subcommand hosts" -l store-file -d 'Read the store\'s URL from FILE (or DLOCK_STORE_FILE)' -r
complete -c dlock -n "__fish_dlock_using_subcommand hosts" -l config -d 'Read settings from FILE (or DLOCK_CONFIG)' -r
complete -c dlock -n "__fish_dlock_using_subcommand hosts" -l store-timeout -d 'Retry an unreachable store for DUR [default: 10s]' -r
complete -c dlock -n "__fish_dlock_using_subcommand hosts" -l log-format -d 'Print messages as text or json [default: text]' -r -f -a "text\t'Lines of text'
json\t'One JSON object in each line'"
complete -c dlock -n "__fish_dlock_using_subcommand hosts" -l json -d 'Print JSON'
complete -c dlock -n "__fish_dlock_using_subcommand hosts" -l forget -d 'Remove a group that has no host any more'
complete -c dlock -n "__fish_dlock_using_subcommand hosts" -s q -l quiet -d 'Print only errors and important warnings'
complete -c dlock -n "__fish_dlock_using_subcommand hosts" -s v -l verbose -d 'Print more messages'
complete -c dlock -n "__fish_dlock_using_subcommand hosts" -s h -l help -d 'Print help'
complete -c dlock -n "__fish_dlock_using_subcommand acquire" -s w -l wait -d 'Wait for the lock for at most DUR [default: no limit]' -r
complete -c dlock -n "__fish_dlock_using_subcommand acquire" -s E -l conflict-exit-code -d 'Exit with N if the lock stays busy or the run is skipped [default: 75]' -r
complete -c dlock -n "__fish_dlock_using_subcommand acquire" -l if-fence -d 'Acquire the lock only if it is free and its last fencing token is N' -r
complete -c dlock -n "__fish_dlock_using_subcommand acquire" -l slots -d 'Let up to N holders have the lock at once' -r
complete -c dlock -n "__fish_dlock_using_subcommand acquire" -l ttl -d 'Time after which the lock is free if its holder no longer renews it, at least 500ms [default: 175s plus --kill-after; 30s on a quorum]' -r
complete -c dlock -n "__fish_dlock_using_subcommand acquire" -l min-hold -d 'Keep the lock for at least DUR, even if it is released sooner' -r
complete -c dlock -n "__fish_dlock_using_subcommand acquire" -l note -d 'A note for others, shown by status (or DLOCK_NOTE)' -r
complete -c dlock -n "__fish_dlock_using_subcommand acquire" -l sequence -d 'The build number; skip this build if a newer build waits for the lock, holds it or has held it' -r
complete -c dlock -n "__fish_dlock_using_subcommand acquire" -l owner -d 'Share a lease of \'dlock acquire\' among all commands with this NAME (or DLOCK_OWNER)' -r
complete -c dlock -n "__fish_dlock_using_subcommand acquire" -l while -d 'Renew the lease until the process PID ends, and stop that process if the lease is lost' -r
complete -c dlock -n "__fish_dlock_using_subcommand acquire" -s S -l store -d 'The store\'s URL, or its name in the config file (or DLOCK_STORE) [default: a directory of this user, except for \'cron\']' -r
complete -c dlock -n "__fish_dlock_using_subcommand acquire" -l store-file -d 'Read the store\'s URL from FILE (or DLOCK_STORE_FILE)' -r
complete -c dlock -n "__fish_dlock_using_subcommand acquire" -l config -d 'Read settings from FILE (or DLOCK_CONFIG)' -r
complete -c dlock -n "__fish_dlock_using_subcommand acquire" -l store-timeout -d 'Retry an unreachable store for DUR [default: 10s]' -r
complete -c dlock -n "__fish_dlock_using_subcommand acquire" -l log-format -d 'Print messages as text or json [default: text]' -r -f -a "text\t'Lines of text'
json\t'One JSON object in each line'"
complete -c dlock -n "__fish_dlock_using_subcommand acquire" -s n -l nonblock -d 'Do not wait if the lock is held'
complete -c dlock -n "__fish_dlock_using_subcommand acquire" -s s -l shared -d 'Share the lock with other --shared holders'
complete -c dlock -n "__fish_dlock_using_subcommand acquire" -l first -d 'Queue ahead of all waiters without --first or --replace'
complete -c dlock -n "__fish_dlock_using_subcommand acquire" -l ignore-pause -d 'Get the lock although it is paused'
complete -c dlock -n "__fish_dlock_using_subcommand acquire" -l json -d 'Print JSON with the fields key, lease, fence and until'
complete -c dlock -n "__fish_dlock_using_subcommand acquire" -l replace -d 'Stop the holders, and go first in the queue'
complete -c dlock -n "__fish_dlock_using_subcommand acquire" -s x -l exclusive
complete -c dlock -n "__fish_dlock_using_subcommand acquire" -s q -l quiet -d 'Print only errors and important warnings'
complete -c dlock -n "__fish_dlock_using_subcommand acquire" -s v -l verbose -d 'Print more messages'
complete -c dlock -n "__fish_dlock_using_subcommand acquire" -s h -l help -d 'Print help'
complete -c dlock -n "__fish_dlock_using_subcommand renew" -l owner -d 'The owner of the lease, in place of its id (or DLOCK_OWNER)' -r
complete -c dlock -n "__fish_dlock_using_subcommand renew" -l ttl -d 'Let the lease last DUR from now, at least 500ms; never shortens it [default: 3m, or 30s on a quorum; with --owner, the --ttl of acquire]' -r
complete -c dlock -n "__fish_dlock_using_subcommand renew" -s S -l store -d 'The store\'s URL, or its name in the config file (or DLOCK_STORE) [default: a directory of this user, except for \'cron\']' -r
complete -c dlock -n "__fish_dlock_using_subcommand renew" -l store-file -d 'Read the store\'s URL from FILE (or DLOCK_STORE_FILE)' -r
complete -c dlock -n "__fish_dlock_using_subcommand renew" -l config -d 'Read settings from FILE (or DLOCK_CONFIG)' -r
complete -c dlock -n "__fish_dlock_using_subcommand renew" -l store-timeout -d 'Retry an unreachable store for DUR [default: 10s]' -r
complete -c dlock -n "__fish_dlock_using_subcommand renew" -l log-format -d 'Print messages as text or json [default: text]' -r -f -a "text\t'Lines of text'
json\t'One JSON object in each line'"
complete -c dlock -n "__fish_dlock_using_subcommand renew" -s q -l quiet -d 'Print only errors and important warnings'
complete -c dlock -n "__fish_dlock_using_subcommand renew" -s v -l verbose -d 'Print more messages'
complete -c dlock -n "__fish_dlock_using_subcommand renew" -s h -l help -d 'Print help'
complete -c dlock -n "__fish_dlock_using_subcommand release" -l owner -d 'The owner of the lease, in place of its id (or DLOCK_OWNER)' -r
complete -c dlock -n "__fish_dlock_using_subcommand release" -s S -l store -d 'The store\'s URL, or its name in the config file (or DLOCK_STORE) [default: a directory of this user, except for \'cron\']' -r
complete -c dlock -n "__fish_dlock_using_subcommand release" -l store-file -d 'Read the store\'s URL from FILE (or DLOCK_STORE_FILE)' -r
complete -c dlock -n "__fish_dlock_using_subcommand release" -l config -d 'Read settings from FILE (or DLOCK_CONFIG)' -r
complete -c dlock -n "__fish_dlock_using_subcommand release" -l store-timeout -d 'Retry an unreachable store for DUR [default: 10s]' -r
complete -c dlock -n "__fish_dlock_using_subcommand release" -l log-format -d 'Print messages as text or json [default: text]' -r -f -a "text\t'Lines of text'
json\t'One JSON object in each line'"
complete -c dlock -n "__fish_dlock_using_subcommand release" -s q -l quiet -d 'Print only errors and important warnings'
complete -c dlock -n "__fish_dlock_using_subcommand release" -s v -l verbose -d 'Print more messages'
complete -c dlock -n "__fish_dlock_using_subcommand release" -s h -l help -d 'Print help'
complete -c dlock -n "__fish_dlock_using_subcommand check" -l owner -d 'The owner of the lease, in place of its id (or DLOCK_OWNER)' -r
complete -c dlock -n "__fish_dlock_using_subcommand check" -s S -l store -d 'The store\'s URL, or its name in the config file (or DLOCK_STORE) [default: a directory of this user, except for \'cron\']' -r
complete -c dlock -n "__fish_dlock_using_subcommand check" -l store-file -d 'Read the store\'s URL from FILE (or DLOCK_STORE_FILE)' -r
complete -c dlock -n "__fish_dlock_using_subcommand check" -l config -d 'Read settings from FILE (or DLOCK_CONFIG)' -r
complete -c dlock -n "__fish_dlock_using_subcommand check" -l store-timeout -d 'Retry an unreachable store for DUR [default: 10s]' -r
complete -c dlock -n "__fish_dlock_using_subcommand check" -l log-format -d 'Print messages as text or json [default: text]' -r -f -a "text\t'Lines of text'
json\t'One JSON object in each line'"
complete -c dlock -n "__fish_dlock_using_subcommand check" -s q -l quiet -d 'Print only errors and important warnings'
complete -c dlock -n "__fish_dlock_using_subcommand check" -s v -l verbose -d 'Print more messages'
complete -c dlock -n "__fish_dlock_using_subcommand check" -s h -l help -d 'Print help'
complete -c dlock -n "__fish_dlock_using_subcommand fence" -s S -l store -d 'The store\'s URL, or its name in the config file (or DLOCK_STORE) [default: a directory of this user, except for \'cron\']' -r
complete -c dlock -n "__fish_dlock_using_subcommand fence" -l store-file -d 'Read the store\'s URL from FILE (or DLOCK_STORE_FILE)' -r
complete -c dlock -n "__fish_dlock_using_subcommand fence" -l config -d 'Read settings from FILE (or DLOCK_CONFIG)' -r
complete -c dlock -n "__fish_dlock_using_subcommand fence" -l store-timeout -d 'Retry an unreachable store for DUR [default: 10s]' -r
complete -c dlock -n "__fish_dlock_using_subcommand fence" -l log-format -d 'Print messages as text or json [default: text]' -r -f -a "text\t'Lines of text'
json\t'One JSON object in each line'"
complete -c dlock -n "__fish_dlock_using_subcommand fence" -s q -l quiet -d 'Print only errors and important warnings'
complete -c dlock -n "__fish_dlock_using_subcommand fence" -s v -l verbose -d 'Print more messages'
complete -c dlock -n "__fish_dlock_using_subcommand fence" -s h -l help -d 'Print help'
complete -c dlock -n "__fish_dlock_using_subcommand guard" -l fence -d 'The fencing token of the lock that the command runs under [default: DLOCK_FENCE]' -r
complete -c dlock -n "__fish_dlock_using_subcommand guard" -s S -l store -d 'The store\'s URL, or its name in the config file (or DLOCK_STORE) [default: a directory of this user, except for \'cron\']' -r
complete -c dlock -n "__fish_dlock_using_subcommand guard" -l store-file -d 'Read the store\'s URL from FILE (or DLOCK_STORE_FILE)' -r
complete -c dlock -n "__fish_dlock_using_subcommand guard" -l config -d 'Read settings from FILE (or DLOCK_CONFIG)' -r
complete -c dlock -n "__fish_dlock_using_subcommand guard" -l store-timeout -d 'Retry an unreachable store for DUR [default: 10s]' -r
complete -c dlock -n "__fish_dlock_using_subcommand guard" -l log-format -d 'Print messages as text or json [default: text]' -r -f -a "text\t'Lines of text'
json\t'One JSON object in each line'"
complete -c dlock -n "__fish_dlock_using_subcommand guard" -s o -l close -d 'Release the resource when the command ends, even if background processes still have its output'
complete -c dlock -n "__fish_dlock_using_subcommand guard" -s q -l quiet -d 'Print only errors and important warnings'
complete -c dlock -n "__fish_dlock_using_subcommand guard" -s v -l verbose -d 'Print more messages'
complete -c dlock -n "__fish_dlock_using_subcommand guard" -s h -l help -d 'Print help'
complete -c dlock -n "__fish_dlock_using_subcommand setup" -s w -l wait -d 'Wait at most DUR for holders whose locks move to another server [default: half of --store-timeout]' -r
complete -c dlock -n "__fish_dlock_using_subcommand setup" -s S -l store -d 'The store\'s URL, or its name in the config file (or DLOCK_STORE) [default: a directory of this user, except for \'cron\']' -r
complete -c dlock -n "__fish_dlock_using_subcommand setup" -l store-file -d 'Read the store\'s URL from FILE (or DLOCK_STORE_FILE)' -r
complete -c dlock -n "__fish_dlock_using_subcommand setup" -l config -d 'Read settings from FILE (or DLOCK_CONFIG)' -r
complete -c dlock -n "__fish_dlock_using_subcommand setup" -l store-timeout -d 'Retry an unreachable store for DUR [default: 10s]' -r
complete -c dlock -n "__fish_dlock_using_subcommand setup" -l log-format -d 'Print messages as text or json [default: text]' -r -f -a "text\t'Lines of text'
json\t'One JSON object in each line'"
complete -c dlock -n "__fish_dlock_using_subcommand setup" -l print -d 'Change nothing; print the commands for an administrator'
complete -c dlock -n "__fish_dlock_using_subcommand setup" -l local -d 'Make an nfs: store on a local file system, as on the NFS server itself'
complete -c dlock -n "__fish_dlock_using_subcommand setup" -s q -l quiet -d 'Print only errors and important warnings'
complete -c dlock -n "__fish_dlock_using_subcommand setup" -s v -l verbose -d 'Print more messages'
complete -c dlock -n "__fish_dlock_using_subcommand setup" -s h -l help -d 'Print help'
complete -c dlock -n "__fish_dlock_using_subcommand doctor" -l accept -d 'Accept the warning with this id: it is still shown, but does not change the exit code; can be repeated' -r
complete -c dlock -n "__fish_dlock_using_subcommand doctor" -s S -l store -d 'The store\'s URL, or its name in the config file (or DLOCK_STORE) [default: a directory of this user, except for \'cron\']' -r
complete -c dlock -n "__fish_dlock_using_subcommand doctor" -l store-file -d 'Read the store\'s URL from FILE (or DLOCK_STORE_FILE)' -r
complete -c dlock -n "__fish_dlock_using_subcommand doctor" -l config -d 'Read settings from FILE (or DLOCK_CONFIG)' -r
complete -c dlock -n "__fish_dlock_using_subcommand doctor" -l store-timeout -d 'Retry an unreachable store for DUR [default: 10s]' -r
complete -c dlock -n "__fish_dlock_using_subcommand doctor" -l log-format -d 'Print messages as text or json [default: text]' -r -f -a "text\t'Lines of text'
json\t'One JSON object in each line'"
complete -c dlock -n "__fish_dlock_using_subcommand doctor" -l json -d 'Print JSON'
complete -c dlock -n "__fish_dlock_using_subcommand doctor" -s q -l quiet -d 'Print only errors and important warnings'
complete -c dlock -n "__fish_dlock_using_subcommand doctor" -s v -l verbose -d 'Print more messages'
complete -c dlock -n "__fish_dlock_using_subcommand doctor" -s h -l help -d 'Print help'
complete -c dlock -n "__fish_dlock_using_subcommand metrics" -l prefix -d 'Only locks whose names begin with PREFIX' -r
complete -c dlock -n "__fish_dlock_using_subcommand metrics" -l grace -d 'Give a job DUR after its scheduled time to succeed [default: its own, or 1h]' -r
complete -c dlock -n "__fish_dlock_using_subcommand metrics" -s S -l store -d 'The store\'s URL, or its name in the config file (or DLOCK_STORE) [default: a directory of this user, except for \'cron\']' -r
complete -c dlock -n "__fish_dlock_using_subcommand metrics" -l store-file -d 'Read the store\'s URL from FILE (or DLOCK_STORE_FILE)' -r
complete -c dlock -n "__fish_dlock_using_subcommand metrics" -l config -d 'Read settings from FILE (or DLOCK_CONFIG)' -r
complete -c dlock -n "__fish_dlock_using_subcommand metrics" -l store-timeout -d 'Retry an unreachable store for DUR [default: 10s]' -r
complete -c dlock -n "__fish_dlock_using_subcommand metrics" -l log-format -d 'Print messages as text or json [default: text]' -r -f -a "text\t'Lines of text'
json\t'One JSON object in each line'"
complete -c dlock -n "__fish_dlock_using_subcommand metrics" -s q -l quiet -d 'Print only errors and important warnings'
complete -c dlock -n "__fish_dlock_using_subcommand metrics" -s v -l verbose -d 'Print more messages'
complete -c dlock -n "__fish_dlock_using_subcommand metrics" -s h -l help -d 'Print help'
complete -c dlock -n "__fish_dlock_using_subcommand completions" -s S -l store -d 'The store\'s URL, or its name in the config file (or DLOCK_STORE) [default: a directory of this user, except for \'cron\']' -r
complete -c dlock -n "__fish_dlock_using_subcommand completions" -l store-file -d 'Read the store\'s URL from FILE (or DLOCK_STORE_FILE)' -r
complete -c dlock -n "__fish_dlock_using_subcommand completions" -l config -d 'Read settings from FILE (or DLOCK_CONFIG)' -r
complete -c dlock -n "__fish_dlock_using_subcommand completions" -l store-timeout -d 'Retry an unreachable store for DUR [default: 10s]' -r
complete -c dlock -n "__fish_dlock_using_subcommand completions" -l log-format -d 'Print messages as text or json [default: text]' -r -f -a "text\t'Lines of text'
json\t'One JSON object in each line'"
complete -c dlock -n "__fish_dlock_using_subcommand completions" -s q -l quiet -d 'Print only errors and important warnings'
complete -c dlock -n "__fish_dlock_using_subcommand completions" -s v -l verbose -d 'Print more messages'
complete -c dlock -n "__fish_dlock_using_subcommand completions" -s h -l help -d 'Print help'
complete -c dlock -n "__fish_dlock_using_subcommand man" -s S -l store -d 'The store\'s URL, or its name in the config file (or DLOCK_STORE) [default: a directory of this user, except for \'cron\']' -r
complete -c dlock -n "__fish_dlock_using_subcommand man" -l store-file -d 'Read the store\'s URL from FILE (or DLOCK_STORE_FILE)' -r
complete -c dlock -n "__fish_dlock_using_subcommand man" -l config -d 'Read settings from FILE (or DLOCK_CONFIG)' -r
complete -c dlock -n "__fish_dlock_using_subcommand man" -l store-timeout -d 'Retry an unreachable store for DUR [default: 10s]' -r
complete -c dlock -n "__fish_dlock_using_subcommand man" -l log-format -d 'Print messages as text or json [default: text]' -r -f -a "text\t'Lines of text'
json\t'One JSON object in each line'"
complete -c dlock -n "__fish_dlock_using_subcommand man" -s q -l quiet -d 'Print only errors and important warnings'
complete -c dlock -n "__fish_dlock_using_subcommand man" -s v -l verbose -d 'Print more messages'
complete -c dlock -n "__fish_dlock_using_subcommand man" -s h -l help -d 'Print help'

function __fish_dlock_at_key
    set -l typed (commandline -ct)
    set -g __fish_dlock_offered (command dlock keys -- (commandline -opc) "$typed" 2>/dev/null)
    set -l at_key $status
    test -n "$typed"
    or set -g __fish_dlock_offered (string match -v '~*' -- $__fish_dlock_offered)
    return $at_key
end

function __fish_dlock_at_command
    __fish_dlock_using_subcommand run guard
    and contains -- -- (commandline -opc)
end

function __fish_dlock_command
    set -l words (commandline -opc)
    set -e words[1..(contains -i -- -- $words)]
    complete -C (string join ' ' -- (string escape -- $words) (commandline -ct))
end

complete -c dlock -n __fish_dlock_at_key -k -f -a '$__fish_dlock_offered'
complete -c dlock -n __fish_dlock_at_command -f -a '(__fish_dlock_command)'
