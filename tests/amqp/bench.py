"""Compares Lockgate with RabbitMQ: PerfTest with confirms and manual acks, and the churn of temporary queues.

Only one product runs at a time. Exits with 1 if a result misses its target.
"""

import argparse
import contextlib
import json
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from reference.rabbitmq import rabbitmq_cluster

from harness.churn import churn, delete_explicitly, footprint, leftovers
from harness.peer import Endpoint, Peer
from support import brokers
from support.waiting import PATIENCE, until

# The defaults, which the harness changes for tests.
SETTINGS = {"shards_count": len(os.sched_getaffinity(0)), "journal_file_bytes": "64MiB", "test_hooks": "off"}
# Name, Lockgate's measurement, RabbitMQ's, and the lowest acceptable ratio.
ROWS = (
    ("quorum-1", "queue-1", "quorum-1", 3),
    ("quorum-3", "queue-3", "quorum-3", 3),
    ("classic", "queue-1", "classic-1", 1),
    ("churn", "churn", "churn", 0.5),
)
SAMPLE = re.compile(r"time ([\d.]+) s, sent: .*confirmed: (\d+) msg/s.*received: (\d+) msg/s")


def perftest(address: str, kind: str, options: argparse.Namespace) -> float:
    """Messages per second that were both confirmed and consumed, after the warm-up."""
    command = ["java", "-Duser.language=en", "-cp", f"{os.environ['LOCKGATE_PERFTEST_JARS']}/*"]
    command += ["com.rabbitmq.perf.PerfTest", "--uri", Endpoint(address).url, "--queue", kind]
    command += ["--queue-args", f"x-queue-type={kind}", "--auto-delete", "false", "--flag", "persistent"]
    command += ["--confirm", "1000", "--qos", "1000", "--multi-ack-every", str(options.ack_every)]
    command += ["--size", str(options.size), "--time", str(options.warm_up + options.seconds)]
    command += ["--rate", str(options.rate)] if options.rate else []
    timeout = options.warm_up + options.seconds + PATIENCE
    result = subprocess.run(command, text=True, capture_output=True, timeout=timeout)
    rate = mean_rate(result.stdout, options.warm_up)
    if result.returncode or not rate:
        raise RuntimeError(f"PerfTest failed with exit code {result.returncode}:\n{result.stdout}{result.stderr}")
    return rate


def mean_rate(output: str, warm_up: int) -> float:
    """Weights each sample by its interval, which a busy machine stretches."""
    previous = seconds = confirmed = received = 0.0
    for sample in SAMPLE.finditer(output):
        now = float(sample[1])
        if round(previous) >= warm_up:
            seconds += now - previous
            confirmed += int(sample[2]) * (now - previous)
            received += int(sample[3]) * (now - previous)
        previous = now
    return min(confirmed, received) / seconds if seconds else 0


def measure_rabbitmq(directory: Path, options: argparse.Namespace) -> Iterator[tuple[str, float]]:
    with rabbitmq_cluster(directory / "one", 1) as (node,):
        for kind in ("quorum", "classic"):
            yield f"{kind}-1", perftest(node.address, kind, options)
        yield "churn", churn(Endpoint(node.address), delete_explicitly, seconds=options.seconds)
    with rabbitmq_cluster(directory / "three", 3) as nodes:
        yield "quorum-3", perftest(nodes[0].address, "quorum", options)


def measure_lockgate(directory: Path, options: argparse.Namespace) -> Iterator[tuple[str, Any]]:
    (directory / "three").mkdir(parents=True)
    with brokers.direct(directory / "three", **SETTINGS) as cluster:
        # RabbitMQ puts the leader on the client's node.
        with Peer(Endpoint(cluster.nodes[1].address)) as peer:
            peer.channel().declare("quorum", {"x-queue-type": "quorum"})
        leader = until(lambda: cluster.partitions("quorum")[0]["leader"])
        assert len(cluster.partitions("quorum")[0]["replicas"]) == 3
        yield "queue-3", perftest(cluster.nodes[leader].address, "quorum", options)
    with brokers.single(directory / "one", **SETTINGS) as cluster:
        endpoint = Endpoint(cluster.address)
        yield "queue-1", perftest(cluster.address, "quorum", options)
        before = footprint(cluster)
        yield "churn", churn(endpoint, delete_explicitly, seconds=options.seconds)
        if options.queues:
            churn(endpoint, delete_explicitly, count=options.queues)
        with contextlib.suppress(AssertionError):
            until(lambda: not leftovers(cluster, before))
        yield "leftovers", leftovers(cluster, before)
        yield "growth_mib", footprint(cluster)["resident_mib"] - before["resident_mib"]


def collect(product: str, measurements: Iterator[tuple[str, Any]]) -> dict[str, Any]:
    results = {}
    for name, value in measurements:
        print(f"{product} {name}: {value}", file=sys.stderr)
        results[name] = value
    return results


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=int, default=30, help="duration of each measurement")
    parser.add_argument("--warm-up", type=int, default=5, help="seconds before each PerfTest measurement")
    parser.add_argument("--size", type=int, default=1000, help="bytes per message")
    parser.add_argument("--ack-every", type=int, default=1, help="deliveries per acknowledgement")
    parser.add_argument("--rate", type=int, help="a limit in messages per second, for a smoke test")
    parser.add_argument("--queues", type=int, default=100_000, help="further temporary queues before the leak check")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        ours = collect("Lockgate", measure_lockgate(Path(directory, "lockgate"), options))
        theirs = collect("RabbitMQ", measure_rabbitmq(Path(directory, "rabbitmq"), options))
    rows = {
        name: {"lockgate": ours[our], "rabbitmq": theirs[their], "ratio": ours[our] / theirs[their], "target": target}
        for name, our, their, target in ROWS
    }
    if options.json:
        print(json.dumps({"rows": rows, "leftovers": ours["leftovers"], "growth_mib": ours["growth_mib"]}))
    else:
        print(f"{'':10}{'Lockgate/s':>12}{'RabbitMQ/s':>12}{'ratio':>8}{'target':>8}")
        for name, row in rows.items():
            print(f"{name:10}{row['lockgate']:12,.0f}{row['rabbitmq']:12,.0f}{row['ratio']:8.2f}{row['target']:8}")
        print(
            f"Temporary queues left {ours['leftovers'] or 'nothing'}; resident memory grew by {ours['growth_mib']} MiB."
        )
    return int(bool(ours["leftovers"]) or any(row["ratio"] < row["target"] for row in rows.values()))


if __name__ == "__main__":
    sys.exit(main())
