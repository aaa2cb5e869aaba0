"""Feeds a transactional consume-transform-produce loop, and reads its output. Arguments: ADDRESS USER PASSWORD."""

import os
import sys
import threading
import traceback
from collections.abc import Callable
from typing import Any

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

from events import emit, numbers_to_send

NAME = "librdkafka"
INPUT, OUTPUT = f"{NAME}-input", f"{NAME}-output"
LOGIN: dict[str, Any] = {
    **dict(zip(("bootstrap.servers", "sasl.username", "sasl.password"), sys.argv[1:], strict=True)),
    "security.protocol": "SASL_PLAINTEXT",
    "sasl.mechanism": "SCRAM-SHA-512",
}
CONSUMER = LOGIN | {"group.id": NAME, "enable.auto.commit": False, "auto.offset.reset": "earliest"}


def retry(call: Callable[..., object], *arguments: object) -> None:
    while True:
        try:
            call(*arguments)
            return
        except KafkaException as error:
            if not error.args[0].retriable():
                raise
            traceback.print_exc()


def poll(consumer: Consumer) -> list[Any]:
    messages = consumer.consume(100, 0.2)
    for error in filter(None, (message.error() for message in messages)):
        print(error, file=sys.stderr)
    return [message for message in messages if not message.error()]


def feed() -> None:
    def on_delivery(error: Any, message: Any) -> None:
        if error:
            raise KafkaException(error)
        emit(NAME, "confirmed", int(message.value()))

    # Unlike the Java client, librdkafka can repeat a record by default, which would hide a repeat by the loop.
    producer = Producer(LOGIN | {"enable.idempotence": True})
    for number in numbers_to_send(NAME):
        producer.produce(INPUT, str(number), f"key-{number}", on_delivery=on_delivery)
        producer.flush()


def transform() -> None:
    producer, consumer = Producer(LOGIN | {"transactional.id": NAME}), Consumer(CONSUMER)
    retry(producer.init_transactions)
    consumer.subscribe([INPUT])
    while True:
        if not (messages := poll(consumer)):
            continue
        producer.begin_transaction()
        try:
            for message in messages:
                producer.produce(OUTPUT, message.value(), message.key())
            ends = {message.partition(): message.offset() + 1 for message in messages}
            offsets = [TopicPartition(INPUT, *end) for end in ends.items()]
            retry(producer.send_offsets_to_transaction, offsets, consumer.consumer_group_metadata())
            retry(producer.commit_transaction)
        except KafkaException as error:
            if not error.args[0].txn_requires_abort():
                raise
            traceback.print_exc()
            retry(producer.abort_transaction)
            for start in {message.partition(): message.offset() for message in reversed(messages)}.items():
                consumer.seek(TopicPartition(INPUT, *start))


def read() -> None:
    """Never joins the group, so that no rebalance repeats a record."""
    consumer = Consumer(CONSUMER)
    partitions = consumer.list_topics(OUTPUT).topics[OUTPUT].partitions
    consumer.assign([TopicPartition(OUTPUT, partition, 0) for partition in partitions])
    while True:
        for message in poll(consumer):
            emit(NAME, "received", int(message.value()))


def exit_on_failure(failure: threading.ExceptHookArgs) -> None:
    traceback.print_exception(failure.exc_value)
    os._exit(1)


threading.excepthook = exit_on_failure
for loop in (feed, transform, read):
    threading.Thread(target=loop).start()
