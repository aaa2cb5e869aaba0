"""A broker's peak memory against the accounted size of a 1 GiB cache."""

import random
import re
import socket
import subprocess
from collections.abc import Callable, Iterable
from itertools import islice
from pathlib import Path

from harness.context import Context
from harness.model import Figure, Group, Report, Row, at_most
from harness.process import START_SECONDS, BenchError, output
from harness.servers import Broker, single

CACHE_BYTES = 1 << 30
KEY_BYTES = 16
VALUE = bytes(1024)
# What a key counts against max_bytes, with the documented overhead.
ITEM_BYTES = KEY_BYTES + len(VALUE) + 80
KEYS = CACHE_BYTES // ITEM_BYTES
PIPELINE = 1000


def exchange(address: str, pipelines: Iterable[list[bytes]], reply: bytes) -> None:
    """Sends Redis commands, each of which must get this reply."""
    host, port = address.rsplit(":", 1)
    with socket.create_connection((host, int(port)), START_SECONDS) as connection, connection.makefile("rb") as replies:
        for commands in pipelines:
            connection.sendall(b"".join(commands))
            for _ in commands:
                if (found := replies.readline()) != reply:
                    raise BenchError(f"the broker replied {found!r} instead of {reply!r}")


def write(address: str, keys: Iterable[int]) -> None:
    template = b"*3\r\n$3\r\nSET\r\n$%d\r\n%0*d\r\n$%d\r\n%b\r\n"
    commands = (template % (KEY_BYTES, KEY_BYTES, key, len(VALUE), VALUE) for key in keys)
    exchange(address, iter(lambda: list(islice(commands, PIPELINE)), []), b"+OK\r\n")


def peak_bytes(broker: Broker, address: str) -> int:
    exchange(address, [[b"*1\r\n$6\r\nDBSIZE\r\n"]], b":%d\r\n" % KEYS)
    assert broker.process
    return 1024 * int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{broker.process.pid}/status").read_text())[0])


def measure(context: Context) -> Report:
    with single(context.lockgate) as (broker, address):
        output([context.lockgate, "--server", address, "topic", "create", "cache", "--kind", "cache"])
        write(address, range(KEYS))
        # The count varies, so that the kills of several runs fall at different distances from a checkpoint.
        write(address, random.choices(range(KEYS), k=random.randrange(KEYS, KEYS * 5 // 4)))
        report = {"writes": peak_bytes(broker, address)}
        for phase, end in (("killed", broker.kill), ("stopped", broker.stop)):
            end()
            broker.launch(stdin=subprocess.PIPE, process_group=0)
            broker.wait_ready()
            report[phase] = peak_bytes(broker, address)
    return report


def peak(phase: str) -> Callable[[Report], Figure]:
    return lambda report: Figure(report[phase] / (KEYS * ITEM_BYTES), f"{report[phase] >> 20:,} MiB")


GROUPS = (
    Group(
        "cache-memory",
        measure,
        (
            Row("Peak memory against a 1 GiB cache's size, overwriting 1 KiB values", peak("writes"), at_most(1.3)),
            Row("… at a restart after a kill", peak("killed"), at_most(1.3)),
            Row("… at a restart after a graceful shutdown", peak("stopped"), at_most(1.3)),
        ),
    ),
)
