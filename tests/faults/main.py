"""Runs a benchmark, and prints its figures as JSON for bench/run."""

import argparse
import json
import os
import shutil
import signal
import tempfile
from pathlib import Path

from timeouts import bound

import cut
import fleet
import gateway
import large
import slow_disk
from benchmark import Run

BENCHMARKS = {
    "cut": cut.measure,
    "slow-disk": slow_disk.measure,
    "fleet": fleet.measure,
    "large": large.measure,
    "gateway": gateway.measure,
}
TIME_LIMIT_SECONDS = round(bound(1200))


def expire(*_: object) -> None:
    raise RuntimeError(f"the benchmark did not finish within {TIME_LIMIT_SECONDS} s")


def measure(name: str, is_smoke: bool, keeps_logs: bool) -> dict[str, object]:
    run = Run(name, Path(tempfile.mkdtemp(prefix=f"lockgate-{name}-")), is_smoke)
    signal.alarm(TIME_LIMIT_SECONDS)
    try:
        with run.cleanup:
            figures = BENCHMARKS[name](run)
    except BaseException:
        run.note(f"failed; logs are in {run.directory}")
        raise
    signal.alarm(0)
    if keeps_logs:
        run.note(f"logs are in {run.directory}")
    else:
        shutil.rmtree(run.directory)
    return figures


def main() -> None:
    parser = argparse.ArgumentParser(prog="tests/faults/run", description=__doc__)
    parser.add_argument("name", choices=BENCHMARKS)
    parser.add_argument("--smoke", action="store_true", help="use a tiny scale, whose figures mean nothing")
    parser.add_argument("--keep-logs", action="store_true", help="keep the logs even if the run completes")
    arguments = parser.parse_args()
    if arguments.name in ("cut", "slow-disk") and os.geteuid() != 0:
        parser.error(f"{arguments.name} needs root")
    signal.signal(signal.SIGALRM, expire)
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    print(json.dumps(measure(arguments.name, arguments.smoke, arguments.keep_logs)))


if __name__ == "__main__":
    main()
