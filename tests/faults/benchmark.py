"""One run of a benchmark: its processes, its waits and its results."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from timeouts import bound

TIMEOUT = round(bound(90))
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("LOCKGATE_")}


def execute(*command: object) -> str:
    """Returns the output of a command, which must succeed."""
    words = [str(word) for word in command]
    result = subprocess.run(words, env=ENVIRONMENT, capture_output=True, text=True, timeout=TIMEOUT)
    assert result.returncode == 0, f"{' '.join(words)}: {result.stdout}{result.stderr}"
    return result.stdout


def wait_until(what: str, condition: Callable[[], object], timeout: float = TIMEOUT) -> None:
    deadline = time.monotonic() + timeout
    while not condition():
        assert time.monotonic() < deadline, f"timed out after {timeout} s waiting until {what}"
        time.sleep(0.5)


def kill_group(process: subprocess.Popen[bytes]) -> None:
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait(TIMEOUT)


class Run:
    def __init__(self, name: str, directory: Path, is_smoke: bool) -> None:
        self.name, self.directory, self.is_smoke = name, directory, is_smoke
        self.cleanup, self.has_failed = ExitStack(), False

    def spawn(self, name: str, *command: object, **options: Any) -> subprocess.Popen[bytes]:
        """Starts a process that writes to NAME.out and NAME.log, and ends with the run. Options go to `Popen`."""
        with (self.directory / f"{name}.out").open("w") as out, (self.directory / f"{name}.log").open("w") as log:
            options = {"stdin": subprocess.DEVNULL, "stdout": out, "stderr": log, **options}
            process = subprocess.Popen([str(word) for word in command], env=ENVIRONMENT, process_group=0, **options)
        self.cleanup.callback(kill_group, process)
        return process

    def read(self, file: str) -> str:
        return (self.directory / file).read_text()

    def note(self, text: str) -> None:
        print(f"{self.name:10} {text}", file=sys.stderr)

    def report(self, figure: str, target: str, is_met: bool) -> None:
        """For the checks of tests/operations. A benchmark returns its figures instead."""
        self.note(f"{figure} (target: {target}) {'ok' if is_met else 'MISSED'}")
        self.has_failed |= not is_met
