"""The option files and variables of MariaDB, and its client."""

import socket
from functools import partial
from pathlib import Path
from urllib.parse import quote

from harness import Case, Outcome, Seen, listen, receive

HOSTS, PORTS = ["127.0.0.1", "127.0.0.2"], ["3306", "3307"]
SOCKETS = ["/run/mysqld/mysqld.sock", "/run/other/mysql.sock"]
USERS, DATABASES = ["ann", "Bob", "a b", "app@db"], ["locks", "Work"]
PASSWORDS = ["SECRET", "SECRET#1", "SECRET\\sx", "SECRET 2", "SECRET=ü;", "SECRET'3"]
GROUPS = ["client"] * 5 + ["mysql", "client-server", "client-mariadb", "mariadb-client", "Client", "client_prod"]

# The capabilities LONG_PASSWORD, CONNECT_WITH_DB, PROTOCOL_41, TRANSACTIONS and SECURE_CONNECTION; MULTI_STATEMENTS,
# MULTI_RESULTS and PLUGIN_AUTH.
CONNECT_WITH_DB, LOW, HIGH = 0x8, 0xA209, 0x000B
GREETING = (
    b"\x0a8.0.40\0\1\0\0\0saltsalt\0"
    + LOW.to_bytes(2, "little")
    + b"\x2d\2\0"
    + HIGH.to_bytes(2, "little")
    + b"\x15"
    + bytes(10)
    + b"saltsaltsalt\0mysql_native_password\0"
)


class Tool:
    def __init__(self, folder: Path, home: Path) -> None:
        self.seen = Seen()
        for address in [*((host, int(port)) for host in HOSTS for port in PORTS), *SOCKETS]:
            listen(address, partial(self.serve, address))

    def serve(self, address: object, connection: socket.socket) -> None:
        report = self.seen.reporter()
        connection.sendall(len(GREETING).to_bytes(4, "little") + GREETING)
        if login := receive(connection, int.from_bytes(receive(connection, 4)[:3], "little")):
            user, _, rest = login[32:].partition(b"\0")
            proof, rest = rest[1 : 1 + rest[0]], rest[1 + rest[0] :]
            database = rest.partition(b"\0")[0] if login[0] & CONNECT_WITH_DB else None
            report((address, user, proof.hex(), database), True)

    def ask_maker(self, case: Case) -> Outcome:
        return self.seen.run(["mariadb", *case.args], case.env, case.home)

    def generate(self, case: Case) -> None:
        values = {"MYSQL_HOST": HOSTS, "MYSQL_TCP_PORT": PORTS, "MYSQL_UNIX_PORT": SOCKETS, "MYSQL_PWD": PASSWORDS}
        case.env |= {name: case.pick(*some) for name, some in values.items() if case.chance(0.15)}
        case.env |= {"MYSQL_GROUP_SUFFIX": "_prod"} if case.chance(0.2) else {}
        text = self.options(case)
        if case.chance(0.25):
            text += f"!include {case.save('more.cnf', self.options(case))}\n" + self.options(case) * case.chance(0.5)
        if case.chance(0.2):
            for name in ["b.cnf", "a.cnf", "c.txt"]:
                case.save(f"conf.d/{name}", self.options(case))
            text += f"!includedir {case.home}/conf.d{case.pick('', '/')}\n"
        case.save(".my.cnf", "[mysql]\ndatabase=usual\n" + text)
        # The client cuts the last character off such a line.
        last_line = case.files[case.home / ".my.cnf"].rpartition("\n")[2]
        case.is_odd = last_line.startswith("!") and not last_line.endswith("/")
        if case.chance(0.2):
            case.save("server/my.cnf", self.options(case))
            case.env[case.pick("MYSQL_HOME", "MARIADB_HOME")] = str(case.home / "server")
        named = {"user": USERS, "host": HOSTS, "database": DATABASES}
        parts = {name: case.pick(*some) for name, some in named.items() if case.chance(0.35)}
        parts |= {"password": case.pick(*PASSWORDS)} if "user" in parts and case.chance(0.3) else {}
        parts |= {"port": case.pick(*PORTS)} if "host" in parts and case.chance(0.5) else {}
        # A host in a URL means TCP.
        case.args = [f"--{name}={value}" for name, value in parts.items()] + ["--protocol=tcp"] * ("host" in parts)
        login = ":".join(quote(parts[name], safe="") for name in ["user", "password"] if name in parts)
        server = ":".join(parts[name] for name in ["host", "port"] if name in parts)
        case.url = f"mysql://{login}{'@' * bool(login)}{server}/{parts.get('database', '')}"

    def options(self, case: Case) -> str:
        values = {"user": USERS, "password": PASSWORDS, "host": HOSTS + ["localhost"], "port": PORTS, "socket": SOCKETS}
        values |= {"database": DATABASES}
        lines = ["# made by hand"] * case.chance(0.2)
        for _ in range(case.pick(1, 1, 2, 3)):
            lines.append(f"[{case.pick(*GROUPS, 'mysqld', 'mysqldump')}]{case.pick('', '', ' # why', ' ')}")
            for name, some in values.items():
                if case.chance(0.4):
                    value = case.pick("{}", "{}", '"{}"', "'{}'").format(case.pick(*some))
                    name = case.pick(*[name] * 8, f"loose-{name}", name.upper())
                    equals, end = case.pick("=", "=", " = ", "\t= "), case.pick("", "", "", " ", " # why")
                    lines.append(f"{case.pick('', '', '  ')}{name}{equals}{value}{end}")
            lines += case.pick([], [], [""], ["; port=1"], ["default-character-set=utf8mb4"], ["protocol=tcp"])
        return "\n".join(lines) + "\n"
