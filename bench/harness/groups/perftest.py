"""PerfTest with one publisher and one consumer on the leader's node, against RabbitMQ."""

import contextlib
import os
import re
import tempfile
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import pairwise
from pathlib import Path

import pika
from reference.rabbitmq import rabbitmq_cluster

from harness import servers
from harness.amqp import QUEUE
from harness.context import Context
from harness.kafka import topics, usage
from harness.model import Figure, Group, Own, Report, Row, at_least, per_second
from harness.process import BenchError, output, parse_json

WARMUP_SECONDS = 4
SAMPLE = re.compile(r"time ([\d.]+) s, sent: .*confirmed: (\d+) msg/s.*received: (\d+) msg/s")


def parse_rate(text: str) -> float:
    """Messages per second that were both confirmed and consumed. A busy machine stretches the sampling intervals."""
    samples = [[float(field) for field in sample] for sample in SAMPLE.findall(text)]
    intervals = [
        (end - last[0], rates) for last, (end, *rates) in pairwise(samples) if round(last[0]) >= WARMUP_SECONDS
    ]
    if not intervals:
        raise BenchError(f"PerfTest printed no sample after its warm-up:\n{text}")
    confirmed, received = (sum(seconds * rates[index] for seconds, rates in intervals) for index in (0, 1))
    return min(confirmed, received) / sum(seconds for seconds, _ in intervals)


def parse_count(text: str) -> float:
    """The messages that were confirmed, including those of the warm-up."""
    samples = [(0.0, 0.0), *((float(end), float(confirmed)) for end, confirmed, _ in SAMPLE.findall(text))]
    return sum((end - start) * rate for (start, _), (end, rate) in pairwise(samples))


def program(address: str, *jvm_options: str) -> list[str]:
    jars = f"{os.environ['LOCKGATE_BENCH_TOOLS']}/perftest/*"
    java = ["java", "-Duser.language=en", *jvm_options, "-cp", jars]
    return [*java, "com.rabbitmq.perf.PerfTest", "--uri", f"amqp://{address}"]


def perftest(address: str, kind: str, seconds: int) -> str:
    queue = ["--queue", QUEUE, "--queue-args", f"x-queue-type={kind}", "--auto-delete", "false"]
    load = ["--flag", "persistent", "--size", 1000, "--confirm", 1000, "--qos", 1000, "--multi-ack-every", 1]
    return output([*program(address), *queue, *load, "--time", WARMUP_SECONDS + seconds])


@contextlib.contextmanager
def lockgate(context: Context, replicas: int) -> Iterator[tuple[Sequence[servers.Broker], str]]:
    """Yields the brokers and the address of the queue's leader. RabbitMQ puts the leader on the client's node."""
    if replicas == 1:
        with servers.single(context.lockgate) as (broker, address):
            yield [broker], address
        return
    with servers.cluster_nodes(context.lockgate, {}) as (brokers, seeds):
        addresses = seeds.split(",")
        with pika.BlockingConnection(pika.URLParameters(f"amqp://{addresses[0]}")) as connection:
            connection.channel().queue_declare(QUEUE, durable=True, arguments={"x-queue-type": "quorum"})

        def partition() -> Report:
            command = [context.lockgate, "--json", "--server", seeds, "topic", "describe", QUEUE]
            return parse_json(output(command))["partitions"][0]

        topics.wait_until(lambda: bool(partition()["leader"]), "the queue's leader")
        if len((placed := partition())["replicas"]) != replicas:
            raise BenchError(f"the queue has the replicas {placed['replicas']} instead of {replicas}")
        yield brokers, addresses[placed["leader"] - 1]


def measure(replicas: int, their_kind: str, context: Context) -> Report:
    with lockgate(context, replicas) as (brokers, address):
        pids = [broker.process.pid for broker in brokers if broker.process]
        before = usage.cpu_seconds(pids)
        text = perftest(address, "quorum", context.seconds)
        report = {"ours": parse_rate(text), "cpu_us": (usage.cpu_seconds(pids) - before) * 1e6 / parse_count(text)}
    if context.has_peers:
        with (
            tempfile.TemporaryDirectory(prefix="lockgate-peer-") as directory,
            rabbitmq_cluster(Path(directory), replicas) as nodes,
        ):
            report["theirs"] = parse_rate(perftest(nodes[0].address, their_kind, context.seconds))
    return report


def ratio(report: Report) -> Figure:
    ours, theirs = report["ours"], report["theirs"]
    detail = f"{per_second(ours)}, CPU {report['cpu_us']:.1f} µs; RabbitMQ: {per_second(theirs)}"
    return Figure(ours / theirs, detail, per_second(ours))


def own(report: Report) -> Own:
    return Own(report["ours"], cpu_us=report["cpu_us"])


def group(name: str, replicas: int, their_kind: str, row: Row) -> Group:
    return Group(name, partial(measure, replicas, their_kind), (row,), ("perftest",), seconds=4)


QUORUM = Row(
    "AMQP PerfTest, against a RabbitMQ quorum queue",
    ratio,
    at_least(3, floor=2.2),
    is_headline=True,
    plotted_as="RabbitMQ: PerfTest, quorum queue",
    own=own,
)
REPLICATED = Row("PerfTest with three replicas, against a quorum queue", ratio, at_least(3, floor=2.2), own=own)
CLASSIC = Row("PerfTest against a durable classic queue", ratio, at_least(1), own=own)
GROUPS = (
    group("perftest", 1, "quorum", QUORUM),
    group("perftest-r3", 3, "quorum", REPLICATED),
    group("perftest-classic", 1, "classic", CLASSIC),
)
