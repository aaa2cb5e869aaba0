"""Runs the benchmarks, and fails if a row misses its floor.

The results of the page's groups are saved in docs/reference/performance.md and README.md.
"""

import argparse
import contextlib
import hashlib
import os
import signal
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from harness import baseline, page, plot, process, volume
from harness.context import Context, install
from harness.groups import GROUPS, SETS, SWEEP, TARGETS
from harness.kafka.rig import Plan
from harness.model import Group, Report
from harness.process import ROOT, BenchError

PAGE = ROOT / "docs/reference/performance.md"
README = ROOT / "README.md"
# With these options, a row would not measure what the page says.
EXPERIMENTS = ("no_kafka", "quick", "set", "shrink", "volume_mb", "warm_seconds")
KILLS, QUICK_KILLS = 100, 10
QUICK_SECONDS = 3


def setting(text: str) -> tuple[str, str]:
    """The environment variable and the value of `journal.file_bytes=8MiB` or `LOCKGATE_JOURNAL_FILE_BYTES=8MiB`."""
    name, value = text.split("=", 1)
    return "LOCKGATE_" + name.removeprefix("LOCKGATE_").replace(".", "_").upper(), value


def parse_options(arguments: Sequence[str] | None = None) -> argparse.Namespace:
    names = [group.name for group in GROUPS]
    epilog = f"Groups: {', '.join(names)}. `targets` stands for the first {len(TARGETS)}, which are in the page,"
    epilog += " `soak` for those of the soak stage `benchmarks`, and `faults` for the partial failures."
    epilog += " Consecutive kafka-* and volume-* groups share one warm-up."
    parser = argparse.ArgumentParser(prog="bench/run", description=__doc__, epilog=epilog)
    add = parser.add_argument
    add("--only", nargs="+", metavar="GROUP", choices=[*SETS, *names], default=["targets"])
    add("--list", action="store_true", help="print the goal and the floor of every row, and run nothing")
    add("--runs", type=int, metavar="N", help="runs of each group (default: 1 to 6, by group)")
    add("--seconds", type=int, metavar="S", help="duration of a timed pass (default: 1 to 10, by group)")
    add("--kills", type=int, metavar="N", help=f"leader stops per failover run (default: {KILLS})")
    add("--directory", type=Path, metavar="D", help="existing directory for the brokers' data (default: TMPDIR)")
    add("--reset", action="store_true", help="discard the page's results if they come from another binary")
    add("--dry-run", "--print", action="store_true", help="print the measured rows and change no file")
    add(
        "--baseline",
        type=Path,
        metavar="BINARY",
        help="alternate runs with this binary and print both medians; starts no peer for the page's groups, checks no"
        " floor and changes no file",
    )
    add = parser.add_argument_group("experiments, which need --print").add_argument
    quick_help = "one run of each group, or three if it misses a floor, with short passes and fewer kills and queues"
    add("--quick", action="store_true", help=quick_help)
    add("--no-kafka", action="store_true", help="leave Apache Kafka out of the kafka-* and volume-* groups")
    add("--set", type=setting, action="append", metavar="NAME=VALUE", help="a broker setting; LOCKGATE_* is ignored")
    add("--shrink", type=int, metavar="N", help="divide sizes by N where possible, for a smoke test")
    volume_help = f"MB/s of a volume; three replicas get a fifth (default: {volume.DEFAULT_MB_PER_SECOND})"
    add("--volume-mb", type=int, metavar="N", help=volume_help)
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
    if options.baseline:
        if not options.baseline.is_file():
            parser.error(f"--baseline {options.baseline} is not a file")
        options.dry_run = options.no_kafka = True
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
    by_name: dict[str, tuple[Group, ...]] = {group.name: (group,) for group in GROUPS} | SETS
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


def prepare(group: Group, context: Context, options: argparse.Namespace) -> int:
    """Returns the number of runs."""
    if "kafka" not in group.needs:
        context.kafka.close()
    context.seconds = options.seconds or (min(group.seconds, QUICK_SECONDS) if options.quick else group.seconds)
    return int(options.runs or (1 if options.quick else group.runs))


def compare_group(group: Group, context: Context, options: argparse.Namespace) -> None:
    runs, measured = prepare(group, context, options), context.lockgate
    old: list[Report] = []
    new: list[Report] = []
    turns = [(options.baseline.resolve(), old), (measured, new)]
    try:
        for run in range(1, runs + 1):
            start, context.run = time.monotonic(), run
            # The order alternates, so that a drift in the machine's speed favors neither binary.
            for binary, reports in turns if run % 2 else turns[::-1]:
                context.lockgate = binary
                reports.append(group.measure(context))
            print(f"{group.name}, pair {run} of {runs}, {time.monotonic() - start:.0f} s", file=sys.stderr)
    finally:
        context.lockgate = measured
    print(baseline.printout(group, old, new), end="", flush=True)


def run_group(group: Group, context: Context, options: argparse.Namespace, build: str) -> list[str]:
    """Returns a message for each missed floor."""
    runs = prepare(group, context, options)
    reports: list[Report] = []
    while len(reports) < runs:
        run = len(reports) + 1
        start, context.run = time.monotonic(), run
        reports.append(group.measure(context))
        latest = ", ".join(f"{figure.value:.3g}" for row in group.rows if (figure := row.read(reports[-1])))
        print(f"{group.name}, run {run} of {runs}, {time.monotonic() - start:.0f} s: {latest}", file=sys.stderr)
        if not options.dry_run and group in TARGETS and (measured := page.publishable(group, reports)):
            if digest(context.lockgate) != build:
                raise BenchError(f"{context.lockgate} was replaced during the run; measure a copy of it")
            save(measured, build)
        # A floor applies to a median, and a single short run is too noisy to stand for one.
        if options.quick and not options.runs and page.may_be_noise(group, reports):
            runs = page.MIN_RUNS
    print(page.printout(group, reports), end="", flush=True)
    if group is SWEEP:
        for (_, legend), points in plot.curves(reports).items():
            for one in points:
                print(f"{legend}, {one.in_flight} in flight: {one.per_second:,.0f}/s, p99 {one.p99_ms:.2f} ms")
    return page.missed_floors(group, reports)


@contextlib.contextmanager
def recording_failure(group: Group, failures: dict[str, list[str]]) -> Iterator[None]:
    """No error of one group may keep the others from running."""
    try:
        yield
    except Exception as error:
        failures[group.name] = [f"{type(error).__name__}: {error}"]
        print(f"{group.name} failed: {failures[group.name][0]}", file=sys.stderr)


def run_groups(groups: Sequence[Group], context: Context, options: argparse.Namespace, build: str) -> int:
    """Returns the exit code."""
    failures: dict[str, list[str]] = {}
    for group in groups:
        with recording_failure(group, failures):
            for need in group.needs:
                install(need)
    groups = [group for group in groups if group.name not in failures]
    context.kafka.plan = plan(groups, options)
    print(page.heading(baseline.HEADER if options.baseline else page.PRINTOUT_HEADER), end="", flush=True)
    with contextlib.closing(context.kafka):
        for group in groups:
            with recording_failure(group, failures):
                if options.baseline:
                    compare_group(group, context, options)
                elif missed := run_group(group, context, options, build):
                    failures[group.name] = missed
    for name, messages in failures.items():
        for message in messages:
            print(f"FAILED {name}: {message}", file=sys.stderr)
    if failures:
        print(f"error: repeat the failed groups with --only {' '.join(failures)}", file=sys.stderr)
    return 1 if failures else 0


def main() -> int:
    options = parse_options()
    if options.list:
        print(page.listing(GROUPS), end="")
        return 0
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    if options.directory:
        os.environ["TMPDIR"] = tempfile.tempdir = str(options.directory.resolve())
    process.overrides.update(options.set or [])
    kills = options.kills or (QUICK_KILLS if options.quick else KILLS)
    context = Context(kills, options.shrink or 1, is_quick=options.quick, has_peers=not options.baseline)
    groups = select(options.only)
    try:
        build = digest(context.lockgate)
        print(f"measuring {context.lockgate} ({build}) in {tempfile.gettempdir()}", file=sys.stderr)
        if not options.dry_run and any(group in TARGETS for group in groups):
            check_page(groups, build, options.reset)
    except (BenchError, OSError) as error:
        print(f"error: {error}", file=sys.stderr)
        return 1
    return run_groups(groups, context, options, build)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
