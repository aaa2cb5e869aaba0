"""Temporary servers on loopback."""

import contextlib
import os
import pwd
import secrets
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from harness.process import BenchError, free_ports, output, running, wait_until_ready


@contextlib.contextmanager
def cluster(lockgate: Path, settings: dict[str, str]) -> Iterator[str]:
    """Starts three brokers and yields their addresses. The brokers of `bench produce --own` cannot take settings."""
    addresses = [f"127.0.0.1:{port}" for port in free_ports(6)]
    clients, peers = addresses[:3], addresses[3:]
    with tempfile.TemporaryDirectory(prefix="lockgate-cluster-") as directory, contextlib.ExitStack() as stack:
        Path(directory, "secret").write_text(output([lockgate, "cluster", "secret"]))
        brokers = []
        for node, (client, peer) in enumerate(zip(clients, peers, strict=True), 1):
            command = [lockgate, "server", "--node-id", node, "--data-dir", f"node-{node}", "--end-with-stdin"]
            command += ["--listen", client, "--admin", "127.0.0.1:0", "--peer-listen", peer]
            command += ["--join", ",".join(peers), "--cluster-secret-file", "secret"]
            log = Path(directory, f"log-{node}")
            file = stack.enter_context(log.open("w"))
            broker = running(command, settings, cwd=directory, stdin=subprocess.PIPE, stdout=file, stderr=file)
            brokers.append((stack.enter_context(broker), log))
        for process, log in brokers:
            wait_until_ready(process, log, "lockgate is ready")
        yield ",".join(clients)
        # A graceful shutdown would checkpoint data that is about to be removed.
        for process, _ in brokers:
            process.kill()
            process.wait()


@contextlib.contextmanager
def postgres() -> Iterator[Path]:
    """Starts PostgreSQL with its default durability and yields a file with its URL."""
    initdb = shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
    if initdb is None:
        raise BenchError("initdb was not found; install PostgreSQL or add its programs to PATH")
    with tempfile.TemporaryDirectory(prefix="lockgate-postgres-") as directory:
        options: dict[str, Any] = {"cwd": directory}
        if os.geteuid() == 0:
            # PostgreSQL refuses to run as root.
            account = pwd.getpwnam("nobody")
            os.chown(directory, account.pw_uid, account.pw_gid)
            options |= {"user": account.pw_uid, "group": account.pw_gid, "extra_groups": []}
        password, (port,) = secrets.token_hex(), free_ports(1)
        Path(directory, "password").write_text(password)
        login = ["--username=lockgate", "--auth=scram-sha-256", "--pwfile=password"]
        output([initdb, "--no-sync", "--no-locale", *login, "data"], **options)
        command = [Path(initdb).with_name("postgres"), "-D", "data", "-h", "127.0.0.1", "-p", port, "-k", ""]
        log, url = Path(directory, "log"), Path(directory, "url")
        url.write_text(f"postgres://lockgate:{password}@127.0.0.1:{port}/postgres?sslmode=disable")
        with log.open("w") as file, running(command, stdout=file, stderr=file, **options) as process:
            wait_until_ready(process, log, "ready to accept connections")
            yield url
