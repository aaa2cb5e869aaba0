"""Exactly-once applications give the same totals on Lockgate and on Kafka, while brokers and they are killed.

The input has the values 1, 2, 3 and so on for each key. An application either copies its input or writes each key's
running count, so its committed output must equal its input.
"""

import collections
import contextlib

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from reference.kafka import start_kafka
from slots import claim_slot

from support import brokers
from support.transactions import Brokers, succeed
from support.waiting import until
from support.wire import Wire

from .launch import JARS, TIMEOUT

INPUT, OUTPUT, GROUP, PARTITIONS = "input", "output", "totals", 4
KEYS = [b"key-%d" % number for number in range(16)]
# The rounds of input that an application must commit before and after each kill.
PROGRESS = 10
KAFKA_SETTINGS = {
    "default.replication.factor": 3,
    "min.insync.replicas": 2,
    # Flink's default timeout, which is Lockgate's default limit.
    "transaction.max.timeout.ms": 3_600_000,
    # These only save time.
    "offsets.topic.num.partitions": 3,
    "transaction.state.log.num.partitions": 3,
}


@pytest.fixture(params=["lockgate", "kafka"])
def cluster(request, tmp_path, monkeypatch):
    monkeypatch.setenv("LOCKGATE_KAFKA_JARS", str(JARS[max(JARS)]))
    claim_slot()
    is_kafka = request.param == "kafka"
    with start_kafka(tmp_path, 3, KAFKA_SETTINGS) if is_kafka else brokers.proxied(tmp_path) as cluster:
        yield cluster


class Load(contextlib.ExitStack):
    """Writes the input, and collects the committed output."""

    def __init__(self, address):
        super().__init__()
        self.rounds, self.output = 0, collections.defaultdict(list)
        self.producer = Producer({"bootstrap.servers": address, "enable.idempotence": True})
        config = {"bootstrap.servers": address, "group.id": "checker", "enable.auto.commit": False}
        self.consumer = self.enter_context(contextlib.closing(Consumer(config)))
        self.consumer.assign([TopicPartition(OUTPUT, index, OFFSET_BEGINNING) for index in range(PARTITIONS)])

    def write_round(self):
        self.rounds += 1
        for key in KEYS:
            self.producer.produce(INPUT, b"%d" % self.rounds, key)
        self.producer.poll(0)

    def has_received(self, rounds):
        """Fails at the first duplicate or gap."""
        for message in self.consumer.consume(10_000, 0):
            if not message.error():
                seen = self.output[message.key()]
                seen.append(int(message.value()))
                assert seen[-1] == len(seen), f"{message.key()} at offset {message.offset()}: {seen[-20:]}"
        return all(len(self.output[key]) >= rounds for key in KEYS)

    def progress(self, application):
        """Keeps writing, so that a transaction is likely to be in flight on return."""
        target = self.rounds + PROGRESS
        application.until(lambda: self.write_round() or self.has_received(target))


def inside(node):
    """An address that reports the real leaders and coordinators."""
    return node.settings.get("listener_inside_bind", node.address)


def leader(cluster):
    with Wire(inside(cluster.nodes[1])) as wire:
        return until(lambda: cluster.nodes.get(wire.topic(OUTPUT).partitions[0].leader_id))


def coordinator(cluster):
    """That of an open transaction, or else of the newest producer."""

    def candidates():
        for node_id, node in cluster.nodes.items():
            with Wire(inside(node)) as wire:
                for one in wire.call("ListTransactions").transaction_states:
                    yield one.transaction_state == "Ongoing", one.producer_id, node_id

    return cluster.nodes[until(lambda: max(candidates(), default=None))[-1]]


def wait_replicated(cluster):
    """Another kill must not take the last current replica of a partition."""

    def is_replicated():
        with Wire(inside(cluster.nodes[1])) as wire:
            topics = wire.call("Metadata", topics=None).topics
        return all(len(one.isr_nodes) == len(one.replica_nodes) for topic in topics for one in topic.partitions)

    until(is_replicated, patience=TIMEOUT)


@pytest.mark.parametrize("name", ["streams", "flink", "franz", "librdkafka"])
def test_totals_are_exact_after_kills(cluster, start, name):
    with Brokers(cluster.address) as admin:
        topics = [{"name": topic, "num_partitions": PARTITIONS, "replication_factor": 3} for topic in (INPUT, OUTPUT)]
        succeed(admin.bootstrap.call("CreateTopics", topics=topics, timeout_ms=30_000))
    arguments = [name, cluster.address, INPUT, OUTPUT, GROUP]
    application = start(*arguments)
    with Load(cluster.address) as load:
        load.progress(application)
        # On Lockgate, node 1 is a gateway.
        for find_victim in (leader, coordinator, lambda cluster: cluster.nodes[1]):
            victim = find_victim(cluster)
            victim.kill()
            load.progress(application)
            victim.start()
            wait_replicated(cluster)
            load.progress(application)
        application.close()
        application = start(*arguments)
        load.progress(application)
        assert load.producer.flush(TIMEOUT) == 0
        application.until(lambda: load.has_received(load.rounds))
        assert {key: len(values) for key, values in load.output.items()} == dict.fromkeys(KEYS, load.rounds)
