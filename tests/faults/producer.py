"""A long-lived `lockgate produce`, whose quorum acknowledgements are timed."""

import json
import select
import time
from collections.abc import Mapping, Sequence
from subprocess import PIPE
from typing import NamedTuple

from benchmark import TIMEOUT
from cluster import Cluster


class Ack(NamedTuple):
    partition: int
    seconds: float


class Producer:
    """The records' values count up from 1."""

    def __init__(self, cluster: Cluster, topic: str) -> None:
        self.run, self.sent, self.partitions = cluster.run, 0, len(cluster.leaders(topic))
        command = cluster.command("produce", topic, "--format", "json", "--acks", "/dev/stdout", "--timeout", TIMEOUT)
        self.process = self.run.spawn("producer", *command, stdin=PIPE, stdout=PIPE, bufsize=0)

    def publish(self, records: Sequence[Mapping[str, object]]) -> list[Ack]:
        """Publishes records concurrently, and returns their acknowledgements in the same order."""
        assert self.process.stdin and self.process.stdout
        start, acks = time.monotonic(), {}
        for record in records:
            self.sent += 1
            self.process.stdin.write(json.dumps({**record, "value": str(self.sent)}).encode() + b"\n")
        for _ in records:
            assert select.select([self.process.stdout], [], [], TIMEOUT)[0], f"a write took over {TIMEOUT} s"
            fields = self.process.stdout.readline().split()
            assert len(fields) == 3, self.run.read("producer.log")
            acks[int(fields[0])] = Ack(int(fields[1]), time.monotonic() - start)
        return [acks[line] for line in sorted(acks)]

    def load(self, seconds: float) -> list[float]:
        """Publishes rounds of one record per partition, 20 ms apart. Returns each record's latency, in seconds."""
        end = time.monotonic() + seconds
        latencies: list[float] = []
        while time.monotonic() < end:
            latencies += [ack.seconds for ack in self.publish([{"partition": n} for n in range(self.partitions)])]
            time.sleep(0.02)
        return latencies
