"""Runs the benchmarks, and saves the results of each group in docs/reference/performance.md and README.md."""

import argparse
import contextlib
import hashlib
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from confluent_kafka import KafkaException

from harness import page, plot, process, volume
from harness.context import Context, install
from harness.groups import GROUPS, SWEEP, TARGETS
from harness.kafka.rig import Plan
from harness.model import Group
from harness.process import ROOT, BenchError

PAGE = ROOT / "docs/reference/performance.md"
README = ROOT / "README.md"
# With these options, a row would not measure what the page says.
EXPERIMENTS = ("no_kafka", "set", "shrink", "volume_mb", "warm_seconds")
# A missing key or an unparsable value means that a benchmark's output has changed.
FAILURES = (
    BenchError,
    KafkaException,
    OSError,
    subprocess.SubprocessError,
    LookupError,
    ValueError,
    TypeError,
    ZeroDivisionError,
)


def setting(text: str) -> tuple[str, str]:
    """The environment variable and the value of `journal.file_bytes=8MiB` or `LOCKGATE_JOURNAL_FILE_BYTES=8MiB`."""
    name, value = text.split("=", 1)
    return "LOCKGATE_" + name.removeprefix("LOCKGATE_").replace(".", "_").upper(), value


def parse_options(arguments: Sequence[str] | None = None) -> argparse.Namespace:
    names = [group.name for group in GROUPS]
    epilog = f"Groups: {', '.join(names)}. `targets` stands for the first {len(TARGETS)}, which are in the page."
    epilog += " Consecutive kafka-* and volume-* groups share one warm-up."
    parser = argparse.ArgumentParser(prog="bench/run", description=__doc__, epilog=epilog)
    add = parser.add_argument
    add("--only", nargs="+", metavar="GROUP", choices=["targets", *names], default=["targets"])
    add("--runs", type=int, metavar="N", help="runs of each group (default: 3 or 5, by group)")
    add("--seconds", type=int, metavar="S", help="duration of a timed pass (default: 1 to 10, by group)")
    add("--kills", type=int, default=100, metavar="N", help="leader stops per failover run (default: 100)")
    add("--directory", type=Path, metavar="D", help="existing directory for the brokers' data (default: TMPDIR)")
    add("--reset", action="store_true", help="discard the page's results if they come from another binary")
    add("--dry-run", "--print", action="store_true", help="print the measured rows and change no file")
    add = parser.add_argument_group("experiments, which need --print").add_argument
    add("--no-kafka", action="store_true", help="leave Apache Kafka out of the kafka-* and volume-* groups")
    add("--set", type=setting, action="append", metavar="NAME=VALUE", help="a broker setting; LOCKGATE_* is ignored")
    add("--shrink", type=int, metavar="N", help="divide the sizes of kafka-* and volume-* groups by N")
    add("--volume-mb", type=int, metavar="N", help=f"MB/s of a volume (default: {volume.DEFAULT_MB_PER_SECOND})")
    add(
        "--warm-seconds",
        type=int,
        metavar="S",
        help="the JVMs' warm-up (default: 160 per Kafka broker; kafka-partitions: 600)",
    )
    options = parser.parse_args(arguments)
    limits = {"runs": 100, "seconds": 120, "kills": 1000, "shrink": 100, "volume_mb": 1000, "warm_seconds": 3600}
    for name, limit in limits.items():
        value, lowest = getattr(options, name), 0 if name == "warm_seconds" else 1
        if value is not None and not lowest <= value <= limit:
            parser.error(f"--{name.replace('_', '-')} is {value}; it must be from {lowest} to {limit}")
    if not options.dry_run and any(group in TARGETS for group in select(options.only)):
        if options.runs and options.runs < page.MIN_RUNS:
            parser.error(f"--runs is {options.runs}, and the page needs at least {page.MIN_RUNS}; add --print")
        for name in EXPERIMENTS:
            if getattr(options, name) is not parser.get_default(name):
                parser.error(f"--{name.replace('_', '-')} changes what the page's rows measure; add --print")
    if options.directory and not options.directory.is_dir():
        parser.error(f"--directory {options.directory} is not a directory; create it first")
    return options


def select(names: list[str]) -> list[Group]:
    """The named groups, once each, in the order given."""
    by_name = {group.name: [group] for group in GROUPS} | {"targets": list(TARGETS)}
    return list(dict.fromkeys(group for name in names for group in by_name[name]))


def plan(groups: Sequence[Group], options: argparse.Namespace) -> Plan:
    return Plan(
        kafka_brokers=0 if options.no_kafka else max((group.kafka_brokers for group in groups), default=0),
        has_volumes=any("volume" in group.needs for group in groups),
        volume_mb=options.volume_mb or volume.DEFAULT_MB_PER_SECOND,
        warm_seconds=options.warm_seconds,
    )


def digest(binary: Path) -> str:
    with binary.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()[:16]


def check_page(groups: Sequence[Group], build: str, may_reset: bool) -> None:
    """Fails before the measurements if their results could not be saved."""
    page.split(README.read_text(), "results")
    is_other_build = page.build_of(PAGE.read_text()) not in ("", build)
    if is_other_build and not may_reset and not set(TARGETS) <= set(groups):
        raise BenchError("the page has results of another binary; add --reset to discard them, or --print")


def overwrite(path: Path, text: str) -> None:
    temporary = path.with_suffix(".tmp")
    temporary.write_text(text)
    temporary.replace(path)


def save(measured: dict[str, list[str]], build: str) -> None:
    # The files are read again each time, so that edits made during a long run survive.
    text = page.update_table(PAGE.read_text(), TARGETS, measured, build)
    overwrite(PAGE, text)
    overwrite(README, page.update_excerpt(README.read_text(), text, TARGETS))
    plot.draw(page.ratios(text, TARGETS), PAGE.parent / plot.IMAGE)


def run_group(group: Group, context: Context, options: argparse.Namespace, build: str) -> None:
    if "kafka" not in group.needs:
        context.kafka.close()
    runs, context.seconds = options.runs or group.runs, options.seconds or group.seconds
    reports = []
    for run in range(1, runs + 1):
        start, context.run = time.monotonic(), run
        reports.append(group.measure(context))
        latest = ", ".join(f"{figure.value:.3g}" for row in group.rows if (figure := row.read(reports[-1])))
        print(f"{group.name}, run {run} of {runs}, {time.monotonic() - start:.0f} s: {latest}", file=sys.stderr)
        if not options.dry_run and group in TARGETS and (measured := page.publishable(group, reports)):
            if digest(context.lockgate) != build:
                raise BenchError(f"{context.lockgate} was replaced during the run; measure a copy of it")
            save(measured, build)
    print(page.printout(group, reports), end="", flush=True)
    if group is SWEEP:
        for (_, legend), points in plot.curves(reports).items():
            for one in points:
                print(f"{legend}, {one.in_flight} in flight: {one.per_second:,.0f}/s, p99 {one.p99_ms:.2f} ms")


@contextlib.contextmanager
def recording_failure(group: Group, failed: list[str]) -> Iterator[None]:
    try:
        yield
    except FAILURES as error:
        print(f"{group.name} failed: {type(error).__name__}: {error}", file=sys.stderr)
        failed.append(group.name)


def main() -> int:
    options = parse_options()
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    if options.directory:
        os.environ["TMPDIR"] = tempfile.tempdir = str(options.directory.resolve())
    process.overrides.update(options.set or [])
    context, groups = Context(options.kills, options.shrink or 1), select(options.only)
    try:
        build = digest(context.lockgate)
        print(f"measuring {context.lockgate} ({build}) in {tempfile.gettempdir()}", file=sys.stderr)
        if not options.dry_run and any(group in TARGETS for group in groups):
            check_page(groups, build, options.reset)
    except FAILURES as error:
        print(f"error: {error}", file=sys.stderr)
        return 1
    failed: list[str] = []
    for group in groups:
        with recording_failure(group, failed):
            for need in group.needs:
                install(need)
    groups = [group for group in groups if group.name not in failed]
    context.kafka.plan = plan(groups, options)
    with contextlib.closing(context.kafka):
        for group in groups:
            with recording_failure(group, failed):
                run_group(group, context, options, build)
    if failed:
        print(f"error: repeat the failed groups with --only {' '.join(failed)}", file=sys.stderr)
    return 1 if failed else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
