"""Scales the tests' timeouts for slow machines, and paces their polls."""

import os
import time

# scripts/lib.sh has validated the value.
FACTOR = float(os.environ.get("LOCKGATE_TEST_TIMEOUT_FACTOR") or 1)


def bound(seconds: float) -> float:
    """The upper bound of a wait, in seconds."""
    return seconds * FACTOR


def pause(start: float) -> None:
    """Sleeps between the polls of a wait that began at this monotonic time. A long wait polls less often."""
    time.sleep(min(0.1, 0.01 + (time.monotonic() - start) / 10))
