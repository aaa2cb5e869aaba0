"""Connections move to the shard of their queue."""

import contextlib

import pika
from shard_moves import SHARDS, rounds_until_moved

from harness.peer import Endpoint
from support import brokers
from support.waiting import PATIENCE

PIPELINED = 10


def test_messages_keep_their_order_while_clients_move(tmp_path):
    with brokers.single(tmp_path, shards_count=SHARDS) as cluster, contextlib.ExitStack() as stack:
        parameters = pika.URLParameters(Endpoint(cluster.address).url)

        def connect():
            return stack.enter_context(pika.BlockingConnection(parameters)).channel()

        publishers = [connect() for _ in range(SHARDS)]
        publishers[0].queue_declare("jobs", durable=True)
        # The second consumer connects when the queue's shard has the most connections, so it has to move.
        for _ in range(2):
            consumer = connect()
            deliveries = consumer.consume("jobs", inactivity_timeout=PATIENCE)
            for number in rounds_until_moved(cluster.nodes[1], SHARDS + 1):
                for index, publisher in enumerate(publishers):
                    bodies = [f"{number}-{index}-{at}".encode() for at in range(PIPELINED)]
                    for body in bodies:
                        publisher.basic_publish("", "jobs", body)
                    for expected in bodies:
                        method, _, body = next(deliveries)
                        assert body == expected
                        assert not method.redelivered
                        consumer.basic_ack(method.delivery_tag)
            consumer.close()
            assert publishers[0].basic_get("jobs") == (None, None, None)
