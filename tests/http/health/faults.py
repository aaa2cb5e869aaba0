"""Faults that affect one broker's process or files."""

import contextlib
import os
import shutil
import socket
import subprocess
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NoReturn

import pytest

from support.broker import Broker, background
from support.waiting import PATIENCE, until

WRITES = "pwrite64,pwritev,pwritev2"
SYNCS = "fsync,fdatasync"


def not_run(reason: str) -> NoReturn:
    """Adds the reason to the list that ./test prints, and skips. Without that list, the test fails."""
    if not (path := os.environ.get("LOCKGATE_NOT_RUN")):
        pytest.fail(reason, pytrace=False)
    with open(path, "a") as file:
        file.write(f"tests/http: {reason}\n")
    pytest.skip(reason)


def files(broker: Broker, pattern: str) -> list[Path]:
    return sorted((broker.directory / "data").glob(pattern))


def journal(broker: Broker) -> list[Path]:
    return files(broker, "shards/0/journal/*.journal")


def segments(broker: Broker) -> list[Path]:
    """Those of the first topic."""
    return files(broker, "partitions/1-0/*.log")


def flip(path: Path, offset: int) -> None:
    with path.open("r+b") as file:
        os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, offset)[0] ^ 4]), offset)
        os.fsync(file.fileno())


@contextlib.contextmanager
def injected(broker: Broker, calls: str, effect: str, paths: Iterable[Path] = ()) -> Iterator[None]:
    """Makes system calls on these files, or on all, fail or hang. `effect` is as in strace's `--inject`."""
    only = [f"--trace-path={path}" for path in paths]
    output = broker.directory / "strace"
    command = ["strace", "-f", f"--attach={broker.process.pid}", f"--trace={calls}", f"--inject={calls}:{effect}"]
    with output.open("w") as file, background([*command, *only], stderr=file) as tracer:
        until(lambda: tracer.poll() is not None or " attached" in output.read_text())
        if tracer.poll() is not None:
            not_run(f"injecting I/O errors needs the right to trace a process: {output.read_text().strip()}")
        yield


@contextlib.contextmanager
def small_disk(place: Path) -> Iterator[None]:
    place.mkdir(parents=True)
    mount = ["mount", "-t", "tmpfs", "-o", "size=96m,mode=700", "lockgate-test", str(place)]
    if subprocess.run(mount, capture_output=True, timeout=PATIENCE).returncode:
        not_run("a full disk needs root and the right to mount")
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", place], check=True, timeout=PATIENCE)


@contextlib.contextmanager
def filled(broker: Broker) -> Iterator[None]:
    """Takes all free space of a broker's small disk."""
    data = broker.directory / "data"
    assert data.is_mount()
    with (data / "filler").open("wb", buffering=0) as file, contextlib.suppress(OSError):
        while True:
            file.write(bytes(1 << 20))
    yield
    (data / "filler").unlink()


@contextlib.contextmanager
def idle_connections(broker: Broker, count: int) -> Iterator[None]:
    host, port = broker.address.rsplit(":", 1)
    with contextlib.ExitStack() as stack:
        for _ in range(count):
            stack.enter_context(socket.create_connection((host, int(port)), PATIENCE))
        yield


def wrong_clock(offset: str) -> dict[str, str]:
    """The environment of a process whose wall clock is off, such as by `+2h`."""
    command = ["faketime", "-m", "-f", "+0", "printenv", "LD_PRELOAD"]
    library = subprocess.check_output(command, text=True, timeout=PATIENCE).strip()
    return {"LD_PRELOAD": library, "FAKETIME": offset, "FAKETIME_DONT_FAKE_MONOTONIC": "1"}


class Database:
    """A PostgreSQL server on loopback. It does not run as root, so its directory must be open to its own user."""

    def __init__(self, directory: Path) -> None:
        programs = sorted(Path("/usr/lib/postgresql").glob("*/bin/pg_ctl")) or [shutil.which("pg_ctl")]
        self.program = programs[-1] or not_run("pg_ctl is missing; install postgresql")
        self.directory, self.user = directory, "postgres" if os.geteuid() == 0 else None
        if self.user:
            shutil.chown(directory, self.user)
        with socket.create_server(("127.0.0.1", 0)) as probe:
            self.port = probe.getsockname()[1]
        self.url = f"postgres://lockgate@127.0.0.1:{self.port}/postgres"
        self.control("init", "-o", "--no-sync --username lockgate")

    def control(self, *arguments: str, check: bool = True) -> None:
        command = [self.program, "--silent", "--pgdata", self.directory, *arguments]
        subprocess.run(command, user=self.user, cwd=self.directory, check=check, timeout=2 * PATIENCE)

    def start(self) -> None:
        self.control("start", "--log", "log", "-o", f"-p {self.port} -h 127.0.0.1 -k {self.directory}")

    def stop(self) -> None:
        self.control("stop", "--mode", "immediate", check=False)
