"""Measures backup, restore and tiering on one broker with one shard, and prints each figure beside its target."""

import argparse
import contextlib
import json
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from harness.cluster import Node
from support.api import unique
from support.broker import background, environment
from support.waiting import until

from rig.brokers import (
    PREFIX,
    TRANSFER_TIMEOUT,
    URL,
    Access,
    create_key,
    local_bytes,
    run_long,
    standalone,
    status,
    wait_for_point,
)
from rig.minio import Minio

MIB = 1 << 20
RECORD_BYTES = 1024
LARGE_BATCH_RECORDS = 512
# Points are this frequent, so that a short run has several.
INTERVAL_SECONDS = 1
DEFAULT_INTERVAL_SECONDS = 60
IDLE_POINTS = 4
# What still counts as "no more": peak memory and request counts vary between equal runs.
TOLERANCE = 1.25


@dataclass
class Run:
    directory: Path
    store: Minio
    access: Access
    arguments: argparse.Namespace
    has_missed: bool = False

    @contextlib.contextmanager
    def broker(self, url: str | None) -> Iterator[Node]:
        """A new broker, whose backups are off without a URL. Its data is deleted afterwards, unless the block fails."""
        settings = {"backup_interval": f"{INTERVAL_SECONDS}s", "journal_file_bytes": "64MiB"}
        with standalone(self.directory / unique("broker"), replace(self.access, url=url), **settings) as node:
            yield node
        node.wipe()

    def report(self, figure: str, target: str, is_met: bool) -> None:
        print(f"{figure} (target: {target}) {'ok' if is_met else 'MISSED'}", flush=True)
        self.has_missed |= not is_met

    def at_least(self, name: str, rate: float, baseline: float, target: float) -> None:
        figure = f"{name}: {rate / baseline:.2f} x, {rate / MIB:.1f} against {baseline / MIB:.1f} MiB/s"
        self.report(figure, f"at least {target}", rate >= target * baseline)

    def no_more(self, name: str, value: float, baseline: float, unit: str) -> None:
        figure = f"{name}: {value / baseline:.2f} x, {value:.1f} against {baseline:.1f} {unit}"
        self.report(figure, f"at most {TOLERANCE}", value <= TOLERANCE * baseline)


def publish(run: Run, url: str | None, batch_records: int) -> tuple[float, float]:
    """Returns bytes per second, and the greatest age of the last point in seconds, until a point has every record."""
    with run.broker(url) as node:
        node.cli("topic", "create", "load")
        if url:
            wait_for_point(node)
        options = ["--size", RECORD_BYTES, "--batch-records", batch_records, "--seconds", run.arguments.seconds]
        command = node.command("--json", "bench", "produce", "--topic", "load", *options)
        deadline, ages_ms = time.monotonic() + run.arguments.seconds + TRANSFER_TIMEOUT, [0]

        def last_point_ms() -> int:
            """Both sides of the comparison pay for this poll."""
            assert time.monotonic() < deadline, "the load or its backup did not finish"
            time.sleep(0.2)
            backup = node.admin.get("/v1/cluster")["backup"] or {}
            ages_ms.append(backup.get("age_ms") or 0)
            return int(backup.get("last_point_ms") or 0)

        with background(command, env=environment(), stdout=subprocess.PIPE) as producer:
            while producer.poll() is None:
                last_point_ms()
            assert producer.returncode == 0, "bench produce failed"
            rate: float = json.load(producer.stdout)["bytes_per_second"]
        end_ms = time.time() * 1000
        while url and last_point_ms() < end_ms:
            pass
        return rate, max(ages_ms) / 1000


def measure_publishing(run: Run) -> None:
    age = 0.0
    for name, batch_records in [("single records", 1), (f"batches of {LARGE_BATCH_RECORDS}", LARGE_BATCH_RECORDS)]:
        # This order cancels a steady drift of the machine's speed.
        off_1, on_1, on_2, off_2 = (publish(run, url, batch_records) for url in (None, URL, URL, None))
        on, off = (on_1[0] + on_2[0]) / 2, (off_1[0] + off_2[0]) / 2
        run.at_least(f"publishing {name}, backup on against off", on, off, 0.85)
        age = max(age, on_1[1], on_2[1])
    by_default = age + DEFAULT_INTERVAL_SECONDS - INTERVAL_SECONDS
    figure = f"greatest age of the last point: {age:.1f} s, or {by_default:.0f} s with the default interval added"
    run.report(figure, "under 120 s", by_default < 120)


@dataclass(frozen=True)
class Transfer:
    """Rates are bytes of values per second."""

    download_rate: float
    restore_rate: float
    remote_read_rate: float
    backup_peak_mib: float
    restore_peak_mib: float


def peak_mib(node: Node) -> float:
    assert node.process
    found = re.search(r"VmHWM:\s*(\d+) kB", Path(f"/proc/{node.process.pid}/status").read_text())
    assert found
    return int(found[1]) / 1024


def download_seconds(run: Run, prefix: str) -> float:
    keys, path = list(run.store.objects(prefix)), run.directory / "download"
    start = time.monotonic()
    with path.open("wb") as file:
        run.store.download(keys, file)
    seconds = time.monotonic() - start
    path.unlink()
    return seconds


def remote_read_rate(run: Run, node: Node, records: int) -> float:
    """Evicts the stream, and reads the part that has left the disk into a file."""
    node.cli("topic", "alter", "data", "--set", "local_retention_bytes=1MiB")
    until(lambda: local_bytes(node) < records * RECORD_BYTES // 5, TRANSFER_TIMEOUT)
    node.restart()
    remote, path = records * 4 // 5, run.directory / "read"
    command = node.command("consume", "data", "--format", "raw", "--max", remote)
    start = time.monotonic()
    with path.open("wb") as file:
        subprocess.run(command, stdout=file, env=environment(), check=True, timeout=TRANSFER_TIMEOUT)
    seconds = time.monotonic() - start
    assert path.stat().st_size == remote * RECORD_BYTES
    path.unlink()
    return remote * RECORD_BYTES / seconds


def transfer(run: Run, size_mib: int) -> Transfer:
    size_bytes, records, url = size_mib * MIB, size_mib * MIB // RECORD_BYTES, f"{URL}/{size_mib}"
    with run.broker(None) as source:
        source.cli("topic", "create", "data", "--set", "segment_bytes=8MiB")
        options = ["--size", RECORD_BYTES, "--batch-records", LARGE_BATCH_RECORDS, "--records", records, "--warmup", 0]
        run_long(source, "bench", "produce", "--topic", "data", *options)
        # A new process uploads everything, so its peak is that of the backup.
        source.env["LOCKGATE_OBJECT_STORE_URL"] = url
        source.restart()
        point = run_long(source, "backup", "create")["id"]
        backup_peak_mib = peak_mib(source)
        download_rate = size_bytes / download_seconds(run, f"{PREFIX}/{size_mib}/")

        with run.broker(None) as target:
            start = time.monotonic()
            restore = run_long(target, "backup", "restore", "--from", url, "--point", point)
            restore_rate, restore_peak_mib = size_bytes / (time.monotonic() - start), peak_mib(target)
            assert (restore["done"], restore["failed"]) == (True, False), restore
            assert target.json("topic", "describe", "data")["partitions"][0]["high_watermark"] >= records
        read_rate = remote_read_rate(run, source, records)
    return Transfer(download_rate, restore_rate, read_rate, backup_peak_mib, restore_peak_mib)


def measure_transfers(run: Run) -> None:
    small, large = transfer(run, run.arguments.mib // 10), transfer(run, run.arguments.mib)
    run.at_least("restore against a plain download", large.restore_rate, large.download_rate, 0.7)
    run.at_least("remote reads against a plain download", large.remote_read_rate, large.download_rate, 0.7)
    run.no_more("peak memory of a backup of ten times the data", large.backup_peak_mib, small.backup_peak_mib, "MiB")
    run.no_more("peak memory of a restore of ten times the data", large.restore_peak_mib, small.restore_peak_mib, "MiB")


def idle_requests(run: Run, partitions: int) -> float:
    """Returns the requests per point, once every partition has a record in the store."""
    with run.broker(f"{URL}/idle-{partitions}") as node:
        node.cli("topic", "create", "idle", "--partitions", partitions)
        lines = (json.dumps({"partition": partition, "value": "x"}) for partition in range(partitions))
        node.cli("produce", "idle", "--format", "json", stdin="\n".join(lines))
        run_long(node, "backup", "create")
        counts = []
        for _ in range(IDLE_POINTS + 1):
            wait_for_point(node, status(node)["last_point_ms"])
            counts.append(node.metric("lockgate_object_store_requests_total"))
        return float(counts[-1] - counts[0]) / IDLE_POINTS


def measure_idle(run: Run) -> None:
    one, many = idle_requests(run, 1), idle_requests(run, 1000)
    run.no_more("requests with 1,000 idle partitions against one", many, one, "per point")


BENCHMARKS = {"publish": measure_publishing, "transfer": measure_transfers, "idle": measure_idle}


def passes(name: str, arguments: argparse.Namespace) -> bool:
    directory = Path(tempfile.mkdtemp(prefix=f"lockgate-backup-{name}-"))
    try:
        with Minio(directory / "minio") as store:
            run = Run(directory, store, Access(store.address, create_key(directory / "backup.key")), arguments)
            BENCHMARKS[name](run)
    except BaseException:
        for data in directory.glob("*/data"):
            shutil.rmtree(data)
        print(f"{name} failed; the logs are in {directory}", file=sys.stderr)
        raise
    shutil.rmtree(directory)
    return not run.has_missed


def main() -> int:
    parser = argparse.ArgumentParser(prog="tests/backup/run --bench", description=__doc__)
    parser.add_argument("--only", choices=BENCHMARKS, action="append", help="a benchmark to run; default: all")
    parser.add_argument("--seconds", type=int, default=2, help="of each publishing run; default: 2")
    parser.add_argument("--mib", type=int, default=1000, help="of the larger transfer, at least 500; default: 1000")
    arguments = parser.parse_args()
    if arguments.seconds < 1 or arguments.mib < 500:
        parser.error("--seconds must be at least 1, and --mib at least 500")
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    results = [passes(name, arguments) for name in arguments.only or BENCHMARKS]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
