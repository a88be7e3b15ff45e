# shellcheck shell=bash
# Measures dlock beside flock on the same mounts, for man/reference/speed.md. As root:
#
#   DLOCK=PROGRAM tests/stores/nfs/guest/boot "$(mktemp -d)" 256 'measure vers=4.2'

with_dlock() { # CLIENT COMMAND…
    on "$1" run -q k -- "${@:2}"
}

with_flock() { # CLIENT COMMAND…
    flock "/mnt/$1/k.lock" "${@:2}"
}

# Prints the microseconds that a command takes.
duration() { # COMMAND…
    local start=${EPOCHREALTIME/./}
    "$@" >output 2>&1
    echo $((${EPOCHREALTIME/./} - start))
}

# Queues ten clients behind a holder. Prints the microseconds from the end of each command to the start of the next.
hand_over() { # TOOL
    local client jobs=()
    rm -f held stamps
    # Nothing shows that flock waits, so both tools get the same ten seconds to queue.
    "with_$1" 11 bash -c 'touch held; sleep 10; echo "${EPOCHREALTIME/./}" >>stamps' &
    jobs+=($!)
    await test -e held
    for client in {1..10}; do
        "with_$1" "$client" bash -c 'echo "${EPOCHREALTIME/./}" >>stamps' &
        jobs+=($!)
    done
    join "${jobs[@]}"
    awk 'NR > 1 { print $1 - last } { last = $1 }' stamps
}

# Copies the key `k`, which has a full history by now.
copy_key() { # COUNT
    python3 - "$1" <<'END'
import pathlib, shutil, sys
for number in range(1, int(sys.argv[1])):
    copy = shutil.copytree("/mnt/server/locks/k.key", f"/mnt/server/locks/k{number}.key", symlinks=True)
    for record in pathlib.Path(copy).glob("d.*"):
        record.write_text(record.read_text().replace('"key":"k"', f'"key":"k{number}"'))
END
}

measure() { # OPTIONS
    local tool client file
    mount_clients 11 "$1"
    for _ in {1..40}; do
        for tool in dlock flock; do
            duration "with_$tool" 1 true >>"times of a run with $tool"
        done
    done
    for _ in 1 2 3; do
        for tool in dlock flock; do
            hand_over "$tool" >>"times of a hand-over with $tool"
        done
    done
    copy_key 1500
    for client in 1 2 3; do
        duration on "$client" jobs >>"times of 1,500 keys"
        expect 0 1500 grep -c ^k output
    done
    for file in times*; do
        sort -n "$file" | awk -v name="$file" '{ ms[NR] = $1 / 1000 }
            END { printf "%s: median %d ms, longest %d ms\n", name, ms[int((NR + 1) / 2)], ms[NR] }'
    done
}
