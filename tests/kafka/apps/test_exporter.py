"""kafka_exporter with its default settings. install.sh does not install it, so the tests need it on PATH."""

import contextlib
import shutil

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from launcher import shard_count
from reference.kafka import start_kafka

from support import brokers
from support.exporter import Exporter
from support.waiting import PATIENCE, until

from .launch import JARS

pytestmark = pytest.mark.skipif(not shutil.which("kafka_exporter"), reason="kafka_exporter is not on PATH")

TOPIC = "orders"
# The number of records in each partition.
RECORDS = [10, 20, 30, 40]
# Seconds for which the exporter caches metadata.
METADATA_REFRESH = 30
LAYOUTS = {
    **brokers.LAYOUTS,
    "single": lambda directory: brokers.single(directory, shards_count=shard_count(2)),
    "kafka": start_kafka,
}


class KafkaExporter(Exporter):
    prefix = "kafka"
    error_pattern = r"^[WE]\d{4} "

    def launch(self):
        servers = [f"--kafka.server={address}" for address in self.settings["servers"].split(",")]
        self.spawn(["kafka_exporter", f"--web.listen-address={self.address}", *servers])


def replicas(cluster):
    return min(3, len(cluster.nodes))


@pytest.fixture
def cluster(tmp_path, monkeypatch, layout):
    """Has the topic, without the first two records of partition 0."""
    monkeypatch.setenv("LOCKGATE_KAFKA_JARS", str(JARS[max(JARS)]))
    with LAYOUTS[layout](tmp_path) as cluster:
        settings = {"bootstrap.servers": cluster.address}
        admin, producer = AdminClient(settings), Producer(settings | {"enable.idempotence": True})
        admin.create_topics([NewTopic(TOPIC, len(RECORDS), replicas(cluster))])[TOPIC].result(PATIENCE)
        for partition, count in enumerate(RECORDS):
            for _ in range(count):
                producer.produce(TOPIC, b"value", partition=partition)
        assert producer.flush(PATIENCE) == 0
        (deletion,) = admin.delete_records([TopicPartition(TOPIC, 0, 2)]).values()
        deletion.result(PATIENCE)
        yield cluster


@pytest.fixture
def exporter(tmp_path, cluster):
    with KafkaExporter(tmp_path / "exporter", {"servers": cluster.address}) as exporter:
        yield exporter


@contextlib.contextmanager
def member(cluster, group, offset):
    """Joins the group, and commits the offset for every partition."""
    settings = {"bootstrap.servers": cluster.address, "group.id": group, "enable.auto.commit": False}
    with contextlib.closing(Consumer(settings)) as consumer:
        consumer.subscribe([TOPIC])
        until(lambda: consumer.poll(0.1) is None and consumer.assignment())
        offsets = [TopicPartition(TOPIC, partition, offset) for partition in range(len(RECORDS))]
        consumer.commit(offsets=offsets, asynchronous=False)
        yield


def expect_replicas(exporter, total, missing):
    figures = {
        f"topic_partition_replicas topic={TOPIC}": total,
        f"topic_partition_in_sync_replica topic={TOPIC}": total - missing,
        f"topic_partition_under_replicated_partition topic={TOPIC}": missing,
    }
    exporter.expect(figures, METADATA_REFRESH + PATIENCE)


@pytest.mark.parametrize("layout", LAYOUTS)
def test_offsets_lag_and_members(cluster, exporter):
    figures = {f"topic_partitions topic={TOPIC}": len(RECORDS), f"topic_partition_oldest_offset topic={TOPIC}": 2}
    for partition, count in enumerate(RECORDS):
        labels = f"topic={TOPIC} partition={partition}"
        figures[f"topic_partition_current_offset {labels}"] = count
        for group, offset in {"audit": 3, "billing": 7}.items():
            figures[f"consumergroup_current_offset consumergroup={group} {labels}"] = offset
            figures[f"consumergroup_lag consumergroup={group} {labels}"] = count - offset
    with member(cluster, "audit", 3):
        with member(cluster, "billing", 7):
            exporter.expect(figures | {"consumergroup_members": 2})
        exporter.expect(figures | {"consumergroup_members": 1, "consumergroup_members consumergroup=billing": 0})
    # Each scrape opens new connections, which the load balancer sends to either gateway.
    for _ in range(4):
        exporter.expect(figures, patience=0)
    expect_replicas(exporter, len(RECORDS) * replicas(cluster), missing=0)
    assert exporter.errors() == []


@pytest.mark.parametrize("layout", ["direct", "proxied"])
def test_a_dead_broker_leaves_partitions_under_replicated(cluster, exporter):
    total = len(RECORDS) * replicas(cluster)
    expect_replicas(exporter, total, missing=0)
    lost = sum(3 in partition["replicas"] for partition in cluster.partitions(TOPIC))
    assert lost > 0
    cluster.nodes[3].kill()
    expect_replicas(exporter, total, missing=lost)
    exporter.expect({f"topic_partition_current_offset topic={TOPIC}": sum(RECORDS)})
