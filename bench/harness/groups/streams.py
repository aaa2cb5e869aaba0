"""Publishing and reading streams, on brokers with one shard.

Groups that call `lockgate bench produce` repeat workloads of crates/cli/src/bench/table without the measurements that
their rows do not need. Keep the two in step.
"""

import re
from collections.abc import Callable

from harness import servers
from harness.context import Context
from harness.model import Figure, Group, Report, Row, at_least, at_most, number, per_second
from harness.process import BenchError

ONE_SHARD = {"LOCKGATE_SHARDS_COUNT": "1"}
BATCHES = ("--batch-records", 63, "--in-flight", 16)
SINGLES = ("--in-flight", 64)
# Many partitions reach a steady state only once their files exist and checkpoints have started.
SETTLING_SECONDS = 15


def produce(context: Context, *load: object, replicas: int = 1, warmup: int = 1) -> Report:
    command = ("produce", "--idempotent", "off", "--seconds", context.seconds, "--warmup", warmup, *load)
    if replicas == 1:
        return context.bench(*command, "--own", variables=ONE_SHARD)
    with servers.cluster(context.lockgate, ONE_SHARD) as addresses:
        return context.bench(*command, "--replicas", replicas, "--server", addresses)


def partitions(context: Context, replicas: int, counts: tuple[int, ...] = (1, 1000)) -> Report:
    loads = [(*SINGLES, "--partitions", count) for count in counts]
    return [produce(context, *load, replicas=replicas, warmup=SETTLING_SECONDS) for load in loads]


def replication(context: Context) -> Report:
    loads = {"batches": BATCHES, "singles": SINGLES}
    return {name: [produce(context, *load, replicas=count) for count in (1, 3)] for name, load in loads.items()}


def records_ratio(pair: Report) -> Figure:
    baseline, measured = (report["records_per_second"] for report in pair)
    return Figure(measured / baseline, f"{per_second(measured)} against {per_second(baseline)}")


def bytes_ratio(pair: Report) -> Figure:
    baseline, measured = (report["bytes_per_second"] / 1e6 for report in pair)
    return Figure(measured / baseline, f"{number(measured)} against {number(baseline)} MB/s")


def p99_ratio(pair: Report) -> Figure:
    baseline, measured = (report["latency_us"]["p99"] / 1000 for report in pair)
    return Figure(measured / baseline, f"{number(measured)} against {number(baseline)} ms")


def counted(report: Report, field: str) -> Figure:
    counts = {row["partitions"]: row[field] for row in report["rows"] if row["work"].startswith("single 100-byte")}
    return Figure(counts[1], f"{number(counts[1000])} with 1,000 partitions")


def built_in(name: str, *rows: Row, only: str | None = None) -> Group:
    """A group of `lockgate bench all`."""
    return Group(name, lambda context: context.bench("all", "--only", only or name, "--seconds", context.seconds), rows)


def work(pattern: str, has_detail: bool = True) -> Callable[[Report], Figure]:
    """Reads the first row of `lockgate bench all` whose description starts with the regular expression."""

    def read(report: Report) -> Figure:
        for row in report["rows"]:
            if re.match(pattern, row["work"]):
                return Figure(float(row["ratio"]), row["measured"] if has_detail else "")
        raise BenchError(f"`lockgate bench all` printed no row {pattern!r}; use a binary built from this tree")

    return read


SYNCED = built_in(
    "synced",
    Row(
        "64 KiB batches, 16 in flight, against direct synced writes of the broker's write size",
        work("the same, against direct synced writes"),
        at_least(0.7),
    ),
    Row("… against 64 KiB appends with `fdatasync`", work("publish, ", has_detail=False), at_least(0.8)),
)
PARTITIONS = Group(
    "partitions",
    lambda context: partitions(context, 1),
    (Row("1,000 partitions against one, single records, 64 in flight", records_ratio, at_least(0.8)),),
)
PARTITIONS_R3 = Group(
    "partitions-r3",
    lambda context: partitions(context, 3, (1, 100, 1000)),
    (
        Row(
            "Three replicas, single records, 64 in flight: 100 partitions against one",
            lambda run: records_ratio(run[:2]),
            at_least(0.65),
        ),
        Row("… 1,000 partitions against one", lambda run: records_ratio(run[::2]), at_least(0.5)),
        Row("… their p99 against one partition's", lambda run: p99_ratio(run[::2]), at_most(2)),
    ),
)
RESTART = built_in(
    "restart",
    Row(
        "Restart after a kill (1,000 partitions, 1 GiB), against reading the files",
        work("the same, against the raw read"),
        at_most(1.5),
    ),
)
AMPLIFICATION = built_in(
    "amplification",
    Row(
        "Device bytes per payload byte and replica, large replicated batches",
        work("device bytes per payload byte"),
        at_most(1.2),
        "",
    ),
)
GROUPS = (
    SYNCED,
    PARTITIONS,
    PARTITIONS_R3,
    RESTART,
    AMPLIFICATION,
    built_in(
        "sustained",
        Row("1 MiB batches for 20 s, against direct synced appends", work("the same through TCP"), at_least(0.8)),
    ),
    built_in(
        "single",
        Row("Single 100-byte records, 64 in flight: syncs per record", work(".*64 in.*syncs"), at_most(0.0625), ""),
        Row("… broker CPU per record", work(".*64 in flight: broker CPU", has_detail=False), at_most(4), "µs"),
        Row("… idempotent and unbatched, 5 in flight: syncs per record", work(".*idempotent.*syncs"), unit=""),
    ),
    built_in("tailing", Row("Tailing reader: p99 to delivery, against acknowledgement", work("tailing"), at_most(2))),
    built_in("cold", Row("Cold read, against reading the files", work("cold read"), at_least(0.8))),
    built_in(
        "partitions-p99",
        Row("1,000 partitions against one: p99 at equal rates", work(r"the same, \d+ records/s to each"), at_most(2)),
        only="partitions",
    ),
    Group(
        "replicas",
        replication,
        (
            Row("Three replicas against one: 64 KiB batches", lambda run: bytes_ratio(run["batches"]), at_least(0.25)),
            Row("… single records", lambda run: records_ratio(run["singles"]), at_least(0.25)),
        ),
    ),
    built_in(
        "idle",
        Row("Memory per idle connection", work("memory of an idle connection", has_detail=False), at_most(20), "KiB"),
        Row("Memory per idle partition", work("memory of an idle partition", has_detail=False), at_most(64), "KiB"),
    ),
    built_in(
        "busy",
        Row("5,000 publishers: median rate against the slowest", work(r"\d+ conn", has_detail=False), at_most(3)),
    ),
    Group(
        "counts",
        lambda context: context.bench("counts", "--driver", "epoll"),
        (
            Row("System calls per single record", lambda run: counted(run, "system_calls_per_request"), unit=""),
            Row("Allocations per single record", lambda run: counted(run, "allocations_per_request"), unit=""),
        ),
        ("perf",),
    ),
)
