"""Measures how each offending workload affects the others on a small cluster, for bench/run."""

import argparse
import json
import math
import shutil
import signal
import sys
import tempfile
from pathlib import Path

from benchmark import Run
from brokers import Brokers
from offenders import OFFENDERS
from trial import HEADER, Baseline, Trial
from victims import TOPICS, WORKLOADS, Victim


def parse_arguments() -> argparse.Namespace:
    listing = "\n".join(f"  {name:17} {one.load.__doc__}" for name, one in OFFENDERS.items())
    parser = argparse.ArgumentParser(
        prog="tests/isolation/run",
        description=__doc__,
        epilog=f"offenders:\n{listing}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("offenders", nargs="*", help="default: all")
    parser.add_argument(
        "--seconds", type=float, default=10, help="of the baseline and each sustained load; default: 10"
    )
    parser.add_argument("--shards", type=int, default=1, help="per broker; default: 1")
    parser.add_argument(
        "--settle-mib",
        type=float,
        default=math.inf,
        help="after each offender, wait up to 30 s for memory outside the pools to come this near its baseline",
    )
    parser.add_argument("--keep-logs", action="store_true", help="keep all logs and the victims' samples")
    arguments = parser.parse_args()
    if unknown := [name for name in arguments.offenders if name not in OFFENDERS]:
        parser.error(f"unknown offender {unknown[0]}; choose from {', '.join(OFFENDERS)}")
    if arguments.seconds <= 0 or arguments.shards <= 0:
        parser.error("--seconds and --shards must be positive")
    return arguments


def main() -> None:
    arguments = parse_arguments()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    run = Run("isolation", Path(tempfile.mkdtemp(prefix="lockgate-isolation-")), is_smoke=False)
    with run.cleanup:
        if arguments.keep_logs:
            run.note(f"logs are in {run.directory}")
        else:
            run.cleanup.callback(shutil.rmtree, run.directory)
        brokers = Brokers(run, arguments.shards)
        brokers.start()
        brokers.create_all(TOPICS)
        victims = [Victim(brokers, workload) for workload in WORKLOADS]
        for victim in victims:
            victim.wait_for_success(since=0)
        # The first consumer group creates the coordinators' partitions.
        brokers.wait_settled()
        baseline = Baseline(brokers, victims, arguments.seconds)
        print(HEADER, baseline.row(), sep="\n", file=sys.stderr)
        report = {
            name: Trial(brokers, baseline, OFFENDERS[name]).run(arguments.seconds, arguments.settle_mib)
            for name in arguments.offenders or OFFENDERS
        }
    print(json.dumps(report))


if __name__ == "__main__":
    main()
