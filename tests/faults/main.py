"""Runs benchmarks, and prints each figure beside its target."""

import argparse
import os
import shutil
import signal
import sys
import tempfile
import time
import traceback
from pathlib import Path

from timeouts import bound

import cut
import fleet
import gateway
import large
import lease
import slow_disk
from benchmark import Run

BENCHMARKS = {
    "cut": cut.measure,
    "slow-disk": slow_disk.measure,
    "fleet": fleet.measure,
    "large": large.measure,
    "lease": lease.measure,
    "gateway": gateway.measure,
}
TIME_LIMIT_SECONDS = round(bound(1200))


def expire(*_: object) -> None:
    raise RuntimeError(f"the benchmark did not finish within {TIME_LIMIT_SECONDS} s")


def passes(name: str, is_smoke: bool) -> bool:
    directory, start = Path(tempfile.mkdtemp(prefix=f"lockgate-{name}-")), time.monotonic()
    run = Run(name, directory, is_smoke)
    signal.alarm(TIME_LIMIT_SECONDS)
    try:
        with run.cleanup:
            BENCHMARKS[name](run)
    except Exception:
        traceback.print_exc()
        run.has_failed = True
    signal.alarm(0)
    elapsed = time.monotonic() - start
    if run.has_failed:
        run.note(f"FAILED in {elapsed:.0f} s; logs are in {directory}")
    else:
        run.note(f"passed in {elapsed:.0f} s{' at smoke scale' if is_smoke else ''}")
        shutil.rmtree(directory)
    return not run.has_failed


def main() -> int:
    parser = argparse.ArgumentParser(prog="tests/faults/run", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"{', '.join(BENCHMARKS)}; default: all")
    parser.add_argument("--smoke", action="store_true", help="use a tiny scale, whose figures mean nothing")
    arguments = parser.parse_args()
    names = arguments.names or list(BENCHMARKS)
    if unknown := [name for name in names if name not in BENCHMARKS]:
        parser.error(f"unknown benchmark {unknown[0]}; choose from {', '.join(BENCHMARKS)}")
    if "lease" in names and not lease.BASELINE:
        parser.error("lease needs a baseline; set LOCKGATE_RELEASED_BINARY")
    if {"cut", "slow-disk"} & set(names) and os.geteuid() != 0:
        parser.error("cut and slow-disk need root")
    signal.signal(signal.SIGALRM, expire)
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    results = [passes(name, arguments.smoke) for name in names]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
