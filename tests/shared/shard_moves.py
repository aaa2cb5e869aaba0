"""Keeps a load running until a broker's connections have followed it to one shard."""

import itertools
import re
import time
from collections.abc import Iterator

from hooks import metrics
from launcher import BrokerProcess

# New connections go to the shard with the fewest, so this many clients start on different ones.
SHARDS = 5


def rounds_until_moved(broker: BrokerProcess, clients: int) -> Iterator[int]:
    """Counts rounds until all connections are on the shard of the broker's only partition, and then one more."""
    deadline = time.monotonic() + broker.timeout
    for number in itertools.count():
        yield number
        page = metrics(broker)
        leaders = _values(page, "lockgate_shard_leaders")
        connections = _values(page, "lockgate_shard_connections")
        moves = sum(_values(page, "lockgate_shard_connection_moves_total"))
        state = f"{leaders=}, {connections=}, {moves=} in round {number}"
        assert sum(leaders) == 1, state
        if connections[leaders.index(1)] == sum(connections) >= clients:
            assert moves > 0, state
            yield number + 1
            return
        assert time.monotonic() < deadline, f"the connections did not move within {broker.timeout} s: {state}"


def _values(page: str, name: str) -> list[int]:
    return [int(value) for value in re.findall(rf"^{name}(?:{{.*}})? (\d+)$", page, re.MULTILINE)]
