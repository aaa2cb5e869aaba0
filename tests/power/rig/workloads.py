"""One writer for each protocol. Each numbers its writes, remembers the acknowledged ones, and can read them back."""

import contextlib
import itertools
import math
import random
import time
from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator
from typing import Any

import confluent_kafka
import lockgate
import pika
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry
from support.brokers import Cluster
from support.waiting import PATIENCE
from timeouts import bound

# How long an idempotent producer retries. No outage of the tests is this long.
RETRY_SECONDS = bound(300)
KAFKA_SETTINGS = {"reconnect.backoff.max.ms": 200, "retry.backoff.max.ms": 200, "log_level": 0}


def number_of(value: bytes) -> int:
    return int(value.partition(b":")[0])


def endpoint(address: str) -> tuple[str, int]:
    host, port = address.split(":")
    return host, int(port)


def summarize(numbers: list[int]) -> str:
    return f"{len(numbers)}, starting with {numbers[:10]}"


class Workload(ABC):
    """Writes in rounds. The constructor creates what the workload needs, and its `name` is that of its topic."""

    name: str
    round_writes = 6
    # Most values are small. The large ones span many sectors, and send small ones through the express file.
    sizes_bytes: tuple[int, ...] = (20, 100, 700, 3000) * 20 + (80_000,)

    def __init__(self, cluster: Cluster) -> None:
        self.sent = 0
        # The Unix time of each write's acknowledgement, by its number.
        self.acknowledged: dict[int, float] = {}
        self._addresses = itertools.cycle(cluster.address.split(","))

    def value(self, number: int) -> bytes:
        chance = random.Random(f"{self.name} {number}")
        return b"%d:" % number + chance.randbytes(chance.choice(self.sizes_bytes))

    def write_round(self) -> bool:
        """Returns whether every write was acknowledged."""
        numbers = range(self.sent, self.sent + self.round_writes)
        self.sent = numbers.stop
        for number in self._write(numbers):
            self.acknowledged[number] = time.time()
        return all(number in self.acknowledged for number in numbers)

    def check(self, cluster: Cluster, before: float = math.inf) -> None:
        """Fails unless the cluster has every write that was acknowledged before this Unix time, and only sent ones."""
        values = self._read(cluster)
        numbers = [number_of(value) for value in values]
        altered = [n for n, value in zip(numbers, values, strict=True) if n >= self.sent or value != self.value(n)]
        assert not altered, f"{self.name}: altered values: {summarize(altered)}"
        duplicates = [first for first, second in itertools.pairwise(sorted(numbers)) if first == second]
        assert not duplicates, f"{self.name}: duplicates: {summarize(duplicates)}"
        lost = sorted(self._required(before) - set(numbers))
        assert not lost, f"{self.name}: lost acknowledged writes: {summarize(lost)}"

    def _required(self, before: float) -> set[int]:
        return {number for number, at in self.acknowledged.items() if at < before}

    @abstractmethod
    def _write(self, numbers: range) -> Iterable[int]:
        """Yields each number once its write is acknowledged."""

    @abstractmethod
    def _read(self, cluster: Cluster) -> list[bytes]:
        """Returns all stored values, without removing them."""

    @abstractmethod
    def close(self) -> None: ...


class IdempotentStream(Workload):
    """One producer retries across every cut, so no write may fail, and write N is at a position that follows from N."""

    partitions = 3

    def _assert_position(self, number: int, partition: int | None, offset: int | None) -> None:
        assert (offset, partition) == divmod(number, self.partitions), (
            f"{self.name}: write {number} is at offset {offset} of partition {partition}, not at offset "
            f"{number // self.partitions}: a record was lost, duplicated or reordered"
        )


class NativeStream(IdempotentStream):
    name = "native"

    def __init__(self, cluster: Cluster, **settings: str) -> None:
        super().__init__(cluster)
        cluster.topic(self.partitions, self.name, **settings)
        self._client = lockgate.Client(cluster.address, timeout=RETRY_SECONDS)

    def _write(self, numbers: range) -> Iterator[int]:
        deliveries = [self._client.send(self.name, self.value(n), partition=n % self.partitions) for n in numbers]
        for number, delivery in zip(numbers, deliveries, strict=True):
            receipt = delivery.result()
            self._assert_position(number, receipt.partition, receipt.offset)
            yield number

    def _read(self, cluster: Cluster) -> list[bytes]:
        records = read_native(cluster, self.name)
        for record in records:
            self._assert_position(number_of(record.value or b""), record.partition, record.offset)
        return [record.value or b"" for record in records]

    def close(self) -> None:
        self._client.close()


class TieredStream(NativeStream):
    name = "tiered"
    partitions = 1
    round_writes = 1
    sizes_bytes = (64 << 10,)

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster, segment_bytes="1MiB", local_retention_bytes="1MiB")

    def written_bytes(self) -> int:
        return len(self.acknowledged) * self.sizes_bytes[0]

    def local_bytes(self, cluster: Cluster) -> int:
        return int(cluster.partitions(self.name)[0]["size_bytes"])


class IntervalStream(Workload):
    """Keeps the buffered journal in use. It may lose records, but must not alter any."""

    name = "interval"

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        cluster.topic(1, self.name, fsync="interval(1s)")
        self._client = lockgate.Client(cluster.address, timeout=RETRY_SECONDS)

    def _write(self, numbers: range) -> Iterator[int]:
        for number in numbers:
            with contextlib.suppress(lockgate.OutcomeUnknownError):
                self._client.publish(self.name, self.value(number))
                yield number

    def _read(self, cluster: Cluster) -> list[bytes]:
        return [record.value or b"" for record in read_native(cluster, self.name)]

    def _required(self, before: float) -> set[int]:
        return set()

    def close(self) -> None:
        self._client.close()


class KafkaStream(IdempotentStream):
    name = "kafka"

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        cluster.topic(self.partitions, self.name)
        settings = {"enable.idempotence": True, "message.timeout.ms": int(RETRY_SECONDS * 1000), **KAFKA_SETTINGS}
        self._producer = confluent_kafka.Producer({"bootstrap.servers": cluster.address, **settings})

    def _write(self, numbers: range) -> Iterator[int]:
        reports: list[tuple[Any, Any]] = []
        for number in numbers:
            self._producer.produce(
                self.name,
                self.value(number),
                partition=number % self.partitions,
                on_delivery=lambda error, message: reports.append((error, message)),
            )
        self._producer.flush()
        for error, message in reports:
            assert not error, f"{self.name}: the producer gave up: {error}"
            number = number_of(message.value())
            self._assert_position(number, message.partition(), message.offset())
            yield number

    def _read(self, cluster: Cluster) -> list[bytes]:
        with kafka_consumer(cluster, "unused") as consumer:
            start = confluent_kafka.OFFSET_BEGINNING
            consumer.assign([confluent_kafka.TopicPartition(self.name, one, start) for one in range(self.partitions)])
            messages = poll_to_end(consumer, self.partitions)
        for message in messages:
            self._assert_position(number_of(message.value()), message.partition(), message.offset())
        return [message.value() for message in messages]

    def close(self) -> None:
        self._producer.purge()


class RedisKeys(Workload):
    """Sets one key per write. After an error, it continues with new keys on the next broker."""

    name = "cache"

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self._client = self._connect(next(self._addresses))
        # The first write creates the cache.
        assert self.write_round()

    @staticmethod
    def _connect(address: str) -> redis.Redis:
        return redis.Redis(*endpoint(address), socket_timeout=PATIENCE, retry=Retry(NoBackoff(), 0))

    def _write(self, numbers: range) -> list[int]:
        pipeline = self._client.pipeline(transaction=False)
        for number in numbers:
            pipeline.set(str(number), self.value(number))
        try:
            replies = pipeline.execute(raise_on_error=False)
        except redis.RedisError:
            self._client.close()
            self._client = self._connect(next(self._addresses))
            return []
        return [number for number, reply in zip(numbers, replies, strict=True) if reply is True]

    def _read(self, cluster: Cluster) -> list[bytes]:
        with self._connect(cluster.nodes[1].address) as client:
            pipeline = client.pipeline(transaction=False)
            for number in range(self.sent):
                pipeline.get(str(number))
            values = {number: value for number, value in enumerate(pipeline.execute()) if value is not None}
        assert all(number_of(value) == key for key, value in values.items()), "a key has another key's value"
        return list(values.values())

    def close(self) -> None:
        self._client.close()


class AmqpQueue(Workload):
    """Publishes with confirms. After an error, it continues with new messages on the next broker."""

    name = "amqp"
    round_writes = 2

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(cluster)
        self._channel = self._connect(next(self._addresses))
        self._channel.queue_declare(self.name, durable=True)

    @staticmethod
    def _connect(address: str) -> Any:
        # Nothing would send heartbeats while the load is paused.
        channel = pika.BlockingConnection(pika.ConnectionParameters(*endpoint(address), heartbeat=0)).channel()
        channel.confirm_delivery()
        return channel

    def _publish(self, channel: Any, body: bytes) -> None:
        channel.basic_publish("", self.name, body, pika.BasicProperties(delivery_mode=2), mandatory=True)

    def _write(self, numbers: range) -> Iterator[int]:
        with contextlib.suppress(
            pika.exceptions.AMQPError, pika.adapters.utils.connection_workflow.AMQPConnectorException
        ):
            if not self._channel.is_open:
                self._channel = self._connect(next(self._addresses))
            for number in numbers:
                self._publish(self._channel, self.value(number))
                yield number

    def _read(self, cluster: Cluster) -> list[bytes]:
        """Consumes up to a new marker without acknowledging, so closing the connection requeues every message."""
        channel = self._connect(cluster.nodes[1].address)
        marker = b"end %d" % time.time_ns()
        bodies: list[bytes] = []
        with channel.connection:
            self._publish(channel, marker)
            for method, _, body in channel.consume(self.name, inactivity_timeout=PATIENCE):
                assert method, f"{self.name}: no delivery for {PATIENCE} s, after {len(bodies)} messages"
                if body == marker:
                    break
                if not body.startswith(b"end "):
                    bodies.append(body)
        return bodies

    def close(self) -> None:
        with contextlib.suppress(pika.exceptions.AMQPError):
            self._channel.connection.close()


def read_native(cluster: Cluster, topic: str) -> list[lockgate.Record]:
    with lockgate.Client(cluster.address, timeout=PATIENCE) as client, client.read(topic, stop_at_end=True) as reader:
        return list(iter(lambda: reader.receive(PATIENCE), None))


def kafka_consumer(cluster: Cluster, group: str) -> contextlib.closing[confluent_kafka.Consumer]:
    settings = {"auto.offset.reset": "earliest", "enable.auto.commit": False, "enable.partition.eof": True}
    settings |= {"bootstrap.servers": cluster.address, "group.id": group, "fetch.wait.max.ms": 20, **KAFKA_SETTINGS}
    return contextlib.closing(confluent_kafka.Consumer(settings))


def poll_to_end(consumer: confluent_kafka.Consumer, partitions: int) -> list[Any]:
    messages = []
    ended: set[int | None] = set()
    while len(ended) < partitions:
        message = consumer.poll(PATIENCE)
        assert message is not None, f"the Kafka consumer received nothing for {PATIENCE} s"
        if error := message.error():
            assert error.code() == confluent_kafka.KafkaError._PARTITION_EOF, error
            ended.add(message.partition())
        else:
            messages.append(message)
    return messages
