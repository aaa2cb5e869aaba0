"""Publishes through the client Service, and checks every confirmed record."""

import contextlib
import itertools
import json
import subprocess
import sys
import threading
import time

from support.tools import ROOT

from installation import lockgate
from node import TIMEOUT, eventually

TOPIC = "orders"
PARTITIONS = 6
VALUE_BYTES = 100


class Load:
    def __init__(self, release):
        self.release = release
        # The partition, offset and key of each record, over all runs.
        self.confirmed = []
        # When each partition confirmed records in the latest run.
        self.times = []
        lockgate("topic", "create", TOPIC, "--partitions", PARTITIONS, "--replicas", 3)

    @contextlib.contextmanager
    def running(self):
        """One Kafka producer runs from before the block until the cluster is healthy again. No send may fail."""
        self.times = [[] for _ in range(PARTITIONS)]
        command = [sys.executable, ROOT / "tests/containers/producer.py", TOPIC, str(PARTITIONS), str(VALUE_BYTES)]
        with (
            (self.release.node.directory / "producer.log").open("a") as log,
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True) as producer,
        ):
            reader = threading.Thread(target=self.collect, args=[producer.stdout])
            reader.start()
            try:
                self.wait_for_progress()
                yield
                self.release.wait_until_healthy()
                self.wait_for_progress()
                producer.stdin.close()
                assert producer.wait(TIMEOUT) == 0, f"see {log.name}"
            finally:
                producer.kill()
                reader.join()
        self.verify()
        print(f"{len(self.confirmed)} confirmed records read back; longest stall: {self.longest_stall():.1f} s")

    def collect(self, lines):
        for partition, offset, key in map(str.split, lines):
            self.confirmed.append((int(partition), int(offset), key))
            self.times[int(partition)].append(time.monotonic())

    def wait_for_progress(self):
        start = time.monotonic()
        eventually(lambda: all(times and times[-1] > start for times in self.times))

    def longest_stall(self):
        """The longest time between two confirmations of one partition, in seconds."""
        return max((end - start for times in self.times for start, end in itertools.pairwise(times)), default=0)

    def verify(self):
        """The topic holds each confirmed record at its offset, and nothing else."""
        records = map(json.loads, lockgate("consume", TOPIC, "--format", "json").splitlines())
        stored = [(record["partition"], record["offset"], record["key"]) for record in records]
        assert sorted(stored) == sorted(self.confirmed)
