"""Measures the churn of temporary queues on Lockgate and on RabbitMQ, and what it leaves behind, for bench/run."""

import argparse
import contextlib
import json
import tempfile
from pathlib import Path

from reference.rabbitmq import RabbitMQ

from harness.churn import churn, delete_explicitly, footprint, leftovers
from harness.peer import Endpoint
from support import brokers
from support.waiting import until

# The defaults, which the harness changes for tests.
SETTINGS = {"shards_count": 2, "journal_file_bytes": "64MiB", "test_hooks": "off"}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=int, default=10, help="duration of each measurement")
    parser.add_argument("--queues", type=int, default=100_000, help="further temporary queues before the leak check")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        with brokers.single(Path(directory, "lockgate"), **SETTINGS) as cluster:
            endpoint = Endpoint(cluster.address)
            # Files that only the first queue creates are not a leak.
            churn(endpoint, delete_explicitly, count=1)
            before = footprint(cluster)
            ours = churn(endpoint, delete_explicitly, seconds=options.seconds)
            if options.queues:
                churn(endpoint, delete_explicitly, count=options.queues)
            with contextlib.suppress(AssertionError):
                until(lambda: not leftovers(cluster, before))
            left, growth_mib = leftovers(cluster, before), footprint(cluster)["resident_mib"] - before["resident_mib"]
        with RabbitMQ(Path(directory, "rabbitmq")) as node:
            theirs = churn(Endpoint(node.address), delete_explicitly, seconds=options.seconds)
    print(json.dumps({"churn": [ours, theirs], "leftovers": left, "growth_mib": growth_mib}))


if __name__ == "__main__":
    main()
