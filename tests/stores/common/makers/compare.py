#!/usr/bin/env python3
"""Gives dlock and the tool of a server's maker the same files and variables, and compares where they log in, and as whom.

    unshare -rmn tests/stores/common/makers/compare.py TOOL DLOCK SEED COUNT

TOOL is a module beside this file. It makes the configs, and has stand-ins for the servers. They listen on the usual ports
and sockets, so this needs namespaces of its own. Case N has the seed SEED + N.
"""

import collections
import fcntl
import importlib
import os
import random
import re
import shutil
import socket
import struct
import subprocess
import sys
import tempfile
from pathlib import Path

from harness import Case, Outcome

SIOCSIFFLAGS, IFF_UP = 0x8914, 1


def isolate() -> None:
    if [name for _, name in socket.if_nameindex() if name.startswith(("e", "w"))] or os.getuid() != 0:
        sys.exit("run this with 'unshare -rmn'")
    with socket.socket() as any_socket:
        fcntl.ioctl(any_socket, SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", IFF_UP))
    subprocess.run(["mount", "-t", "tmpfs", "none", "/var/run"], check=True)


def judge(case: Case, maker: Outcome, dlock: Outcome) -> tuple[bool, str]:
    """Returns whether dlock is right, and the kind of result."""
    if re.search("SECRET(?!_ACCESS_KEY)", dlock.said):
        return False, "a secret is shown"
    if dlock.seen:
        if not maker.seen and case.may_go_on(dlock):
            return True, "dlock warns and goes on"
        return (True, "agree") if dlock.seen == maker.seen else (False, "differ")
    if dlock.code not in (64, 77, 78) or not dlock.said.startswith("dlock: "):
        return False, "no clear refusal"
    if not maker.seen:
        return True, "both refuse"
    return (True, "dlock refuses an odd config") if case.is_odd else (False, "an ordinary config is refused")


def main() -> int:
    name, dlock, seed, count = sys.argv[1:]
    isolate()
    results: collections.Counter[str] = collections.Counter()
    wrong = 0
    with tempfile.TemporaryDirectory() as folder:
        home = Path(folder, "home")
        tool = importlib.import_module(f"of_{name}").Tool(Path(folder), home)
        for number in range(int(seed), int(seed) + int(count)):
            shutil.rmtree(home, ignore_errors=True)
            home.mkdir()
            case = Case(random.Random(number), home)
            tool.generate(case)
            case.write(as_saved=True)
            theirs = tool.ask_maker(case)
            ours = tool.seen.run([dlock, "--config", "/dev/null", "-S", case.url, "status", "k"], case.env, home)
            is_right, kind = judge(case, theirs, ours)
            if case.marked and not is_right:
                case.write(as_saved=False)
                is_right, kind = judge(case, tool.ask_maker(case), ours)[0], "dlock ignores a byte order mark"
            results[kind] += 1
            wrong += not is_right
            if not is_right and wrong <= 3:
                print(f"seed {number}: {kind}\n{case}\n{name}: {theirs}\ndlock: {ours}\n")
    print(name, dict(results))
    # A generator whose configs all fail would compare nothing.
    return int(wrong > 0 or results["agree"] < int(count) // 2)


if __name__ == "__main__":
    sys.exit(main())
