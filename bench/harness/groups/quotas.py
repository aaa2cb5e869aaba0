"""A tenant that floods three brokers at ten times its publish rate, beside a tenant without quotas."""

import time
from concurrent.futures import ThreadPoolExecutor

from harness import servers
from harness.context import Context
from harness.model import Figure, Group, Report, Row, at_most
from harness.process import BenchError, output, parse_json

RECORD_BYTES = 1024
QUOTA_RECORDS = 2048
# The flood's initial burst ends within this time.
WARMUP_SECONDS = 2
QUOTA_BYTES = QUOTA_RECORDS * RECORD_BYTES
FLOODED, QUIET = "noisy/default/events", "quiet/default/events"


def measure(context: Context) -> Report:
    with servers.cluster(context.lockgate, {}) as addresses:

        def run(*arguments: object) -> Report:
            return parse_json(output([context.lockgate, "--json", "--server", addresses, *arguments]))

        def progress() -> tuple[int, float]:
            partitions = run("topic", "describe", FLOODED)["partitions"]
            return sum(one["high_watermark"] for one in partitions), time.monotonic()

        def produce(topic: str, seconds: int, *load: object) -> Report:
            period = ("--warmup", 1, "--seconds", seconds, "--size", RECORD_BYTES)
            report = context.bench("produce", "--server", addresses, "--topic", topic, *period, *load)
            if report["errors"]:
                raise BenchError(f"publishes to {topic} failed: {report['first_error']}")
            return report

        for topic in (FLOODED, QUIET):
            run("topic", "create", topic, "--partitions", 6)
        # New brokers are still zero-filling their journals, which would spoil the baseline.
        produce(QUIET, 8, "--rate", 1000)
        alone = produce(QUIET, context.seconds, "--rate", 1000)
        run("tenant", "create", "noisy")
        run("tenant", "quota", "noisy", f"publish_rate={QUOTA_BYTES}")
        with ThreadPoolExecutor() as pool:
            load = ("--rate", 10 * QUOTA_RECORDS, "--batch-records", 16, "--producers", 2)
            flood = pool.submit(produce, FLOODED, context.seconds + WARMUP_SECONDS + 1, *load)
            time.sleep(WARMUP_SECONDS)
            before, start = progress()
            beside = produce(QUIET, context.seconds, "--rate", 1000)
            after, end = progress()
            flood.result()
        return {"alone": alone, "beside": beside, "flood_rate": (after - before) * RECORD_BYTES / (end - start)}


def deviation(report: Report) -> Figure:
    rate = report["flood_rate"]
    return Figure(abs(rate / QUOTA_BYTES - 1) * 100, f"{rate / 1e6:.2f} MB/s against {QUOTA_BYTES / 1e6:.2f} MB/s")


def neighbor(report: Report) -> Figure:
    beside, alone = (report[name]["latency_us"]["p99"] for name in ("beside", "alone"))
    return Figure(beside / alone, f"{beside:,} µs against {alone:,} µs")


GROUPS = (
    Group(
        "quotas",
        measure,
        (
            Row(
                "A tenant that floods at ten times its quota: deviation from it", deviation, at_most(10, floor=16), "%"
            ),
            Row("… another tenant's publish p99, against without the flood", neighbor, at_most(1.5, floor=2.2)),
        ),
    ),
)
