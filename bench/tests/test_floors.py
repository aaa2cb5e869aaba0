from pathlib import Path
from typing import Any

import pytest

from harness import page
from harness.__main__ import parse_options, run_groups
from harness.context import Context
from harness.groups import ALL, GROUPS, SETS, TARGETS, isolation
from harness.model import Figure, Group, Own, Report, Row, Target, at_least, at_most

Capture = pytest.CaptureFixture[str]


def group(name: str, target: Target, *values: float) -> Group:
    """Fails once its values are used up."""
    left = list(values)
    return Group(name, lambda _: left.pop(0), (Row(name.upper(), Figure, target),), runs=max(1, len(values)))


def run(*groups: Group, arguments: tuple[str, ...] = ("--print",)) -> int:
    context = Context(kills=1)
    context.lockgate = Path("new")
    return run_groups(groups, context, parse_options(arguments), "build")


def test_a_missed_goal_is_shown_and_passes(capsys: Capture) -> None:
    assert run(group("a", at_least(2, floor=1), 1), group("b", at_least(2, floor=1), 2)) == 0
    printed = capsys.readouterr().out
    assert "| ≥ 2, **missed** | ≥ 1 |" in printed
    assert "| ≥ 2, met | ≥ 1 |" in printed


@pytest.mark.parametrize(
    ("target", "values", "code"),
    [
        (at_least(2, floor=1), (0.99,), 1),
        (at_most(5, floor=20), (20,), 0),
        (at_most(5, floor=20), (20.1,), 1),
        (at_most(0), (1,), 1),
        (at_most(0), (0, 1, 0), 1),
        (at_least(floor=3), (2,), 1),
        (at_least(1, floor=3), (2,), 1),
        (at_least(2, floor=1), (0.1, 1, 1), 0),
        (at_least(2, floor=1), (0.9, 0.9, 9), 1),
    ],
)
def test_the_median_must_meet_the_floor(target: Target, values: tuple[float, ...], code: int) -> None:
    assert run(group("a", target, *values)) == code


@pytest.mark.parametrize(
    ("target", "values", "arguments", "runs", "code"),
    [
        (at_least(1), (1, 0, 0), (), 1, 0),
        (at_least(1), (0.5, 1, 1, 0), (), 3, 0),
        (at_least(1), (0.5, 9, 0.5, 9), (), 3, 1),
        (at_least(1), (0.5, 1, 1), ("--runs", "1"), 1, 1),
        (at_most(0), (1, 0, 0), (), 1, 1),
    ],
)
def test_a_quick_run_repeats_a_miss_that_is_not_a_fault(
    target: Target, values: tuple[float, ...], arguments: tuple[str, ...], runs: int, code: int, capsys: Capture
) -> None:
    assert run(group("a", target, *values), arguments=("--print", "--quick", *arguments)) == code
    assert capsys.readouterr().err.count("a, run ") == runs


def test_all_groups_run_and_the_failures_come_last(capsys: Capture) -> None:
    assert (
        run(group("slow", at_least(2, floor=1), 0.5), group("broken", at_least(1)), group("fine", at_least(1), 1)) == 1
    )
    printed = capsys.readouterr()
    assert "| fine | FINE |" in printed.out
    assert printed.err.splitlines()[-3:] == [
        "FAILED slow: SLOW: 0.5 × misses the floor of ≥ 1",
        "FAILED broken: IndexError: pop from empty list",
        "error: repeat the failed groups with --only slow broken",
    ]


def test_a_kept_result_gets_a_raised_floor() -> None:
    old, new = group("a", at_least(2, floor=1)), group("a", at_least(2, floor=1.4))
    text = page.update_table(
        "<!-- generated: results -->\n<!-- end -->\n", [old], page.publishable(old, [1.5] * 3), "b"
    )
    assert page.update_table(text, [new], {}, "b") == text.replace("≥ 1 |", "≥ 1.4 |")


def test_only_rows_about_kafka_itself_lack_a_floor() -> None:
    labels = {row.label for one in GROUPS for row in one.rows if not row.target}
    assert labels == {"… Kafka's share", "… the same ratio on Kafka"}


def test_the_soak_stage_needs_no_warmup_and_no_build() -> None:
    assert {need for one in SETS["soak"] for need in one.needs} == {"perftest", "valgrind", "valkey"}


@pytest.mark.parametrize(
    "fault",
    [
        {"errors": ["cache: 1 errors"]},
        {"elections": ["1 new leader epochs of jobs"]},
        {"failures": ["offender: timed out"], "peak_mib": None},
        {"peak_mib": 1025},
        {"unpooled_mib": 331},
        {"p99_ms": {"cache": [9, 9], "queue": [12, 2]}},
    ],
)
def test_one_fault_of_one_offender_fails_isolation(fault: dict[str, Any]) -> None:
    trial = {"p99_ms": {"cache": [4, 2]}, "errors": [], "elections": [], "failures": []}
    report = dict.fromkeys(isolation.OFFENDERS, trial | {"peak_mib": 780, "unpooled_mib": 200})
    assert page.missed_floors(ALL["isolation"], [report]) == []
    report["hung-job"] = report["hung-job"] | fault
    (message,) = page.missed_floors(ALL["isolation"], [report])
    assert "hung-job" in message


def test_a_baseline_alternates_and_checks_no_floor(tmp_path: Path, capsys: Capture) -> None:
    (tmp_path / "old").touch()
    order = []

    def measure(context: Context) -> Report:
        order.append(context.lockgate.name)
        return {"old": Own(200, cpu_us=4), "new": Own(190, cpu_us=5)}[order[-1]]

    row = Row("A", lambda _: Figure(0), at_least(1), own=lambda report: report)
    groups = [Group(name, measure, (row,), runs=2) for name in "ab"]
    assert run(*groups, arguments=("--baseline", str(tmp_path / "old"))) == 0
    assert order == ["old", "new", "new", "old"] * 2
    cells = "200 /s (200 to 200) | 190 /s (190 to 190) | 0.950 | higher | 4 µs (4 to 4) | 5 µs (5 to 5) | 1.250"
    assert f"| b | A | {cells} |" in capsys.readouterr().out


def test_every_ratio_against_a_peer_in_the_page_has_its_own_figure() -> None:
    assert all(row.own for row in page.published_rows(TARGETS) if row.plotted_as)
