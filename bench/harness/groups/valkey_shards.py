"""Loads of the valkey-* groups on more shards. Valkey's rate would cancel out of the ratios, so it does not run."""

from functools import partial

from harness import servers
from harness.context import Context
from harness.groups import valkey
from harness.model import Figure, Group, Report, Row, at_least
from harness.process import SHARDS

MORE_SHARDS = (4, 16)
APPENDFSYNC = {valkey.GET: "everysec", valkey.DURABLE_SET: "always"}


def run_pass(context: Context, load: valkey.Load, shards: int) -> dict[str, float]:
    with valkey.lockgate(APPENDFSYNC[load], context, servers.exact_shards(shards)) as (address, pid):
        valkey.fill(address)
        return valkey.timed(address, pid, load, context.seconds)


def measure(context: Context) -> Report:
    counts = sorted((SHARDS, *MORE_SHARDS), reverse=context.run % 2 == 0)
    return {load.label: {shards: run_pass(context, load, shards) for shards in counts} for load in APPENDFSYNC}


def ratio(label: str, shards: int, report: Report) -> Figure:
    many = report[label][shards]
    few = report[label][SHARDS]
    return Figure(many["rate"] / few["rate"], f"{valkey.describe(many)}; {SHARDS} shards: {valkey.describe(few)}")


ROWS = tuple(
    Row(f"{load.label}, {shards} shards against {SHARDS}", partial(ratio, load.label, shards), at_least(0.9))
    for load in APPENDFSYNC
    for shards in MORE_SHARDS
)
GROUPS = (Group("valkey-shards", measure, ROWS, ("valkey",), runs=5, seconds=2),)
