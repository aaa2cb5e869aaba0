"""The applications that install.sh has installed, as child processes."""

import os
import subprocess
import sys
from pathlib import Path

from reference.kafka import java

from support.waiting import PATIENCE, unique, until

INSTALLED = Path(os.environ["LOCKGATE_KAFKA_APPS"])
PROGRAMS = Path(__file__).parent / "programs"
# Longer than the default session timeouts, which a failover can make a group wait for.
TIMEOUT = 3 * PATIENCE
# Directories of jars, by name.
JARS = {path.name: path for path in sorted(INSTALLED.glob("java-*"))}
CONNECT = "org.apache.kafka.connect.cli.ConnectDistributed"
COMMANDS = {
    **{name: [*java(jars, INSTALLED / "classes"), "Client"] for name, jars in JARS.items()},
    **{f"connect-{name}": [*java(jars), CONNECT] for name, jars in JARS.items()},
    **{name: [INSTALLED / "venv/bin/python", PROGRAMS / f"with_{name}.py"] for name in ("faust", "quix")},
    **{
        name: [*java(INSTALLED / f"{name}-jars", INSTALLED / f"{name}-classes"), "Count"]
        for name in ("streams", "flink")
    },
    **{name: [INSTALLED / name] for name in ("sarama", "franz", "franz-reader")},
    "kcat": ["kcat"],
    "sharer": [*java(JARS[max(JARS)], INSTALLED / "classes"), "Sharer"],
    "librdkafka": [sys.executable, PROGRAMS / "with_librdkafka.py"],
}


class Application:
    """A process in a new working directory, so it starts without local state."""

    def __init__(self, parent, name, *arguments):
        directory = parent / unique(name)
        directory.mkdir()
        self.out, self.err = directory / "stdout", directory / "stderr"
        with self.out.open("w") as out, self.err.open("w") as err:
            command = [*COMMANDS[name], *arguments]
            self.process = subprocess.Popen(
                command, cwd=directory, stdin=subprocess.PIPE, stdout=out, stderr=err, bufsize=0
            )

    def lines(self):
        return self.out.read_text().split("\n")[:-1]

    def report(self):
        return f"{self.err}:\n{self.err.read_text(errors='replace')[-3000:]}"

    def check(self):
        assert self.process.poll() is None, f"exit code {self.process.returncode}; {self.report()}"

    def until(self, condition):
        return until(lambda: self.check() or condition(), self.report, TIMEOUT)

    def send(self, line):
        self.check()
        self.process.stdin.write(f"{line}\n".encode())

    def finish(self):
        self.process.stdin.close()
        assert self.process.wait(TIMEOUT) == 0, self.report()

    def stop(self):
        self.check()
        self.process.terminate()
        self.process.wait(TIMEOUT)

    def close(self):
        self.process.kill()
        self.process.wait(PATIENCE)
