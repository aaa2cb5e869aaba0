"""Slow consumers share limits.connection_memory_bytes."""

import contextlib

from connection_memory import BUDGET, SLOW_CLIENTS, held_within_budget, stall

from support import brokers
from support.waiting import until
from support.wire import Wire, batch, values_in


def test_slow_consumers_stay_within_the_budget_while_a_fast_one_reads_everything(tmp_path):
    values = [bytes([number]) * 100_000 for number in range(60)]
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(brokers.single(tmp_path, limits_connection_memory_bytes=BUDGET))
        broker, topic, fast = cluster.nodes[1], cluster.topic(), stack.enter_context(Wire(cluster.address))
        for value in values:
            assert fast.produce(topic, batch([value])).error_code == 0
        for _ in range(SLOW_CLIENTS):
            slow = stack.enter_context(Wire(cluster.address))
            # The responses must exceed the kernel's buffers.
            for _ in range(60):
                slow.send_fetch(topic, [0], partition_max_bytes=8 << 20)
            stall(slow.socket)
        until(lambda: held_within_budget(broker) > 0)

        received = []
        while len(received) < len(values):
            fetched = values_in(fast.fetch(topic, len(received)))
            assert fetched
            received += fetched
            assert held_within_budget(broker) > 0
        assert received == values
