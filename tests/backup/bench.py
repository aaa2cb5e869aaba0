"""Measures backup, restore and tiering on one broker with one shard, for bench/run."""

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
# The first and the last sample can each be off by the requests of one point.
IDLE_POINTS = 16


@dataclass
class Run:
    directory: Path
    store: Minio
    access: Access
    arguments: argparse.Namespace

    @contextlib.contextmanager
    def broker(self, url: str | None, **overrides: str) -> Iterator[Node]:
        """A new broker, whose backups are off without a URL. Its data is deleted afterwards, unless the block fails."""
        settings = {
            "backup_interval": f"{INTERVAL_SECONDS}s",
            "journal_file_bytes": "64MiB",
            "journal_sharing": "never",
            **overrides,
        }
        with standalone(self.directory / unique("broker"), replace(self.access, url=url), **settings) as node:
            yield node
        node.wipe()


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


def measure_publishing(run: Run) -> dict[str, object]:
    """MiB per second with and without backups, and the greatest age of the last point."""
    age, rates = 0.0, {}
    for name, batch_records in [("singles", 1), ("batches", LARGE_BATCH_RECORDS)]:
        # This order cancels a steady drift of the machine's speed.
        off_1, on_1, on_2, off_2 = (publish(run, url, batch_records) for url in (None, URL, URL, None))
        rates[name] = [(on_1[0] + on_2[0]) / 2 / MIB, (off_1[0] + off_2[0]) / 2 / MIB]
        age = max(age, on_1[1], on_2[1])
    by_default = age + DEFAULT_INTERVAL_SECONDS - INTERVAL_SECONDS
    return {**rates, "age_seconds": age, "default_interval_age_seconds": by_default}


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
        # Without a pipe to wait on, a timeout makes Python poll for the exit every 50 ms.
        result = subprocess.run(
            command, stdout=file, stderr=subprocess.PIPE, env=environment(), timeout=TRANSFER_TIMEOUT
        )
    seconds = time.monotonic() - start
    assert result.returncode == 0, result.stderr.decode()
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

        # Recent records fill spare memory, and would hide what the restore needs.
        with run.broker(None, limits_recent_records="off") as target:
            start = time.monotonic()
            restore = run_long(target, "backup", "restore", "--from", url, "--point", point)
            restore_rate, restore_peak_mib = size_bytes / (time.monotonic() - start), peak_mib(target)
            assert (restore["done"], restore["failed"]) == (True, False), restore
            assert target.json("topic", "describe", "data")["partitions"][0]["high_watermark"] >= records
        read_rate = remote_read_rate(run, source, records)
    return Transfer(download_rate, restore_rate, read_rate, backup_peak_mib, restore_peak_mib)


def measure_transfers(run: Run) -> dict[str, object]:
    """MiB per second against a plain download, and peaks in MiB against a tenth of the data."""
    small, large = transfer(run, run.arguments.mib // 10), transfer(run, run.arguments.mib)
    return {
        "restore": [large.restore_rate / MIB, large.download_rate / MIB],
        "remote_read": [large.remote_read_rate / MIB, large.download_rate / MIB],
        "backup_peak": [large.backup_peak_mib, small.backup_peak_mib],
        "restore_peak": [large.restore_peak_mib, small.restore_peak_mib],
    }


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


def measure_idle(run: Run) -> dict[str, object]:
    one, many = idle_requests(run, 1), idle_requests(run, 1000)
    return {"requests": [many, one]}


BENCHMARKS = {"publish": measure_publishing, "transfer": measure_transfers, "idle": measure_idle}


def measure(name: str, arguments: argparse.Namespace) -> dict[str, object]:
    directory = Path(tempfile.mkdtemp(prefix=f"lockgate-backup-{name}-"))
    try:
        with Minio(directory / "minio") as store:
            run = Run(directory, store, Access(store.address, create_key(directory / "backup.key")), arguments)
            report = BENCHMARKS[name](run)
    except BaseException:
        for data in directory.glob("*/data"):
            shutil.rmtree(data)
        print(f"{name} failed; the logs are in {directory}", file=sys.stderr)
        raise
    shutil.rmtree(directory)
    return report


def main() -> None:
    parser = argparse.ArgumentParser(prog="tests/backup/run --bench", description=__doc__)
    parser.add_argument("part", choices=BENCHMARKS)
    parser.add_argument("--seconds", type=int, default=2, help="of each publishing run; default: 2")
    parser.add_argument("--mib", type=int, default=1000, help="of the larger transfer, at least 500; default: 1000")
    arguments = parser.parse_args()
    if arguments.seconds < 1 or arguments.mib < 500:
        parser.error("--seconds must be at least 1, and --mib at least 500")
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    print(json.dumps(measure(arguments.part, arguments)))


if __name__ == "__main__":
    main()
