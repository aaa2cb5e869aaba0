"""Partial failures and large loads, measured by tests/faults, and the lease rate against the last release."""

import os
from dataclasses import replace
from pathlib import Path

from harness.context import Context
from harness.model import Group, Report, Row, at_least, at_most, below, pair, plain
from harness.process import BenchError

RELEASED = "LOCKGATE_RELEASED_BINARY"
LEASED_MESSAGES = 100_000


def group(name: str, *rows: Row) -> Group:
    def measure(context: Context) -> Report:
        return context.script("tests/faults/run", name, *(["--smoke"] if context.shrink > 1 else []))

    return Group(name, measure, rows, runs=1)


def lease(context: Context) -> Report:
    if not (path := os.environ.get(RELEASED)):
        raise BenchError(f"set {RELEASED} to a release build of 0.3.0 or later")
    released = replace(context)
    # The variable may list several releases, and the last one is the newest.
    released.lockgate = Path(path.rpartition(":")[2]).resolve(strict=True)
    count = LEASED_MESSAGES // context.shrink

    def rate(one: Context) -> float:
        return float(one.bench("queue", "--no-memory", "--records", count, "--backlog", count)["records_per_second"])

    # The order alternates, so that a drift in the machine's speed favors neither binary.
    return {"rate": [rate(context), rate(released)] if context.run % 2 else [rate(released), rate(context)][::-1]}


FAULTS = (
    group(
        "cut",
        Row("Cut link to a leader: time until every partition takes a write", plain("first_seconds"), at_most(5), "s"),
        Row("… the slowest later write", plain("later_seconds"), at_most(5), "s"),
    ),
    group(
        "slow-disk",
        Row("Publish p99 after 30 s with a leader's slow disk, against before", pair("p99", "ms"), at_most(3)),
    ),
    group(
        "fleet", Row("A gateway's peak memory with 30 nodes and 9,000 clients", plain("peak_mib"), below(1024), "MiB")
    ),
    group("large", Row("Elections during 30 queue messages of 16 MiB", plain("elections"), at_most(0), "")),
    group(
        "gateway",
        Row("Frozen gateway: records that a reader missed or repeated", plain("reader_faults"), at_most(0), ""),
        Row("… that a group missed or repeated", plain("group_faults"), at_most(0), ""),
        Row("… partitions that changed their owner", plain("moved"), at_most(0), ""),
        Row("… assignment changes that members saw", plain("assignment_changes"), at_most(0), ""),
    ),
)
LEASE = Group(
    "lease",
    lease,
    (Row("Lease and ack, against the last release", pair("rate", "per second"), at_least(0.9)),),
    runs=6,
)
GROUPS = (*FAULTS, LEASE)
