"""Connections move to the shard of their partition."""

import contextlib
from itertools import islice

from kafka import KafkaConsumer, KafkaProducer, TopicPartition
from shard_moves import SHARDS, rounds_until_moved

from support import brokers
from support.waiting import PATIENCE

PIPELINED = 5


def test_records_keep_their_order_while_clients_move(tmp_path):
    with brokers.single(tmp_path, shards_count=SHARDS) as cluster, contextlib.ExitStack() as stack:

        def connect(kind, **options):
            clients = (kind(bootstrap_servers=cluster.address, **options) for _ in range(SHARDS))
            return [stack.enter_context(contextlib.closing(client)) for client in clients]

        topic = cluster.topic()
        # Each record is a request, and no retry hides a lost one.
        producers = connect(KafkaProducer, batch_size=0, enable_idempotence=False, retries=0)
        consumers = connect(KafkaConsumer, auto_offset_reset="earliest", consumer_timeout_ms=PATIENCE * 1000)
        for consumer in consumers:
            consumer.assign([TopicPartition(topic, 0)])
        for number in rounds_until_moved(cluster.nodes[1], 2 * SHARDS):
            for index, producer in enumerate(producers):
                values = [f"{number}-{index}-{at}".encode() for at in range(PIPELINED)]
                for sent in [producer.send(topic, value) for value in values]:
                    sent.get(PATIENCE)
                for consumer in consumers:
                    assert [record.value for record in islice(consumer, PIPELINED)] == values
