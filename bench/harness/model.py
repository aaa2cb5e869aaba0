"""Benchmark groups, their table rows and their targets."""

from collections.abc import Callable
from dataclasses import dataclass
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
class Target:
    relation: Literal["≥", "≤", "<"]
    bound: float

    def is_met(self, value: float) -> bool:
        return {"≥": value >= self.bound, "≤": value <= self.bound, "<": value < self.bound}[self.relation]

    def __str__(self) -> str:
        return f"{self.relation} {self.bound:,g}"


def at_least(bound: float) -> Target:
    return Target("≥", bound)


def at_most(bound: float) -> Target:
    return Target("≤", bound)


def below(bound: float) -> Target:
    return Target("<", bound)


@dataclass(frozen=True)
class Row:
    # Identifies the row in the page.
    label: str
    # Returns None if the row needs an optional peer that is not installed.
    read: Callable[[Report], Figure | None]
    target: Target | None = None
    unit: str = "×"
    # An internal budget is printed, but is not in the page.
    is_internal: bool = False
    # The row is also in README.md.
    is_headline: bool = False
    # The name of a throughput ratio in the plot.
    plotted_as: str = ""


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
