"""Copying from Apache Kafka, measured by tests/migration/bench.py."""

from harness.model import Group, Row, at_least, at_most, pair

GROUPS = (
    Group(
        "migration",
        lambda context: context.script("tests/migration/run", "--bench", "--megabytes", 1000 // context.shrink),
        (
            Row(
                "Copying 1 GB from Kafka, against publishing such batches",
                pair("rate", "MB/s"),
                at_least(0.7, floor=0.6),
            ),
            # The goal allows for the allocator's variation between runs.
            Row(
                "… the copier's peak memory, against a tenth of the data", pair("peak", "MiB"), at_most(1.1, floor=1.2)
            ),
        ),
        runs=1,
    ),
)
