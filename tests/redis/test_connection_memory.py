"""Slow pipelines share limits.connection_memory_bytes."""

import contextlib

from connection_memory import BUDGET, SLOW_CLIENTS, held_within_budget, stall

from harness.caches import default_cache
from harness.resp import encode
from support import brokers
from support.waiting import until


def test_slow_pipelines_stay_within_the_budget_while_a_fast_one_gets_every_reply(tmp_path):
    entries = {f"key-{number}": bytes([number]) * 100_000 for number in range(20)}
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(brokers.single(tmp_path, limits_connection_memory_bytes=BUDGET))
        broker, cache = cluster.nodes[1], default_cache(cluster)
        fast = stack.enter_context(cache.connect())
        fast.store(entries)
        for _ in range(SLOW_CLIENTS):
            stall(stack.enter_context(cache.connect()).socket, encode("GET", "key-0") * 300)
        until(lambda: held_within_budget(broker) > 0)

        for _ in range(5):
            assert fast.pipeline(("GET", key) for key in entries) == list(entries.values())
            assert held_within_budget(broker) > 0
