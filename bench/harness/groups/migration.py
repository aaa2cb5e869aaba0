"""Copying from Apache Kafka, measured by tests/migration/bench.py."""

from harness.context import Context
from harness.model import Group, Report, Row, at_least, at_most, pair


def measure(context: Context) -> Report:
    extent = ("--megabytes", 1000 // context.shrink, "--rounds", 1 if context.is_quick else 3)
    return context.script("tests/migration/run", "--bench", *extent)


GROUPS = (
    Group(
        "migration",
        measure,
        (
            Row(
                "Copying 1 GB from Kafka, against publishing such batches",
                pair("rate", "MB/s"),
                at_least(0.7, floor=0.55),
            ),
            # The goal allows for the allocator's variation between runs.
            Row(
                "… the copier's peak memory, against a tenth of the data", pair("peak", "MiB"), at_most(1.1, floor=1.2)
            ),
        ),
        runs=1,
    ),
)
