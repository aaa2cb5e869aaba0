"""Limits how many clusters the concurrent suites of tests/run exercise at once.

Too many clusters starve each other into missed heartbeats and spurious elections. A slot is a lock on a file in
LOCKGATE_CLUSTER_SLOTS, so the end of a process frees it. Without that directory, there is no limit.
"""

import fcntl
import os
import time
from pathlib import Path

from timeouts import bound, pause

DIRECTORY = os.environ.get("LOCKGATE_CLUSTER_SLOTS")
# One more than there are CPUs, because these tests often wait for timers.
COUNT = len(os.sched_getaffinity(0)) + 1
TIMEOUT = bound(600)
_held: list[int] = []


def claim_slot() -> None:
    """Waits for a slot, unless this process has one. The `scheduling` plugin releases it after each test."""
    if _held or not DIRECTORY:
        return
    # Only the holder of this lock may take a slot, so a process that has just released one cannot overtake it.
    turn = _lock_any([Path(DIRECTORY, "turn")])
    try:
        _held.append(_lock_any([Path(DIRECTORY, f"slot-{number}") for number in range(COUNT)]))
    finally:
        os.close(turn)


def release_slot() -> None:
    if _held:
        os.close(_held.pop())


def _lock_any(paths: list[Path]) -> int:
    start = time.monotonic()
    while True:
        for path in paths:
            descriptor = os.open(path, os.O_CREAT | os.O_RDWR, 0o600)
            try:
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                return descriptor
            except BlockingIOError:
                os.close(descriptor)
        assert time.monotonic() - start < TIMEOUT, f"no cluster slot became free within {TIMEOUT} s"
        pause(start)
