"""Warms the JVMs, and judges whether their rate has become steady."""

import statistics
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

ROUND_SECONDS = 10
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


@dataclass
class Warmup:
    # The duration of all passes that have loaded every broker, measured or not.
    seconds: float = 0
    rounds: list[Round] = field(default_factory=list)

    def extend(self, seconds: float, run_round: Callable[[float], Round]) -> None:
        """Does not end early, because the rate keeps rising long after it looks steady."""
        while self.seconds < seconds:
            # With its set-up, a round takes about twice its measured time.
            self.rounds.append(last := run_round(max(1, min(ROUND_SECONDS, (seconds - self.seconds) / 2))))
            progress = f"{last.rate:,.0f}/s, {last.compiler_share:.0%} of CPU time in JIT compilers"
            print(f"warming Kafka, {self.seconds:.0f} s: {progress}", file=sys.stderr)

    def __str__(self) -> str:
        return f"warmed for {self.seconds:.0f} s, {'steady' if is_steady(self.rounds) else 'not steady'}"
