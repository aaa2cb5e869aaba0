"""The lease and ack rate of `lockgate bench queue`, relative to a baseline binary's."""

import json
import os
import statistics

from launcher import BINARY

from benchmark import TIMEOUT, Run

BASELINE = os.environ.get("LOCKGATE_RELEASED_BINARY", "")


def rate(run: Run, binary: str, records: int) -> float:
    options = ["--json", "--no-memory", "--records", records, "--backlog", records]
    process = run.spawn("bench", binary, "bench", "queue", *options, cwd=run.directory)
    assert process.wait(2 * TIMEOUT) == 0, run.read("bench.log")
    return float(json.loads(run.read("bench.out"))["records_per_second"])


def measure(run: Run) -> None:
    pairs, records = (2, 1000) if run.is_smoke else (6, 100_000)
    ratios = []
    for pair in range(pairs):
        # The order alternates, so that a drift in the machine's speed favours neither binary.
        if pair % 2:
            current, baseline = rate(run, BINARY, records), rate(run, BASELINE, records)
        else:
            baseline, current = rate(run, BASELINE, records), rate(run, BINARY, records)
        ratios.append(current / baseline)
        run.note(f"{current:.0f} messages/s, baseline {baseline:.0f}: {ratios[-1]:.2f}")
    ratio = statistics.median(ratios)
    run.report(f"the median ratio to the baseline is {ratio:.2f}", "at least 0.9", ratio >= 0.9)
