"""The comparison of two Lockgate binaries."""

import statistics
from collections.abc import Sequence

from harness.model import Group, Own, Report, Row, number
from harness.page import line

HEADER = ("Group", "Workload", "Baseline", "Measured", "Ratio", "Better", "Baseline CPU", "Measured CPU", "CPU ratio")


def own_figures(row: Row, reports: Sequence[Report]) -> list[Own]:
    if row.own:
        return [row.own(report) for report in reports]
    return [Own(figure.value, row.unit) for report in reports if (figure := row.read(report))]


def compare(baseline: Sequence[float], measured: Sequence[float], unit: str) -> list[str]:
    """Both medians with their ranges, and their ratio."""
    if not baseline or not measured:
        return ["", "", ""]

    def describe(values: Sequence[float]) -> str:
        spread = f"({number(min(values))} to {number(max(values))})" if len(values) > 1 else ""
        return " ".join(filter(None, [number(statistics.median(values)), unit, spread]))

    old, new = statistics.median(baseline), statistics.median(measured)
    return [describe(baseline), describe(measured), f"{new / old:.3f}" if old else ""]


def printout(group: Group, baseline: Sequence[Report], measured: Sequence[Report]) -> str:
    lines = []
    for row in group.rows:
        old, new = own_figures(row, baseline), own_figures(row, measured)
        if old and new and row.target:
            values = compare([one.value for one in old], [one.value for one in new], new[0].unit)
            cpu = compare([one.cpu_us for one in old if one.cpu_us], [one.cpu_us for one in new if one.cpu_us], "µs")
            better = "higher" if row.target.floor.relation == "≥" else "lower"
            lines.append(line([group.name, row.label, *values, better, *cpu]))
    return "".join(lines)
