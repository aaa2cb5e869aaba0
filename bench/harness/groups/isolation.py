"""A small cache, queue and stream beside each offending workload, measured by tests/isolation."""

from collections.abc import Callable

from harness.context import Context
from harness.model import Figure, Group, Report, Row, at_most, number
from harness.process import BenchError

P99_GOAL = 5
# The floor of each offender's worst p99.
OFFENDERS = {
    "mixed-memory": 30,
    "unread-pipelines": P99_GOAL,
    "publisher-churn": P99_GOAL,
    "pubsub-fanout": 20,
    "abandoned-queue": P99_GOAL,
    "hung-job": P99_GOAL,
    "large-trim": P99_GOAL,
    "medium-commands": P99_GOAL,
    "due-jobs": P99_GOAL,
    "runaway-scripts": P99_GOAL,
    "password-logins": P99_GOAL,
    "dead-groups": P99_GOAL,
    "unacked-million": 28,
}
UNPOOLED_GROWTH_MIB = 256


def measure(context: Context) -> Report:
    report = context.script("tests/isolation/run", "--seconds", context.seconds, "--settle-mib", UNPOOLED_GROWTH_MIB)
    if unknown := sorted(set(report) - set(OFFENDERS)):
        raise BenchError(f"the offender {unknown[0]} has no floor; add it to {__name__}")
    return report


def worst_p99(offender: str) -> Callable[[Report], Figure]:
    def read(report: Report) -> Figure:
        victims = report[offender]["p99_ms"]
        name = max(victims, key=lambda name: victims[name][0] / victims[name][1])
        beside, alone = victims[name]
        return Figure(beside / alone, f"{name}: {number(beside)} against {number(alone)} ms")

    return read


def highest(field: str) -> Callable[[Report], Figure]:
    def read(report: Report) -> Figure:
        # A figure is absent only after a failed step, which has its own row.
        values = {name: trial[field] for name, trial in report.items() if trial[field] is not None}
        name = max(values, key=values.__getitem__)
        return Figure(values[name], name)

    return read


def count(field: str) -> Callable[[Report], Figure]:
    def read(report: Report) -> Figure:
        messages = [f"{name}: {message}" for name, trial in report.items() for message in trial[field]]
        return Figure(len(messages), "; ".join(messages))

    return read


ROWS = (
    *(
        Row(f"Worst p99 beside `{name}`, against alone", worst_p99(name), at_most(P99_GOAL, floor=floor))
        for name, floor in OFFENDERS.items()
    ),
    Row("Victims with errors", count("errors"), at_most(0), ""),
    Row("Topics with elections", count("elections"), at_most(0), ""),
    Row("Peak resident memory of a broker with 1 GiB", highest("peak_mib"), at_most(1024), "MiB"),
    Row(
        "Lasting growth of memory outside the pools",
        highest("unpooled_mib"),
        at_most(UNPOOLED_GROWTH_MIB, floor=330),
        "MiB",
    ),
    Row("Failed offenders, clean-ups and recoveries", count("failures"), at_most(0), ""),
)
GROUPS = (Group("isolation", measure, ROWS, runs=1),)
