"""Queue workers in Python and Node.js, against each language's usual queue."""

import os
import shutil
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path

from harness import peer_servers, servers
from harness.context import Context
from harness.model import Figure, Group, Report, Row, at_least, per_second
from harness.process import output, parse_json

SIZE, PREFETCH = 1024, 256
# Each backlog lasts a few seconds.
OUR_MESSAGES, PEER_MESSAGES = 200_000, 40_000


def compare(
    context: Context, interpreter: str, program: str, peer: Callable[[], AbstractContextManager[str]]
) -> Report:
    def run(system: str, address: str, count: int) -> Report:
        file = Path(os.environ["LOCKGATE_BENCH_TOOLS"], "workers", program)
        return parse_json(output([interpreter, file, system, address, count, SIZE, PREFETCH]))

    with servers.single(context.lockgate) as (_, address):
        ours = run("lockgate", address, OUR_MESSAGES)
    with peer() as address:
        return {"ours": ours, "peer": run("peer", address, PEER_MESSAGES)}


def python(context: Context) -> Report:
    return shutil.which("rabbitmq-server") and compare(context, sys.executable, "worker.py", peer_servers.rabbitmq)


def node(context: Context) -> Report:
    return compare(context, "node", "worker.mjs", peer_servers.redis)


def ratio(report: Report) -> Figure | None:
    if report is None:
        return None
    ours, theirs = report["ours"]["per_second"], report["peer"]["per_second"]
    return Figure(ours / theirs, f"{per_second(ours)}; {report['peer']['name']}: {per_second(theirs)}")


GROUPS = (
    Group(
        "python-worker",
        python,
        (Row("Python worker, prefetch 256, against pika on a quorum queue", ratio, at_least(3, floor=4.5)),),
        ("optional-peers", "workers"),
    ),
    Group(
        "node-worker",
        node,
        (
            Row(
                "Node.js worker, concurrency 256, against BullMQ with `appendfsync always`",
                ratio,
                at_least(3, floor=3.2),
            ),
        ),
        ("peers", "workers"),
    ),
)
