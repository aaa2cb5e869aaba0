"""Runs `lockgate migrate` for the Redis and AMQP suites."""

import contextlib
import json
import os
import re
import subprocess
import tempfile
import uuid
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from launcher import BINARY
from timeouts import bound

# The sources' passwords contain it, and no output may.
SECRET = "s3cret"
TIMEOUT = bound(90)


def lacking(findings: dict[str, str]) -> list[str]:
    """The grants that the findings say the copier lacks."""
    return " ".join(re.findall(r"login, [^,]+, lacks ([^;]+);", " ".join(findings.values()))).split()


@dataclass
class Result:
    status: int
    report: dict[str, Any]
    stderr: str

    def findings(self, severity: str) -> dict[str, str]:
        """The problem and the remedy, by subject."""
        assert self.report, self.stderr
        wanted = [one for one in self.report["findings"] if one["severity"] == severity]
        return {one["subject"]: f"{one['problem']}; {one['remedy']}" for one in wanted}

    @property
    def errors(self) -> dict[str, str]:
        errors = self.findings("error")
        assert self.status == bool(errors), self
        return errors

    @property
    def warnings(self) -> dict[str, str]:
        return self.findings("warning")

    def succeeded(self) -> dict[str, Any]:
        assert not self.errors, self
        return self.report


@dataclass
class Running:
    process: subprocess.Popen[str]
    stderr: Path

    def log(self) -> str:
        return self.stderr.read_text()

    def wait(self) -> Result:
        stdout, _ = self.process.communicate(timeout=TIMEOUT)
        assert SECRET not in stdout + self.log()
        return Result(self.process.returncode, json.loads(stdout or "{}"), self.log())

    def stop(self) -> Result:
        self.process.terminate()
        return self.wait()


@dataclass
class Migration:
    server: str
    key: str
    url: str
    options: tuple[object, ...] = ()
    password: str = ""

    def with_grants(self, *grants: str) -> Migration:
        """The same migration with a new key that has only these grants."""
        command = [BINARY, "--server", self.server, "--api-key", self.key, "key", "create", uuid.uuid4().hex]
        command += [f"--grant={grant}" for grant in grants]
        return replace(self, key=subprocess.check_output(command, env={}, text=True, timeout=TIMEOUT).strip())

    @contextlib.contextmanager
    def start(self, *arguments: object) -> Iterator[Running]:
        """Kills the process at the end."""
        command = [BINARY, "--server", self.server, "--api-key", self.key, "--json", "migrate"]
        command += [*map(str, (*arguments, *self.options)), "--from", self.url]
        environment = {name: value for name, value in os.environ.items() if not name.startswith("LOCKGATE_")}
        environment["LOCKGATE_MIGRATE_PASSWORD"] = self.password
        with (
            tempfile.NamedTemporaryFile() as log,
            subprocess.Popen(command, env=environment, text=True, stdout=subprocess.PIPE, stderr=log) as process,
        ):
            running = Running(process, Path(log.name))
            try:
                yield running
            except Exception as error:
                error.add_note(running.log()[-3000:])
                raise
            finally:
                process.kill()

    def run(self, *arguments: object) -> Result:
        with self.start(*arguments) as running:
            return running.wait()
