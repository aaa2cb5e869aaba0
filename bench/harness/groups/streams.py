"""Publishing and reading streams, on brokers with one shard. Most groups run a part of `lockgate bench all`."""

import re
from collections.abc import Callable

from harness import servers
from harness.context import Context
from harness.model import Figure, Group, Report, Row, at_least, at_most, number, per_second
from harness.process import BenchError

ONE_SHARD = {"LOCKGATE_SHARDS_COUNT": "1"}
# Many partitions reach a steady state only once their files exist and checkpoints have started.
SETTLING_SECONDS = 15
MANY = r"\d+ partitions instead of 1"


def replicated(context: Context, partitions: int) -> Report:
    """The workload of `lockgate bench all --only replicas`, which has only 1 and 1,000 partitions."""
    load = ("--idempotent", "off", "--in-flight", 64, "--replicas", 3, "--partitions", partitions)
    period = ("--seconds", context.seconds, "--warmup", SETTLING_SECONDS)
    with servers.cluster(context.lockgate, ONE_SHARD) as addresses:
        return context.bench("produce", *load, *period, "--server", addresses)


def records_ratio(pair: Report) -> Figure:
    baseline, measured = (report["records_per_second"] for report in pair)
    return Figure(measured / baseline, f"{per_second(measured)} against {per_second(baseline)}")


def bytes_ratio(pair: Report) -> Figure:
    baseline, measured = (report["bytes_per_second"] / 1e6 for report in pair)
    return Figure(measured / baseline, f"{number(measured)} against {number(baseline)} MB/s")


def counted(report: Report, field: str) -> Figure:
    counts = {row["partitions"]: row[field] for row in report["rows"] if row["work"].startswith("single 100-byte")}
    return Figure(counts[1], f"{number(counts[1000])} with 1,000 partitions")


def built_in(name: str, *rows: Row, only: str | None = None, quick: tuple[object, ...] = ()) -> Group:
    """A group of `lockgate bench all`. With --quick, the options in `quick` replace the usual duration."""

    def measure(context: Context) -> Report:
        extent = quick if context.is_quick and quick else ("--seconds", context.seconds)
        return context.bench("all", "--only", only or name, *(("--small",) if context.shrink > 1 else extent))

    return Group(name, measure, rows)


def work(pattern: str) -> Callable[[Report], Figure]:
    """Reads the first row of `lockgate bench all` whose description starts with the regular expression."""

    def read(report: Report) -> Figure:
        for row in report["rows"]:
            if re.match(pattern, row["work"]):
                return Figure(float(row["ratio"]), f"{row['measured']}; {row['against']}")
        raise BenchError(f"`lockgate bench all` printed no row {pattern!r}; use a binary built from this tree")

    return read


SYNCED = built_in(
    "synced",
    Row(
        "64 KiB batches, 16 in flight, against direct synced writes of the broker's write size",
        work("the same, against direct synced writes"),
        at_least(0.7, floor=0.25),
    ),
    Row("… against 64 KiB appends with `fdatasync`", work("publish, "), at_least(0.8, floor=1.2)),
    Row(
        "… against appends of the broker's write size",
        work("the same, against writes as large"),
        at_least(0.8, floor=0.5),
    ),
)
RESTART = built_in(
    "restart",
    Row(
        "Restart after a kill (1,000 partitions, 1 GiB), against reading the files",
        work("the same, against the raw read"),
        at_most(1.5, floor=10),
    ),
    Row("… time beyond that read", work("restart after a kill"), at_most(2, floor=5), "s"),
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
    RESTART,
    AMPLIFICATION,
    built_in(
        "sustained",
        Row(
            "Sustained 1 MiB batches, against direct synced appends",
            work("the same through TCP"),
            at_least(0.8, floor=0.5),
        ),
        Row("… fed in process, without TCP", work(r"\d+ s of 1 MiB batches"), at_least(0.8, floor=0.5)),
        # Its six passes of 20 s ignore --seconds.
        quick=("--small",),
    ),
    built_in(
        "interval-sink",
        Row("64 KiB batches with `fsync = interval`, against a TCP sink", work("publish, "), at_least(0.5, floor=0.04)),
        only="interval",
    ),
    built_in(
        "single",
        Row("Single 100-byte records, 64 in flight: syncs per record", work(".*64 in.*syncs"), at_most(0.0625), ""),
        Row("… broker CPU per record", work(".*64 in flight: broker CPU"), at_most(4, floor=20), "µs"),
        Row(
            "… idempotent and unbatched, 5 in flight: syncs per record",
            work(".*idempotent.*syncs"),
            at_most(floor=0.45),
            "",
        ),
        # A new broker zero-fills its journal for several seconds, which would dominate a shorter pass.
        quick=("--seconds", 10),
    ),
    built_in("tailing", Row("Tailing reader: p99 to delivery, against acknowledgement", work("tailing"), at_most(2))),
    # On two cores, the broker and its client reach 1.2 GB/s even from the page cache. A plain read can reach 2 GB/s.
    built_in("cold", Row("Cold read, against reading the files", work("cold read"), at_least(0.8, floor=0.25))),
    built_in(
        "partitions",
        Row("1,000 partitions against one, single records, 64 in flight", work(MANY), at_least(0.8, floor=0.38)),
        Row("… p99 at equal rates", work(r"the same, \d+ records/s to each"), at_most(2, floor=10)),
    ),
    built_in(
        "replicas",
        Row("Three replicas against one: 64 KiB batches", work("three replicas.*batches"), at_least(0.25, floor=0.15)),
        Row("… single records", work("three replicas.*single"), at_least(0.25, floor=0.15)),
        Row("… 1,000 partitions against one, both with three replicas", work(MANY), at_least(0.5, floor=0.25)),
        Row("… their p99 against one partition's", work(".*maximum rate"), at_most(2, floor=8)),
        Row("… CPU per broker while they are idle", work(r"\d+ idle partitions"), at_most(floor=10), "%"),
        # As for `single`.
        quick=("--seconds", 6),
    ),
    Group(
        "partitions-r3",
        lambda context: [replicated(context, partitions) for partitions in (1, 100)],
        (
            Row(
                "Three replicas, single records, 64 in flight: 100 partitions against one",
                records_ratio,
                at_least(0.65, floor=0.3),
            ),
        ),
    ),
    built_in(
        "idle",
        Row("Memory per idle connection", work("memory of an idle connection"), at_most(20, floor=6), "KiB"),
        Row("Memory per idle partition", work("memory of an idle partition"), at_most(64, floor=20), "KiB"),
    ),
    built_in(
        "busy",
        Row("5,000 publishers: median rate against the slowest", work(r"\d+ conn"), at_most(3, floor=2)),
    ),
    Group(
        "counts",
        lambda context: context.bench("counts", "--driver", "epoll"),
        (
            Row(
                "System calls per single record",
                lambda run: counted(run, "system_calls_per_request"),
                at_most(floor=0.3),
                "",
            ),
            Row(
                "Allocations per single record",
                lambda run: counted(run, "allocations_per_request"),
                at_most(floor=3),
                "",
            ),
        ),
        ("perf",),
    ),
)
