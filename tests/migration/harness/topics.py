"""Logs with gaps, and background load."""

import contextlib
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

from confluent_kafka import Producer

from support.records import Record
from support.waiting import PATIENCE, unique, until

from .endpoint import Endpoint, binary, send

EAGER_COMPACTION = {"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0.001"}


def updates(count: int) -> list[Record]:
    """Overwrites ten keys, deletes some of them, and adds keys that stay, so cleaning leaves gaps inside batches."""
    return [
        Record(b"\xff%d" % (n % 10) if n % 7 else unique("key").encode(), unique("value").encode() if n % 4 else None)
        for n in range(count)
    ]


def clean_until(side: Endpoint, topic: str, condition: Callable[[], bool]) -> None:
    """Kafka rolls a segment only on a write, and never cleans the active one."""
    producer = side.producer()
    until(lambda: send(producer, topic, [Record(b"roll", b"")]) and condition())


def table(side: Endpoint, topic: str) -> dict[bytes | None, object]:
    """The last record of each key that is not deleted."""
    last = {record.key: record for record in side.read(topic)}
    return {key: record for key, record in last.items() if record.value is not None}


def interleave(committer: Producer, aborter: Producer, topic: str, partitions: int = 1) -> None:
    """Writes a committed transaction inside an aborted one, so the log ends in a gap."""
    aborter.begin_transaction()
    committer.begin_transaction()
    for producer in (aborter, committer, aborter):
        send(producer, topic, binary(6, partitions))
    committer.commit_transaction(PATIENCE)
    aborter.abort_transaction(PATIENCE)


@contextlib.contextmanager
def repeating(step: Callable[[], object], interval: float = 0.05) -> Iterator[None]:
    """Calls `step` in the background, and raises its failure at the end."""
    stopped = threading.Event()

    def repeat() -> None:
        while not stopped.wait(interval):
            step()

    step()
    with ThreadPoolExecutor(1) as pool:
        future = pool.submit(repeat)
        try:
            yield
        finally:
            stopped.set()
            future.result()
