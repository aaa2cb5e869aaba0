"""Large batches on a default broker, against bare loops."""

import os
import tempfile
import time

from harness.context import Context
from harness.groups.streams import bytes_ratio
from harness.model import Group, Report, Row, at_least

RECORD_BYTES = 1024
BATCH_RECORDS = 1_000_000 // RECORD_BYTES
RECENT_RECORDS = 600_000_000 // RECORD_BYTES


def buffered_writes(batches: int) -> Report:
    """Appends as many bytes to a new file through the page cache, without a sync."""
    batch = os.urandom(BATCH_RECORDS * RECORD_BYTES)
    with tempfile.TemporaryFile(buffering=0) as file:
        start = time.monotonic()
        written = sum(file.write(batch) for _ in range(batches))
        return {"bytes_per_second": written / (time.monotonic() - start)}


def interval(context: Context) -> Report:
    load = ("--own", "--idempotent", "off", "--producers", 4, "--batch-records", BATCH_RECORDS)
    always, relaxed = (
        context.bench("produce", *load, "--seconds", context.seconds, "--fsync", fsync)
        for fsync in ("always", "interval:1000")
    )
    return {"always": [always, relaxed], "plain": [buffered_writes(relaxed["records"] // BATCH_RECORDS), relaxed]}


def recent(context: Context) -> Report:
    read = context.bench("consume", "--own", "--records", RECENT_RECORDS)
    return [context.bench("limits", "--seconds", 1)["loops"]["tcp_sink"], read]


GROUPS = (
    Group(
        "interval",
        interval,
        (
            Row(
                "1 MB batches from 4 producers, `fsync = interval`, against plain buffered writes",
                lambda run: bytes_ratio(run["plain"]),
                at_least(0.8),
            ),
            Row("… against `always`", lambda run: bytes_ratio(run["always"]), at_least(1)),
        ),
    ),
    Group(
        "recent",
        recent,
        (Row("Reading 600 MB just written, against a loopback TCP stream", bytes_ratio, at_least(0.6)),),
    ),
)
