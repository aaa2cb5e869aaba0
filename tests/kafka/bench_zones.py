"""Measures consumers behind a gateway in a cluster of three zones, for bench/run.

The gateway has a replica of the partition, and a private broker in another zone leads it. Direct clients use that
broker's internal listener. The paths take turns, and each figure is the median of the rounds.
"""

import argparse
import json
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from timeouts import bound

from support.brokers import Cluster
from support.zones import Zones, zones

LEADER = 2
SIZE = 1024
STEP_SECONDS = bound(60)
# The load that consumers follow: records per second, and per batch.
RATE, BATCH_RECORDS = 8000, 16


def bench(cluster: Cluster, action: str, topic: str, *options: object) -> Any:
    report = cluster.json("bench", action, "--topic", topic, "--size", SIZE, "--warmup", 0, *options)
    if report["errors"]:
        raise RuntimeError(f"bench {action} failed: {report}")
    return report


def kcat(cluster: Cluster, topic: str, offset: int, records: int) -> list[str]:
    # By default, librdkafka pauses for a second whenever its queue is full.
    options = ["-X", "queued.max.messages.kbytes=1000000", "-X", "queued.min.messages=10000000", "-f", ""]
    return ["kcat", "-b", cluster.address, "-C", "-q", "-t", topic, "-o", str(offset), "-c", str(records), *options]


class Workload:
    def __init__(self, cluster: Zones, megabytes: int, seconds: int) -> None:
        self.cluster, self.direct = (
            cluster,
            Cluster(cluster.nodes, cluster.nodes[LEADER].settings["listener_inside_bind"]),
        )
        self.backlog, self.live = cluster.topic_led_by(LEADER), cluster.topic_led_by(LEADER)
        self.backlog_records, self.live_records = megabytes * 10**6 // SIZE // 64 * 64, seconds * RATE
        self.live_load = ["--rate", RATE, "--batch-records", BATCH_RECORDS, "--records", self.live_records]
        # A follower keeps recent records only if it has had a reader. Both paths have one, and so read from memory.
        self.extend_backlog(64)
        for path in (self.cluster, self.direct):
            self.native_rate(path)
        self.extend_backlog(self.backlog_records - 64)

    def extend_backlog(self, records: int) -> None:
        bench(self.direct, "produce", self.backlog, "--batch-records", 64, "--records", records)
        self.cluster.sync()

    def native_rate(self, path: Cluster) -> float:
        return float(bench(path, "consume", self.backlog)["records_per_second"])

    def kafka_rate(self, path: Cluster) -> float:
        command, start = kcat(path, self.backlog, 0, self.backlog_records), time.monotonic()
        # Without a pipe to wait on, a timeout makes Python poll for the exit every 50 ms, which is a tenth of a pass.
        subprocess.run(command, stdout=subprocess.PIPE, check=True, timeout=STEP_SECONDS)
        return self.backlog_records / (time.monotonic() - start)

    def latency_ms(self, path: Cluster) -> float:
        """The producer takes the same path as the consumer."""
        return float(bench(path, "e2e", self.live, *self.live_load)["latency_us"]["p50"]) / 1000

    def publish(self) -> None:
        bench(self.cluster, "produce", self.live, *self.live_load)

    def follow_with_kafka(self) -> None:
        end = self.cluster.partitions(self.live)[0]["high_watermark"]
        with subprocess.Popen(kcat(self.cluster, self.live, end, self.live_records)) as consumer:
            try:
                self.publish()
                consumer.wait(STEP_SECONDS)
            finally:
                consumer.kill()

    def cross_zone_bytes(self, action: Callable[[], object]) -> int:
        """Of every purpose, so that Raft's additional messages count."""
        before = self.cluster.counter("lockgate_cross_zone_bytes_total")
        action()
        self.cluster.sync()
        return self.cluster.counter("lockgate_cross_zone_bytes_total") - before

    def shares(self) -> dict[str, float]:
        """The bytes that a consumer adds between zones, in percent of those that it reads."""
        backlog, live, alone = (
            self.backlog_records * SIZE,
            self.live_records * SIZE,
            self.cross_zone_bytes(self.publish),
        )
        return {
            "native_backlog": 100 * self.cross_zone_bytes(partial(self.native_rate, self.cluster)) / backlog,
            "kafka_backlog": 100 * self.cross_zone_bytes(partial(self.kafka_rate, self.cluster)) / backlog,
            "native_live": 100 * (self.cross_zone_bytes(partial(self.latency_ms, self.cluster)) - alone) / live,
            "kafka_live": 100 * (self.cross_zone_bytes(self.follow_with_kafka) - alone) / live,
        }

    def compare(self, measure: Callable[[Cluster], float], rounds: int) -> dict[str, float]:
        paths = {"gateway": self.cluster, "direct": self.direct}
        results: dict[str, list[float]] = {name: [] for name in paths}
        for number in range(rounds):
            for name in sorted(paths, reverse=number % 2 == 1):
                results[name].append(measure(paths[name]))
        return {name: statistics.median(figures) for name, figures in results.items()}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=512, help="size of the backlog")
    parser.add_argument("--seconds", type=int, default=3, help="duration of each live load")
    parser.add_argument("--rounds", type=int, default=5, help="measurements per path")
    options = parser.parse_args()

    with tempfile.TemporaryDirectory() as path, zones(Path(path), True, journal_file_bytes="64MiB") as cluster:
        workload = Workload(cluster, options.megabytes, options.seconds)
        report = {"cross_zone_percent": workload.shares()}
        for measure in (workload.native_rate, workload.kafka_rate, workload.latency_ms):
            report[measure.__name__] = workload.compare(measure, options.rounds)
        cluster.cli("settings", "set", "routing.follower_reads=off")
        cluster.sync()
        report["cross_zone_percent_when_off"] = workload.shares()
        if any(cluster.partitions(topic)[0]["leader"] != LEADER for topic in (workload.backlog, workload.live)):
            raise RuntimeError("a leader has changed during the benchmark; run it on an idle machine")
    print(json.dumps(report))


if __name__ == "__main__":
    main()
