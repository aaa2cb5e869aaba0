"""PgBouncer on loopback, in front of the temporary server."""

import contextlib
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

from support.broker import background
from support.waiting import PATIENCE, until

from harness.postgres import PASSWORD, Database, unprivileged


def psql(url: str, statement: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["psql", "-XAtq", url, "-c", statement], capture_output=True, text=True, timeout=PATIENCE)


@contextlib.contextmanager
def start_pgbouncer(directory: Path, database: Database, mode: str) -> Iterator[str]:
    """Yields the URL of a pool with one server connection, which all clients share."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    server, users, config = database.server, directory / "users", directory / "pgbouncer.ini"
    users.write_text(f'"lockgate" "{PASSWORD}"\n')
    lines = [
        "[databases]",
        f"* = host=127.0.0.1 port={server.port}",
        "[pgbouncer]",
        "listen_addr = 127.0.0.1",
        f"listen_port = {port}",
        "unix_socket_dir =",
        "auth_type = scram-sha-256",
        f"auth_file = {server.install(users)}",
        f"pool_mode = {mode}",
        "default_pool_size = 1",
    ]
    config.write_text("\n".join(lines) + "\n")
    with background(["pgbouncer", "--quiet", server.install(config)], **unprivileged()):
        until(lambda: psql(database.url(port), "SELECT 1").returncode == 0)
        yield database.url(port)
