"""The guide's rollback: MirrorMaker 2 returns records and group offsets to Kafka."""

import os
from pathlib import Path

import pytest
from reference.kafka import java
from reference.server import ReferenceServer

from harness.endpoint import Endpoint, binary
from harness.migration import TIMEOUT, Migration
from harness.source import Kafka
from harness.topics import interleave
from support.waiting import PATIENCE, until

pytestmark = pytest.mark.full
# As in docs/reference/migration.md.
SETTINGS = {
    "clusters": "lockgate, kafka",
    "lockgate->kafka.enabled": "true",
    "lockgate.consumer.isolation.level": "read_committed",
    "replication.policy.class": "org.apache.kafka.connect.mirror.IdentityReplicationPolicy",
    "offset-syncs.topic.location": "target",
    "offset.lag.max": 0,
    "offset.flush.interval.ms": 5000,
    "sync.group.offsets.enabled": "true",
    "sync.group.offsets.interval.seconds": 5,
    "emit.checkpoints.interval.seconds": 5,
    "emit.heartbeats.enabled": "false",
    "sync.topic.acls.enabled": "false",
    "sync.topic.configs.enabled": "false",
}
OWN_TOPICS = (
    "checkpoints.topic",
    "heartbeats.topic",
    "offset-syncs.topic",
    "offset.storage",
    "status.storage",
    "config.storage",
)
ONE_BROKER = {f"{topic}.replication.factor": 1 for topic in OWN_TOPICS}


class MirrorMaker(ReferenceServer):
    ready_pattern = "Kafka MirrorMaker started"

    def launch(self) -> None:
        command = [*java(Path(os.environ["LOCKGATE_MIRROR_MAKER_JARS"])), "org.apache.kafka.connect.mirror.MirrorMaker"]
        self.spawn([*command, self.write_settings("mm2.properties", SETTINGS | ONE_BROKER)])


@pytest.fixture
def source(kafka: Kafka) -> Kafka:
    return kafka


def contents(side: Endpoint, topic: str, group: str | None = None) -> list[object]:
    """The records without their offsets. With a group, those that it has yet to read."""
    starts: dict[int | None, int] = {at: (side.committed(group, topic, at) or 0) if group else 0 for at in (0, 1)}
    return [one._replace(offset=None) for one in side.read(topic) if (one.offset or 0) >= starts[one.partition]]


def test_mirror_maker_returns_records_and_offsets(move: Migration) -> None:
    kafka, lockgate = move.source, move.target
    topic, done, behind = move.topic(records=100, partitions=2), move.prefix + "done", move.prefix + "behind"
    # This and the aborted records make the offsets differ on the way back.
    kafka.delete_before(topic, 7)
    for group in (done, behind):
        kafka.commit(group, topic, 45)
    move.finish()
    interleave(lockgate.transactional("commits"), lockgate.transactional("aborts"), topic, 2)
    lockgate.write(topic, binary(100, 2))
    for partition in (0, 1):
        for group in (done, behind):
            lockgate.commit(group, topic, 30, partition=partition)

    kafka.delete(topic)
    kafka.create(topic, 2)
    settings = {"lockgate.bootstrap.servers": lockgate.address, "kafka.bootstrap.servers": kafka.address}
    with MirrorMaker(move.directory / "mirror-maker", settings | {"lockgate->kafka.topics": topic}):
        until(lambda: sum(kafka.ends(topic)), patience=TIMEOUT)
        lockgate.write(topic, binary(20, 2))
        for partition, end in enumerate(lockgate.ends(topic)):
            lockgate.commit(done, topic, end, partition=partition)
        until(lambda: contents(kafka, topic) == contents(lockgate, topic))
        until(lambda: [kafka.committed(done, topic, at) for at in (0, 1)] == kafka.ends(topic), patience=TIMEOUT)

    # A group that lags may repeat records, but skips none.
    unread = contents(kafka, topic, behind)
    assert all(record in unread for record in contents(lockgate, topic, behind))
    [offset] = kafka.write(topic, binary(1))
    with kafka.consumer(done) as consumer:
        consumer.subscribe([topic])
        assert [(one.partition(), one.offset()) for one in consumer.consume(1, PATIENCE)] == [(0, offset)]
