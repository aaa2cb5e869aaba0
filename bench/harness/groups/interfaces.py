"""Queues, caches, the Kafka, Redis and AMQP protocols, and the dashboard."""

import os
from collections.abc import Callable

from harness.model import Figure, Group, Report, Row, at_least, at_most, below, number, per_second


def backlog(report: Report) -> Figure:
    deep, empty = report["backlog_records_per_second"], report["records_per_second"]
    return Figure(report["backlog_ratio"], f"{per_second(deep)} against {per_second(empty)}")


def whole_bytes(field: str) -> Callable[[Report], Figure]:
    # A fraction of a byte per message, or a negative size, is noise in the resident set.
    return lambda report: Figure(max(0, round(report[field])))


def amqp(name: str) -> Callable[[Report], Figure]:
    def read(report: Report) -> Figure:
        row = report["rows"][name]
        return Figure(row["ratio"], f"{per_second(row['lockgate'])}; RabbitMQ: {per_second(row['rabbitmq'])}")

    return read


def stalls(phase: str) -> Callable[[Report], Figure]:
    def read(report: Report) -> Figure:
        counts = {one["phase"]: one for one in report["phases"]}[phase]
        longer = counts["rounds_longer_than"]
        return Figure(longer["0.0128"], f"Of {counts['rounds']:,.0f} rounds; {longer['0.0256']:.0f} above 25.6 ms")

    return read


def redis(command: str, pipeline: int) -> Callable[[Report], Figure]:
    def read(report: Report) -> Figure:
        row = {(one["command"], one["pipeline"]): one for one in report["throughput"]}[command, pipeline]
        ours, theirs = (
            f"{per_second(row[name])}, p99 {number(row[f'{name}_p99_ms'])} ms, "
            f"CPU {number(row[f'{name}_cpu_us'])} µs per command, {row[f'{name}_resident_mib']:,.0f} MiB"
            for name in ("lockgate", "redis")
        )
        return Figure(row["ratio"], f"{ours}; Redis: {theirs}")

    return read


def key_overhead(report: Report) -> Figure:
    overhead = report["overhead_bytes_per_key"]
    return Figure(overhead["lockgate"], f"Redis: {overhead['redis']:.0f} bytes")


def slowest_page(report: Report) -> Figure:
    seconds = [milliseconds / 1000 for broker in report["brokers"] for milliseconds in broker["load_ms"].values()]
    return Figure(max(seconds), f"Fastest page: {number(min(seconds))} s")


def retried(report: Report) -> Figure:
    return Figure(report["retried_ratio"], per_second(report["retried_records_per_second"]))


GROUPS = (
    Group(
        "queue",
        lambda context: context.bench("queue", "--backlog", 10_000_000),
        (
            Row("Lease and ack of 100-byte messages: a backlog of 10 million against none", backlog, at_least(0.7)),
            Row("… memory per ready message", whole_bytes("bytes_per_ready_message"), at_most(0), "bytes"),
            Row("… memory per delayed message", whole_bytes("bytes_per_delayed_message"), at_most(32), "bytes"),
        ),
    ),
    Group(
        "queue-retried",
        lambda context: context.bench("queue", "--retried", "--no-memory", "--backlog", 1),
        (Row("Lease and ack of a backlog that has failed once, against a fresh one", retried, at_least(0.5)),),
    ),
    Group(
        "cache",
        lambda context: context.bench("cache", "--rebuild", "--size", "1KiB"),
        (
            Row(
                "Shard stalls above 12.8 ms, writing a cache partition of 1.1 GB",
                stalls("writes and checkpoints"),
                at_most(0),
                "",
            ),
            Row("… rebuilding its replica under writes", stalls("rebuild"), at_most(0), ""),
        ),
    ),
    Group(
        "redis",
        lambda context: context.script(
            "tests/redis/run", "--bench", "--rounds", 1, "--shards", len(os.sched_getaffinity(0))
        ),
        (
            Row("Durable SET against Redis, 50 clients", redis("SET", 1), at_least(1.1)),
            Row("… SET in pipelines of 16", redis("SET", 16), at_least(1.5)),
            Row("GET against Redis", redis("GET", 1), at_least(1)),
            Row("… GET in pipelines of 16", redis("GET", 16), at_least(0.8)),
            Row("Memory overhead per key", key_overhead, at_most(100), "bytes"),
        ),
    ),
    Group(
        "kafka",
        lambda context: context.script("tests/kafka/run", "--bench", "--rounds", 1),
        (
            Row(
                "Broker CPU per MB, librdkafka against native: fetch",
                lambda run: Figure(run["fetch"]["ratio"]),
                at_most(1.2),
            ),
            Row("… produce", lambda run: Figure(run["produce"]["ratio"]), at_most(1.2)),
        ),
    ),
    Group(
        "amqp",
        lambda context: context.script("tests/amqp/run", "--bench", "--seconds", context.seconds, "--queues", 0),
        (
            Row("PerfTest against a RabbitMQ quorum queue, one replica", amqp("quorum-1"), at_least(3)),
            Row("… three replicas", amqp("quorum-3"), at_least(3)),
            Row("… against a durable classic queue", amqp("classic"), at_least(1)),
            Row("Temporary queues created and deleted, against RabbitMQ", amqp("churn"), at_least(0.5)),
        ),
    ),
    Group(
        "dashboard",
        lambda context: context.script("node", "tests/dashboard/bench.js"),
        (
            Row("Slowest dashboard page with 10,000 partitions", slowest_page, below(1), "s"),
            Row(
                "Publish throughput with an open dashboard, against without",
                lambda run: Figure(min(broker["throughput_ratio"] for broker in run["brokers"])),
                at_least(0.97),
            ),
        ),
        ("dashboard",),
    ),
)
