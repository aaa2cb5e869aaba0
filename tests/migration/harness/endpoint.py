"""Reads, writes and administers either side with librdkafka, which shares no code with the copier."""

import contextlib
import random
from collections.abc import Iterable, Mapping
from concurrent.futures import Future
from typing import Any, NamedTuple

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    ConsumerGroupState,
    ConsumerGroupTopicPartitions,
    IsolationLevel,
    KafkaError,
    Message,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewPartitions,
    NewTopic,
    OffsetSpec,
    ResourceType,
)
from launcher import ServerProcess

from support.brokers import Cluster
from support.records import Record
from support.waiting import PATIENCE, unique, until

Config = Mapping[str, Any]
# Seconds for a request that is repeated. librdkafka looks a coordinator up three times within half a second, and then
# idles until this timeout. Kafka can need longer to create `__consumer_offsets`.
ATTEMPT = 5


class Stored(NamedTuple):
    partition: int | None
    offset: int | None
    key: bytes | None
    value: bytes | None
    headers: object
    # The type and the time.
    timestamp: tuple[int, int]

    @classmethod
    def of(cls, one: Message) -> Stored:
        return cls(one.partition(), one.offset(), one.key(), one.value(), one.headers(), one.timestamp())


def binary(count: int, partitions: int = 1) -> list[Record]:
    """Compressible records that are not UTF-8, with null and empty fields and a repeated header."""
    noise = random.Random(unique("seed")).randbytes
    return [
        Record(
            key=(b"\xff\0" + noise(8), b"", None)[number % 3],
            value={3: b"", 5: None}.get(number % 7, b"\xc3\x28\n" + noise(16) * 12),
            headers=(("trace", noise(4)), ("trace", None), ("é", b""))[: number % 4],
            partition=number % partitions,
        )
        for number in range(count)
    ]


def results(futures: Mapping[Any, Future[Any]]) -> list[Any]:
    return [future.result(PATIENCE) for future in futures.values()]


def send(producer: Producer, topic: str, records: Iterable[Record]) -> list[int | None]:
    """Returns the acknowledged offsets."""
    reports: list[Message] = []
    # Otherwise librdkafka may wait a second before it looks the topic up.
    producer.list_topics(topic, PATIENCE)
    for one in records:
        fields: Config = {"partition": one.partition or 0, "timestamp": one.timestamp or 0, "headers": [*one.headers]}
        producer.produce(topic, one.value, one.key, on_delivery=lambda _, report: reports.append(report), **fields)
    assert producer.flush(PATIENCE) == 0
    assert not [report.error() for report in reports if report.error()]
    return [report.offset() for report in reports]


class Endpoint:
    """A cluster's address and its first server. Changes return once they are visible."""

    def __init__(self, address: str, server: ServerProcess, login: Config | None = None) -> None:
        self.address, self.server = address, server
        self.config: dict[str, Any] = {"bootstrap.servers": address, "reconnect.backoff.max.ms": 200, "log_level": 0}
        self.config |= {"allow.auto.create.topics": False, **(login or {})}
        self.admin = AdminClient(self.config)

    def topics(self) -> dict[str, int]:
        """The number of partitions with a leader, by topic."""
        topics = self.admin.list_topics(timeout=PATIENCE).topics
        return {name: sum(one.leader >= 0 for one in topic.partitions.values()) for name, topic in topics.items()}

    def create(self, topic: str, partitions: int = 1, settings: Config | None = None) -> str:
        config = {name: str(value) for name, value in (settings or {}).items()}
        results(self.admin.create_topics([NewTopic(topic, partitions, config=config)]))
        until(lambda: len(self.ends(topic)) == partitions)
        return topic

    def expand(self, topic: str, partitions: int) -> None:
        results(self.admin.create_partitions([NewPartitions(topic, partitions)]))
        until(lambda: len(self.ends(topic)) == partitions)

    def delete(self, topic: str) -> None:
        results(self.admin.delete_topics([topic]))
        until(lambda: topic not in self.topics())

    def delete_before(self, topic: str, offset: int, partition: int = 0) -> None:
        results(self.admin.delete_records([TopicPartition(topic, partition, offset)]))

    def settings(self, topic: str) -> dict[str, str]:
        [entries] = results(self.admin.describe_configs([ConfigResource(ResourceType.TOPIC, topic)]))
        return {name: entry.value for name, entry in entries.items()}

    def alter(self, topic: str, settings: Mapping[str, str]) -> None:
        entries = [ConfigEntry(*setting, incremental_operation=AlterConfigOpType.SET) for setting in settings.items()]
        resource = ConfigResource(ResourceType.TOPIC, topic, incremental_configs=entries)
        results(self.admin.incremental_alter_configs([resource]))
        until(lambda: settings.items() <= self.settings(topic).items())

    def offsets(self, topic: str, position: OffsetSpec) -> list[int]:
        """One offset per partition. A missing topic has none."""
        request = {TopicPartition(topic, index): position for index in range(self.topics().get(topic, 0))}

        def answered() -> list[Future[Any]]:
            futures = self.admin.list_offsets(
                request, isolation_level=IsolationLevel.READ_UNCOMMITTED, request_timeout=ATTEMPT
            )
            return [] if any(one.exception() for one in futures.values()) else [futures[key] for key in request]

        return [future.result().offset for future in until(answered)] if request else []

    def starts(self, topic: str) -> list[int]:
        return self.offsets(topic, OffsetSpec.earliest())

    def ends(self, topic: str) -> list[int]:
        return self.offsets(topic, OffsetSpec.latest())

    def producer(self, config: Config | None = None) -> Producer:
        return Producer({**self.config, "linger.ms": 100, "message.max.bytes": 1 << 24, **(config or {})})

    def transactional(self, name: str) -> Producer:
        producer = self.producer({"transactional.id": name})
        producer.init_transactions(PATIENCE)
        return producer

    def write(self, topic: str, records: Iterable[Record], config: Config | None = None) -> list[int | None]:
        return send(self.producer(config), topic, records)

    def rejects_producers(self, topic: str) -> bool:
        """Whether a producer gets a final error, instead of retrying until its timeout."""
        errors: list[KafkaError | None] = []
        producer = self.producer()
        producer.list_topics(topic, PATIENCE)
        producer.produce(topic, b"stray", b"key", 0, on_delivery=lambda error, _: errors.append(error))
        return producer.flush(PATIENCE) == 0 and errors[0] is not None

    def consumer(self, group: str, config: Config | None = None) -> contextlib.closing[Consumer]:
        options = {"enable.auto.commit": False, "auto.offset.reset": "error", "check.crcs": True}
        return contextlib.closing(
            Consumer({**self.config, "group.id": group, "fetch.wait.max.ms": 20, **options, **(config or {})})
        )

    def read(self, topic: str) -> list[Stored]:
        """Every committed record, by partition and offset."""
        records: list[Stored] = []
        unfinished: set[int | None] = set(range(self.topics()[topic]))
        with self.consumer("reader", {"enable.partition.eof": True}) as consumer:
            consumer.assign([TopicPartition(topic, index, OFFSET_BEGINNING) for index in range(len(unfinished))])
            while unfinished:
                message = consumer.poll(PATIENCE)
                assert message is not None, f"{topic}: partitions {unfinished} did not reach their end"
                if error := message.error():
                    assert error.code() == KafkaError._PARTITION_EOF, error
                    unfinished.discard(message.partition())
                else:
                    records.append(Stored.of(message))
        return sorted(records, key=lambda record: record.partition or 0)

    def groups(self) -> dict[str, bool]:
        """Whether it has members, by group."""
        listing = self.admin.list_consumer_groups().result(PATIENCE)
        return {group.group_id: group.state != ConsumerGroupState.EMPTY for group in listing.valid}

    def commit(self, group: str, topic: str, offset: int, metadata: str = "", partition: int = 0) -> None:
        request = [ConsumerGroupTopicPartitions(group, [TopicPartition(topic, partition, offset, metadata)])]

        def accepted() -> bool:
            future = self.admin.alter_consumer_group_offsets(request, request_timeout=ATTEMPT)[group]
            return not future.exception(PATIENCE) and not future.result().topic_partitions[0].error

        until(accepted)

    def committed(self, group: str, topic: str, partition: int = 0) -> int | None:
        request = [ConsumerGroupTopicPartitions(group, [TopicPartition(topic, partition)])]

        def answered() -> Any:
            future = self.admin.list_consumer_group_offsets(request, request_timeout=ATTEMPT)[group]
            return not future.exception(PATIENCE) and future.result()

        offset: int = until(answered).topic_partitions[0].offset
        return offset if offset >= 0 else None


class Lockgate(Endpoint):
    """Logs in as the administrator, so it keeps working once a test has created users."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.key = cluster, cluster.nodes[1].key
        login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN"}
        super().__init__(
            cluster.address, cluster.nodes[1], login | {"sasl.username": "$key", "sasl.password": self.key}
        )
