"""The memory and time of a compaction pass, and its effect on publishes to the same shard."""

from harness.context import Context
from harness.model import Figure, Group, Report, Row, at_most, number

KEYS = 10_000_000


def measure(context: Context) -> Report:
    return context.bench("compaction", "--keys", KEYS // context.shrink, "--seconds", context.seconds)


def scaling(report: Report) -> Figure:
    large, small = (number(report[size]["seconds"]) for size in ("large", "small"))
    return Figure(report["time_ratio"], f"{large} against {small} s")


def latency(report: Report) -> Figure:
    large = report["large"]
    return Figure(report["p99_ratio"], f"{large['p99_us']:,} against {large['baseline_p99_us']:,} µs")


GROUPS = (
    Group(
        "compaction",
        measure,
        (
            Row(
                "Memory of compacting ten million keys",
                lambda run: Figure(run["memory_bytes"] / 2**20),
                at_most(256, floor=280),
                "MiB",
            ),
            Row("… its time, against a tenth of the keys", scaling, at_most(12, floor=15)),
            Row("… publish p99 meanwhile, against without", latency, at_most(1.5, floor=4.5)),
        ),
    ),
)
