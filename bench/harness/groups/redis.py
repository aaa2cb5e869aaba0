"""Collections, Pub/Sub, memory and scripts, measured by tests/redis/bench.py against Redis with `appendfsync always`.

The valkey-* groups have GET and the unpipelined SET.
"""

from harness.context import Context
from harness.model import Figure, Group, Report, Row, at_least, at_most, pair

RATE = "per second"


def group(part: str, *rows: Row) -> Group:
    def measure(context: Context) -> Report:
        extent = ("--seconds", context.seconds, "--shrink", context.shrink)
        return context.script("tests/redis/run", "--bench", part, *extent)

    return Group(f"redis-{part}", measure, rows, runs=1, seconds=1)


def key_overhead(report: Report) -> Figure:
    ours, theirs = report["key_overhead"]
    return Figure(ours, f"Redis: {theirs:.0f} bytes")


def slowest_runaway(report: Report) -> Figure:
    name = max(report, key=report.get)
    return Figure(report[name], name)


GROUPS = (
    group(
        "writes",
        Row("Durable SET in pipelines of 16, against Redis", pair("SET -P 16", RATE), at_least(1.5, floor=0.8)),
        *(
            Row(f"{command}{shape}, against Redis", pair(f"{command} -P {depth}", RATE), at_least(0.9, floor=floor))
            for command in ("HSET", "LPUSH", "ZADD")
            for shape, depth, floor in (("", 1, 0.5), (" in pipelines of 16", 16, 0.6))
        ),
    ),
    group(
        "fan-out", Row("Fan-out to 10 subscribers, against Redis", pair("deliveries", RATE), at_least(0.9, floor=0.6))
    ),
    group(
        "memory",
        Row("Memory per key beyond its key and value", key_overhead, at_most(100, floor=105), "bytes"),
        Row("Memory of collections with 10 elements, against Redis", pair("small", "MiB"), at_most(1.5)),
        Row("… with 250,000 elements", pair("large", "MiB"), at_most(1.5, floor=0.9)),
    ),
    group("scaling", Row("A ZADD to a million members, against a thousand", pair("zadd", "µs"), at_most(2))),
    # Scripts are stopped after a second of CPU time.
    group("runaways", Row("Time until a runaway script's error", slowest_runaway, at_most(1200, floor=1400), "ms")),
)
