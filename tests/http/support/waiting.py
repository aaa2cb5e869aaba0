"""Bounded waits and concurrency."""

import time
from concurrent.futures import ThreadPoolExecutor

from timeouts import bound, pause

# Seconds. It is below the longest long poll, so a poll that is never woken fails a test.
PATIENCE = bound(25)
MAX_THREADS = 128


def until(condition, timeout=PATIENCE):
    """Polls until the condition returns a true value, and returns that."""
    start = time.monotonic()
    while not (value := condition()):
        assert time.monotonic() - start < timeout, f"the condition did not hold within {timeout} s"
        pause(start)
    return value


def concurrently(function, items):
    """Maps the items in parallel. A rejected credential takes a second, so tests send those together."""
    with ThreadPoolExecutor(MAX_THREADS) as pool:
        return list(pool.map(function, items))
