"""Publish p99 30 s after one node's disk turns slow, relative to the p99 before."""

import statistics
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from benchmark import Run, execute
from cluster import Cluster
from producer import Producer

STALL_SECONDS = 0.5


def mount_disk(run: Run, name: str) -> Path:
    image, disk = run.directory / f"{name}.img", run.directory / name
    disk.mkdir()
    execute("mkfs.ext4", "-q", image, "2G")
    run.cleanup.callback(image.unlink)
    execute("mount", "-o", "loop,noinit_itable", image, disk)
    run.cleanup.callback(execute, "umount", disk)
    return disk


def stall_writes(disk: Path, stop: threading.Event) -> None:
    while not stop.is_set():
        if not disk.is_mount():
            raise RuntimeError(f"{disk} is not mounted; fsfreeze would freeze the machine's file system")
        # In sessions of their own, these commands are not interrupted by Ctrl-C.
        execute("setsid", "--wait", "fsfreeze", "--freeze", disk)
        stop.wait(STALL_SECONDS)
        execute("setsid", "--wait", "fsfreeze", "--unfreeze", disk)


def p99_ms(latencies: list[float]) -> float:
    return 1000 * statistics.quantiles(latencies, n=100, method="inclusive")[-1]


def measure(run: Run) -> dict[str, object]:
    window, delay = (1, 2) if run.is_smoke else (15, 30)
    cluster = Cluster(run, size=3, gateways=1)
    # All disks are alike, or leaving the only loop device would improve the latency by itself.
    disks = [mount_disk(run, f"disk-{node.number}") for node in cluster.nodes]
    for node, disk in zip(cluster.nodes, disks, strict=True):
        (disk / "data").mkdir(0o700)
        (node.directory / "data").symlink_to(disk / "data")
    cluster.start()
    cluster.create("events", 6)
    producer = Producer(cluster, "events")
    producer.load(window / 3)
    before, leaders = producer.load(window), cluster.leaders("events")
    assert 3 in leaders, f"node 3 leads nothing: {leaders}"

    stop = threading.Event()
    stalls = run.cleanup.enter_context(ThreadPoolExecutor()).submit(stall_writes, disks[2], stop)
    run.cleanup.callback(stop.set)
    slowest, after = max(producer.load(delay)), producer.load(window)
    assert not stalls.done(), stalls.exception()
    assert slowest > STALL_SECONDS / 2, "the slow disk delayed no write"
    run.note(f"leaders: {leaders} before, {cluster.leaders('events')} after; slowest write between: {slowest:.2f} s")
    run.note(f"p99: {p99_ms(before):.1f} ms of {len(before)} writes, then {p99_ms(after):.1f} ms of {len(after)}")
    run.note(f"maximum: {1000 * max(before):.1f} ms, then {1000 * max(after):.1f} ms")
    return {"p99": [p99_ms(after), p99_ms(before)]}
