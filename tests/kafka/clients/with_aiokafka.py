"""Drives aiokafka."""

import asyncio
import json
import sys

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, ConsumerRebalanceListener, TopicPartition
from aiokafka.abc import AbstractTokenProvider

from .common import (
    emit,
    emit_rebalance,
    emit_record,
    extensions,
    fail,
    keywords,
    options,
    parse_record,
    send_arguments,
    stopping,
    topic,
)


class Token(AbstractTokenProvider):
    async def token(self):
        return options["password"]

    def extensions(self):
        return extensions()


class Listener(ConsumerRebalanceListener):
    def on_partitions_assigned(self, assigned):
        emit_rebalance("assigned", assigned)

    def on_partitions_revoked(self, revoked):
        emit_rebalance("revoked", revoked)


config = keywords(Token())


async def produce():
    def delivered(future):
        if future.exception():
            fail(future.exception())
        emit(acked=[future.result().partition, future.result().offset])

    async with AIOKafkaProducer(**config) as producer:
        while line := await asyncio.to_thread(sys.stdin.readline):
            future = await producer.send(topic, **parse_record(line, "timestamp_ms"))
            future.add_done_callback(delivered)
        await producer.flush()


async def transact():
    producer = AIOKafkaProducer(**config)

    async def send(records):
        await asyncio.gather(*[await producer.send(topic, **send_arguments(one, "timestamp_ms")) for one in records])

    commands = {
        "init": producer.start,
        "begin": producer.begin_transaction,
        "send": send,
        "offset": lambda group, offset: producer.send_offsets_to_transaction({TopicPartition(topic, 0): offset}, group),
        "commit": producer.commit_transaction,
        "abort": producer.abort_transaction,
    }
    while line := await asyncio.to_thread(sys.stdin.readline):
        name, *arguments = json.loads(line)
        await commands[name](*arguments)
        emit(done=name)


async def drain():
    partition, offsets = TopicPartition(topic, 0), []
    async with AIOKafkaConsumer(**config) as consumer:
        consumer.assign([partition])
        end = (await consumer.end_offsets([partition]))[partition]
        while (position := await consumer.position(partition)) < end:
            offsets += [one.offset for one in (await consumer.getmany(timeout_ms=200)).get(partition, [])]
        emit(result={"end": end, "position": position, "offsets": offsets})


async def consume():
    consumer = AIOKafkaConsumer(**config)
    consumer.subscribe([topic], listener=Listener())
    async with consumer:
        while not stopping.is_set():
            for records in (await consumer.getmany(timeout_ms=200)).values():
                for one in records:
                    emit_record(one.key, one.value, one.headers, one.timestamp, one.partition, one.offset)


async def offset():
    async with AIOKafkaConsumer(**config) as consumer:
        [found] = (await consumer.offsets_for_times({TopicPartition(topic, 0): options["timestamp"]})).values()
        emit(result=found.offset if found else -1)


roles = {"produce": produce, "transact": transact, "consume": consume, "drain": drain, "offset": offset}
asyncio.run(roles[options["role"]]())
