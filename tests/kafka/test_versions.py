"""Every advertised version of every API. This stands in for clients that the tests do not run, such as Java's."""

import contextlib
import struct
import time

import pytest
from kafka.protocol.api_key import ApiKey

from support.transactions import NEW, OLD, READ_COMMITTED, Brokers, error_of, start, succeed
from support.waiting import unique, until
from support.wire import SCHEMAS, Wire, batch, values_in

CHECKS = {}
# test_security.py covers these.
SECURITY = {"SaslHandshake", "SaslAuthenticate", "DescribeAcls"}
# test_provisioning.py covers these.
SECURITY |= {"CreateAcls", "DeleteAcls"}
SECURITY |= {"AlterUserScramCredentials", "DescribeUserScramCredentials"}
# test_user_quotas.py and test_placement.py cover these.
OPERATIONS = {"DescribeClientQuotas", "AlterClientQuotas", "ElectLeaders", "AlterReplicaLogDirs"}
OPERATIONS |= {"AlterPartitionReassignments", "ListPartitionReassignments"}
# test_consumer_protocol.py covers these.
CONSUMER_PROTOCOL = {"ConsumerGroupHeartbeat", "ConsumerGroupDescribe"}
# apps/test_share_groups.py and the reference suite cover these.
SHARE = {"ShareGroupHeartbeat", "ShareGroupDescribe", "ShareFetch", "ShareAcknowledge"}
SHARE |= {"DescribeShareGroupOffsets", "AlterShareGroupOffsets", "DeleteShareGroupOffsets"}
# Kafka 4.0 removed older versions, so its clients need at least these.
JAVA_4_MINIMUM = {"Produce": 3, "Fetch": 4, "ListOffsets": 1, "OffsetCommit": 2, "OffsetFetch": 1, "CreateTopics": 2}
JAVA_4_MINIMUM |= {"DeleteTopics": 1, "DescribeConfigs": 1}
TOPIC = 2
UNKNOWN_TOPIC_ID = 100
INVALID_PRODUCER_EPOCH, INVALID_TXN_STATE, PRODUCER_FENCED = 47, 48, 90


def check(api):
    return lambda function: CHECKS.setdefault(api, function)


def new_topic(wire, records=(), **configs):
    name = unique("topic")
    configs = [{"name": key.replace("_", "."), "value": value} for key, value in configs.items()]
    topic = {"name": name, "num_partitions": 1, "replication_factor": 1, "configs": configs}
    assert wire.call("CreateTopics", topics=[topic], timeout_ms=30_000).topics[0].error_code == 0
    if records:
        assert wire.produce(name, batch(records)).error_code == 0
    return name


def described_configs(wire, topic, version=None):
    resource = {"resource_type": TOPIC, "resource_name": topic, "configuration_keys": None}
    options = {"include_synonyms": True, "include_documentation": True}
    [result] = wire.call("DescribeConfigs", version, resources=[resource], **options).results
    assert (result.error_code, result.resource_type, result.resource_name) == (0, TOPIC, topic)
    return {config.name: config for config in result.configs}


def address(wire):
    return wire.socket.getpeername()


@contextlib.contextmanager
def transactional(wire, protocol, **versions):
    """Yields a producer with a new transactional id, and a new topic."""
    with Brokers("{}:{}".format(*address(wire))) as brokers:
        yield start(brokers, protocol | versions), new_topic(wire)


def fence(producer, is_old_version):
    """Starts a successor, and returns the error that the producer must get from now on."""
    start(producer.brokers, OLD, producer.name)
    return INVALID_PRODUCER_EPOCH if is_old_version else PRODUCER_FENCED


@check("ApiVersions")
def api_versions(wire, version):
    response = wire.call("ApiVersions", version, client_software_name="wire", client_software_version="1")
    assert (response.error_code, response.api_keys) == (0, list(wire.advertised.values()))
    if version >= 3:
        assert {one.name: one.max_version_level for one in response.finalized_features}["transaction.version"] == 2


@check("Metadata")
def metadata(wire, version):
    name = new_topic(wire)
    response = wire.call("Metadata", version, topics=[{"name": name}, {"name": "missing"}])
    [broker], topics = response.brokers, {topic.name: topic for topic in response.topics}
    assert (broker.host, broker.port) == address(wire)
    assert (topics[name].error_code, topics["missing"].error_code) == (0, 3)
    [partition] = topics[name].partitions
    assert [partition.leader_id] == partition.replica_nodes == partition.isr_nodes == [broker.node_id]
    assert partition.error_code == 0
    assert version < 7 or partition.leader_epoch >= 1
    assert version < 1 or response.controller_id == broker.node_id
    assert version < 2 or response.cluster_id
    assert version < 10 or topics[name].topic_id
    assert name in [topic.name for topic in wire.call("Metadata", version, topics=None if version else []).topics]
    assert version < 1 or wire.call("Metadata", version, topics=[]).topics == []
    if version >= 12:
        by_id = wire.call("Metadata", version, topics=[{"name": None, "topic_id": topics[name].topic_id}])
        assert by_id.topics == [topics[name]]


@check("Produce")
def produce(wire, version):
    topic = new_topic(wire, [b"first"])
    if version < 3:
        # As in Kafka 4, these are advertised only because librdkafka 2.0 otherwise disables compression.
        assert wire.produce(topic, batch([b"second"]), version).error_code == 43
        return
    result = wire.produce(topic, batch([b"second"]), version)
    assert (result.error_code, result.base_offset, result.log_append_time_ms) == (0, 1, -1)
    assert version < 5 or result.log_start_offset == 0
    assert values_in(wire.fetch(topic)) == [b"first", b"second"]
    assert wire.produce(topic, batch([b"v"]), version, partition=1).error_code == 3
    with transactional(wire, OLD if version < 12 else NEW, Produce=version) as (producer, topic):
        producer.write(topic, [b"v"])
        succeed(producer.end(commits=True))
        producer.brokers.wait_stable(topic, 2)


@check("Fetch")
def fetch(wire, version):
    topic = new_topic(wire, [b"a", b"b"])
    result = wire.fetch(topic, 0, version, isolation_level=1)
    assert (result.error_code, result.high_watermark, result.last_stable_offset) == (0, 2, 2)
    assert values_in(result) == [b"a", b"b"]
    assert version < 5 or result.log_start_offset == 0
    assert result.preferred_read_replica == -1
    assert wire.fetch(topic, 2, version, max_wait_ms=0).records == b""
    assert wire.fetch(topic, 3, version).error_code == 1
    assert wire.fetch("missing", 0, version).error_code == (3 if version < 13 else UNKNOWN_TOPIC_ID)
    with transactional(wire, NEW) as (producer, topic):
        producer.write(topic, [b"open"])
        results = [wire.fetch(topic, 0, version), wire.fetch(topic, 0, version, isolation_level=1, max_wait_ms=0)]
        assert [(one.high_watermark, one.last_stable_offset) for one in results] == [(1, 0), (1, 0)]
        assert list(map(values_in, results)) == [[b"open"], []]


@check("ListOffsets")
def list_offsets(wire, version):
    topic, now = new_topic(wire), int(time.time() * 1000)
    for timestamp in (now, now + 10):
        wire.produce(topic, batch([b"v"], timestamp=timestamp))
    found = [wire.list_offset(topic, timestamp, version) for timestamp in (-2, -1, now + 5, now + 11)]
    assert [one.error_code for one in found] == [0] * 4
    if version == 0:
        assert [one.old_style_offsets for one in found] == [[0], [2], [1], [2]]
        return
    assert [(one.offset, one.timestamp) for one in found] == [(0, -1), (2, -1), (1, now + 10), (-1, -1)]
    if version >= 7:
        wire.produce(topic, batch([b"v"], timestamp=now + 9))
        found = [wire.list_offset(one, -3, version) for one in (topic, new_topic(wire))]
        assert [(one.offset, one.timestamp) for one in found] == [(1, now + 10), (-1, -1)]


@check("OffsetForLeaderEpoch")
def offset_for_leader_epoch(wire, version):
    topic = new_topic(wire, [b"a", b"b"])
    epoch = wire.topic(topic).partitions[0].leader_epoch
    partitions = [{"partition": index, "current_leader_epoch": epoch, "leader_epoch": epoch} for index in (0, 1)]
    [result] = wire.call("OffsetForLeaderEpoch", version, topics=[{"topic": topic, "partitions": partitions}]).topics
    found = {one.partition: (one.error_code, one.leader_epoch, one.end_offset) for one in result.partitions}
    assert found == {0: (0, epoch, 2), 1: (3, -1, -1)}


@check("InitProducerId")
def init_producer_id(wire, version):
    first, second = wire.producer_id(version), wire.producer_id(version)
    assert min(*first, *second) >= 0
    assert first[0] != second[0]
    with transactional(wire, OLD, InitProducerId=version) as (producer, _):
        successor = start(producer.brokers, producer.versions, producer.name)
        assert (producer.epoch, successor.id, successor.epoch) == (0, producer.id, 1)
        if version >= 3:
            assert succeed(successor.init(**successor.identity)).producer_epoch == 2
            fenced = INVALID_PRODUCER_EPOCH if version < 4 else PRODUCER_FENCED
            assert producer.init(**producer.identity).error_code == fenced


@check("AddPartitionsToTxn")
def add_partitions_to_txn(wire, version):
    with transactional(wire, OLD, AddPartitionsToTxn=version) as (producer, topic):
        [result] = producer.add(topic, 0, 1).results_by_topic_v3_and_below
        # One unknown partition makes the others OPERATION_NOT_ATTEMPTED.
        assert {one.partition_index: one.partition_error_code for one in result.results_by_partition} == {0: 55, 1: 3}
        producer.write(topic, [b"v"])
        assert fence(producer, version < 2) == error_of(producer.add(topic, 0))


@check("AddOffsetsToTxn")
def add_offsets_to_txn(wire, version):
    with transactional(wire, OLD, AddOffsetsToTxn=version) as (producer, topic):
        producer.send_offset(wire.group(), topic, 0)
        assert fence(producer, version < 2) == error_of(producer.add_group(wire.group()))


@check("TxnOffsetCommit")
def txn_offset_commit(wire, version):
    group = wire.group()
    with transactional(wire, OLD if version < 5 else NEW, TxnOffsetCommit=version) as (producer, topic):
        producer.send_offset(group, topic, 1)
        assert error_of(producer.commit_offset(group, "missing", 1)) == 3
        assert producer.brokers.group_offset(group, topic, require_stable=False) == (0, -1)
        succeed(producer.end(commits=True))
        until(lambda: producer.brokers.group_offset(group, topic) == (0, 1))


@check("EndTxn")
def end_txn(wire, version):
    with transactional(wire, OLD if version < 5 else NEW, EndTxn=version) as (producer, topic):
        assert producer.end(commits=True).error_code == INVALID_TXN_STATE
        for value, commits in [(b"committed", True), (b"aborted", False)]:
            producer.write(topic, [value])
            succeed(producer.end(commits))
        assert producer.epoch == (0 if version < 5 else 2)
        producer.brokers.wait_stable(topic, 4)
        assert producer.brokers.read(topic, READ_COMMITTED) == [b"committed"]
        assert fence(producer, version < 2) == producer.end(commits=True).error_code


@check("WriteTxnMarkers")
def write_txn_markers(wire, version):
    with transactional(wire, OLD) as (producer, topic):
        producer.write(topic, [b"v"])
        topics = [{"name": topic, "partition_indexes": [0]}]
        marker = {**producer.identity, "transaction_result": False, "topics": topics, "coordinator_epoch": 0}
        [result] = succeed(wire.call("WriteTxnMarkers", version, markers=[marker])).markers
        assert (result.producer_id, result.topics[0].name) == (producer.id, topic)
        producer.brokers.wait_stable(topic, 2)
        assert producer.brokers.read(topic, READ_COMMITTED) == []


@check("DescribeProducers")
def describe_producers(wire, version):
    with transactional(wire, OLD) as (producer, topic):
        wire.produce(topic, batch([b"plain"]))
        producer.write(topic, [b"a", b"b"])
        response = wire.call("DescribeProducers", version, topics=[{"name": topic, "partition_indexes": [0, 1]}])
        partitions = {one.partition_index: one for one in response.topics[0].partitions}
        assert (partitions[0].error_code, partitions[1].error_code) == (0, 3)
        [one] = partitions[0].active_producers
        assert (one.producer_id, one.producer_epoch) == (producer.id, producer.epoch)
        assert (one.last_sequence, one.current_txn_start_offset) == (1, 1)


@check("DescribeTransactions")
def describe_transactions(wire, version):
    with transactional(wire, OLD, DescribeTransactions=version) as (producer, topic):
        producer.write(topic, [b"v"])
        [found] = succeed(producer.describe()).transaction_states
        assert (found.transaction_state, found.transaction_timeout_ms) == ("Ongoing", 60_000)
        assert (found.producer_id, found.producer_epoch) == (producer.id, producer.epoch)
        assert [(one.topic, one.partitions) for one in found.topics] == [(topic, [0])]
        succeed(producer.end(commits=True))
        producer.wait_state("CompleteCommit")
    assert error_of(wire.call("DescribeTransactions", version, transactional_ids=["missing"])) == 105


@check("ListTransactions")
def list_transactions(wire, version):
    with transactional(wire, OLD, ListTransactions=version) as (producer, topic):

        def listed(**filters):
            response = succeed(producer.call("ListTransactions", producer_id_filters=[producer.id], **filters))
            return [(one.transactional_id, one.transaction_state) for one in response.transaction_states]

        assert listed() == [(producer.name, "Empty")]
        producer.write(topic, [b"v"])
        assert (listed(state_filters=["Ongoing"]), listed(state_filters=["Empty"])) == (
            [(producer.name, "Ongoing")],
            [],
        )
        assert version < 1 or listed(duration_filter=3_600_000) == []
    assert wire.call("ListTransactions", version, state_filters=["Odd"]).unknown_state_filters == ["Odd"]


@check("FindCoordinator")
def find_coordinator(wire, version):
    group = wire.group()
    response = wire.call("FindCoordinator", version, key=group, coordinator_keys=[group])
    [found] = response.coordinators or [response]
    assert (found.error_code, (found.host, found.port)) == (0, address(wire))
    assert version < 4 or found.key == group
    if version >= 1:
        with transactional(wire, OLD) as (producer, _):
            response = wire.call(
                "FindCoordinator", version, key_type=1, key=producer.name, coordinator_keys=[producer.name]
            )
        [found] = response.coordinators or [response]
        assert (found.error_code, (found.host, found.port)) == (0, address(wire))


@check("JoinGroup")
def join_group(wire, version):
    joined = wire.join(wire.group(), version)
    assert (joined.error_code, joined.protocol_name, joined.leader) == (0, "custom", joined.member_id)
    assert joined.generation_id > 0
    assert [(one.member_id, one.metadata) for one in joined.members] == [(joined.member_id, b"subscription")]
    assert version < 7 or joined.protocol_type == "custom"
    assert wire.receive(*wire.send_join(wire.group(), "stranger", version)).error_code == 25
    if version >= 5:
        assert wire.join(wire.group(), version, group_instance_id="one").members[0].group_instance_id == "one"


@check("SyncGroup")
def sync_group(wire, version):
    group = wire.group()
    joined = wire.join(group)
    synced = wire.sync(group, joined, version)
    assert (synced.error_code, synced.assignment) == (0, b"assignment")
    assert version < 5 or (synced.protocol_type, synced.protocol_name) == ("custom", "custom")
    joined.generation_id += 1
    assert wire.sync(group, joined, version).error_code == 22


@check("Heartbeat")
def heartbeat(wire, version):
    group, joined = wire.stable_group()
    member, generation = joined.member_id, joined.generation_id
    cases = [(member, generation), (member, generation + 1), ("stranger", generation)]
    assert [wire.heartbeat(group, *case, version) for case in cases] == [0, 22, 25]


@check("LeaveGroup")
def leave_group(wire, version):
    group, joined = wire.stable_group()
    member = {"member_id": joined.member_id}
    left = wire.call("LeaveGroup", version, group_id=group, members=[member], **member)
    assert left.error_code == 0
    assert version < 3 or [(one.member_id, one.error_code) for one in left.members] == [(joined.member_id, 0)]
    assert wire.heartbeat(group, joined.member_id, joined.generation_id) == 25


@check("OffsetCommit")
def offset_commit(wire, version):
    topic, group = new_topic(wire, [b"v"]), wire.group()
    assert [wire.commit(group, topic, 1, version, "note"), wire.commit(group, "missing", 1, version)] == [0, 3]
    assert wire.committed(group, topic) == (1, "note")


@check("OffsetFetch")
def offset_fetch(wire, version):
    topic, group = new_topic(wire, [b"v"]), wire.group()
    assert wire.committed(group, topic, version) == (-1, "")
    wire.commit(group, topic, 1, metadata="note")
    assert wire.committed(group, topic, version) == (1, "note")
    if 2 <= version <= 7:
        assert [one.name for one in wire.call("OffsetFetch", version, group_id=group, topics=None).topics] == [topic]


@check("OffsetDelete")
def offset_delete(wire, version):
    kept, deleted, group = new_topic(wire), new_topic(wire), wire.group()
    assert [wire.commit(group, topic, 0) for topic in (kept, deleted)] == [0, 0]
    topics = [{"name": deleted, "partitions": [{"partition_index": 0}]}]
    response = wire.call("OffsetDelete", version, group_id=group, topics=topics)
    assert (response.error_code, response.topics[0].partitions[0].error_code) == (0, 0)
    assert [wire.committed(group, topic)[0] for topic in (kept, deleted)] == [0, -1]
    assert wire.call("OffsetDelete", version, group_id=wire.group(), topics=topics).error_code == 69


@check("CreateTopics")
def create_topics(wire, version):
    topic = {"name": unique("topic"), "num_partitions": 2, "replication_factor": 1}
    [created], [again] = (wire.call("CreateTopics", version, topics=[topic]).topics for _ in range(2))
    assert (created.name, created.error_code, again.error_code) == (topic["name"], 0, 36)
    assert len(wire.topic(created.name).partitions) == 2
    assert version < 5 or (created.num_partitions, created.replication_factor) == (2, 1)
    assert version < 7 or created.topic_id == wire.topic(created.name).topic_id


@check("DeleteTopics")
def delete_topics(wire, version):
    topic = new_topic(wire)
    [result] = wire.call("DeleteTopics", version, topic_names=[topic], topics=[{"name": topic}]).responses
    assert (result.name, result.error_code, wire.topic(topic).error_code) == (topic, 0, 3)
    if version >= 6:
        topic = wire.topic(new_topic(wire))
        [result] = wire.call("DeleteTopics", version, topics=[{"name": None, "topic_id": topic.topic_id}]).responses
        assert (result.topic_id, result.error_code, wire.topic(topic.name).error_code) == (topic.topic_id, 0, 3)


@check("CreatePartitions")
def create_partitions(wire, version):
    topic = new_topic(wire)
    for validate_only, count in [(True, 1), (False, 3)]:
        topics = [{"name": topic, "count": 3, "assignments": None}]
        [result] = wire.call("CreatePartitions", version, topics=topics, validate_only=validate_only).results
        assert (result.name, result.error_code, len(wire.topic(topic).partitions)) == (topic, 0, count)


@check("DeleteRecords")
def delete_records(wire, version):
    topic = new_topic(wire, [b"a", b"b", b"c"])
    for offset, first in [(1, 1), (-1, 3)]:
        topics = [{"name": topic, "partitions": [{"partition_index": 0, "offset": offset}]}]
        [result] = wire.call("DeleteRecords", version, topics=topics, timeout_ms=30_000).topics[0].partitions
        assert (result.error_code, result.low_watermark, wire.list_offset(topic, -2).offset) == (0, first, first)
    assert wire.fetch(topic, 0).error_code == 1
    assert wire.produce(topic, batch([b"d"])).log_start_offset == 3


@check("DescribeConfigs")
def describe_configs(wire, version):
    configs = described_configs(wire, new_topic(wire, retention_ms="60000"), version)
    changed, default = configs["retention.ms"], configs["retention.bytes"]
    assert (changed.value, default.value) == ("60000", "-1")
    if version == 0:
        assert (changed.is_default, default.is_default) == (False, True)
    else:
        assert (changed.config_source, default.config_source) == (1, 5)


def alter(wire, api, version, topic, **config):
    resource = {"resource_type": TOPIC, "resource_name": topic, "configs": [config]}
    [result] = wire.call(api, version, resources=[resource]).responses
    assert (result.error_code, result.resource_name) == (0, topic)
    configs = described_configs(wire, topic)
    return configs["retention.ms"].value, configs["retention.bytes"].value


@check("AlterConfigs")
def alter_configs(wire, version):
    topic = new_topic(wire, retention_bytes="2097152")
    assert alter(wire, "AlterConfigs", version, topic, name="retention.ms", value="60000") == ("60000", "-1")


@check("IncrementalAlterConfigs")
def incremental_alter_configs(wire, version):
    topic, config = new_topic(wire, retention_bytes="2097152"), {"name": "retention.ms", "value": "60000"}
    assert alter(wire, "IncrementalAlterConfigs", version, topic, config_operation=0, **config) == ("60000", "2097152")


@check("ListGroups")
def list_groups(wire, version):
    group, _ = wire.stable_group()
    response = wire.call("ListGroups", version)
    [listed] = [one for one in response.groups if one.group_id == group]
    assert (response.error_code, listed.protocol_type) == (0, "custom")
    if version >= 4:
        assert listed.group_state == "Stable"
        assert listed not in wire.call("ListGroups", version, states_filter=["Empty"]).groups


@check("DescribeGroups")
def describe_groups(wire, version):
    group, joined = wire.stable_group()
    found = wire.describe_group(group, version)
    assert (found.error_code, found.group_state) == (0, "Stable")
    assert (found.protocol_type, found.protocol_data) == ("custom", "custom")
    [member] = found.members
    assert (member.member_id, member.client_id) == (joined.member_id, "wire")
    assert (member.member_metadata, member.member_assignment) == (b"subscription", b"assignment")
    assert wire.describe_group(wire.group(), version).group_state == "Dead"


@check("DeleteGroups")
def delete_groups(wire, version):
    empty, (live, _), missing = wire.group(), wire.stable_group(), wire.group()
    wire.commit(empty, new_topic(wire), 0)
    results = wire.call("DeleteGroups", version, groups_names=[empty, live, missing]).results
    assert {one.group_id: one.error_code for one in results} == {empty: 0, live: 68, missing: 69}


@check("DescribeLogDirs")
def describe_log_dirs(wire, version):
    name = new_topic(wire, [bytes(1000)])
    for topics in (None, [{"topic": name, "partitions": [0]}]):
        [directory] = wire.call("DescribeLogDirs", version, topics=topics).results
        [[partition]] = [topic.partitions for topic in directory.topics if topic.name == name]
        assert (directory.error_code, partition.partition_index) == (0, 0)
        assert partition.partition_size >= 1000


@check("DescribeCluster")
def describe_cluster(wire, version):
    response = wire.call("DescribeCluster", version)
    [broker] = response.brokers
    assert (response.error_code, response.controller_id) == (0, broker.broker_id)
    assert (response.cluster_id, (broker.host, broker.port)) == (wire.call("Metadata").cluster_id, address(wire))


@pytest.mark.parametrize("api", CHECKS)
def test_every_advertised_version_works(wire, subtests, api):
    assert wire.versions(api)[-1] >= JAVA_4_MINIMUM.get(api, 0)
    for version in wire.versions(api):
        with subtests.test(version=version):
            CHECKS[api](wire, version)


def test_a_topic_id_does_not_address_a_later_topic_of_the_same_name(single, wire):
    name = new_topic(wire, [b"old"])
    old = wire.topic(name).topic_id
    with Wire(single.address) as other:
        assert other.call("DeleteTopics", 5, topic_names=[name], timeout_ms=30_000).responses[0].error_code == 0
        new = other.topic(single.topic(name=name)).topic_id
    [produced] = wire.receive(*wire.send_produce(new, batch([b"new"]), 13)).responses
    assert (produced.topic_id, produced.partition_responses[0].error_code) == (new, 0)
    assert wire.produce(old, batch([b"v"]), 13).error_code == wire.fetch(old, 0, 13).error_code == UNKNOWN_TOPIC_ID
    [fetched] = wire.receive(*wire.send_fetch(new, [0], 13)).responses
    assert (fetched.topic_id, values_in(fetched.partitions[0])) == (new, [b"new"])


def test_every_advertised_api_has_a_check(wire):
    elsewhere = SECURITY | OPERATIONS | CONSUMER_PROTOCOL | SHARE
    assert {ApiKey(key).name for key in wire.advertised} == {*CHECKS, *elsewhere}


def test_a_future_api_versions_request_gets_the_version_0_layout(wire):
    request = struct.pack(">hhih", 18, 99, 7, -1) + b"\0 unknown fields"
    wire.socket.sendall(len(request).to_bytes(4) + request)
    response = wire.receive("ApiVersions", 0, 7)
    assert response.error_code == 35
    assert wire.advertised[SCHEMAS["ApiVersionsRequest"].API_KEY] in response.api_keys
    assert wire.call("ApiVersions").error_code == 0
