"""The loads of the group `shards`. Every partition has the same clients, and each connection uses one partition."""

import json
import signal
import sys
from collections.abc import Callable
from dataclasses import dataclass
from itertools import count
from pathlib import Path

import pika
from confluent_kafka import murmur2

from harness.groups import http, perftest
from harness.process import Command, output
from harness.servers import Broker

# Operations per partition.
IN_FLIGHT = 16
VALUE_BYTES = 100
KEYS_PER_PARTITION = 1000
# redis-benchmark takes no duration, so it gets more requests per second than it can send.
MAX_REDIS_RATE = 1_000_000


@dataclass(frozen=True)
class Setup:
    lockgate: Path
    broker: Broker
    address: str
    partitions: int
    # Ends clients that are not stopped earlier.
    max_seconds: int

    def create_topic(self, name: str, *options: str) -> None:
        create = ("topic", "create", name, "--partitions", self.partitions, *options)
        output([self.lockgate, "--json", "--server", self.address, *create])


@dataclass(frozen=True)
class Load:
    protocol: str
    operation: str
    # The metric that counts the operations.
    counter: str
    # Creates the partitions, and returns the clients' commands.
    prepare: Callable[[Setup], list[Command]]
    warmup_seconds: float = 1
    stop_signal: signal.Signals = signal.SIGKILL
    # Checks the output of a client that keeps running after an error.
    check: Callable[[str], object] | None = None


def partition_keys(partitions: int) -> list[str]:
    """A record key or hash tag for each partition."""
    return [
        next(key for key in map(str, count()) if murmur2(key.encode(), partitions) == partition)
        for partition in range(partitions)
    ]


def prepare_kafka(setup: Setup) -> list[Command]:
    setup.create_topic("bench")
    program = (sys.executable, "-P", "-m", "harness.kafka.producers", setup.address, "bench")
    shape = ("--partitions", setup.partitions, "--batch-records", IN_FLIGHT, "--size", VALUE_BYTES)
    return [[*program, *shape, "--seconds", setup.max_seconds]]


def prepare_amqp(setup: Setup) -> list[Command]:
    names = [f"jobs-{index}" for index in range(setup.partitions)]
    with pika.BlockingConnection(pika.URLParameters(f"amqp://{setup.address}")) as connection:
        channel = connection.channel()
        for name in names:
            channel.queue_declare(name, durable=True, arguments={"x-queue-type": "quorum"})
    # The optimizing compiler would compete with the broker for the whole pass.
    program = perftest.program(setup.address, "-XX:TieredStopAtLevel=1")
    queues = ("--queue-pattern", "jobs-%d", "--queue-pattern-from", 0, "--queue-pattern-to", len(names) - 1)
    clients = ("--predeclared", "--producers", len(names), "--consumers", len(names))
    # The large prefetch lets the consumers keep up.
    shape = ("--flag", "persistent", "--size", VALUE_BYTES, "--confirm", IN_FLIGHT, "--qos", 1000)
    return [[*program, *queues, *clients, *shape, "--time", setup.max_seconds]]


def prepare_redis(setup: Setup) -> list[Command]:
    setup.create_topic("cache", "--kind", "cache")
    host, port = setup.address.split(":")
    shape = ("-c", IN_FLIGHT, "-r", KEYS_PER_PARTITION, "-n", MAX_REDIS_RATE * setup.max_seconds)
    program = ("redis-benchmark", "--csv", "-h", host, "-p", port, *shape)
    return [[*program, "SET", f"{{{tag}}}:__rand_int__", "x" * VALUE_BYTES] for tag in partition_keys(setup.partitions)]


def prepare_http(setup: Setup) -> list[Command]:
    setup.create_topic(http.TOPIC)
    url = setup.broker.url + http.RECORDS_PATH
    commands: list[Command] = []
    for key in partition_keys(setup.partitions):
        script = setup.broker.directory / f"publish-{key}.lua"
        script.write_text(http.SCRIPT.format(json.dumps({"records": [{"key": key, "value": "x" * VALUE_BYTES}]})))
        commands.append(["wrk", "-t", 1, "-c", IN_FLIGHT, "-d", setup.max_seconds, "-s", script, url])
    return commands


PUBLISHED = "lockgate_publish_records_total"
LOADS = (
    Load("Kafka", "record", PUBLISHED, prepare_kafka),
    Load("AMQP", "message", 'lockgate_work_settles_total{action="ack"}', prepare_amqp, warmup_seconds=2),
    Load("Redis", "SET", "lockgate_cache_writes_total", prepare_redis),
    Load("HTTP", "publish", PUBLISHED, prepare_http, stop_signal=signal.SIGINT, check=http.parse_wrk),
)
