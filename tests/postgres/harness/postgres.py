"""A temporary PostgreSQL server on loopback."""

import contextlib
import os
import pwd
import shutil
import signal
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from support.api import unique
from support.certificates import self_signed
from support.waiting import PATIENCE, until

PASSWORD = "correct-horse-battery"
# A role that logs in with a client certificate.
CERTIFIED = "certified"
TABLES = ("lockgate_head", "lockgate_log", "lockgate_snapshot")


def unprivileged():
    """Options that make a subprocess drop root, which PostgreSQL refuses to run as."""
    if os.geteuid() != 0:
        return {}
    account = pwd.getpwnam("nobody")
    return {"user": account.pw_uid, "group": account.pw_gid, "extra_groups": []}


class Server:
    def __init__(self, directory, port, certificate):
        self.directory, self.port, self.certificate = directory, port, certificate

    def psql(self, statement, database="postgres"):
        command = ["psql", "-XAtq", "-h", self.directory, "-p", str(self.port), "-U", "postgres", "-d", database]
        return subprocess.run([*command, "-c", statement], capture_output=True, text=True, timeout=PATIENCE)

    def sql(self, statement, database="postgres"):
        result = self.psql(statement, database)
        assert result.returncode == 0, result.stderr
        return result.stdout.strip()

    def install(self, file: Path) -> Path:
        """Returns a copy of the file that only the server can read."""
        copy = Path(shutil.copy(file, self.directory / unique(file.name)))
        copy.chmod(0o600)
        if account := unprivileged():
            shutil.chown(copy, account["user"], account["group"])
        return copy

    @contextlib.contextmanager
    def configured(self, **settings: object) -> Iterator[None]:
        """Changes settings of the running server until the block ends."""
        before = {name: self.sql(f"SHOW {name}") for name in settings}
        try:
            self._reload({name: str(value) for name, value in settings.items()})
            yield
        finally:
            self._reload(before)

    def _reload(self, settings: dict[str, str]) -> None:
        for name, value in settings.items():
            self.sql(f"ALTER SYSTEM SET {name} = '{value}'")
        self.sql("SELECT pg_reload_conf()")
        until(lambda: all(self.sql(f"SHOW {name}") == value for name, value in settings.items()))

    def create_database(self):
        name = unique("db").replace("-", "_")
        self.sql(f"CREATE DATABASE {name} OWNER lockgate")
        return Database(self, name)


class Database:
    def __init__(self, server, name):
        self.server, self.name = server, name

    def url(self, port=None, password=PASSWORD, host="127.0.0.1"):
        return f"postgres://lockgate:{password}@{host}:{port or self.server.port}/{self.name}"

    def sql(self, statement):
        return self.server.sql(statement, self.name)

    def rows_with(self, text):
        return int(self.sql(f"SELECT count(*) FROM lockgate_log WHERE position('{text}'::bytea IN command) > 0"))

    def back_up(self):
        copies = "".join(f"CREATE TABLE old_{table} AS TABLE {table};" for table in TABLES)
        self.sql(f"BEGIN ISOLATION LEVEL REPEATABLE READ; {copies} COMMIT")

    def roll_back(self):
        """Returns to the backup, as a restore or a failover to a lagging standby would."""
        self.sql("".join(f"DELETE FROM {table}; INSERT INTO {table} TABLE old_{table};" for table in TABLES))

    def wipe(self):
        self.sql(f"DROP TABLE {', '.join(TABLES)}, lockgate_schema")


@contextlib.contextmanager
def start_server():
    # pytest's own directories are closed to other users.
    with tempfile.TemporaryDirectory(prefix="lockgate-postgres-") as name:
        directory, account = Path(name), unprivileged()
        certificate, key = self_signed(directory, "server")
        key.chmod(0o600)
        for path in (directory, certificate, key) if account else ():
            shutil.chown(path, account["user"], account["group"])
        initdb = ["initdb", "--no-sync", "--no-locale", "-U", "postgres", "--auth-local=trust"]
        initdb += ["--auth-host=scram-sha-256", "data"]
        subprocess.run(initdb, cwd=directory, check=True, stdout=subprocess.DEVNULL, timeout=4 * PATIENCE, **account)
        with socket.create_server(("127.0.0.1", 0)) as probe:
            port = probe.getsockname()[1]
        settings = {"port": port, "listen_addresses": "127.0.0.1", "unix_socket_directories": directory}
        settings |= {"ssl": "on", "shared_buffers": "16MB"}
        # Settings on the command line could not be changed later.
        with (directory / "data/postgresql.conf").open("a") as file:
            file.write(f"ssl_cert_file = '{certificate}'\nssl_key_file = '{key}'\n")
        rules = directory / "data/pg_hba.conf"
        rules.write_text(f"hostssl all {CERTIFIED} 127.0.0.1/32 cert\n{rules.read_text()}")
        command = ["postgres", "-D", "data", *(f"--{name}={value}" for name, value in settings.items())]
        with (directory / "log").open("w") as log:
            process = subprocess.Popen(command, cwd=directory, stdout=log, stderr=log, **account)
        try:
            server = Server(directory, port, certificate)

            def is_up():
                assert process.poll() is None, (directory / "log").read_text()
                return server.psql("SELECT 1").returncode == 0

            until(is_up)
            server.sql(f"CREATE ROLE lockgate LOGIN PASSWORD '{PASSWORD}'")
            server.sql(f"CREATE ROLE {CERTIFIED} LOGIN IN ROLE lockgate")
            yield server
        finally:
            process.send_signal(signal.SIGQUIT)
            process.wait(PATIENCE)
