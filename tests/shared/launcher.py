"""Starts and stops server processes on loopback. The `reference` package has those of other products."""

import errno
import os
import re
import secrets
import signal
import socket
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Mapping
from pathlib import Path
from typing import Any

BINARY = os.environ.get("LOCKGATE_BINARY") or str(Path(__file__).resolve().parents[2] / "target/debug/lockgate")
# No other process binds this loopback address or connects from it, so a port that is found free stays free.
HOST = f"127.{128 + (os.getpid() >> 16)}.{os.getpid() >> 8 & 255}.{os.getpid() & 255}"
_addresses: set[str] = set()


def free_address() -> str:
    """Returns a free address that no earlier call has returned."""
    while True:
        with socket.create_server((HOST, 0)) as probe:
            address = f"{HOST}:{probe.getsockname()[1]}"
        if address not in _addresses:
            _addresses.add(address)
            return address


def free_port() -> int:
    """For servers that must bind 127.0.0.1. Prefer `free_address`, because another process can take this port."""
    while True:
        # Outgoing connections take their ports from 32768 upwards.
        port = 20_000 + secrets.randbelow(10_000)
        try:
            socket.create_server(("127.0.0.1", port)).close()
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
        else:
            return port


def shard_count(default: int) -> int:
    """For brokers whose tests must pass with any number of shards."""
    return int(os.environ.get("LOCKGATE_TEST_SHARDS") or default)


def variables(settings: Mapping[str, object]) -> dict[str, str]:
    """Settings are named like their environment variables, in lower case and without the prefix."""
    return {f"LOCKGATE_{name.upper()}": str(value) for name, value in settings.items()}


def create_secret(directory: Path, timeout: float, binary: str = BINARY) -> Path:
    """Returns the path of a new cluster secret."""
    secret = directory / "secret"
    subprocess.run([binary, "cluster", "secret", "--file", secret], check=True, capture_output=True, timeout=timeout)
    return secret


class ServerProcess(ABC):
    """A restartable server whose data, output and log are in one directory. `timeout` bounds each wait, in seconds."""

    process: subprocess.Popen[bytes] | None = None
    # The exit status after a graceful shutdown.
    stopped_status = 0

    def __init__(self, directory: Path, timeout: float) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.directory, self.timeout = directory, timeout

    @abstractmethod
    def launch(self) -> None:
        """Starts the process without waiting for it."""

    @abstractmethod
    def wait_ready(self) -> None:
        """Waits until the server accepts clients."""

    def wait_for_output(self, file: str, pattern: str, offset: int = 0) -> re.Match[str]:
        """Waits until a file of the running server has a match after `offset` bytes."""
        deadline = time.monotonic() + self.timeout
        while True:
            assert self.is_running(), self.log()
            if found := re.search(pattern, (self.directory / file).read_bytes()[offset:].decode(errors="replace")):
                return found
            assert time.monotonic() < deadline, f"the server was not ready within {self.timeout} s\n{self.log()}"
            time.sleep(0.02)

    def start(self) -> None:
        self.launch()
        self.wait_ready()

    def is_running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def stop(self) -> None:
        """Requests a graceful shutdown, which must succeed."""
        assert self.process, "the server was never started"
        self.process.terminate()
        assert self.process.wait(self.timeout) == self.stopped_status, self.log()

    def restart(self) -> None:
        self.stop()
        self.start()

    def freeze(self) -> None:
        """Sends SIGSTOP and waits for the stop: all threads keep running until one of them handles the signal."""
        assert self.process, "the server was never started"
        self.process.send_signal(signal.SIGSTOP)
        deadline = time.monotonic() + self.timeout
        while not os.waitid(os.P_PID, self.process.pid, os.WSTOPPED | os.WNOHANG | os.WNOWAIT):
            assert time.monotonic() < deadline, f"the server did not stop within {self.timeout} s"
            time.sleep(0.002)

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait(self.timeout)

    def log(self) -> str:
        return (self.directory / "log").read_text()


class BrokerProcess(ServerProcess):
    """A Lockgate node."""

    @abstractmethod
    def server_command(self) -> list[str]:
        """The command line of the next start, without the data directory."""

    @abstractmethod
    def server_environment(self) -> Mapping[str, str]:
        """The whole environment of the next start."""

    def launch(self, **options: Any) -> None:
        """Options go to `Popen`. `wait_ready` needs the default `stdout`, and `log` the default `stderr`."""
        command, env = [*self.server_command(), "--data-dir", "data"], self.server_environment()
        with (self.directory / "out").open("w") as out, (self.directory / "log").open("a") as log:
            options = {"stdout": out, "stderr": log, **options}
            self.process = subprocess.Popen(command, cwd=self.directory, env=env, **options)

    def wait_ready(self) -> None:
        """Waits for the ready line, then sets `ready_line`, the admin `url` and the admin `key`."""
        ready = self.wait_for_output("out", r"is ready: .*admin (\S+),")
        self.ready_line, self.url = ready[0], ready[1]
        self.key = (self.directory / "data/admin-key").read_text().strip()

    def close(self) -> None:
        """Kills the broker, and fails if it has panicked."""
        self.kill()
        assert "panicked" not in self.log(), self.log()
