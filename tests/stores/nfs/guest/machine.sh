# shellcheck shell=bash
# An NFS server and its clients in one user-mode Linux. Each client has its own network, host name and cache.
#
# The server exports /mnt/server. Client N has it at /mnt/N.

start_machine() {
    mount -t proc proc /proc
    mount -t sysfs sysfs /sys
    ln -s /proc/self/fd /dev/fd
    # The files of the host are read-only, and the clone may be below one of the next mounts.
    mount -t tmpfs tmpfs /var/lib/nfs
    cp "$DLOCK" "$GUEST/lossy_proxy.py" /var/lib/nfs
    mount -t tmpfs tmpfs /run
    mount -t tmpfs tmpfs /mnt
    mkdir -p /run/{bin,kernel/lib,rpcbind} /var/lib/nfs/{sm,v4recovery} /mnt/server
    mv "/var/lib/nfs/${DLOCK##*/}" /run/bin/dlock
    export PATH=/run/bin:$PATH DLOCK_CONFIG=/dev/null TMPDIR=/run
    cd /run || return
    ln -s /usr/lib/uml/modules kernel/lib
    modprobe --dirname /run/kernel --all nfsd nfsv3 nfsv4 veth
    ip link set lo up
    mount /dev/ubda /mnt/server
    mount -t nfsd nfsd /proc/fs/nfsd
    touch /var/lib/nfs/etab
    rpcbind
    export_with no_root_squash
    # Without its own resolver, the server would wait for the names of its clients.
    echo 'hosts: files' >nsswitch.conf
    mount --bind nsswitch.conf /etc/nsswitch.conf
    rpc.mountd
    start_server
    echo Y >/proc/fs/nfsd/v4_end_grace
}

export_with() { # OPTIONS
    exportfs -i -o "rw,sync,insecure,no_subtree_check,fsid=0,$1" '*:/mnt/server'
}

start_server() {
    rpc.nfsd --grace-time 10 --lease-time 10 8
}

stop_server() {
    rpc.nfsd 0
}

# Starts a proxy on port 2050, which loses the reply to each Nth rename. It adds a line to /run/lost each time.
start_lossy_proxy() { # N
    python3 /var/lib/nfs/lossy_proxy.py "$1" >lost &
    disown
    await grep -q listening lost
}

add_client() { # N OPTIONS
    local export=/
    [[ $2 != vers=3* ]] || export=/mnt/server
    ip -batch - <<END
netns add $1
link add to$1 up type veth peer name server netns $1
address add 10.0.$1.1/24 dev to$1
END
    ip -netns "$1" -batch - <<END
link set lo up
link set server up
address add 10.0.$1.2/24 dev server
END
    mkdir "/mnt/$1"
    nsenter "--net=/run/netns/$1" unshare --uts sh -c "hostname client$1; mount -t nfs -o $2 10.0.$1.1:$export /mnt/$1"
}

# Drops all replies. A route on the client would make its calls fail, and not hang.
cut_off() { # N
    ip route add blackhole "10.0.$1.2"
}

reconnect() { # N
    ip route del blackhole "10.0.$1.2"
}

# Runs dlock on a client, or on the `server`.
on() { # N ARGUMENT…
    dlock -S "nfs:/mnt/$1/locks" "${@:2}"
}

# Checks the exit code of a command, and that its output matches a pattern.
expect() { # CODE PATTERN COMMAND…
    local output code=0
    output=$("${@:3}" 2>&1) || code=$?
    # shellcheck disable=SC2053
    [[ $code == "$1" && $output == $2 ]] || { echo "'${*:3}': expected $1 and '$2', got $code and '$output'" && return 1; }
}

await() { # COMMAND…
    local end=$((SECONDS + 100))
    until "$@"; do
        ((SECONDS < end)) || { echo "timed out waiting for: $*" && return 1; }
        sleep 0.1
    done
}

# Waits for these jobs, and fails if one of them does.
join() { # PID…
    local pid
    for pid; do
        wait "$pid"
    done
}
