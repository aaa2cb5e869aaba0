"""Checks that a broker's cost follows its activity, not its size or age."""

import argparse
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import age
import queues
import replicated
from benchmark import Run
from workloads import WORKLOADS

Check = Callable[[Run], None]
PARTS = {
    "idle": "Memory and idle CPU time of one broker with empty queues, before and after a kill.",
    "cost": "CPU time of a publish, a declaration and a scrape, beside a tenth of the queues and beside all.",
    "replicated": "Failover with and without idle partitions on three brokers, then a rolling restart.",
}
TARGET = Path(os.environ.get("CARGO_TARGET_DIR") or Path(__file__).resolve().parents[2] / "target")


def add_number(parser: argparse.ArgumentParser, flag: str, kind: type, default: float, meaning: str) -> None:
    def positive(text: str) -> Any:
        if not 0 < (value := kind(text)) < float("inf"):
            raise argparse.ArgumentTypeError(f"{text} is not a positive number")
        return value

    parser.add_argument(flag, type=positive, default=default, metavar="N", help=f"{meaning}; default: {default}")


def add_stage(stages: Any, name: str, description: str | None, choices: dict[str, str]) -> argparse.ArgumentParser:
    listing = "\n".join(f"  {choice:20} {meaning}" for choice, meaning in choices.items())
    parser: argparse.ArgumentParser = stages.add_parser(
        name, description=description, epilog=f"names:\n{listing}", formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("names", nargs="*", help="default: all")
    add_number(parser, "--shards", int, 2, "per broker")
    parser.add_argument("--keep-logs", action="store_true", help="keep the logs of a run that passes, too")
    return parser


def create_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="tests/scale/run", description=__doc__)
    stages = parser.add_subparsers(dest="stage", required=True)
    size = add_stage(stages, "size", "Checks that idle queues and partitions are nearly free.", PARTS)
    add_number(size, "--queues", int, 100_000, "for idle and cost")
    add_number(size, "--rounds", int, 3, "of each measurement of cost")
    add_number(size, "--partitions", int, 30_000, "for replicated")
    add_number(size, "--kills", int, 5, "with the idle partitions, and as many without")
    add_number(size, "--idle-seconds", float, 30, "of each measurement of idle CPU time")
    aging = add_stage(stages, "age", age.__doc__, {one.name: one.step.__doc__ or "" for one in WORKLOADS})
    add_number(aging, "--minutes", float, 60, "of churn")
    add_number(aging, "--rate", float, 1, "multiplies the rate of every workload")
    aging.add_argument("--csv", type=Path, default=TARGET / "scale/age.csv", help="default: target/scale/age.csv")
    return parser


def size_checks(parser: argparse.ArgumentParser, arguments: argparse.Namespace) -> dict[str, Check]:
    """The parts idle and cost share a broker."""
    parts = set(arguments.names or PARTS)
    if unknown := parts.difference(PARTS):
        parser.error(f"unknown part {min(unknown)}; choose from {', '.join(PARTS)}")
    if "cost" in parts and arguments.queues < 2 * queues.DECLARATIONS:
        parser.error(f"cost needs at least {2 * queues.DECLARATIONS} queues")
    checks: dict[str, Check] = {}
    if parts & {"idle", "cost"}:
        standalone = queues.Options(
            arguments.queues,
            arguments.shards,
            arguments.idle_seconds,
            arguments.rounds,
            checks_idle="idle" in parts,
            checks_cost="cost" in parts,
        )
        checks["queues"] = partial(queues.check_queues, options=standalone)
    if "replicated" in parts:
        cluster = replicated.Options(arguments.partitions, arguments.shards, arguments.idle_seconds, arguments.kills)
        checks["replicated"] = partial(replicated.check_replicated, options=cluster)
    return checks


def age_checks(parser: argparse.ArgumentParser, arguments: argparse.Namespace) -> dict[str, Check]:
    """A name selects a workload, or all workloads of a protocol."""
    selectors = {one: {one.name, one.name.split("-")[0]} for one in WORKLOADS}
    if unknown := set(arguments.names).difference(*selectors.values()):
        parser.error(f"unknown workload {min(unknown)}; age --help lists them")
    workloads = [one for one in WORKLOADS if not arguments.names or selectors[one] & set(arguments.names)]
    options = age.Options(workloads, 60 * arguments.minutes, arguments.rate, arguments.shards, arguments.csv)
    return {"age": partial(age.check_age, options=options)}


def passes(name: str, check: Check, keeps_logs: bool) -> bool:
    run = Run(name, Path(tempfile.mkdtemp(prefix=f"lockgate-{name}-")), is_smoke=False)
    run.note(f"logs are in {run.directory}")
    with run.cleanup:
        check(run)
    if not run.has_failed and not keeps_logs:
        shutil.rmtree(run.directory)
    return not run.has_failed


def main() -> None:
    parser = create_parser()
    arguments = parser.parse_args()
    checks = (size_checks if arguments.stage == "size" else age_checks)(parser, arguments)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    if failed := [name for name, check in checks.items() if not passes(name, check, arguments.keep_logs)]:
        sys.exit(f"missed a bound: {', '.join(failed)}")


if __name__ == "__main__":
    main()
