"""Runs `lockgate migrate`, and checks what every report must satisfy."""

import contextlib
import json
import re
import shlex
import subprocess
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from launcher import BINARY

from support.brokers import ENVIRONMENT
from support.waiting import PATIENCE, unique, until

from .endpoint import Config, Endpoint, Lockgate, binary

TIMEOUT = 3 * PATIENCE


@dataclass(frozen=True)
class Outcome:
    # Empty if the command failed as a whole.
    report: dict[str, Any]
    output: str

    def topic(self, name: str) -> dict[str, Any]:
        found: list[dict[str, Any]] = [topic for topic in self.report["topics"] if topic["name"] == name]
        assert len(found) == 1, self.output
        return found[0]

    def expect(self, severity: str, *patterns: str) -> str:
        """One finding must match all patterns. Returns its remedy."""
        for one in self.report.get("findings", []):
            if one["severity"] == severity and all(re.search(pattern, " ".join(one.values())) for pattern in patterns):
                return str(one["remedy"])
        raise AssertionError(f"no {severity} matches {patterns}\n{self.output}")


class Command:
    def __init__(self, directory: Path, arguments: list[str], environment: dict[str, str]) -> None:
        name = unique("migrate")
        self.out, self.err, self.arguments = directory / f"{name}.out", directory / f"{name}.err", arguments
        with self.out.open("w") as out, self.err.open("w") as err:
            self.process = subprocess.Popen(
                arguments, env=environment, stdin=subprocess.DEVNULL, stdout=out, stderr=err
            )

    def output(self) -> str:
        return self.out.read_text() + self.err.read_text()[-4000:]

    def until(self, condition: Callable[[], object]) -> None:
        """The command must keep running meanwhile."""
        until(lambda: self.process.poll() is not None or condition(), self.output)
        assert self.process.poll() is None, self.output()

    def wait(self, code: int = 0) -> Outcome:
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.process.wait(TIMEOUT)
        status = self.process.returncode
        assert status == code, f"{' '.join(self.arguments)}\n{self.output()}"
        assert "panicked" not in self.err.read_text(), self.output()
        report = json.loads(self.out.read_text() or "{}")
        if report or code == 0:
            assert report["source"] == "kafka"
            assert all(one["subject"] and one["problem"] and one["remedy"] for one in report["findings"]), report
            assert any(one["severity"] == "error" for one in report["findings"]) == bool(code), report
        return Outcome(report, self.output())

    def stop(self, code: int = 0) -> Outcome:
        self.process.terminate()
        return self.wait(code)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait(PATIENCE)


class Migration(contextlib.ExitStack):
    """Moves the topics whose names start with `prefix`. Leaving the context kills its commands."""

    def __init__(self, directory: Path, source: Endpoint, target: Lockgate) -> None:
        super().__init__()
        self.directory, self.source, self.target = directory, source, target
        self.prefix = unique("test") + "-"
        self.url, self.selection = f"kafka://{source.address}", ["--topic", f"{self.prefix}*"]
        self.environment: dict[str, str] = ENVIRONMENT | {"LOCKGATE_API_KEY": target.key}

    def topic(
        self, name: str = "orders", records: int = 10, partitions: int = 1, settings: Config | None = None
    ) -> str:
        """Creates and fills a topic on the source."""
        topic = self.source.create(self.prefix + name, partitions, settings)
        if records:
            self.source.write(topic, binary(records, partitions))
        return topic

    def arguments(self, *arguments: object) -> list[str]:
        options = [*map(str, arguments), "--from", self.url, *self.selection]
        return [BINARY, "--server", self.target.address, "--json", "migrate", *options]

    def start(self, *arguments: object) -> Command:
        command = Command(self.directory, self.arguments(*arguments), self.environment)
        self.callback(command.kill)
        return command

    def run(self, *arguments: object, code: int = 0) -> Outcome:
        return self.start(*arguments).wait(code)

    def finish(self, *arguments: object, code: int = 0) -> Outcome:
        return self.run("finish", "--quiet-for", "200ms", *arguments, code=code)

    def apply(self, remedy: str, stdin: str = "") -> None:
        """Runs a remedy's first command on the target."""
        self.target.cluster.cli(*shlex.split(re.findall("`lockgate (.*?)`", remedy)[0]), stdin=stdin)

    def follow(self) -> Command:
        return self.start("copy", "--follow")

    def catch_up(self, copier: Command, *topics: str) -> None:
        """Waits until the target has what the source has now."""
        goals = {topic: self.source.ends(topic) for topic in topics}

        def has_arrived(topic: str) -> bool:
            ends = self.target.ends(topic)
            return len(ends) == len(goals[topic]) and all(map(int.__ge__, ends, goals[topic], strict=True))

        copier.until(lambda: all(map(has_arrived, topics)))

    def assert_same(self, *topics: str) -> None:
        for topic in topics:
            assert self.target.ends(topic) == self.source.ends(topic), topic
            assert self.target.read(topic) == self.source.read(topic), topic

    def assert_open(self, topic: str) -> None:
        """A producer continues at the source's end offset."""
        assert self.target.write(topic, binary(1)) == self.source.ends(topic)[:1], topic
