"""Backups: the objects that a point creates, and the measurements of tests/backup/bench.py against MinIO.

The objects are counted in a directory store, so the count does not depend on the broker's metrics.
"""

import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from confluent_kafka import Producer

from harness import servers
from harness.context import Context
from harness.kafka import topics
from harness.model import Figure, Group, Report, Row, at_least, at_most, below, pair
from harness.process import START_SECONDS, BenchError, output

PARTITIONS = 200
# A point starts every second, so every partition changes between two points.
WRITE_PERIOD_SECONDS = 0.25
# These may precede the first records, and create the archive.
SKIPPED_POINTS = 2
TRANSFER_MIB, MIN_TRANSFER_MIB = 1000, 500


def confirmations(store: Path) -> list[int]:
    """The times at which points were completed."""
    return sorted(path.stat().st_mtime_ns for path in store.glob("points/*-ok"))


def count_objects(store: Path, points: int) -> Report:
    """Counts everything that was stored between the confirmations, whatever its kind."""
    times = confirmations(store)
    start, end = times[SKIPPED_POINTS - 1], times[SKIPPED_POINTS - 1 + points]
    files = [path.stat() for path in store.rglob("*") if path.is_file()]
    sizes = [file.st_size for file in files if start < file.st_mtime_ns <= end]
    return {"objects": len(sizes) / points, "bytes": sum(sizes) / points}


def write_slowly(created: topics.Topics, store: Path, points: int) -> None:
    producer, deadline = Producer({"bootstrap.servers": created.address}), time.monotonic() + START_SECONDS + points
    failures: list[object] = []
    while len(confirmations(store)) < points:
        if time.monotonic() > deadline:
            raise BenchError(f"only {len(confirmations(store))} of {points} backup points completed in time")
        for name, index in created.partitions:
            producer.produce(name, bytes(1024), partition=index, on_delivery=lambda error, _: failures.append(error))
        if producer.flush(START_SECONDS) or any(failures):
            raise BenchError(f"records were not acknowledged: {next(filter(None, failures), 'timed out')}")
        time.sleep(WRITE_PERIOD_SECONDS)


def measure(context: Context) -> Report:
    with tempfile.TemporaryDirectory(prefix="lockgate-store-") as directory:
        store, key = Path(directory, "store"), Path(directory, "key")
        store.mkdir()
        output([context.lockgate, "--json", "backup", "key", "--file", key])
        settings = {
            "LOCKGATE_OBJECT_STORE_URL": store.as_uri(),
            "LOCKGATE_OBJECT_STORE_KEY_FILE": str(key),
            "LOCKGATE_BACKUP_INTERVAL": "1s",
        }
        with servers.single(context.lockgate, settings) as (broker, address):
            write_slowly(topics.create(address, [broker], PARTITIONS, 1), store, SKIPPED_POINTS + context.seconds)
        return count_objects(store, context.seconds)


def objects(report: Report) -> Figure:
    return Figure(report["objects"], f"{report['bytes'] / 1000:,.0f} kB per point")


def script(part: str) -> Callable[[Context], Report]:
    def run(context: Context) -> Report:
        mib = max(MIN_TRANSFER_MIB, TRANSFER_MIB // context.shrink)
        return context.script("tests/backup/run", "--bench", part, "--seconds", context.seconds, "--mib", mib)

    return run


def point_age(report: Report) -> Figure:
    return Figure(report["default_interval_age_seconds"], f"{report['age_seconds']:.1f} s with a point every second")


UPLOADS = f"Uploads per backup point, one broker, {PARTITIONS} slowly written partitions"
GROUPS = (
    Group("backup-objects", measure, (Row(UPLOADS, objects, at_most(10, floor=5), ""),), seconds=3),
    Group(
        "backup-publish",
        script("publish"),
        (
            Row(
                "Publishing single records with backups, against without",
                pair("singles", "MiB/s"),
                at_least(0.85, floor=0.65),
            ),
            Row("… batches of 512", pair("batches", "MiB/s"), at_least(0.85, floor=0.33)),
            Row("… greatest age of the last point, with the default interval", point_age, below(120), "s"),
        ),
        seconds=2,
    ),
    Group(
        "backup-transfer",
        script("transfer"),
        (
            Row("Restore against a plain download", pair("restore", "MiB/s"), at_least(0.7, floor=0.5)),
            Row("Remote reads against a plain download", pair("remote_read", "MiB/s"), at_least(0.7, floor=0.5)),
            # The goals allow for the variation between equal runs.
            Row("Peak memory with ten times the data: backup", pair("backup_peak", "MiB"), at_most(1.25, floor=1.4)),
            Row("… restore", pair("restore_peak", "MiB"), at_most(1.25, floor=1.5)),
        ),
    ),
    Group(
        "backup-idle",
        script("idle"),
        (Row("Store requests with 1,000 idle partitions against one", pair("requests", "per point"), at_most(1.25)),),
    ),
)
