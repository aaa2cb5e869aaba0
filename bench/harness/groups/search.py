"""A key search against reading the same topic, and the publish latency while searches run back to back."""

import time
from concurrent.futures import ThreadPoolExecutor
from random import Random
from statistics import median

from harness import servers
from harness.context import Context
from harness.model import Figure, Group, Report, Row, at_least, at_most, number
from harness.process import BenchError, output

RECORD_BYTES = 1024
# The input file is published this many times, which gives 1 GiB.
COPIES = 16
KEYS = 65_536
ROUNDS = 3
PUBLISH_RATE = 1000


def measure(context: Context, keys: int = KEYS) -> Report:
    with servers.single(context.lockgate) as (broker, address), ThreadPoolExecutor(1) as pool:
        client = [context.lockgate, "--json", "--quiet", "--server", address]
        records, random = broker.directory / "records", Random(0)
        values = (random.randbytes(RECORD_BYTES // 2).hex() for _ in range(keys))
        records.write_text("".join(f'{{"key":"order-{n:06}","value":"{value}"}}\n' for n, value in enumerate(values)))
        for topic in ("orders", "live"):
            output([*client, "topic", "create", topic])
        for _ in range(COPIES):
            output([*client, "produce", "orders", "--format", "json", "--file", records])

        def search() -> float:
            start = time.monotonic()
            found = output([*client, "consume", "orders", "--key", f"order-{keys // 2:06}"]).splitlines()
            if len(found) != COPIES:
                raise BenchError(f"the search found {len(found)} records instead of {COPIES}")
            return keys * COPIES / (time.monotonic() - start)

        def consume() -> float:
            return float(context.bench("consume", "--server", address, "--topic", "orders")["records_per_second"])

        rates: list[float] = []

        def publish_p99(is_searching: bool) -> float:
            load = ("--topic", "live", "--rate", PUBLISH_RATE, "--seconds", context.seconds)
            run = pool.submit(context.bench, "produce", "--server", address, *load)
            while is_searching and not run.done():
                rates.append(search())
            return float(run.result()["latency_us"]["p99"])

        consume()
        rounds = [(consume(), publish_p99(False), publish_p99(True)) for _ in range(ROUNDS)]
        medians = map(median, zip(*rounds, strict=True))
        return dict(zip(("consume", "p99_us", "searching_p99_us"), medians, strict=True), search=median(rates))


def rate(report: Report) -> Figure:
    search, consume = (report[name] * RECORD_BYTES / 2**20 for name in ("search", "consume"))
    return Figure(search / consume, f"{number(search)} MiB/s against {number(consume)} MiB/s")


def latency(report: Report) -> Figure:
    during, without = report["searching_p99_us"] / 1000, report["p99_us"] / 1000
    return Figure(during / without, f"{number(during)} ms against {number(without)} ms")


GROUPS = (
    Group(
        "search",
        measure,
        (
            Row("Key search through 1 GiB during publishes, against consuming it", rate, at_least(0.5, floor=0.6)),
            Row("Publish p99 during searches, against without", latency, at_most(1.5, floor=2.2)),
        ),
    ),
)
