"""A read-process-write loop in librdkafka. Arguments: ADDRESS INPUT OUTPUT GROUP."""

import contextlib
import sys

from confluent_kafka import Consumer, KafkaException, Producer

address, source, sink, group = sys.argv[1:]


def retry(call, *arguments):
    while True:
        try:
            return call(*arguments)
        except KafkaException as error:
            if not error.args[0].retriable():
                raise


def copy_batch(consumer, producer):
    messages = [message for message in consumer.consume(1000, 0.1) if not message.error()]
    if messages:
        producer.begin_transaction()
        for message in messages:
            producer.produce(sink, message.value(), message.key())
        positions = consumer.position(consumer.assignment())
        retry(producer.send_offsets_to_transaction, positions, consumer.consumer_group_metadata())
        retry(producer.commit_transaction)


def run():
    producer = Producer({"bootstrap.servers": address, "transactional.id": group})
    retry(producer.init_transactions)
    config = {"group.id": group, "auto.offset.reset": "earliest", "enable.auto.commit": False}
    with contextlib.closing(
        Consumer({"bootstrap.servers": address, "session.timeout.ms": 10_000, **config})
    ) as consumer:
        consumer.subscribe([source])
        while True:
            copy_batch(consumer, producer)


# A new producer ends the previous transaction, and a new consumer resumes from the group's offsets.
while True:
    try:
        run()
    except KafkaException as error:
        print("starting a new session:", error, file=sys.stderr)
