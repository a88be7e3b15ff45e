# shellcheck shell=bash
# The steps of the tests in ../real.rs. Each fails at its first wrong result.

mount_clients() { # COUNT OPTIONS
    local client
    for client in $(seq "$1"); do
        add_client "$client" "$2"
    done
    expect 0 '????????????' on 1 setup
}

# Lets all these clients add to a counter at the same time.
increment() { # ROUNDS CLIENT…
    local client jobs=() key=counter$RANDOM total=$(($1 * ($# - 1)))
    echo 0 >counter
    for client in "${@:2}"; do
        for _ in $(seq "$1"); do
            expect 0 '' on "$client" run "$key" -- sh -c 'read -r n <counter; sleep 0.01; echo $((n + 1)) >counter'
            echo progress
        done &
        jobs+=($!)
    done
    join "${jobs[@]}"
    expect 0 "$total" cat counter
    expect 0 "*dlock_grants_total{key=\"$key\"} $total"$'\n*' on "$2" metrics
}

# Each of two clients sees at once what the other has done, although it has just seen the opposite.
see_each_change() { # CLIENT CLIENT
    local lease key
    for key in "new$1."{1,2,3}; do
        expect 1 '*' on "$2" status "$key"
        lease=$(on "$1" acquire --ttl 30s "$key")
        expect 0 '*' on "$2" status "$key"
        expect 0 '' on "$1" release "$key" "$lease"
        expect 0 '' on "$2" run -n "$key" -- true
    done
}

# A holder is cut off. It stops its command before the other client gets the key, and no call on its host hangs.
lose_the_server() { # CLIENT CLIENT
    local holder waiter key=cut$1
    expect 76 '*' on "$1" run "$key" --ttl 5s -- flock -n inside sh -c "touch $key; exec sleep 100" &
    holder=$!
    await test -e "$key"
    cut_off "$1"
    expect 0 '' on "$2" run -q "$key" -- flock -n inside true &
    waiter=$!
    expect 69 '*did not answer in time*' on "$1" run "/mnt/$1/other.lock" --store-timeout 1s -- echo started
    expect 143 '' timeout --preserve-status -k 10 1 dlock -S "nfs:/mnt/$1/locks" run other -- echo started
    join "$holder" "$waiter"
    reconnect "$1"
}

# Two jobs have files open on the share when client 1 is cut off: a script its log, and a command its input.
hang_on_own_files() {
    local holder verb
    echo text >/mnt/server/input
    sh -c 'dlock -S nfs:/mnt/1/locks acquire script --ttl 9s --while $$ >lease; while :; do echo >>ticks; sleep 0.2; done' 2>>/mnt/1/log &
    await test -e ticks
    expect 76 '*' timeout -s KILL 60 dlock -S nfs:/mnt/1/locks run command --ttl 9s -c 'exec </mnt/1/input >reading 2>&1; sleep 200' &
    holder=$!
    await test -e reading
    # After this time, the client no longer trusts its cache of the log.
    sleep 3
    cut_off 1
    expect 0 '' on 2 run -q script -c 'rm ticks; sleep 1; test ! -e ticks'
    join "$holder"
    for verb in 'unlock script --force' 'pause k --for 1h' 'forget k'; do
        expect 69 '*did not answer in time*' on 1 --store-timeout 1s $verb
    done
}

# Clients 1 to 4 take turns, while their holders are killed, frozen and cut off, and the server restarts.
suffer_faults() {
    local client fault jobs=() dlock command helper fence
    cat >work <<'END'
exec 9>inside
flock -n 9 || echo "$DLOCK_FENCE" >>overlaps
echo "$DLOCK_FENCE" >>fences
if mv wanted taken 2>/dev/null; then
    echo "$1 $(ps -o ppid= $PPID) $$" >victim
    exec sleep 200
fi
sleep 0.2
END
    touch overlaps fences
    for client in 1 2 3 4; do
        until [ -e enough ]; do
            on "$client" run -w 10s --ttl 5s --store-timeout 2s k -- sh work "$client" 2>>messages || :
        done &
        jobs+=($!)
    done
    for fault in kill freeze freeze_helper cut restart cut_and_restart; do
        rm -f victim
        touch wanted
        await test -s victim
        read -r client dlock command <victim
        helper=$(pgrep -P "$dlock" lock-nfs)
        fence=$(tail -n 1 fences)
        case $fault in
            kill) kill -KILL "$helper" "$dlock" ;;
            freeze) kill -STOP "$helper" "$dlock" ;;
            freeze_helper) kill -STOP "$helper" ;;
            cut*) cut_off "$client" ;;&
            *restart) stop_server && await test ! -e "/proc/$command" && start_server ;;
        esac
        await sh -c "[ \$(tail -n 1 fences) != $fence ]"
        case $fault in
            freeze) kill -CONT "$helper" "$dlock" ;;
            cut*) reconnect "$client" ;;
        esac
    done
    touch enough
    join "${jobs[@]}"
    for client in 1 2 3 4; do
        expect 0 '' on "$client" run -q --store-timeout 90s k -- sh work "$client"
    done
    expect 0 '' cat overlaps
    expect 0 '' sort --check --numeric-sort --unique fences
    echo "$(wc -l <fences) runs"
}

# Client 1 deletes each key while client 2 asks for it with another version, and then client 3.
race_with_prune() { # OTHER_DLOCK
    local key jobs round=0 end
    cat >work <<'END'
exec 9>inside
flock -n 9 || echo "$DLOCK_FENCE" >>overlaps
echo "$DLOCK_FENCE" >>fences
sleep 0.2
exit 3
END
    touch overlaps
    for key in k{1..30}; do
        expect 3 '*' on 2 run "$key" -- sh work
        echo progress
    done
    end=$((SECONDS + 60))
    while ((SECONDS < end)); do
        key=k$((round++ % 30 + 1))
        on 1 prune "$key" --unused-for 0s --yes >>pruned &
        jobs=($!)
        sleep "$(printf 0.%03d $((round * 7 % 20 * 10)))"
        expect 3 '*' "$1" -S nfs:/mnt/2/locks run "$key" -- sh work &
        jobs+=($!)
        expect 3 '*' on 3 run "$key" -- sh work
        join "${jobs[@]}"
        echo progress
    done
    expect 0 '' cat overlaps
    expect 0 '' sort --check --numeric-sort --unique fences
    grep -q '^deleted 1' pruned
    echo "$(grep -c '^deleted 1' pruned) of $round deletions have won"
}

# Client 2 makes a backup, and is cut off with its delegations. The holder must not wait for them.
keep_a_delegation() {
    local id
    id=$(on 1 setup)
    expect 0 '' on 1 run k -- sleep 1
    await sh -c 'for round in 1 2; do tar -cf backup -C /mnt/2 locks; done; grep -q DELEG /proc/locks'
    cut_off 2
    # Both runs read the id of the store, whose file is delegated, too.
    DLOCK_STORE_ID=$id expect 0 '' on 1 run k --ttl 3s -- sh -c 'sleep 1; dlock run -n --store-timeout 2s other -- sleep 4'
}

# An administrator moves a held key, replaces the store by a copy, and reloads the exports.
follow_the_administrator() {
    local lease waiter
    expect 76 '*' on 1 run k --ttl 3s -- sh -c 'mv /mnt/server/locks/k.key /mnt/server; sleep 2.5'
    mv /mnt/server/locks /mnt/server/old
    cp -a /mnt/server/old /mnt/server/locks
    find /mnt/server/locks -empty -delete
    lease=$(on server acquire --ttl 30s z)
    expect 75 "*'z' is held*" on 1 run -n z -- true

    expect 0 '' on 1 run -q z -- true &
    waiter=$!
    await sh -c "dlock -S nfs:/mnt/server/locks metrics | grep -q 'dlock_waiting{key=.z.} 1'"
    exportfs -u '*:/mnt/server'
    # This is the length of the fault.
    sleep 2
    export_with no_root_squash
    expect 0 '' on server release z "$lease"
    join "$waiter"
}

# Four users race for new keys in a directory with the sticky bit.
race_as_users() {
    local key user jobs
    install -d -g 500 -m 3770 /mnt/server/team
    expect 0 '*' dlock -S nfs:/mnt/1/team setup
    for key in {1..8}; do
        jobs=()
        for user in 1 2 3 4; do
            expect 0 '' setpriv --reuid "100$user" --regid 500 --clear-groups dlock -S "nfs:/mnt/$user/team" run -q "$key" -- true &
            jobs+=($!)
        done
        join "${jobs[@]}"
    done
}

refuse_mistakes() {
    local user=(setpriv --reuid 1000 --regid 1000 --clear-groups)
    add_client 1 "$1"
    add_client 2 "$1"
    expect 78 'dlock: is the share mounted? *' on 2 run k -- true
    expect 0 '????????????' on 1 setup
    expect 0 '' on 2 run k -- true
    expect 75 "*'k' is held*use the same URL*" on server run k -- dlock -S nfs:/mnt/2/locks run -n k -- true
    expect 0 "*server*10.0.1.1:/*${1%%,*}*hard*'async'*sound, 1 note" on 1 doctor

    install -d -o 1000 -m 755 /mnt/server/home
    expect 73 "*'-S file:DIR'*'-S nfs:DIR'*" dlock -S file:/mnt/1/files run k -- true
    expect 73 "*'-S file:DIR'*'-S nfs:DIR'*" "${user[@]}" env HOME=/mnt/1/home dlock run k -- true
    expect 0 '' ls -A /mnt/server/home

    expect 0 '*' "${user[@]}" dlock -S nfs:/mnt/1/home setup
    expect 0 '' dlock -S nfs:/mnt/1/home run k -- true
    export_with root_squash
    add_client 3 "$1"
    expect 73 "*'root_squash'*" dlock -S nfs:/mnt/3/home run k -- true
    expect 73 "*'root_squash'*" dlock -S nfs:/mnt/3/new setup
    expect 0 '' "${user[@]}" dlock -S nfs:/mnt/3/home run k -- true
    export_with no_root_squash

    expect 76 '*is the share mounted?*' on 2 run k --ttl 5s -- sh -c 'umount --lazy /mnt/2; sleep 100'
    expect 78 'dlock: is the share mounted? *--local*' on 2 setup
    expect 0 '' ls /mnt/2

    modprobe --dirname /run/kernel fuse
    mkdir fuse
    bindfs /mnt/server fuse
    expect 73 '*FUSE can show old listings*' dlock -S nfs:fuse/locks run k -- true
    expect 73 '*FUSE can show old listings*' dlock -S nfs:fuse/new setup --local

    expect 1 '*No space left*' cp /dev/zero /mnt/server/filler
    expect 71 '*no space left*' on 1 run new -- echo started
    expect 1 '*free*' on 1 status new
    rm /mnt/server/filler
    expect 0 started on 1 run new -- echo started
}

# The server gives the files of all users to one, as an access point of Amazon EFS does.
map_all_users() { # OPTIONS
    local user=(setpriv --reuid 1000 --regid 1000 --clear-groups) pod=(setpriv --bounding-set -setuid --inh-caps -setuid)
    install -d -o 50000 -g 50000 -m 700 /mnt/server/volume
    install -d -o 1000 -m 755 /mnt/server/own
    install -d -o 2000 -m 755 /mnt/server/other
    export_with all_squash,anonuid=50000,anongid=50000
    add_client 1 "$1"
    expect 0 '????????????' "${user[@]}" dlock -S nfs:/mnt/1/volume/locks setup
    expect 0 ran "${user[@]}" dlock -S nfs:/mnt/1/volume/locks run k -- echo ran
    expect 0 ran dlock -S nfs:/mnt/1/volume/locks run k -- echo ran
    expect 0 ran "${pod[@]}" dlock -S nfs:/mnt/1/volume/locks run k -- echo ran
    expect 0 '*sound*' "${user[@]}" dlock -S nfs:/mnt/1/volume/locks doctor
    expect 1 '' sh -c 'ls /mnt/server/volume/locks | grep ^owner'
    expect 73 '*maps all users to one, give the directory to that user' "${user[@]}" dlock -S nfs:/mnt/1/own setup
    expect 73 '*maps all users to one, give the directory to that user' "${user[@]}" dlock -S nfs:/mnt/1/other setup
}

# The kernel of the guest has no delegations of directories, so this only imitates their setting.
turn_on_directory_delegations() {
    local parameters=/sys/module/nfsv4/parameters
    expect 0 '*' on 1 setup
    mount -t tmpfs tmpfs "${parameters%/*}"
    mkdir "$parameters"
    echo Y >"$parameters/directory_delegations"
    expect 1 "*'N' to $parameters/directory_delegations*directory-delegations*" on 1 doctor
    expect 0 '*sound*' on 2 doctor
    echo N >"$parameters/directory_delegations"
    expect 0 '*sound*' on 1 doctor
}
