"""Slow readers share limits.connection_memory_bytes."""

import contextlib

from connection_memory import BUDGET, SLOW_CLIENTS, held_within_budget, stall

from support.api import Api, values
from support.broker import Broker
from support.waiting import until


def test_slow_readers_stay_within_the_budget_while_a_fast_one_reads_everything(tmp_path):
    published = [f"{number:02}" * 50_000 for number in range(45)]
    with Broker(tmp_path, limits_connection_memory_bytes=BUDGET) as broker, contextlib.ExitStack() as stack:
        client, topic = Api(f"http://{broker.address}"), broker.admin.create_topic(partitions=1)
        for value in published:
            client.publish(topic, value)
        # The responses must exceed the kernel's buffers.
        requests = f"GET {topic}/records?positions=0:0 HTTP/1.1\r\nHost: localhost\r\n\r\n".encode() * 50
        for _ in range(SLOW_CLIENTS):
            stall(stack.enter_context(client.connect()), requests)
        until(lambda: held_within_budget(broker) > 0)

        received = []
        while len(received) < len(published):
            page = client.items(f"{topic}/records", positions=f"0:{len(received)}")
            assert page
            received += values(page)
            assert held_within_budget(broker) > 0
        assert received == published
