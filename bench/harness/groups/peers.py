"""Comparisons with other brokers, by bench/peers."""

from collections.abc import Callable

from harness.context import Context
from harness.model import Figure, Group, Report, Row, at_least, at_most, number, per_second

Reader = Callable[[Report], Figure | None]
OPTIONAL = ("peers", "optional-peers")


def find(report: Report, name: str) -> Report:
    """The setup's row, or None if its optional program is missing."""
    return None if name in report["skipped"] else {row["name"]: row for row in report["rows"]}[name]


def compare(ours: str, theirs: str, value: Callable[[Report], float], show: Callable[[float], str]) -> Reader:
    def read(report: Report) -> Figure | None:
        if (peer := find(report, theirs)) is None:
            return None
        left, right = value(find(report, ours)), value(peer)
        return Figure(left / right, f"{show(left)}; {peer['broker']} {peer['version']}: {show(right)}")

    return read


def throughput(ours: str, theirs: str) -> Reader:
    return compare(ours, theirs, lambda row: row["records_per_second"], per_second)


def p99(ours: str, theirs: str) -> Reader:
    return compare(ours, theirs, lambda row: row["latency_us"]["p99"] / 1000, lambda value: f"{number(value)} ms")


def reading(theirs: str) -> Reader:
    return compare("lockgate", theirs, lambda row: row["read_per_second"], per_second)


def lease_and_ack(name: str) -> Reader:
    def read(report: Report) -> Figure | None:
        if (peer := find(report, "rabbitmq")) is None:
            return None
        ours, theirs = report["queues"][name], report["queues"]["rabbitmq"]
        return Figure(ours / theirs, f"{per_second(ours)}; RabbitMQ {peer['version']}: {per_second(theirs)}")

    return read


def queues(context: Context) -> Report:
    report = context.peers("--only", "queues")
    if peer := find(report, "rabbitmq"):
        load = ("--records", peer["records"], "--backlog", 1, "--size", report["size"])
        ordered = context.bench("queue", "--no-memory", "--keys", 10_000, "--prefetch", report["prefetch"], *load)
        report["queues"]["key-ordered"] = ordered["backlog_records_per_second"]
    return report


def sweep(context: Context) -> Report:
    loads = ("--in-flight", "1,4,16,64,256,1000", "--seconds", 1)
    return context.peers("--brokers", "lockgate,nats,redis,valkey", "--no-read", *loads)


PIPELINED = Group(
    "peers",
    lambda context: context.peers("--brokers", "lockgate,nats,redis", "--no-read"),
    (
        Row(
            "Single records, 256 in flight, against unsynced NATS",
            throughput("lockgate", "nats"),
            at_least(2, floor=0.9),
        ),
        Row("… against Redis with `appendfsync always`", throughput("lockgate", "redis"), at_least(5, floor=2.4)),
        Row("… p99 against unsynced NATS", p99("lockgate", "nats"), at_most(1, floor=1.3)),
    ),
    ("peers",),
)
LONE = Group(
    "lone",
    lambda context: context.peers(
        "--brokers", "lockgate,redis", "--no-read", "--in-flight", 1, "--seconds", context.seconds
    ),
    (Row("One record in flight, against Redis `always`", throughput("lockgate", "redis"), at_least(1.3, floor=0.85)),),
    ("peers",),
)
SWEEP = Group("sweep", sweep, (), OPTIONAL)
GROUPS = (
    PIPELINED,
    LONE,
    Group(
        "peers-more",
        lambda context: context.peers("--brokers", "lockgate,lockgate-producer,nats,redis,valkey"),
        (
            Row(
                "Single records, 256 in flight, against Valkey `always`",
                throughput("lockgate", "valkey"),
                at_least(floor=1.4),
            ),
            Row(
                "Default idempotent producer, against unsynced NATS",
                throughput("lockgate-producer", "nats"),
                at_least(floor=0.9),
            ),
            Row("Reading singly published records, against NATS", reading("nats"), at_least(floor=1.8)),
            Row("… against Redis", reading("redis"), at_least(floor=1.8)),
        ),
        OPTIONAL,
    ),
    Group(
        "peers-r3",
        lambda context: context.peers("--brokers", "lockgate-r3,nats-r3", "--no-read"),
        (
            Row(
                "Three replicas, 256 in flight, against unsynced NATS R3",
                throughput("lockgate-r3", "nats-r3"),
                at_least(floor=1.2),
            ),
            Row("… p99", p99("lockgate-r3", "nats-r3"), at_most(floor=1.2)),
        ),
        ("peers",),
    ),
    Group(
        "rabbitmq",
        queues,
        (
            Row(
                "Single records, 256 in flight, against a RabbitMQ quorum queue",
                throughput("lockgate", "rabbitmq"),
                at_least(floor=5.5),
            ),
            Row(
                "Durable lease and ack, prefetch 256, against a RabbitMQ quorum queue",
                lease_and_ack("lockgate"),
                at_least(10, floor=14),
            ),
            Row("… in key order, with 10,000 keys", lease_and_ack("key-ordered"), at_least(5)),
        ),
        ("optional-peers",),
    ),
    SWEEP,
)
