"""BullMQ and Redis streams against Valkey with `appendfsync always`."""

from collections.abc import Callable
from functools import partial

from harness import resp
from harness.context import Context
from harness.groups import valkey
from harness.kafka import usage
from harness.model import Figure, Group, Own, Report, Row, at_least, at_most, number, per_second
from harness.process import ROOT, output, parse_json

CONCURRENCY = 50
ENTRIES = 1_000_000
XADD = f"XADD events * job __rand_int__ data {'x' * valkey.VALUE_BYTES}"
APPEND = valkey.Load("Durable XADD, 50 clients", XADD, at_least(1, floor=0.58))
FILL = valkey.Load("Fill", XADD, None, clients=10, pipeline=100)


def jobs(address: str, pid: int, seconds: int) -> Report:
    before = usage.cpu_seconds([pid])
    result = parse_json(output(["node", ROOT / "bench/workers/jobs.mjs", address, seconds, CONCURRENCY]))
    return result | {"cpu_us": (usage.cpu_seconds([pid]) - before) * 1e6 / result["completed"]}


def appends(address: str, pid: int, seconds: int) -> Report:
    return valkey.timed(address, pid, APPEND, seconds)


def bytes_per_entry(address: str, pid: int, _seconds: int) -> float:
    """The growth of resident memory, after a first fill has allocated the server's buffers."""
    valkey.benchmark(address, FILL, ENTRIES // 5)
    before = usage.resident_mib([pid])
    valkey.benchmark(address, FILL, ENTRIES)
    with resp.connected(address) as exchange:
        exchange([resp.encode(b"XLEN", b"events")], b":%d\r\n" % (ENTRIES + ENTRIES // 5))
    return (usage.resident_mib([pid]) - before) * 2**20 / ENTRIES


def measure(label: str, run: Callable[[str, int, int], Report], context: Context) -> Report:
    with valkey.both("always", context) as (version, systems):
        return {"version": version, label: {name: run(where, pid, context.seconds) for name, where, pid in systems}}


def job_ratio(report: Report) -> Figure:
    ours, theirs = report["jobs"][valkey.LOCKGATE], report["jobs"][valkey.VALKEY]
    details = [f"{per_second(one['rate'])}, CPU {number(one['cpu_us'])} µs" for one in (ours, theirs)]
    detail = f"{details[0]}; Valkey {report['version']}: {details[1]}"
    return Figure(ours["rate"] / theirs["rate"], detail, per_second(ours["rate"]))


def memory_ratio(report: Report) -> Figure:
    ours, theirs = report["memory"][valkey.LOCKGATE], report["memory"][valkey.VALKEY]
    return Figure(ours / theirs, f"{number(ours)} bytes per entry; Valkey {report['version']}: {number(theirs)}")


GROUPS = (
    Group(
        "valkey-bullmq",
        partial(measure, "jobs", jobs),
        (
            Row(
                f"BullMQ jobs, concurrency {CONCURRENCY}, against Valkey",
                job_ratio,
                at_least(1, floor=0.24),
                own=partial(valkey.own, "jobs"),
            ),
        ),
        ("valkey", "bullmq"),
        seconds=4,
    ),
    Group(
        "valkey-xadd",
        partial(measure, APPEND.label, appends),
        (
            Row(
                f"{APPEND.label}, against Valkey",
                partial(valkey.ratio, APPEND),
                APPEND.target,
                own=partial(valkey.own, APPEND.label),
            ),
        ),
        ("valkey",),
        seconds=2,
    ),
    Group(
        "valkey-stream-memory",
        partial(measure, "memory", bytes_per_entry),
        (
            Row(
                "Resident memory of a million stream entries, against Valkey",
                memory_ratio,
                at_most(1.5, floor=1.35),
                own=lambda report: Own(report["memory"][valkey.LOCKGATE], "bytes"),
            ),
        ),
        ("valkey",),
    ),
)
