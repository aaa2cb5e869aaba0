"""Client programs, which are configured only through their environment."""

import contextlib
import os
import signal
import subprocess
import sys
from pathlib import Path

from launcher import variables

from support.waiting import PATIENCE, unique, until

ROOT = Path(__file__).resolve().parents[2]
# A copy of programs/, next to the assembled packages.
PROGRAMS = Path(os.environ.get("LOCKGATE_PROGRAMS", ""))
DRIVERS = {
    "rust": [PROGRAMS / "conformance"],
    "python": [sys.executable, PROGRAMS / "conformance.py"],
    "node": ["node", PROGRAMS / "conformance.mjs"],
}


class Program:
    """A process group whose output is in files. Settings are named like its variables, without the prefix."""

    def __init__(self, directory, command, settings):
        self.command, self.out, self.log = command, directory / unique("out"), directory / unique("log")
        env = {"PATH": os.environ["PATH"]} | variables(settings)
        with self.out.open("w") as out, self.log.open("w") as log:
            streams = {"stdin": subprocess.PIPE, "stdout": out, "stderr": log}
            self.process = subprocess.Popen(command, cwd=directory, env=env, text=True, process_group=0, **streams)

    def __repr__(self):
        return f"{self.command}\n{self.out.read_text()[-6000:]}\n{self.log.read_text()[-6000:]}"

    def send(self, *words):
        print(*words, file=self.process.stdin, flush=True)

    def lines(self, prefix):
        """The complete lines that start with these words, without them."""
        lines = self.out.read_text().split("\n")[:-1]
        return [line.removeprefix(prefix).strip() for line in lines if f"{line} ".startswith(f"{prefix} ".lstrip())]

    def until(self, condition):
        until(lambda: condition() or self.process.poll() is not None, self.__repr__)
        assert condition(), str(self)

    def expect(self, prefix, count=1):
        self.until(lambda: len(self.lines(prefix)) >= count)
        return self.lines(prefix)

    def request(self, command, *words):
        count = len(self.lines(command)) + 1
        self.send(command, *words)
        return self.expect(command, count)[-1]

    def finish(self, code=0, patience=PATIENCE):
        until(lambda: self.process.poll() is not None, self.__repr__, patience)
        assert self.process.returncode == code, str(self)

    def kill(self):
        if self.process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait(PATIENCE)
        with contextlib.suppress(BrokenPipeError):
            self.process.stdin.close()

    def connections(self):
        """The inodes of the process's TCP sockets."""
        directory, targets = Path(f"/proc/{self.process.pid}"), set()
        for descriptor in (directory / "fd").iterdir():
            with contextlib.suppress(FileNotFoundError):
                targets.add(os.readlink(descriptor))
        inodes = {line.split()[9] for line in (directory / "net/tcp").read_text().splitlines()}
        return {inode for inode in inodes if f"socket:[{inode}]" in targets}
