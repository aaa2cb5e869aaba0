"""Measures the broker's CPU milliseconds per MB for librdkafka and for the native protocol, for bench/run.

Both clients use one partition, the same record and batch size, idempotence and no compression. They take turns on one
broker, and the result is the round with the median ratio.

Both producers have one batch in flight. librdkafka's idempotent producer behaves like that at any setting, and a
deeper native pipeline would share each sync among several batches.
"""

import argparse
import ctypes
import json
import statistics
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from confluent_kafka import Consumer, KafkaError, Message, Producer, TopicPartition
from timeouts import bound

from support import brokers
from support.wire import Wire, batches

STEP_SECONDS = bound(20)
# A round reads its topic several times, because a read is much cheaper than a write.
READS = 2


def cpu_seconds(pid: int) -> float:
    """User and system time of all threads, at a finer resolution than /proc/PID/stat has."""
    clock = ctypes.c_int()
    if error := ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise OSError(error, f"no CPU clock for process {pid}")
    return time.clock_gettime(clock.value)


class Workload:
    def __init__(self, cluster: brokers.Cluster, size: int, batch_records: int, megabytes: int) -> None:
        self.cluster, self.size, self.batch_records = cluster, size, batch_records
        self.records = max(1, megabytes * 10**6 // size // batch_records) * batch_records

    def native(self, action: str, topic: str) -> None:
        shape = ["--size", self.size, "--batch-records", self.batch_records, "--records", self.records]
        shape += ["--in-flight", 1 if action == "produce" else 5]
        report = self.cluster.json("bench", action, "--topic", topic, "--warmup", 0, *shape)
        if report["errors"] or report["records"] != self.records:
            raise RuntimeError(f"native {action} failed: {report}")

    def kafka_produce(self, topic: str) -> None:
        failures: list[KafkaError | None] = []

        def failed(error: KafkaError | None, _: Message) -> None:
            failures.append(error)

        config = {"bootstrap.servers": self.cluster.address, "enable.idempotence": True, "linger.ms": 1000}
        limits = {"batch.num.messages": self.batch_records, "queue.buffering.max.messages": 0, "max.in.flight": 1}
        producer = Producer({**config, **limits, "delivery.report.only.error": True, "on_delivery": failed})
        producer.list_topics(topic, STEP_SECONDS)
        value = bytes(self.size)
        for _ in range(self.records):
            producer.produce(topic, value, partition=0)
        if producer.flush(STEP_SECONDS) or failures:
            raise RuntimeError(f"librdkafka did not deliver every record: {failures[:1]}")

    def kafka_fetch(self, topic: str) -> None:
        config = {"bootstrap.servers": self.cluster.address, "group.id": "bench", "enable.auto.commit": False}
        # By default, librdkafka pauses for a second whenever its queue is full.
        consumer = Consumer({**config, "fetch.queue.backoff.ms": 5, "fetch.wait.max.ms": 100})
        consumer.assign([TopicPartition(topic, 0, 0)])
        left = self.records
        while left:
            messages = consumer.consume(min(left, 10_000), STEP_SECONDS)
            if not messages or messages[-1].error():
                raise RuntimeError(f"librdkafka did not read the last {left} records")
            left -= len(messages)
        consumer.close()

    def cost(self, action: Callable[[], None], times: int = 1) -> float:
        """Broker CPU milliseconds per MB of values."""
        pid = self.cluster.nodes[1].process.pid
        before = cpu_seconds(pid)
        for _ in range(times):
            action()
        return (cpu_seconds(pid) - before) * 1e9 / (times * self.records * self.size)

    def measure(self, protocol: str) -> dict[str, float]:
        topic = self.cluster.topic()
        native = partial(self.native, "produce"), partial(self.native, "consume")
        write, read = native if protocol == "native" else (self.kafka_produce, self.kafka_fetch)
        costs = {"produce": self.cost(partial(write, topic)), "fetch": self.cost(partial(read, topic), READS)}
        with Wire(self.cluster.address) as wire:
            sizes = [one.records_count for one in batches(wire.fetch(topic, self.records // 2).records)]
        if statistics.median(sizes) != self.batch_records:
            raise RuntimeError(f"{protocol} wrote batches of {sizes} records instead of {self.batch_records}")
        self.cluster.cli("topic", "delete", topic)
        self.wait_idle()
        return costs

    def wait_idle(self) -> None:
        """Keeps the cost of the deletion out of the next measurement."""
        for _ in range(20):
            if self.cost(partial(time.sleep, 0.1)) * self.records * self.size / 1e6 < 3:
                return


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--size", type=int, default=1024, help="bytes per record")
    parser.add_argument("--batch-records", type=int, default=64, help="records per batch")
    parser.add_argument("--megabytes", type=int, default=256, help="MB per client and round")
    parser.add_argument("--rounds", type=int, default=3, help="measurements per client")
    options = parser.parse_args()

    rounds: list[dict[str, dict[str, float]]] = []
    with tempfile.TemporaryDirectory() as path, brokers.single(Path(path), journal_file_bytes="64MiB") as cluster:
        workload = Workload(cluster, options.size, options.batch_records, options.megabytes)
        # The first write also pays for creating journal files.
        workload.measure("native")
        for number in range(options.rounds):
            order = ["kafka", "native"] if number % 2 else ["native", "kafka"]
            rounds.append({protocol: workload.measure(protocol) for protocol in order})

    def median(action: str) -> list[float]:
        pairs = [[one["kafka"][action], one["native"][action]] for one in rounds]
        return sorted(pairs, key=lambda pair: pair[0] / pair[1])[len(pairs) // 2]

    print(json.dumps({action: median(action) for action in ("produce", "fetch")}))


if __name__ == "__main__":
    main()
