"""Child processes that are bounded in time and stopped on every exit path."""

import contextlib
import json
import os
import shlex
import signal
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from timeouts import bound

ROOT = Path(__file__).resolve().parents[2]
COMMAND_SECONDS = bound(3600)
START_SECONDS = bound(60)
STOP_SECONDS = bound(10)
# The shard count unless a group chooses another. The broker's default depends on the machine.
SHARDS = 2
SHARDS_VARIABLE = "LOCKGATE_SHARDS_COUNT"

Command = Sequence[object]
# The variables of --set, which every child process gets.
overrides: dict[str, str] = {}


class BenchError(Exception):
    """A benchmark could not be run, or its result is unusable."""


def environment(variables: Mapping[str, str] | None) -> dict[str, str]:
    """The caller's environment, with a shard count and these variables in place of its Lockgate settings."""
    inherited = {
        name: value
        for name, value in os.environ.items()
        if not name.startswith("LOCKGATE_") or name == "LOCKGATE_TEST_TIMEOUT_FACTOR"
    }
    return {**inherited, SHARDS_VARIABLE: str(SHARDS), **(variables or {}), **overrides}


@contextlib.contextmanager
def running(
    command: Command, variables: Mapping[str, str] | None = None, **options: Any
) -> Iterator[subprocess.Popen[str]]:
    """Runs a command in its own process group, without the caller's Lockgate settings."""
    options = {"cwd": ROOT, "stdin": subprocess.DEVNULL, "env": environment(variables), **options}
    with subprocess.Popen([str(part) for part in command], text=True, process_group=0, **options) as process:
        try:
            yield process
        finally:
            # SIGINT lets a benchmark stop its brokers and remove their data.
            for stop in (signal.SIGINT, signal.SIGKILL):
                if process.poll() is None:
                    os.killpg(process.pid, stop)
                    with contextlib.suppress(subprocess.TimeoutExpired):
                        process.wait(STOP_SECONDS)


def output(command: Command, variables: Mapping[str, str] | None = None, **options: Any) -> str:
    """The standard output of a command that prints something and succeeds."""
    shown = shlex.join(str(part) for part in command)
    with running(command, variables, stdout=subprocess.PIPE, **options) as process:
        try:
            text, _ = process.communicate(timeout=COMMAND_SECONDS)
        except subprocess.TimeoutExpired:
            raise BenchError(f"{shown} did not finish within {COMMAND_SECONDS:g} s") from None
    if process.returncode or not text.strip():
        raise BenchError(f"{shown} exited with code {process.returncode}: {text.strip() or 'no output'}")
    return text


def parse_json(text: str) -> Any:
    """Parses the whole text, or else its last line: a script may print installation messages first."""
    try:
        return json.loads(text)
    except json.JSONDecodeError:
        return json.loads(text.splitlines()[-1])


def wait_until_ready(process: subprocess.Popen[str], log: Path, message: str) -> None:
    deadline = time.monotonic() + START_SECONDS
    while message not in log.read_text():
        if process.poll() is not None or time.monotonic() > deadline:
            raise BenchError(f"{process.args!r} exited or was not ready within {START_SECONDS:g} s:\n{log.read_text()}")
        time.sleep(0.05)
