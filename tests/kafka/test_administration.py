"""Topics, configuration and groups through the libraries' admin clients."""

import asyncio
import subprocess

import aiokafka.admin
import kafka
import pytest
from confluent_kafka import ConsumerGroupState, ConsumerGroupTopicPartitions, KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewPartitions,
    NewTopic,
    OffsetSpec,
)

from support import brokers
from support.clients import CLIENTS, ClientError, wait_received
from support.records import numbered, values
from support.waiting import PATIENCE, concurrently, unique, until
from support.wire import Wire

full = pytest.mark.full
layouts = pytest.mark.parametrize("layout", ["proxied", pytest.param("direct", marks=full)])
CONFIGS = {
    "retention.ms": "3600000",
    "retention.bytes": "10485760",
    "segment.bytes": "2097152",
    "max.message.bytes": "65536",
    "message.timestamp.type": "LogAppendTime",
    "segment.ms": "600000",
    "delete.retention.ms": "0",
    "min.compaction.lag.ms": "5000",
    "max.compaction.lag.ms": "9223372036854775807",
    "min.cleanable.dirty.ratio": "0.01",
    "flush.messages": "1000",
    "unclean.leader.election.enable": "false",
}
WITHOUT_EFFECT = {"cleanup.policy": "delete", "compression.type": "producer", "min.insync.replicas": "2"}


def result(futures):
    [future] = futures.values()
    return future.result(PATIENCE)


def error(futures):
    with pytest.raises(KafkaException) as raised:
        result(futures)
    return raised.value.args[0].code()


def admin_of(cluster):
    return AdminClient({"bootstrap.servers": cluster.address})


def configs(admin, topic):
    described = result(admin.describe_configs([ConfigResource("topic", topic)]))
    return {name: entry.value for name, entry in described.items()}


def change(admin, topic, name, value, operation=AlterConfigOpType.SET):
    entry = ConfigEntry(name, value, incremental_operation=operation)
    return admin.incremental_alter_configs([ConfigResource("topic", topic, incremental_configs=[entry])])


@layouts
def test_topics_are_created_expanded_trimmed_and_deleted(cluster):
    admin, topic = admin_of(cluster), unique("eu.orders")
    result(admin.create_topics([NewTopic(topic, 2, 3)], validate_only=True))
    assert topic not in cluster.topics()
    result(admin.create_topics([NewTopic(topic, 2, 3)]))
    assert error(admin.create_topics([NewTopic(topic, 2, 3)])) == KafkaError.TOPIC_ALREADY_EXISTS
    result(admin.create_partitions([NewPartitions(topic, 4)]))
    assert error(admin.create_partitions([NewPartitions(topic, 3)])) == KafkaError.INVALID_PARTITIONS
    cluster.sync()
    assert len(admin.list_topics(topic, PATIENCE).topics[topic].partitions) == 4
    assert [len(partition["replicas"]) for partition in cluster.partitions(topic)] == [3] * 4

    cluster.write(topic, numbered(0, 10), "--partition", 3)
    assert result(admin.delete_records([TopicPartition(topic, 3, 4)])).low_watermark == 4
    assert error(admin.delete_records([TopicPartition(topic, 3, 11)])) == KafkaError.OFFSET_OUT_OF_RANGE
    ends = [admin.list_offsets({TopicPartition(topic, 3): end}) for end in (OffsetSpec.earliest(), OffsetSpec.latest())]
    assert [result(end).offset for end in ends] == [4, 10]
    assert values(cluster.read(topic)) == values(numbered(4, 10))

    result(admin.delete_topics([topic]))
    cluster.sync()
    assert topic not in cluster.topics()
    assert error(admin.delete_topics([topic])) == KafkaError.UNKNOWN_TOPIC_OR_PART


@pytest.mark.parametrize(
    ("name", "options", "code"),
    [
        ("no spaces", {}, KafkaError.TOPIC_EXCEPTION),
        ("wide", {"num_partitions": 5000}, KafkaError.INVALID_PARTITIONS),
        ("replicated", {"replication_factor": 3}, KafkaError.INVALID_REPLICATION_FACTOR),
        ("__transaction_state", {}, KafkaError.TOPIC_EXCEPTION),
        ("policy", {"config": {"cleanup.policy": "shred"}}, KafkaError.INVALID_CONFIG),
        ("unclean", {"config": {"unclean.leader.election.enable": "true"}}, KafkaError.INVALID_CONFIG),
        ("unknown", {"config": {"flush.often": "1"}}, KafkaError.INVALID_CONFIG),
        ("unparsable", {"config": {"retention.ms": "soon"}}, KafkaError.INVALID_CONFIG),
        ("tiny", {"config": {"max.message.bytes": "100"}}, KafkaError.INVALID_CONFIG),
    ],
)
def test_an_invalid_topic_is_rejected_with_the_matching_error(single, name, options, code):
    admin, topic = admin_of(single), NewTopic(name, **{"num_partitions": 1, **options})
    assert error(admin.create_topics([topic])) == code
    assert error(admin.create_topics([topic], validate_only=True)) == code
    assert name not in single.topics()


def test_topic_configs_are_the_native_settings(single):
    admin, topic = admin_of(single), unique("topic")
    result(admin.create_topics([NewTopic(topic, 1, config=CONFIGS | WITHOUT_EFFECT)]))
    assert configs(admin, topic).items() >= (CONFIGS | {"cleanup.policy": "delete"}).items()
    native = {"retention_bytes": "10MiB", "segment_bytes": "2MiB", "timestamps": "append", "retention_ms": "1h"}
    assert single.topic_settings(topic).items() >= native.items()

    result(change(admin, topic, "retention.ms", "-1"))
    result(change(admin, topic, "segment.bytes", None, AlterConfigOpType.DELETE))
    result(change(admin, topic, "compression.type", "lz4"))
    result(change(admin, topic, "cleanup.policy", "compact", AlterConfigOpType.APPEND))
    assert configs(admin, topic).items() >= {"cleanup.policy": "delete,compact", "compression.type": "lz4"}.items()
    assert configs(admin, topic).items() >= (CONFIGS | {"retention.ms": "-1", "segment.bytes": "67108864"}).items()
    assert single.topic_settings(topic)["retention_ms"] == "none"


def test_a_described_configuration_creates_an_equal_topic(single):
    admin, source, copy = admin_of(single), unique("__debezium-heartbeat.x"), unique("topic")
    result(admin.create_topics([NewTopic(source, 1, config={"retention.ms": str(2**63 - 1), "segment.ms": "100"})]))
    result(admin.create_topics([NewTopic(copy, 1, config=configs(admin, source))]))
    assert configs(admin, copy) == configs(admin, source)
    assert source in admin.list_topics(timeout=PATIENCE).topics
    assert error(admin.create_topics([NewTopic(source, 1, 3, config={"a": "b"})])) == KafkaError.TOPIC_ALREADY_EXISTS


def test_a_broker_describes_the_defaults_of_topics(proxied):
    admin = admin_of(proxied)
    [broker] = admin.list_topics(timeout=PATIENCE).brokers
    described = result(admin.describe_configs([ConfigResource("broker", str(broker))]))
    expected = {"default.replication.factor": "3", "min.insync.replicas": "2", "log.retention.ms": "604800000"}
    assert {name: described[name].value for name in expected} == expected


@layouts
def test_groups_are_listed_described_reset_and_deleted(cluster, clients):
    admin, topic, group, records = admin_of(cluster), cluster.topic(), unique("group"), numbered(0, 10)

    def move(offset):
        request = ConsumerGroupTopicPartitions(group, [TopicPartition(topic, 0, offset)])
        [partition] = result(admin.alter_consumer_group_offsets([request])).topic_partitions
        return partition.error

    def listed():
        return {one.group_id: one.state for one in admin.list_consumer_groups().result(PATIENCE).valid}

    cluster.write(topic, records)
    member = clients.member("confluent-kafka", cluster, topic, group)
    wait_received([member], records)
    assert listed()[group] == ConsumerGroupState.STABLE
    described = result(admin.describe_consumer_groups([group]))
    [owner] = described.members
    assert (described.partition_assignor, owner.client_id) == ("range", "rdkafka")
    assert [(one.topic, one.partition) for one in owner.assignment.topic_partitions] == [(topic, 0)]
    assert error(admin.delete_consumer_groups([group])) == KafkaError.NON_EMPTY_GROUP
    assert move(0).code() == KafkaError.UNKNOWN_MEMBER_ID

    member.stop()
    offsets = result(admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(group)])).topic_partitions
    assert [(one.topic, one.offset) for one in offsets] == [(topic, 10)]
    assert move(3) is None
    assert cluster.group(group)["lag"] == 7
    result(admin.delete_consumer_groups([group]))
    assert group not in listed()
    assert error(admin.delete_consumer_groups([group])) == KafkaError.GROUP_ID_NOT_FOUND


@layouts
def test_kafka_python_administers_topics_and_offsets(cluster):
    topic, group = unique("topic"), unique("group")
    first, second = kafka.TopicPartition(topic, 0), kafka.TopicPartition(topic, 1)
    # This client does not retry while a new cluster elects its coordinators.
    for address in cluster.address.split(","):
        with Wire(address) as wire:
            wire.coordinator(group)
    admin = kafka.KafkaAdminClient(bootstrap_servers=cluster.address)
    try:
        admin.create_topics({topic: {"configs": {"retention.ms": "60000"}}}, wait_for_metadata=True)
        admin.create_partitions({topic: 2})
        cluster.sync()
        assert len(admin.describe_topics([topic])[0]["partitions"]) == 2
        assert cluster.topic_settings(topic)["retention_ms"] == "1m"
        cluster.write(topic, numbered(0, 5), "--partition", 0)
        assert admin.delete_records({first: 2})[first]["low_watermark"] == 2
        admin.alter_group_offsets(group, dict.fromkeys([first, second], kafka.OffsetAndMetadata(3, "note", -1)))
        admin.delete_group_offsets(group, [second])
        assert admin.list_group_offsets(group)[group] == {first: kafka.OffsetAndMetadata(3, "note", -1)}
        assert group in [one["group_id"] for one in admin.list_groups()]
        admin.delete_groups([group])
        admin.delete_topics([topic])
        cluster.sync()
        assert topic not in admin.list_topics()
    finally:
        admin.close()


@full
@layouts
def test_aiokafka_administers_topics(cluster):
    topic = unique("topic")

    async def administer():
        admin = aiokafka.admin.AIOKafkaAdminClient(bootstrap_servers=cluster.address)
        await admin.start()
        try:
            await admin.create_topics([aiokafka.admin.NewTopic(topic, 1, 3, topic_configs={"retention.ms": "60000"})])
            await admin.create_partitions({topic: aiokafka.admin.NewPartitions(3)})
            cluster.sync()
            assert len(cluster.partitions(topic)) == 3
            assert cluster.topic_settings(topic)["retention_ms"] == "1m"
            assert topic in await admin.list_topics()
            await admin.delete_topics([topic])
        finally:
            await admin.close()

    asyncio.run(administer())
    cluster.sync()
    assert topic not in cluster.topics()


@layouts
def test_kafkajs_administers_topics_and_groups(cluster, clients):
    topic, group = unique("topic"), unique("group")
    resource = {"type": 2, "name": topic}
    calls = {
        "createTopics": {"topics": [{"topic": topic, "numPartitions": 2}]},
        "alterConfigs": {"resources": [{**resource, "configEntries": [{"name": "retention.ms", "value": "60000"}]}]},
        "setOffsets": {"groupId": group, "topic": topic, "partitions": [{"partition": 1, "offset": "0"}]},
        "describeConfigs": {"resources": [{**resource, "configNames": ["retention.ms"]}]},
        "fetchOffsets": {"groupId": group, "topics": [topic]},
        "listGroups": None,
        "deleteGroups": [group],
        "createPartitions": {"topicPartitions": [{"topic": topic, "count": 3}]},
        "deleteTopics": {"topics": [topic]},
    }
    results = dict(zip(calls, clients.call("kafkajs", cluster, "admin", topic, calls=[*calls.items()]), strict=True))
    assert [entry["configValue"] for entry in results["describeConfigs"]["resources"][0]["configEntries"]] == ["60000"]
    assert {one["partition"]: one["offset"] for one in results["fetchOffsets"][0]["partitions"]}[1] == "0"
    assert group in [one["groupId"] for one in results["listGroups"]["groups"]]
    cluster.sync()
    assert topic not in cluster.topics()


def test_without_auto_creation_an_awaited_topic_is_reported(tmp_path, clients):
    with brokers.single(tmp_path, kafka_auto_create_topics="off") as cluster, Wire(cluster.address) as wire:
        # The other clients wait for the topic for half a minute or longer.
        with pytest.raises(ClientError, match="UNKNOWN_TOPIC_OR_PARTITION"):
            clients.write("kafkajs", cluster, "absent", numbered(0, 1))
        report = "is waiting for topic default/default/absent"

        def logged():
            assert wire.topic("absent", create=True).error_code == KafkaError.UNKNOWN_TOPIC_OR_PART
            return report in cluster.nodes[1].log()

        until(logged)
        assert report in cluster.cli("cluster", "status")
        cluster.topic(name="absent")
        assert report not in cluster.cli("cluster", "status")


def test_too_few_replicas_are_raised_or_reported(proxied):
    admin, fragile = admin_of(proxied), unique("fragile")
    for requested, granted in [(1, 3), (2, 3), (4, 4)]:
        result(admin.create_topics([NewTopic(topic := unique("topic"), 1, requested)]))
        assert len(proxied.partitions(topic)[0]["replicas"]) == granted
    proxied.cli("topic", "create", fragile, "--replicas", 2)
    assert f"cannot survive a node's loss: default/default/{fragile};" in proxied.cli("cluster", "status")
    proxied.cli("topic", "delete", fragile)
    assert "cannot survive" not in proxied.cli("cluster", "status")


@full
def test_replicas_are_not_raised_beyond_the_capacity(tmp_path):
    with brokers.direct(tmp_path, node_max_replicas=2) as cluster:
        admin = admin_of(cluster)
        result(admin.create_topics([NewTopic("wide", 3, 1)]))
        assert [len(partition["replicas"]) for partition in cluster.partitions("wide")] == [1] * 3


def test_a_config_reads_back_as_written_until_its_setting_changes(single):
    admin, topic = admin_of(single), unique("topic")
    written = {"retention.ms": "100", "min.insync.replicas": "2", "segment.bytes": "2147483647"}
    result(admin.create_topics([NewTopic(topic, 1, config=written)]))
    described = result(admin.describe_configs([ConfigResource("topic", topic)]))
    assert {name: entry.value for name, entry in described.items() if not entry.is_default} == written
    single.cli("topic", "alter", topic, "--set", "retention_ms=1m")
    assert configs(admin, topic)["retention.ms"] == "60000"


@pytest.mark.filterwarnings("ignore:alter_configs:DeprecationWarning")
@pytest.mark.parametrize("policy", ["delete", "compact"])
def test_local_retention_is_only_recorded_without_a_store(single, policy):
    admin, topic = admin_of(single), unique("topic")
    written = {"cleanup.policy": policy, "retention.ms": "60000", "local.retention.ms": "3600000"}
    result(admin.create_topics([NewTopic(topic, 1, config=written)]))
    assert configs(admin, topic).items() >= written.items()
    for value in ("0", "1073741824", "1073741824", "9223372036854775807"):
        result(change(admin, topic, "local.retention.bytes", value))
        assert configs(admin, topic).items() >= (written | {"local.retention.bytes": value}).items()
    written["local.retention.ms"] = "5"
    result(admin.alter_configs([ConfigResource("topic", topic, set_config=written)]))
    defaults = {"local.retention.bytes": "-2", "remote.storage.enable": "false"}
    assert configs(admin, topic).items() >= (written | defaults).items()


def test_local_retention_tiers_a_topic_that_then_cannot_be_compacted(tmp_path):
    store, key = tmp_path / "objects", tmp_path / "backup.key"
    store.mkdir()
    subprocess.run([brokers.BINARY, "backup", "key", "--file", key], check=True, capture_output=True, timeout=PATIENCE)
    with brokers.single(tmp_path, object_store_url=f"file://{store}", object_store_key_file=key) as cluster:
        admin, written = admin_of(cluster), {"local.retention.ms": "3600000"}
        result(admin.create_topics([NewTopic("events", 1, config=written)]))
        assert cluster.topic_settings("events")["local_retention_ms"] == "1h"
        with pytest.raises(KafkaException, match=r"INVALID_CONFIG.*cannot be tiered"):
            result(change(admin, "events", "cleanup.policy", "compact"))
        assert configs(admin, "events").items() >= (written | {"cleanup.policy": "delete"}).items()


@pytest.mark.parametrize("layout", ["single", pytest.param("proxied", marks=full)])
def test_producers_create_topics_on_a_new_cluster(tmp_path, clients, layout):
    records = numbered(0, 10)
    with brokers.LAYOUTS[layout](tmp_path, kafka_default_partitions=3) as cluster:
        concurrently(lambda client: clients.write(client, cluster, client, records), CLIENTS)
        for topic in CLIENTS:
            assert (len(cluster.partitions(topic)), sorted(values(cluster.read(topic)))) == (3, values(records))
        with Wire(cluster.address) as wire:
            assert wire.topic("__transaction_state", create=True).error_code == KafkaError.UNKNOWN_TOPIC_OR_PART
            assert wire.topic("unwanted", create=False).error_code == KafkaError.UNKNOWN_TOPIC_OR_PART
        assert sorted(cluster.topics()) == sorted(CLIENTS)
