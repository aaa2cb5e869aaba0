"""Drives aiokafka."""

import asyncio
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


asyncio.run({"produce": produce, "consume": consume, "offset": offset}[options["role"]]())
