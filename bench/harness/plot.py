"""The plot of throughput ratios, and the points of a latency sweep."""

import statistics
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from harness.model import Report, number

IMAGE = "../images/throughput.svg"
# These remain distinct with colour blindness.
FASTER, SLOWER = "#0072b2", "#d55e00"


@dataclass(frozen=True)
class Point:
    in_flight: int
    per_second: float
    p50_ms: float
    p99_ms: float


def curves(reports: Sequence[Report]) -> dict[tuple[str, str], list[Point]]:
    """The medians over the runs, by setup name and legend text."""
    samples: dict[tuple[str, str], dict[int, list[Report]]] = defaultdict(lambda: defaultdict(list))
    for report in reports:
        for row in report["rows"]:
            legend = f"{row['broker']} {row['version']}, {row['durability']}"
            samples[row["name"], legend][row["in_flight"]].append(row)

    def point(in_flight: int, rows: list[Report]) -> Point:
        p50, p99 = (statistics.median(row["latency_us"][name] for row in rows) / 1000 for name in ("p50", "p99"))
        return Point(in_flight, statistics.median(row["records_per_second"] for row in rows), p50, p99)

    return {setup: [point(*item) for item in sorted(loads.items())] for setup, loads in samples.items()}


def draw(ratios: dict[str, float], path: Path) -> None:
    # Importing matplotlib takes a second, which other groups do not need.
    from matplotlib import rc_context, ticker
    from matplotlib.figure import Figure

    figure = Figure(figsize=(9, 4.4), layout="constrained")
    axes, values = figure.subplots(), list(ratios.values())
    colours = [FASTER if value >= 1 else SLOWER for value in values]
    bars = axes.barh(list(ratios), [value - 1 for value in values], left=1, color=colours)
    axes.bar_label(bars, [f"{number(value)} ×" for value in values], padding=4)
    axes.set(xscale="log", xlim=(min([1, *values]) / 2, max([1, *values]) * 2))
    axes.set_xlabel("Lockgate's throughput as a multiple of the other system's")
    axes.axvline(1, color="black", linewidth=0.8)
    axes.invert_yaxis()
    axes.xaxis.set_major_locator(ticker.LogLocator(subs=(1, 2, 5)))
    axes.xaxis.set_major_formatter(ticker.StrMethodFormatter("{x:g}"))
    axes.xaxis.set_minor_formatter(ticker.NullFormatter())
    axes.spines[["top", "right"]].set_visible(False)
    # Fixed ids and no date, so that equal results give an equal file.
    with rc_context({"svg.hashsalt": "lockgate", "svg.fonttype": "none"}):
        figure.savefig(path, metadata={"Date": None})
