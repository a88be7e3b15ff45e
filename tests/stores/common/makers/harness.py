"""What the comparisons share: a case, stand-ins for servers, and what those have seen."""

import os
import random
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")


@dataclass
class Outcome:
    """The login of a client, which is empty if it has not tried one."""

    seen: list[object]
    code: int | None
    said: str


@dataclass
class Case:
    random: random.Random
    home: Path
    url: str = ""
    # The arguments with which the maker's tool gets what the URL has.
    args: list[str] = field(default_factory=list)
    env: dict[str, str] = field(default_factory=dict)
    files: dict[Path, str] = field(default_factory=dict)
    # The files that an editor has saved with a byte order mark. dlock may read them as if they had none.
    marked: set[Path] = field(default_factory=set)
    # Whether the case has something that dlock may refuse, although the maker's tool takes it.
    is_odd: bool = False
    # The words of a warning with which dlock may go on, although the maker's tool fails.
    warning: str | None = None

    def __post_init__(self) -> None:
        self.env = {"HOME": str(self.home), "PATH": os.environ["PATH"], "LC_ALL": "C.UTF-8"}

    def chance(self, share: float) -> bool:
        return self.random.random() < share

    def pick(self, *choices: T) -> T:
        return self.random.choice(choices)

    def save(self, name: str, text: str) -> str:
        """Adds a file as some editor would save it. Returns its path."""
        path = self.home / name
        text = text.rstrip("\n") if self.chance(0.15) else text
        self.files[path] = text.replace("\n", "\r\n") if self.chance(0.1) else text
        if self.chance(0.03):
            self.marked.add(path)
        return str(path)

    def write(self, as_saved: bool) -> None:
        for path, text in self.files.items():
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(text.encode("utf-8-sig" if as_saved and path in self.marked else "utf-8"))
            path.chmod(0o700 if text.startswith("#!") else 0o600)

    def may_go_on(self, dlock: Outcome) -> bool:
        return self.warning is not None and self.warning in dlock.said

    def __str__(self) -> str:
        files = "".join(f"--- {path}\n{text}\n" for path, text in self.files.items())
        env = " ".join(f"{name}={value!r}" for name, value in self.env.items() if name not in ("PATH", "LC_ALL"))
        return f"{self.url} {self.args}\n{env}\n{files}---"


class Seen:
    """The requests of one client up to its login. A connection reports to the client that was running when it began."""

    def __init__(self) -> None:
        self.start()

    def start(self) -> None:
        self.requests: list[object] = []
        self.is_complete = threading.Event()

    def reporter(self) -> Callable[[object, bool], None]:
        requests, is_complete = self.requests, self.is_complete

        def report(request: object, is_login: bool) -> None:
            if not is_complete.is_set() and request not in requests:
                requests.append(request)
                if is_login:
                    is_complete.set()

        return report

    def login(self) -> list[object]:
        return list(self.requests) if self.is_complete.is_set() else []

    def run(self, words: list[str], env: dict[str, str], folder: Path) -> Outcome:
        """Runs a client until it has logged in, or ends."""
        self.start()
        with tempfile.TemporaryFile("w+", errors="replace") as output:
            client = subprocess.Popen(
                words, env=env, cwd=folder, stdin=subprocess.DEVNULL, stdout=output, stderr=output
            )
            end = time.monotonic() + 60
            while client.poll() is None and time.monotonic() < end and not self.is_complete.wait(0.002):
                pass
            client.kill()
            client.wait()
            # A stand-in may still be reading what the client has sent last.
            while OPEN and time.monotonic() < end:
                time.sleep(0.001)
            output.seek(0)
            return Outcome(self.login(), client.returncode, output.read().strip())


# The connections that stand-ins are serving.
OPEN: set[socket.socket] = set()


def listen(address: tuple[str, int] | str, serve: Callable[[socket.socket], None]) -> None:
    """Serves each connection to an address or a socket in a thread."""
    if isinstance(address, str):
        os.makedirs(os.path.dirname(address), exist_ok=True)
    listener = socket.create_server(address, family=socket.AF_UNIX if isinstance(address, str) else socket.AF_INET)

    def serve_and_close(connection: socket.socket) -> None:
        try:
            with connection:
                serve(connection)
        except OSError:
            pass  # The client was killed.
        finally:
            OPEN.discard(connection)

    def accept() -> None:
        while True:
            connection = listener.accept()[0]
            OPEN.add(connection)
            threading.Thread(target=serve_and_close, args=(connection,), daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()


def receive(connection: socket.socket, length: int) -> bytes:
    return connection.recv(length, socket.MSG_WAITALL) if length > 0 else b""


def http_request(connection: socket.socket) -> tuple[str, dict[str, str], str]:
    """Reads a request. Returns its method with its target, its headers, and its body."""
    with connection.makefile("rb") as stream:
        start, headers = stream.readline().decode().rpartition(" ")[0], {}
        while line := stream.readline().decode().strip():
            name, _, value = line.partition(":")
            headers[name.lower()] = value.strip()
        if not start:
            raise ConnectionError
        return start, headers, stream.read(int(headers.get("content-length", 0))).decode(errors="replace")


def http_answer(connection: socket.socket, status: int, body: str) -> None:
    connection.sendall(
        f"HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {len(body)}\r\n\r\n{body}".encode()
    )
