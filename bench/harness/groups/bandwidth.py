"""Large batches on a default broker, against bare loops."""

import mmap
import os
import tempfile
import time

from harness.context import Context
from harness.groups.streams import bytes_ratio
from harness.model import Figure, Group, Report, Row, at_least, number

RECORD_BYTES = 1024
BATCH_RECORDS = 1_000_000 // RECORD_BYTES
# The most data that shares a sync with `interval`: four times the default of journal.max_write_bytes.
SYNC_BYTES = 16 << 20
# The size of the broker's direct writes, after a shorter first one.
PART_BYTES = 3 << 20
RECENT_RECORDS = 600_000_000 // RECORD_BYTES


def buffered_writes(batches: int) -> Report:
    """Appends as many bytes to a new file through the page cache, without a sync."""
    batch = os.urandom(BATCH_RECORDS * RECORD_BYTES)
    with tempfile.TemporaryFile(buffering=0) as file:
        start = time.monotonic()
        written = sum(file.write(batch) for _ in range(batches))
        return {"bytes_per_second": written / (time.monotonic() - start)}


def direct_writes(seconds: float) -> float:
    """Bytes per second of the broker's system calls alone: direct appends, a sync, and a synced journal block."""
    # Only whole, aligned huge pages are used. With small pages, the loop would be much slower.
    mapping = mmap.mmap(-1, SYNC_BYTES, flags=mmap.MAP_PRIVATE)
    mapping.madvise(mmap.MADV_HUGEPAGE)
    mapping.write(os.urandom(SYNC_BYTES))
    memory = memoryview(mapping)[PART_BYTES : 2 * PART_BYTES]
    with tempfile.TemporaryDirectory() as directory:
        flags = os.O_WRONLY | os.O_CREAT | os.O_DIRECT
        segment, journal = os.open(f"{directory}/segment", flags), os.open(f"{directory}/journal", flags | os.O_DSYNC)
        start, written = time.monotonic(), 0
        while (elapsed := time.monotonic() - start) < seconds:
            written += os.write(segment, memory[: SYNC_BYTES % PART_BYTES])
            written += sum(os.write(segment, memory) for _ in range(SYNC_BYTES // PART_BYTES))
            os.fdatasync(segment)
            os.pwrite(journal, memory[:4096], 0)
        os.close(segment)
        os.close(journal)
    return written / elapsed


def against_plain(run: Report) -> Figure:
    figure = bytes_ratio(run["plain"])
    return Figure(figure.value, f"{figure.detail}; bare direct loop: {number(run['direct'] / 1e6)} MB/s")


def interval(context: Context) -> Report:
    load = ("--own", "--idempotent", "off", "--producers", 4, "--batch-records", BATCH_RECORDS)
    always, relaxed = (
        context.bench("produce", *load, "--seconds", context.seconds, "--fsync", fsync)
        for fsync in ("always", "interval:1000")
    )
    plain = buffered_writes(relaxed["records"] // BATCH_RECORDS)
    return {"always": [always, relaxed], "plain": [plain, relaxed], "direct": direct_writes(context.seconds)}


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
                against_plain,
                at_least(0.8, floor=0.28),
            ),
            Row("… against `always`", lambda run: bytes_ratio(run["always"]), at_least(1, floor=0.75)),
            Row(
                "… against a bare loop of its system calls",
                lambda run: bytes_ratio([{"bytes_per_second": run["direct"]}, run["plain"][1]]),
                at_least(0.8, floor=0.65),
            ),
        ),
    ),
    Group(
        "recent",
        recent,
        (Row("Reading 600 MB just written, against a loopback TCP stream", bytes_ratio, at_least(0.6, floor=0.25)),),
    ),
)
