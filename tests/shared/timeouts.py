"""Scales the tests' timeouts for slow machines."""

import os

# scripts/lib.sh has validated the value.
FACTOR = float(os.environ.get("LOCKGATE_TEST_TIMEOUT_FACTOR") or 1)


def bound(seconds: float) -> float:
    """The upper bound of a wait, in seconds."""
    return seconds * FACTOR
