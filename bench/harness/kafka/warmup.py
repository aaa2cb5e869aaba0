"""Decides when the JVMs are warm."""

import statistics
import sys
import time
from collections.abc import Callable, Sequence
from typing import NamedTuple

WINDOW = 3
RATE_TOLERANCE = 0.1
MAX_COMPILER_SHARE = 0.1


class Round(NamedTuple):
    rate: float
    # The JIT compilers' share of the JVMs' CPU time.
    compiler_share: float


def is_steady(rounds: Sequence[Round]) -> bool:
    """Busy compilers hold the rate on a low plateau, so a constant rate alone is not enough."""
    if len(rounds) < 2 * WINDOW:
        return False
    earlier, latest = rounds[-2 * WINDOW : -WINDOW], rounds[-WINDOW:]
    change = statistics.median(one.rate for one in latest) / statistics.median(one.rate for one in earlier) - 1
    compiling = statistics.median(one.compiler_share for one in latest)
    return abs(change) <= RATE_TOLERANCE and compiling <= MAX_COMPILER_SHARE


def warm(run_round: Callable[[], Round], seconds: float) -> str:
    """Starts rounds until the rate is steady or the time is up, and describes the outcome."""
    start, rounds = time.monotonic(), list[Round]()
    while not is_steady(rounds) and time.monotonic() - start < seconds:
        rounds.append(last := run_round())
        progress = f"{last.rate:,.0f}/s, {last.compiler_share:.0%} of CPU time in JIT compilers"
        print(f"warming Kafka, {time.monotonic() - start:.0f} s: {progress}", file=sys.stderr)
    return f"warmed for {time.monotonic() - start:.0f} s, {'steady' if is_steady(rounds) else 'not steady'}"
