"""The plot of latency against throughput."""

import statistics
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from harness.model import Report

IMAGE = "../images/latency-throughput.svg"
# Colours that remain distinct with colour blindness, and a marker for each.
STYLES = {"lockgate": ("#0072b2", "o"), "nats": ("#d55e00", "s"), "redis": ("#009e73", "^"), "valkey": ("#cc79a7", "D")}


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


def section(reports: Sequence[Report]) -> str:
    """The Markdown that shows the plot."""
    loads = ", ".join(str(point.in_flight) for point in next(iter(curves(reports).values())))
    runs = "one run" if len(reports) == 1 else f"the median of {len(reports)} runs"
    return (
        f"![Acknowledgement latency against throughput, for Lockgate and its peers]({IMAGE})\n\n"
        f"The points of a curve have {loads} records in flight. Each is {runs}.\n"
    )


def draw(reports: Sequence[Report], path: Path) -> None:
    # Importing matplotlib takes a second, which other groups do not need.
    from matplotlib import rc_context, ticker
    from matplotlib.figure import Figure

    figure = Figure(figsize=(10, 4.6), layout="constrained")
    panels = figure.subplots(1, 2, sharex=True, sharey=True)
    for axes, title, field in zip(panels, ("Median", "99th percentile"), ("p50_ms", "p99_ms"), strict=True):
        for (name, legend), points in curves(reports).items():
            colour, marker = STYLES[name]
            rates, latencies = [one.per_second for one in points], [getattr(one, field) for one in points]
            axes.plot(rates, latencies, color=colour, marker=marker, markersize=5, label=legend)
        axes.set(title=title, xscale="log", yscale="log", xlabel="Acknowledged 1 KiB records per second")
        for axis in (axes.xaxis, axes.yaxis):
            axis.set_major_locator(ticker.LogLocator(subs=(1, 3)))
            axis.set_major_formatter(ticker.StrMethodFormatter("{x:,g}"))
            axis.set_minor_formatter(ticker.NullFormatter())
        axes.grid(color="#e3e3e3")
        axes.spines[["top", "right"]].set_visible(False)
    panels[0].set_ylabel("Latency until acknowledged, ms")
    figure.legend(*panels[0].get_legend_handles_labels(), loc="outside lower center", ncols=2, frameon=False)
    # Fixed ids and no date, so that equal results give an equal file.
    with rc_context({"svg.hashsalt": "lockgate", "svg.fonttype": "none"}):
        figure.savefig(path, metadata={"Date": None})
