"""The small workloads that must not suffer. Each logs the latency and error of every round trip."""

import itertools
import json
import math
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import NamedTuple

import pika
from confluent_kafka import Consumer, KafkaError, Producer

from benchmark import wait_until
from brokers import TIMEOUT, Brokers
from children import child, summary

QUEUE, STREAM, GROUP = "victim-queue", "victim-stream", "victim-group"
TOPICS = {"cache": "cache", QUEUE: "queue", STREAM: "stream"}
PAUSE_SECONDS = 0.01
# Yields after each round trip.
Workload = Callable[[Brokers], Iterator[None]]


def payloads() -> Iterator[bytes]:
    while True:
        yield b"%0100d" % time.monotonic_ns()


def cache(brokers: Brokers) -> Iterator[None]:
    with brokers.cache("default") as client:
        for key, value in zip(itertools.cycle(range(100)), payloads()):
            client.set(key, value)
            assert client.get(key) == value, "GET missed the last SET"
            yield


def queue(brokers: Brokers) -> Iterator[None]:
    channel = brokers.channel(confirms=True)
    with channel.connection:
        channel.basic_qos(prefetch_count=10)
        deliveries = channel.consume(QUEUE, inactivity_timeout=TIMEOUT)
        for value in payloads():
            channel.basic_publish("", QUEUE, value, pika.BasicProperties(delivery_mode=2), mandatory=True)
            body = None
            while body != value:
                method, _, body = next(deliveries)
                assert method, "a confirmed message was not delivered"
                channel.basic_ack(method.delivery_tag)
            yield


def stream(brokers: Brokers) -> Iterator[None]:
    errors: list[KafkaError | None] = []
    config = brokers.kafka_config() | {"error_cb": errors.append}
    producer = Producer(config | {"acks": "all", "linger.ms": 0, "retries": 0})
    config |= {"group.id": GROUP, "enable.auto.commit": False, "auto.offset.reset": "earliest"}
    with closing(Consumer(config)) as consumer:
        consumer.subscribe([STREAM])
        for value in payloads():
            producer.produce(STREAM, value, on_delivery=lambda error, _: errors.append(error))
            assert producer.flush(TIMEOUT) == 0, "a record was not acknowledged"
            assert not any(errors), errors
            errors.clear()
            while True:
                record = consumer.poll(TIMEOUT)
                assert record is not None, "an acknowledged record was not delivered"
                assert not record.error(), record.error()
                if record.value() == value:
                    break
            committed = consumer.commit(message=record, asynchronous=False)
            assert not any(partition.error for partition in committed), committed
            yield


WORKLOADS = (cache, queue, stream)


class Sample(NamedTuple):
    start: float
    end: float
    error: str


class Victim:
    def __init__(self, brokers: Brokers, workload: Workload) -> None:
        self.name = workload.__name__
        self.path = brokers.run.directory / f"victim-{self.name}.jsonl"
        self.path.touch()
        brokers.run.cleanup.enter_context(child(lambda: self.work(brokers, workload), self.path.with_suffix(".log")))
        self.file = brokers.run.cleanup.enter_context(self.path.open())
        self.partial_line = ""
        self.samples: list[Sample] = []

    def work(self, brokers: Brokers, workload: Workload) -> None:
        trips = workload(brokers)
        with self.path.open("a", buffering=1) as file:
            while True:
                start, failure = time.monotonic(), ""
                try:
                    next(trips)
                except Exception as error:
                    trips, failure = workload(brokers), summary(error)
                print(json.dumps(Sample(start, time.monotonic(), failure)), file=file)
                time.sleep(PAUSE_SECONDS)

    def between(self, start: float, end: float = math.inf) -> list[Sample]:
        """The finished round trips that overlap this period."""
        *lines, self.partial_line = (self.partial_line + self.file.read()).split("\n")
        self.samples += [Sample(*json.loads(line)) for line in lines]
        return [one for one in self.samples if one.end >= start and one.start <= end]

    def wait_for_success(self, since: float) -> None:
        wait_until(
            f"the {self.name} victim succeeds", lambda: any(not one.error for one in self.between(since)), TIMEOUT
        )

    def latency_ms(self, start: float, end: float, quantile: float = 0.99) -> float:
        latencies = sorted(one.end - one.start for one in self.between(start, end))
        return 1000 * latencies[math.ceil(quantile * len(latencies)) - 1] if latencies else math.inf
