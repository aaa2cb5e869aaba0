"""The latency, CPU and memory of durable publishes to a queue, against RabbitMQ.

Both brokers get the same fixed rate, so the speed of their clients does not decide the load.
"""

import os
import shutil
from collections.abc import Callable

from launcher import ServerProcess
from reference.rabbitmq import RabbitMQ

from harness import peer_servers, servers
from harness.amqp import QUEUE, Publisher
from harness.context import Context
from harness.kafka import usage
from harness.model import Figure, Group, Report, Row, at_most, number, per_second
from harness.process import BenchError, output

SIZE, RATE, IN_FLIGHT = 1024, 2000, 256
WARMUP_SECONDS = 2


def observe(server: ServerProcess, publish: Callable[[int], Report], seconds: int) -> Report:
    assert server.process
    pids = [server.process.pid]
    publish(WARMUP_SECONDS)
    os.sync()
    before = usage.cpu_seconds(pids)
    report = publish(seconds)
    cpu_us = (usage.cpu_seconds(pids) - before) * 1e6 / report["records"]
    return report | {"cpu_us": cpu_us, "resident_mib": usage.resident_mib(pids)}


def lockgate(context: Context) -> Report:
    with servers.single(context.lockgate) as (broker, address):
        output([context.lockgate, "--json", "--server", address, "queue", "create", QUEUE])

        def publish(seconds: int) -> Report:
            load = ("--size", SIZE, "--rate", RATE, "--in-flight", IN_FLIGHT, "--seconds", seconds, "--warmup", 0)
            report = context.bench("produce", "--server", address, "--topic", QUEUE, "--idempotent", "off", *load)
            if report["errors"]:
                raise BenchError(f"publishes to {QUEUE} failed: {report['first_error']}")
            return report

        return observe(broker, publish, context.seconds)


def rabbitmq(context: Context) -> Report:
    with peer_servers.started(RabbitMQ) as server:
        url = f"amqp://{server.address}"
        return observe(server, lambda seconds: Publisher(url, SIZE, RATE, IN_FLIGHT, seconds).run(), context.seconds)


def measure(context: Context) -> Report:
    return shutil.which("rabbitmq-server") and [lockgate(context), rabbitmq(context)]


def describe(result: Report) -> str:
    speed = f"{per_second(result['records_per_second'])}, p99 {number(result['latency_us']['p99'] / 1000)} ms"
    return f"{speed}, CPU {number(result['cpu_us'])} µs per message, {result['resident_mib']:,.0f} MiB"


def p99(report: Report) -> Figure | None:
    if report is None:
        return None
    ours, theirs = report
    detail = f"{describe(ours)}; RabbitMQ {theirs['version']}: {describe(theirs)}"
    return Figure(ours["latency_us"]["p99"] / theirs["latency_us"]["p99"], detail)


GROUPS = (
    Group(
        "rabbitmq-latency",
        measure,
        (Row(f"Durable publishes at {RATE:,}/s, p99 against a RabbitMQ quorum queue", p99, at_most(floor=1.5)),),
        ("optional-peers",),
    ),
)
