"""The generated table of docs/reference/performance.md, which is the only store of results, and its excerpt."""

import math
import re
import statistics
from collections.abc import Iterator, Sequence

from harness.model import Bound, Figure, Group, Report, Row, number
from harness.process import BenchError

HEADER = ("Workload", "Median", "Range", "Runs", "Goal", "Floor")
MIN_RUNS = 3
# The floor of a row that counts faults.
NO_FAULTS = Bound("≤", 0)
NOT_MEASURED = "Not measured"
PRINTOUT_HEADER = ("Group", *HEADER, "Median run")


def split(page: str, name: str) -> tuple[str, str, str]:
    """The text up to a section's start marker, the section, and the text from its end marker."""
    start, end = f"<!-- generated: {name} -->\n", "<!-- end -->\n"
    before, _, rest = page.partition(start)
    section, found, after = rest.partition(end)
    if not found or "<!-- generated:" in section:
        raise BenchError(f"the page lacks {start.strip()} followed by {end.strip()}; restore the markers")
    return before + start, section, end + after


def replace(page: str, name: str, section: str) -> str:
    before, _, after = split(page, name)
    return before + section + after


def line(cells: Sequence[str]) -> str:
    return "|" + "".join(f" {cell} |" if cell else " |" for cell in cells) + "\n"


def heading(cells: Sequence[str]) -> str:
    return line(cells) + "|---" * len(cells) + "|\n"


def figures_of(row: Row, reports: Sequence[Report]) -> list[Figure]:
    """In ascending order."""
    figures = [figure for report in reports if (figure := row.read(report)) is not None]
    if not all(math.isfinite(figure.value) for figure in figures):
        raise BenchError(f"{row.label!r} has a result that is not a finite number: {figures}")
    return sorted(figures, key=lambda figure: figure.value)


def median_run(figures: Sequence[Figure]) -> Figure:
    return figures[(len(figures) - 1) // 2]


def median_of(figures: Sequence[Figure]) -> float:
    return statistics.median(figure.value for figure in figures)


def bounds(row: Row) -> list[str]:
    """The goal and the floor."""
    return [str(row.target.goal or ""), str(row.target.floor)] if row.target else ["", ""]


def render(row: Row, figures: Sequence[Figure]) -> list[str]:
    """The cells of a row, from figures in ascending order."""
    goal, floor = bounds(row)
    if not figures:
        return [row.label, NOT_MEASURED, "", "0", goal, floor]
    median, note = median_of(figures), median_run(figures).note
    result = " ".join(filter(None, [number(median), row.unit, note and f"({note})"]))
    spread = f"{number(figures[0].value)} to {number(figures[-1].value)}" if len(figures) > 1 else ""
    if row.target and row.target.goal:
        goal += ", met" if row.target.goal.is_met(median) else ", **missed**"
    return [row.label, result, spread, str(len(figures)), goal, floor]


def misses(group: Group, reports: Sequence[Report]) -> Iterator[tuple[Row, Bound, Figure]]:
    """Each row that misses its floor, with that floor and the result: the median, or the worst count of faults."""
    for row in group.rows:
        if row.target and (figures := figures_of(row, reports)):
            floor = row.target.floor
            result = figures[-1] if floor == NO_FAULTS else Figure(median_of(figures), median_run(figures).detail)
            if not floor.is_met(result.value):
                yield row, floor, result


def missed_floors(group: Group, reports: Sequence[Report]) -> list[str]:
    messages = []
    for row, floor, result in misses(group, reports):
        value = f"{result.value:,.6g} {row.unit}".strip()
        message = f"{row.label}: {value} misses the floor of {floor}"
        messages.append(f"{message} ({result.detail})" if result.detail else message)
    return messages


def may_be_noise(group: Group, reports: Sequence[Report]) -> bool:
    """Whether floors were missed, and more runs could meet them all."""
    floors = [floor for _, floor, _ in misses(group, reports)]
    return bool(floors) and NO_FAULTS not in floors


def listing(groups: Sequence[Group]) -> str:
    lines = [line([group.name, row.label, row.unit, *bounds(row)]) for group in groups for row in group.rows]
    return "".join([heading(("Group", "Workload", "Unit", "Goal", "Floor")), *lines])


def printout(group: Group, reports: Sequence[Report]) -> str:
    """Every measured row, with its group and the details of its median run."""
    rows = [(row, figures) for row in group.rows if (figures := figures_of(row, reports))]
    return "".join(line([group.name, *render(row, figures), median_run(figures).detail]) for row, figures in rows)


def published_rows(groups: Sequence[Group]) -> list[Row]:
    return [row for group in groups for row in group.rows if not row.is_internal]


def publishable(group: Group, reports: Sequence[Report]) -> dict[str, list[str]]:
    """The cells of the rows that have enough runs for the page, by label."""
    rows = [(row, figures_of(row, reports)) for row in published_rows([group])]
    return {row.label: render(row, figures) for row, figures in rows if len(figures) >= MIN_RUNS}


def results(page: str) -> dict[str, list[str]]:
    """The cells of the page's measured rows, by label."""
    lines = [text for text in split(page, "results")[1].splitlines() if text.startswith("|")]
    rows = [[cell.strip() for cell in text.split("|")[1:-1]] for text in lines[2:]]
    return {cells[0]: cells for cells in rows if cells[1] != NOT_MEASURED}


def build_of(page: str) -> str:
    """The digest of the binary that the page's results come from; empty if there are none."""
    found = re.search(r"<!-- build: (\w+) -->", split(page, "results")[1])
    return found[1] if found else ""


def ratios(page: str, groups: Sequence[Group]) -> dict[str, float]:
    """The table's medians of the plotted rows, by their names in the plot."""
    measured = results(page)
    rows = [row for row in published_rows(groups) if row.plotted_as and row.label in measured]
    return {row.plotted_as: float(measured[row.label][1].split()[0]) for row in rows}


def update_table(page: str, groups: Sequence[Group], measured: dict[str, list[str]], build: str) -> str:
    """Writes the measured rows. The page keeps its other results only if they come from the same build."""
    cells = (results(page) if build_of(page) == build else {}) | measured
    # A kept result gets the current floor.
    lines = [line([*(cells.get(row.label) or render(row, []))[:-1], bounds(row)[1]]) for row in published_rows(groups)]
    return replace(page, "results", "".join([heading(HEADER), *lines, f"<!-- build: {build} -->\n" if build else ""]))


def update_excerpt(readme: str, page: str, groups: Sequence[Group]) -> str:
    measured = results(page)
    rows = [row for row in published_rows(groups) if row.is_headline]
    lines = [line((measured.get(row.label) or render(row, []))[:2]) for row in rows]
    return replace(readme, "results", "".join([heading(HEADER[:2]), *lines]))
