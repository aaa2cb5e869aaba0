"""Bounded waits, concurrency and names."""

import itertools
import time
from concurrent.futures import ThreadPoolExecutor

from timeouts import bound

# Seconds. It is below the default session timeout of most clients, so a lost LeaveGroup fails a test.
PATIENCE = bound(40)
_numbers = itertools.count(1)


def unique(prefix):
    return f"{prefix}-{next(_numbers)}"


def until(condition, state=lambda: "", patience=PATIENCE):
    """Polls until the condition returns a true value, and returns that. `state` explains a timeout."""
    deadline = time.monotonic() + patience
    while not (value := condition()):
        assert time.monotonic() < deadline, f"the condition did not hold within {patience} s\n{state()}"
        time.sleep(0.1)
    return value


def concurrently(function, items):
    """Maps the items in parallel, and reports every failure with its item."""
    items = list(items)
    with ThreadPoolExecutor(len(items)) as pool:
        futures = [pool.submit(function, item) for item in items]
    failures = [(item, future.exception()) for item, future in zip(items, futures, strict=True) if future.exception()]
    for item, error in failures:
        error.add_note(f"case: {item}")
    if failures:
        raise BaseExceptionGroup(f"failed: {[item for item, _ in failures]}", [error for _, error in failures])
    return [future.result() for future in futures]
