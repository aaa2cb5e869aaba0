"""Drives the Java load generator in bench/kafka."""

import contextlib
import json
import select
import subprocess
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from harness.kafka.apache import java
from harness.kafka.topics import WAIT_SECONDS, Topics
from harness.process import COMMAND_SECONDS, BenchError, running

Result = dict[str, float]
# About 6 GB over all replicas. Lockgate's journals can hold a second copy.
MAX_STORED_RECORDS = 6_000_000


@dataclass(frozen=True)
class LeadIn:
    """The load before a measurement."""

    seconds: float
    # The load pauses while this runs.
    then: Callable[[], None] = lambda: None


@dataclass(frozen=True)
class Generator:
    process: subprocess.Popen[str]

    def run(
        self,
        topics: Topics,
        seconds: float,
        rate: int = 0,
        records: int | None = None,
        commit_ms: int | None = None,
        lead_in: LeadIn | None = None,
    ) -> Result:
        """Workload.java describes the parameters. By default, the lead-in adds a third to the pass."""
        lead_in = lead_in or LeadIn(seconds / 3)
        command = {
            "address": topics.address,
            "topics": list(topics.sizes),
            "rate": rate,
            "commitMillis": commit_ms,
            "leadInSeconds": lead_in.seconds,
            "seconds": seconds,
            "maxRecords": records or MAX_STORED_RECORDS // topics.replicas,
            "brokers": topics.broker_pids,
            "timeoutSeconds": int(WAIT_SECONDS),
        }
        self._exchange(json.dumps(command))
        try:
            lead_in.then()
        except BaseException:
            # The generator would take the next command for the signal to continue.
            self.process.kill()
            self.process.wait()
            raise
        return self._exchange("")

    def share(self, topics: Topics, records: int, consumers: int) -> Result:
        """Has share consumers accept a backlog."""
        command = {
            "address": topics.address,
            "topics": list(topics.sizes),
            "maxRecords": records,
            "brokers": topics.broker_pids,
            "timeoutSeconds": int(WAIT_SECONDS),
            "shareConsumers": consumers,
        }
        self._exchange(json.dumps(command))
        return self._exchange("")

    def _exchange(self, request: str) -> Result:
        assert self.process.stdout
        print(request, file=self.process.stdin, flush=True)
        is_readable = select.select([self.process.stdout], [], [], COMMAND_SECONDS)[0]
        if not is_readable or not (line := self.process.stdout.readline()):
            raise BenchError(f"the load generator exited or did not respond within {COMMAND_SECONDS:g} s")
        result: Result = json.loads(line)
        if "error" in result:
            raise BenchError(f"the load generator failed: {result['error']}")
        return result


@contextlib.contextmanager
def start_generator() -> Iterator[Generator]:
    command = [*java("-Xms1G", "-Xmx1G", "-Dlog4j2.level=OFF"), "Generator"]
    with running(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        yield Generator(process)
