"""Drives confluent-kafka."""

import sys
import time

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

from .common import emit, emit_rebalance, emit_record, extensions, fail, options, parse_record, stopping, topic
from .librdkafka import properties


def on_error(error):
    if error.fatal() or error.code() in (KafkaError._AUTHENTICATION, KafkaError._SSL):
        fail(error)


config = {"bootstrap.servers": options["address"], "error_cb": on_error, **properties(options)}
if options.get("mechanism") == "OAUTHBEARER":
    config["oauth_cb"] = lambda _: (options["password"], time.time() + 600, "principal", extensions())


def produce():
    def delivered(error, message):
        if error:
            fail(error)
        emit(acked=[message.partition(), message.offset()])

    producer = Producer(config)
    if "transactional_id" in options:
        producer.init_transactions()
    for line in sys.stdin:
        producer.produce(topic, on_delivery=delivered, **parse_record(line, "timestamp"))
        producer.poll(0)
    producer.flush()


def consume():
    consumer = Consumer(config | {"group.id": options["group"]})
    consumer.subscribe(
        [topic],
        on_assign=lambda _, partitions: emit_rebalance("assigned", partitions),
        on_revoke=lambda _, partitions: emit_rebalance("revoked", partitions),
    )
    while not stopping.is_set():
        if (one := consumer.poll(0.1)) is not None:
            if one.error():
                fail(one.error())
            emit_record(one.key(), one.value(), one.headers(), one.timestamp()[1], one.partition(), one.offset())
    consumer.close()


def offset():
    consumer = Consumer(config | {"group.id": "unused"})
    [found] = consumer.offsets_for_times([TopicPartition(topic, 0, options["timestamp"])])
    emit(result=found.offset)
    consumer.close()


{"produce": produce, "consume": consume, "offset": offset}[options["role"]]()
