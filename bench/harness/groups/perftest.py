"""PerfTest with one replica, against a RabbitMQ quorum queue. The `amqp` group has the longer comparison."""

import os
import re
from itertools import pairwise

from reference.rabbitmq import RabbitMQ

from harness import peer_servers, servers
from harness.context import Context
from harness.model import Figure, Group, Report, Row, at_least, per_second
from harness.process import BenchError, output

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


def perftest(address: str, seconds: int) -> float:
    jars = f"{os.environ['LOCKGATE_BENCH_TOOLS']}/perftest/*"
    command = ["java", "-Duser.language=en", "-cp", jars, "com.rabbitmq.perf.PerfTest", "--uri", f"amqp://{address}"]
    queue = ["--queue", "jobs", "--queue-args", "x-queue-type=quorum", "--auto-delete", "false"]
    load = ["--flag", "persistent", "--size", 1000, "--confirm", 1000, "--qos", 1000, "--multi-ack-every", 1]
    return parse_rate(output([*command, *queue, *load, "--time", WARMUP_SECONDS + seconds]))


def measure(context: Context) -> Report:
    with servers.single(context.lockgate) as (_, address):
        ours = perftest(address, context.seconds)
    with peer_servers.serving(RabbitMQ) as address:
        return [ours, perftest(address, context.seconds)]


def ratio(report: Report) -> Figure:
    ours, theirs = report
    return Figure(ours / theirs, f"{per_second(ours)}; RabbitMQ: {per_second(theirs)}", per_second(ours))


ROW = Row(
    "AMQP PerfTest, against a RabbitMQ quorum queue",
    ratio,
    at_least(3),
    is_headline=True,
    plotted_as="RabbitMQ: PerfTest, quorum queue",
)
GROUPS = (Group("perftest", measure, (ROW,), ("perftest",), seconds=4),)
