"""The URLs, variables, services and password files of libpq, and psql."""

import glob
import socket
from functools import partial
from pathlib import Path
from urllib.parse import quote

from harness import Case, Outcome, Seen, listen, receive

HOSTS, PORTS, SOCKETS = ["127.0.0.1", "127.0.0.2"], ["5432", "5433"], ["/var/run/postgresql", "/var/run/other"]
USERS, DATABASES = ["ann", "Bob", "a b", "app@db"], ["locks", "Work", "a:b"]
PASSWORDS = ["SECRET", "SECRET:1", "SECRET\\x", "SECRET #2", "SECRET=ü/@?"]
VARIABLES = {"host": "PGHOST", "port": "PGPORT", "user": "PGUSER", "dbname": "PGDATABASE", "password": "PGPASSWORD"}


class Tool:
    def __init__(self, folder: Path, home: Path) -> None:
        self.seen = Seen()
        # The command of Debian is a script that chooses a server of this machine.
        self.psql = max(glob.glob("/usr/lib/postgresql/*/bin/psql"), default="psql")
        for port in PORTS:
            for address in [*((host, int(port)) for host in HOSTS), *(f"{at}/.s.PGSQL.{port}" for at in SOCKETS)]:
                listen(address, partial(self.serve, address))

    def serve(self, address: object, connection: socket.socket) -> None:
        report = self.seen.reporter()
        # The short messages ask for encryption.
        while len(startup := receive(connection, int.from_bytes(receive(connection, 4), "big") - 4)) == 4:
            connection.sendall(b"N")
        words = startup[4:].split(b"\0")
        named = dict(zip(words[::2], words[1::2], strict=False))
        connection.sendall(b"R\0\0\0\x08\0\0\0\x03")
        head = receive(connection, 5)
        password = receive(connection, int.from_bytes(head[1:], "big") - 4) if head[:1] == b"p" else None
        report((address, named.get(b"user"), named.get(b"database"), password), True)

    def ask_maker(self, case: Case) -> Outcome:
        return self.seen.run([self.psql, "-X", "-w", "-d", case.url], case.env, case.home)

    def settings(self, case: Case, share: float) -> dict[str, str]:
        values = {"host": HOSTS + SOCKETS + ["localhost"], "port": PORTS, "user": USERS, "dbname": DATABASES}
        chosen = {name: case.pick(*some) for name, some in values.items() if case.chance(share)}
        return chosen | ({"password": case.pick(*PASSWORDS)} if case.chance(share / 2) else {})

    def generate(self, case: Case) -> None:
        case.env |= {VARIABLES[name]: value for name, value in self.settings(case, 0.35).items()}
        if case.chance(0.1):
            case.env[case.pick(*VARIABLES.values())] = ""
        parts, query = {k: quote(v, safe="") for k, v in self.settings(case, 0.4).items()}, self.settings(case, 0.1)
        if case.chance(0.5):
            text = self.services(case)
            way = case.pick("home", "home", "variable", "system")
            name = {"home": ".pg_service.conf", "variable": "services", "system": "etc/pg_service.conf"}[way]
            path = case.save(name, text)
            case.env |= {"PGSERVICEFILE": path} if way == "variable" else {}
            case.env |= {"PGSYSCONFDIR": str(case.home / "etc")} if way == "system" else {}
            if way != "home" and case.chance(0.4):
                case.save(".pg_service.conf", self.services(case))
            service = case.pick(*["locks", "other", "locks-2"] * 4, "typo")
            (case.env if case.chance(0.5) else query).update({"PGSERVICE": service})
            query = {k.replace("PGSERVICE", "service"): v for k, v in query.items()}
        if case.chance(0.7):
            is_moved = case.chance(0.3)
            path = case.save("passwords" if is_moved else ".pgpass", self.passwords(case))
            case.env |= {"PGPASSFILE": path} if is_moved else {}
        # libpq misses the first section after a byte order mark.
        case.is_odd = any("service" in path.name for path in case.marked)
        login = parts.get("user", "") + (f":{parts['password']}" if "password" in parts else "")
        server = parts.get("host", "") + (f":{parts['port']}" if "port" in parts else "")
        path = f"/{parts['dbname']}" if "dbname" in parts else case.pick("", "/")
        case.url = f"{case.pick('postgres', 'postgresql')}://{login}{'@' * bool(login)}{server}{path}"
        case.url += "?" * bool(query) + "&".join(f"{name}={quote(value, safe='')}" for name, value in query.items())

    def services(self, case: Case) -> str:
        lines = []
        for name in case.random.sample(["locks", "other", "locks-2", "locks"], case.pick(2, 3, 4, 4)):
            lines += ["# for the team"] * case.chance(0.2) + [
                f"{case.pick('', '', ' ')}[{name}]{case.pick('', '', ' # x')}"
            ]
            for _ in range(case.pick(1, 1, 1, 2)):
                lines += [
                    f"{case.pick('', '', '  ')}{k}={v}{case.pick('', '', ' ')}"
                    for k, v in self.settings(case, 0.6).items()
                ]
            lines += case.pick([], [""], ["sslmode=prefer"], ["connect_timeout=10"], ["application_name=psql"])
        return "\n".join(lines) + "\n"

    def passwords(self, case: Case) -> str:
        lines = []
        for number in range(case.pick(1, 3, 8)):
            choices = [HOSTS + SOCKETS + ["localhost"], PORTS, DATABASES, USERS + ["root"]]
            fields = [case.pick(*some) if case.chance(0.3) else "*" for some in choices] + [
                f"{case.pick(*PASSWORDS)}{number}"
            ]
            line = ":".join(field.replace("\\", "\\\\").replace(":", "\\:") for field in fields)
            lines += [case.pick(*[""] * 8, "#", " ") + line + case.pick(*[""] * 8, " ", ":more")] + [""] * case.chance(
                0.1
            )
        return "\n".join(lines) + "\n"
