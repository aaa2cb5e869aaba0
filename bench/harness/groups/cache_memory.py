"""A broker's peak memory against the accounted size of a 1 GiB cache."""

import random
import re
import subprocess
from collections.abc import Callable, Iterable
from pathlib import Path

from harness import resp
from harness.context import Context
from harness.model import Figure, Group, Report, Row, at_most
from harness.process import output
from harness.servers import Broker, single

CACHE_BYTES = 1 << 30
KEY_BYTES = 16
VALUE = bytes(1024)
# What a key counts against max_bytes, with the documented overhead.
ITEM_BYTES = KEY_BYTES + len(VALUE) + 80
KEYS = CACHE_BYTES // ITEM_BYTES


def write(address: str, keys: Iterable[int]) -> None:
    resp.store(address, (b"%0*d" % (KEY_BYTES, key) for key in keys), VALUE)


def peak_bytes(broker: Broker, address: str) -> int:
    with resp.connected(address) as exchange:
        exchange([resp.encode(b"DBSIZE")], b":%d\r\n" % KEYS)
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
            Row("… at a restart after a kill", peak("killed"), at_most(1.3, floor=1.55)),
            Row("… at a restart after a graceful shutdown", peak("stopped"), at_most(1.3)),
        ),
    ),
)
