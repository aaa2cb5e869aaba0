"""Replica assignments, reassignments and elections. The reference suite runs Kafka's own tools."""

import pytest

from support import brokers
from support.records import numbered, values
from support.waiting import unique, until
from support.wire import Wire

UNKNOWN_TOPIC_OR_PARTITION, INVALID_REPLICA_ASSIGNMENT, INVALID_REQUEST, LOG_DIR_NOT_FOUND = 3, 39, 42, 57
ELECTION_NOT_NEEDED, NO_REASSIGNMENT_IN_PROGRESS = 84, 85


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Not the shared cluster, because these tests pause its moves."""
    with brokers.direct(tmp_path_factory.mktemp("placement")) as cluster:
        yield cluster


@pytest.fixture
def admin(cluster):
    with Wire(cluster.nodes[2].address) as wire:
        yield wire


def create(wire, name, *lists):
    assignments = [{"partition_index": index, "broker_ids": ids} for index, ids in enumerate(lists)]
    topic = {"name": name, "num_partitions": -1, "replication_factor": -1, "assignments": assignments, "configs": []}
    return wire.call("CreateTopics", topics=[topic], timeout_ms=30_000).topics[0]


def replicas(wire, topic):
    return [(one.leader_id, list(one.replica_nodes)) for one in wire.topic(topic).partitions]


def reassign(wire, topic, ids, partition=0, version=None):
    topics = [{"name": topic, "partitions": [{"partition_index": partition, "replicas": ids}]}]
    return wire.call("AlterPartitionReassignments", version, timeout_ms=30_000, topics=topics)


def error_of(response):
    return response.responses[0].partitions[0].error_code


def listed(wire):
    topics = wire.call("ListPartitionReassignments", timeout_ms=30_000, topics=None).topics
    return [(one.replicas, one.adding_replicas, one.removing_replicas) for topic in topics for one in topic.partitions]


def elect(wire, topic, version=None):
    partitions = [{"topic": topic, "partitions": [0]}]
    response = wire.call("ElectLeaders", version, topic_partitions=partitions, timeout_ms=30_000)
    return response.replica_election_results[0].partition_result[0]


def test_new_partitions_are_on_their_assigned_brokers(admin):
    topic = unique("topic")
    assert create(admin, topic, [3, 1], [3, 2]).error_code == 0
    growth = {"name": topic, "count": 3, "assignments": [{"broker_ids": [1, 3]}]}
    assert admin.call("CreatePartitions", topics=[growth], timeout_ms=30_000).results[0].error_code == 0
    until(lambda: replicas(admin, topic) == [(3, [3, 1]), (3, [3, 2]), (1, [1, 3])])


@pytest.mark.parametrize("lists", [[[9]], [[1, 1]], [[]], [[1], [1, 2]], [[-1]]])
def test_an_invalid_assignment_is_refused(admin, lists):
    assert create(admin, unique("topic"), *lists).error_code == INVALID_REPLICA_ASSIGNMENT


def test_a_reassignment_is_listed_cancelled_and_completed(cluster, admin):
    create(admin, topic := unique("topic"), [1])
    cluster.write(topic, records := numbered(0, 100))
    cluster.cli("cluster", "moves", "pause")
    assert error_of(reassign(admin, topic, [3, 2])) == 0
    assert listed(admin) == [([3, 2, 1], [3, 2], [1])]
    assert cluster.partitions(topic)[0]["replicas"] == [1]
    assert error_of(reassign(admin, topic, None)) == 0
    assert (listed(admin), error_of(reassign(admin, topic, None))) == ([], NO_REASSIGNMENT_IN_PROGRESS)
    cluster.cli("cluster", "moves", "resume")
    for version in admin.versions("AlterPartitionReassignments"):
        target = [[3, 2], [2, 1, 3]][version]
        assert error_of(reassign(admin, topic, target, version=version)) == 0
        until(lambda target=target: not listed(admin) and replicas(admin, topic) == [(target[0], target)])
    assert error_of(reassign(admin, topic, [1], partition=1)) == UNKNOWN_TOPIC_OR_PARTITION
    assert cluster.json("topic", "describe", topic)["replication_factor"] == 3
    assert values(cluster.read(topic)) == values(records)
    assert cluster.json("cluster", "assign", topic, "--release")["changed"] == 1


def test_an_election_returns_the_leadership_after_a_restart(cluster, admin):
    create(admin, topic := unique("topic"), [3, 1, 2])
    until(lambda: replicas(admin, topic)[0][0] == 3)
    for version in admin.versions("ElectLeaders"):
        assert elect(admin, topic, version).error_code == ELECTION_NOT_NEEDED
    cluster.nodes[3].restart()
    until(lambda: elect(admin, topic).error_code == 0)
    assert replicas(admin, topic) == [(3, [3, 1, 2])]


def test_a_broker_has_one_log_directory(admin):
    for version in admin.versions("AlterReplicaLogDirs"):
        for path, error_code in [("/lockgate", 0), ("/other", LOG_DIR_NOT_FOUND)]:
            dirs = [{"path": path, "topics": [{"name": "t", "partitions": [0]}]}]
            assert (
                admin.call("AlterReplicaLogDirs", version, dirs=dirs).results[0].partitions[0].error_code == error_code
            )


def test_brokers_behind_one_address_name_the_command_that_works(proxied):
    topic = proxied.topic()
    with Wire(proxied.address) as wire:
        created, moved, elected = create(wire, unique("topic"), [1]), reassign(wire, topic, [1]), elect(wire, topic)
    assert [created.error_code, moved.error_code] == [INVALID_REPLICA_ASSIGNMENT, INVALID_REQUEST]
    assert all("lockgate cluster assign" in one.error_message for one in (created, moved))
    assert "lockgate cluster elect" in elected.error_message
    proxied.cli("cluster", "assign", topic, 0, "--nodes", "4,3,1")
    until(lambda: [(one["leader"], one["replicas"]) for one in proxied.partitions(topic)] == [(4, [4, 3, 1])])
    proxied.cli("cluster", "elect", topic)
