"""Benchmark groups, their table rows, and the rows' goals and floors."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Literal

from harness.context import Context

# The JSON that one run of a group produced.
Report = Any


@dataclass(frozen=True)
class Figure:
    value: float
    detail: str = ""
    # A few words that follow the median in the page.
    note: str = ""


@dataclass(frozen=True)
class Own:
    """Lockgate's side of a comparison with a peer."""

    value: float
    unit: str = "/s"
    # The brokers' CPU time per operation.
    cpu_us: float | None = None


@dataclass(frozen=True)
class Bound:
    relation: Literal["≥", "≤", "<"]
    limit: float

    def is_met(self, value: float) -> bool:
        return {"≥": value >= self.limit, "≤": value <= self.limit, "<": value < self.limit}[self.relation]

    def __str__(self) -> str:
        return f"{self.relation} {self.limit:,g}"


@dataclass(frozen=True)
class Target:
    # A missed goal is only shown.
    goal: Bound | None
    # The worst acceptable median, which for a cost is an upper bound. A missed floor fails the run.
    floor: Bound


def target(relation: Literal["≥", "≤", "<"], goal: float | None = None, *, floor: float | None = None) -> Target:
    """The default floor is the goal."""
    limit = goal if floor is None else floor
    assert limit is not None, "a target needs a goal or a floor"
    return Target(None if goal is None else Bound(relation, goal), Bound(relation, limit))


at_least, at_most, below = partial(target, "≥"), partial(target, "≤"), partial(target, "<")


@dataclass(frozen=True)
class Row:
    # Identifies the row in the page.
    label: str
    # Returns None if the row needs an optional peer that is not installed.
    read: Callable[[Report], Figure | None]
    # Only a row that describes a peer has none.
    target: Target | None = None
    unit: str = "×"
    # An internal budget is printed, but is not in the page.
    is_internal: bool = False
    # The row is also in README.md.
    is_headline: bool = False
    # The name of a throughput ratio in the plot.
    plotted_as: str = ""
    # What --baseline compares instead of `read`, if that needs a peer which --baseline does not start.
    own: Callable[[Report], Own] | None = None


@dataclass(frozen=True)
class Group:
    name: str
    measure: Callable[[Context], Report]
    rows: tuple[Row, ...]
    # Arguments of bench/install.
    needs: tuple[str, ...] = ()
    # The brokers of Apache Kafka that the group loads.
    kafka_brokers: int = 0
    # The defaults of --runs and --seconds.
    runs: int = 3
    seconds: int = 10


def number(value: float) -> str:
    """Whole numbers and those from 100 have no decimals; others keep two or three significant digits."""
    if value == round(value) or abs(value) >= 100:
        return f"{value:,.0f}"
    return f"{value:.1f}" if abs(value) >= 10 else f"{value:.2f}" if abs(value) >= 0.1 else f"{value:.2g}"


def per_second(value: float) -> str:
    return f"{float(f'{value:.3g}'):,.0f}/s"


def pair(name: str, unit: str) -> Callable[[Report], Figure]:
    """Reads a script's field that holds a measurement and what it is compared with."""

    def read(report: Report) -> Figure:
        measured, other = report[name]
        return Figure(measured / other, f"{number(measured)} against {number(other)} {unit}")

    return read


def plain(name: str) -> Callable[[Report], Figure]:
    return lambda report: Figure(report[name])
