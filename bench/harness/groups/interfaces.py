"""Queues, caches, the Kafka and AMQP protocols, and the dashboard."""

from collections.abc import Callable

from harness.context import Context
from harness.model import Figure, Group, Report, Row, at_least, at_most, below, number, pair, per_second, plain

# The resident set varies by about 10 MB, so a smaller backlog cannot resolve a few bytes per message.
BACKLOG = 10_000_000
TEMPORARY_QUEUES, QUICK_TEMPORARY_QUEUES = 100_000, 10_000


def queue(context: Context) -> Report:
    backlog = BACKLOG // context.shrink
    return context.bench("queue", "--backlog", backlog, "--records", 1_000_000 // context.shrink)


def churn(context: Context) -> Report:
    queues = (QUICK_TEMPORARY_QUEUES if context.is_quick else TEMPORARY_QUEUES) // context.shrink
    return context.script("tests/amqp/run", "--bench", "--seconds", context.seconds, "--queues", queues)


def backlog(report: Report) -> Figure:
    deep, empty = report["backlog_records_per_second"], report["records_per_second"]
    return Figure(report["backlog_ratio"], f"{per_second(deep)} against {per_second(empty)}")


def whole_bytes(field: str) -> Callable[[Report], Figure]:
    # A fraction of a byte per message, or a negative size, is noise in the resident set.
    return lambda report: Figure(max(0, round(report[field])))


def leftovers(report: Report) -> Figure:
    detail = f"{report['leftovers'] or 'Nothing'}; resident memory grew by {report['growth_mib']} MiB"
    return Figure(sum(report["leftovers"].values()), detail)


def cache_rate(operation: str) -> Callable[[Report], Figure]:
    return lambda report: Figure(report[operation]["per_second"], f"p99 {report[operation]['latency_us']['p99']:,} µs")


def stalls(phase: str) -> Callable[[Report], Figure]:
    def read(report: Report) -> Figure:
        counts = {one["phase"]: one for one in report["phases"]}[phase]
        longer = counts["rounds_longer_than"]
        return Figure(longer["0.0128"], f"Of {counts['rounds']:,.0f} rounds; {longer['0.0256']:.0f} above 25.6 ms")

    return read


def slowest_page(report: Report) -> Figure:
    seconds = [milliseconds / 1000 for broker in report["brokers"] for milliseconds in broker["load_ms"].values()]
    return Figure(max(seconds), f"Fastest page: {number(min(seconds))} s")


def retried(report: Report) -> Figure:
    return Figure(report["retried_ratio"], per_second(report["retried_records_per_second"]))


GROUPS = (
    Group(
        "queue",
        queue,
        (
            Row("Lease and ack of 100-byte messages: a backlog of millions against none", backlog, at_least(0.7)),
            Row("… memory per ready message", whole_bytes("bytes_per_ready_message"), at_most(0, floor=4), "bytes"),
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
                at_most(0, floor=10),
                "",
            ),
            Row("… rebuilding its replica under writes", stalls("rebuild"), at_most(0, floor=100), ""),
        ),
    ),
    Group(
        "cache-native",
        lambda context: context.bench("cache", "--keys", 1_000_000 // context.shrink),
        (
            Row("Durable puts of the native client, 256 in flight", cache_rate("put"), at_least(floor=20_000), "/s"),
            Row("… gets", cache_rate("get"), at_least(floor=40_000), "/s"),
            Row(
                "… memory per key beyond its key and value",
                plain("overhead_bytes_per_key"),
                at_most(floor=200),
                "bytes",
            ),
        ),
    ),
    Group(
        "kafka",
        lambda context: context.script(
            "tests/kafka/run", "--bench", "--megabytes", (128 if context.is_quick else 256) // context.shrink
        ),
        (
            Row("Broker CPU per MB, librdkafka against native: fetch", pair("fetch", "ms"), at_most(1.2, floor=1.75)),
            Row("… produce, both with one batch in flight", pair("produce", "ms"), at_most(1.2, floor=1.45)),
        ),
    ),
    Group(
        "amqp-churn",
        churn,
        (
            Row(
                "Temporary queues created and deleted, against RabbitMQ",
                pair("churn", "per second"),
                at_least(0.5, floor=1.5),
            ),
            Row("… objects that they leave behind", leftovers, at_most(0), ""),
        ),
    ),
    Group(
        "dashboard",
        lambda context: context.script("node", "tests/dashboard/bench.js"),
        (
            Row("Slowest dashboard page with 10,000 partitions", slowest_page, below(1, floor=1.5), "s"),
            Row(
                "Publish throughput with an open dashboard, against without",
                lambda run: Figure(min(broker["throughput_ratio"] for broker in run["brokers"])),
                at_least(0.97, floor=0.65),
            ),
        ),
        ("dashboard",),
    ),
)
