"""Measures the copy rate from Apache Kafka, the publish rate, and the copier's memory, for bench/run.

`lockgate bench produce` and the copier take turns writing uncompressed batches of one shape to one broker. The result
has the medians of the rounds. The copy's time is that of the whole command, and Kafka shares the CPUs with it.
"""

import argparse
import json
import random
import statistics
import subprocess
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

from hooks import flush
from reference.kafka import start_kafka

from harness.endpoint import Endpoint, Lockgate
from harness.migration import TIMEOUT, Migration
from support import brokers
from support.wire import Wire, batch

IN_FLIGHT = 512


@dataclass(frozen=True)
class Workload:
    move: Migration
    size: int
    batch_records: int
    partitions: int

    def fill(self, topic: str, megabytes: int) -> int:
        """Returns the number of records."""
        data = batch([random.randbytes(self.size) for _ in range(self.batch_records)])
        count = max(1, megabytes * 10**6 // (self.size * self.batch_records))
        self.move.source.create(topic, self.partitions)
        with Wire(self.move.source.address) as wire:
            for number in range(count):
                if code := wire.produce(topic, data, partition=number % self.partitions).error_code:
                    raise RuntimeError(f"Kafka rejected a batch with error {code}")
        return count * self.batch_records

    def publish(self, records: int) -> float:
        """MB of values per second."""
        cluster = self.move.target.cluster
        topic = cluster.topic(self.partitions)
        shape = ["--size", self.size, "--batch-records", self.batch_records, "--records", records]
        # With its default window, the publisher would mostly wait for syncs, which flatters the copier.
        shape += ["--idempotent", "off", "--in-flight", IN_FLIGHT]
        start = time.monotonic()
        cluster.json("bench", "produce", "--topic", topic, "--warmup", 0, *shape)
        return self.conclude(topic, records, time.monotonic() - start)

    def copy(self, topic: str, records: int) -> tuple[float, float]:
        """MB of values per second, and the peak RSS in MiB."""
        self.move.selection, peak = ["--topic", topic], self.move.directory / "peak"
        # A direct child's peak would include this process's memory from before the exec.
        command = ["time", "--format=%M", f"--output={peak}", "timeout", str(TIMEOUT), *self.move.arguments("copy")]
        start = time.monotonic()
        result = subprocess.run(command, env=self.move.environment, capture_output=True, text=True)
        if result.returncode:
            raise RuntimeError(f"the copy failed: {result.stdout}{result.stderr}")
        return self.conclude(topic, records, time.monotonic() - start), int(peak.read_text()) / 1024

    def conclude(self, topic: str, records: int, seconds: float) -> float:
        """Checks and deletes the topic, and keeps its writeback out of the next measurement."""
        target = self.move.target
        if (stored := sum(target.ends(topic))) != records:
            raise RuntimeError(f"{topic} has {stored} records instead of {records}")
        target.delete(topic)
        flush(target.cluster.nodes.values())
        return records * self.size / 1e6 / seconds


def measure(workload: Workload, megabytes: int, count: int) -> list[dict[str, float]]:
    small, large = workload.fill("small", megabytes // 10), workload.fill("large", megabytes)
    # Kafka's writeback would compete with the broker's syncs.
    subprocess.run(["sync", "--file-system", workload.move.directory], check=True, timeout=TIMEOUT)
    # The first copy also pays for creating journal files, and for Kafka's JIT compiler.
    workload.copy("large", large)
    rounds = []
    for _ in range(count):
        publish_rate = workload.publish(large)
        copy_rate, large_peak = workload.copy("large", large)
        _, small_peak = workload.copy("small", small)
        rounds.append({"copy": copy_rate, "publish": publish_rate, "large": large_peak, "small": small_peak})
    return rounds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--size", type=int, default=1024, help="bytes per record")
    parser.add_argument("--batch-records", type=int, default=64, help="records per batch")
    parser.add_argument("--partitions", type=int, default=4)
    parser.add_argument("--megabytes", type=int, default=1000, help="MB of the 10x topic")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()

    with (
        tempfile.TemporaryDirectory() as path,
        start_kafka(Path(path)) as kafka,
        brokers.single(Path(path), journal_file_bytes="64MiB") as cluster,
        Migration(Path(path), Endpoint(kafka.address, kafka.nodes[1]), Lockgate(cluster)) as move,
    ):
        workload = Workload(move, options.size, options.batch_records, options.partitions)
        rounds = measure(workload, options.megabytes, options.rounds)

    median = {name: statistics.median(one[name] for one in rounds) for name in rounds[0]}
    print(json.dumps({"rate": [median["copy"], median["publish"]], "peak": [median["large"], median["small"]]}))


if __name__ == "__main__":
    main()
