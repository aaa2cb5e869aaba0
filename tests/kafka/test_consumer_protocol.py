"""Groups with `group.protocol=consumer` (KIP-848)."""

import pytest
from confluent_kafka import ConsumerGroupState, ConsumerGroupType
from confluent_kafka.admin import AdminClient

from support import brokers
from support.clients import received, wait_balanced, wait_received
from support.consumer_protocol import describe, heartbeat
from support.records import numbered, values
from support.waiting import PATIENCE, unique, until
from support.wire import Wire

full = pytest.mark.full
PARTITIONS = 6
INCONSISTENT_GROUP_PROTOCOL, UNKNOWN_MEMBER_ID, INVALID_REQUEST, NON_EMPTY_GROUP = 23, 25, 42, 68
GROUP_ID_NOT_FOUND, FENCED_INSTANCE_ID, GROUP_SUBSCRIBED_TO_TOPIC, FENCED_MEMBER_EPOCH = 69, 82, 86, 110
UNRELEASED_INSTANCE_ID, UNSUPPORTED_ASSIGNOR, STALE_MEMBER_EPOCH, INVALID_REGULAR_EXPRESSION = 111, 112, 113, 128


@pytest.fixture
def start(clients):
    def start(cluster, topic, group, protocol="consumer", **options):
        return clients.member("confluent-kafka", cluster, topic, group, protocol=protocol, **options)

    return start


@pytest.mark.parametrize("layout", ["proxied", *(pytest.param(name, marks=full) for name in ("single", "direct"))])
def test_each_record_is_read_once_while_members_come_and_go(cluster, start):
    topic, group, records = cluster.topic(PARTITIONS), unique("group"), numbered(0, 180)
    first = start(cluster, topic, group)
    cluster.write(topic, records[:60])
    wait_received([first], records[:60])
    second = start(cluster, topic, group)
    wait_balanced([first, second], PARTITIONS)
    cluster.write(topic, records[60:120])
    wait_received([first, second], records[:120])
    first.stop()
    cluster.write(topic, records[120:])
    wait_received([first, second], records)
    second.stop()
    assert received([first, second]) == values(records)
    described = cluster.group(group)
    assert (described["state"], described["lag"]) == ("empty", 0)


@full
def test_a_static_member_restarts_without_a_rebalance(single, start):
    topic, group = single.topic(PARTITIONS), unique("group")
    one, two = (start(single, topic, group, instance=name, assignor="range") for name in ("one", "two"))
    wait_balanced([one, two], PARTITIONS)
    history, owned = one.assignments(), two.assignment()
    two.stop()
    restarted = start(single, topic, group, instance="two", assignor="range")
    wait_balanced([one, restarted], PARTITIONS)
    assert (one.assignments(), restarted.assignment()) == (history, owned)


@full
def test_a_pattern_follows_new_topics_and_partitions(proxied, start):
    prefix, group, records = unique("pattern"), unique("group"), numbered(0, 40)
    first = proxied.topic(name=f"{prefix}.a")
    member = start(proxied, f"^{prefix}[.].*", group)
    wait_balanced([member], 1)
    proxied.cli("topic", "alter", first, "--partitions", 3)
    proxied.write(first, records[:20], "--partition", 2)
    proxied.write(proxied.topic(name=f"{prefix}.b"), records[20:])
    wait_received([member], records)


@full
@pytest.mark.parametrize(
    ("client", "options"),
    [
        ("confluent-kafka", {}),
        *((name, {"cooperative": True}) for name in ("confluent-kafka", "kafka-python")),
        *((name, {}) for name in ("kafka-python", "aiokafka", "kafkajs")),
    ],
)
def test_both_protocols_share_a_group_during_a_rolling_change(single, clients, start, client, options):
    topic, group, members = single.topic(PARTITIONS), unique("group"), []

    def check(step, running):
        wait_balanced(running, PARTITIONS)
        single.write(topic, numbered(0, 30 * step)[-30:])
        wait_received(members, numbered(0, 30 * step))
        until(lambda: single.group(group)["lag"] == 0)

    members.append(clients.member(client, single, topic, group, **options))
    check(1, members)
    members.append(start(single, topic, group))
    check(2, members)
    members[0].stop()
    members.append(clients.member(client, single, topic, group, **options))
    check(3, members[1:])
    members[1].stop()
    check(4, members[2:])
    assert received(members) == values(numbered(0, 120))


@full
def test_members_keep_their_partitions_when_their_gateway_and_coordinator_is_killed(tmp_path, start):
    with brokers.proxied(tmp_path) as cluster:
        topic, records = cluster.topic(PARTITIONS), numbered(0, 60)
        with Wire(cluster.nodes[1].settings["listener_inside_bind"]) as wire:
            group = until(lambda: wire.coordinator(name := unique("group")) == 1 and name)
        members = [start(cluster, topic, group) for _ in range(2)]
        wait_balanced(members, PARTITIONS)
        histories = [member.assignments() for member in members]
        cluster.nodes[1].kill()
        cluster.write(topic, records)
        wait_received(members, records)
        until(lambda: cluster.group(group)["lag"] == 0)
        assert [member.assignments() for member in members] == histories


def test_an_admin_client_lists_and_describes_the_group(single, start):
    topic, group = single.topic(2), unique("group")
    wait_balanced([start(single, topic, group, assignor="range")], 2)
    admin = AdminClient({"bootstrap.servers": single.address})
    described = admin.describe_consumer_groups([group])[group].result(PATIENCE)
    assert (described.type, described.state) == (ConsumerGroupType.CONSUMER, ConsumerGroupState.STABLE)
    assert described.partition_assignor == "range"
    [member] = described.members
    assert sorted((one.topic, one.partition) for one in member.assignment.topic_partitions) == [(topic, 0), (topic, 1)]
    for kind in (ConsumerGroupType.CONSUMER, ConsumerGroupType.CLASSIC):
        listed = admin.list_consumer_groups(types={kind}).result(PATIENCE).valid
        assert (group in [one.group_id for one in listed]) == (kind == ConsumerGroupType.CONSUMER)


@pytest.mark.parametrize("version", [0, 1])
def test_a_member_continues_on_another_connection(single, wire, version):
    topic, group = single.topic(2), wire.group()
    # In version 0 the broker chooses the id. Those of librdkafka are in base64.
    joined = heartbeat(wire, group, "a+b/c" if version else "", 0, version, topics=[topic])
    assert joined["assignment"] == {wire.topic(topic).topic_id: [0, 1]}
    with Wire(single.address) as other:
        response = heartbeat(other, group, joined["member_id"], joined["epoch"], version)
        assert (response["error_code"], response["epoch"], response["assignment"]) == (0, joined["epoch"], None)
        assert other.commit(group, topic, 1, 9, member=joined["member_id"], generation=joined["epoch"]) == 0
    described = describe(wire, group, version)
    [member] = described["members"]
    assert (described["state"], described["assignor"], member["topics"]) == ("Stable", "uniform", [topic])
    assert member["assignment"] == member["target"] == {topic: [0, 1]}


def test_offset_requests_check_the_member_and_its_epoch(single, wire):
    topic, group = single.topic(), wire.group()
    epoch = heartbeat(wire, group, "a", 0, topics=[topic])["epoch"]
    for member, sent, expected in [("a", epoch, 0), ("a", epoch + 9, STALE_MEMBER_EPOCH), ("b", 1, UNKNOWN_MEMBER_ID)]:
        assert wire.commit(group, topic, 5, 9, member=member, generation=sent) == expected
        request = {"group_id": group, "member_id": member, "member_epoch": sent, "topics": None}
        assert wire.call("OffsetFetch", 9, groups=[request]).groups[0].error_code == expected


def test_a_group_with_members_keeps_its_offsets_from_tools(single, wire):
    topic, group = single.topic(), wire.group()
    epoch = heartbeat(wire, group, "a", 0, topics=[topic])["epoch"]
    assert wire.commit(group, topic, 5, 9, member="a", generation=epoch) == 0
    assert wire.commit(group, topic, 6, 9) == UNKNOWN_MEMBER_ID
    assert wire.describe_group(group).error_code == GROUP_ID_NOT_FOUND
    deleted = wire.call(
        "OffsetDelete", group_id=group, topics=[{"name": topic, "partitions": [{"partition_index": 0}]}]
    )
    assert deleted.topics[0].partitions[0].error_code == GROUP_SUBSCRIBED_TO_TOPIC
    assert wire.call("DeleteGroups", groups_names=[group]).results[0].error_code == NON_EMPTY_GROUP
    assert heartbeat(wire, group, "a", -1)["epoch"] == -1
    assert wire.call("DeleteGroups", groups_names=[group]).results[0].error_code == 0
    assert describe(wire, group)["error_code"] == GROUP_ID_NOT_FOUND


def test_an_invalid_heartbeat_gets_the_error_of_kafka(wire):
    group = wire.group()
    assert heartbeat(wire, group, "a", 0, instance="host", topics=["missing"])["assignment"] == {}
    for member, epoch, fields, expected in [
        ("a", 99, {}, FENCED_MEMBER_EPOCH),
        ("b", 1, {}, UNKNOWN_MEMBER_ID),
        ("b", 0, {}, INVALID_REQUEST),
        ("", 0, {"topics": []}, INVALID_REQUEST),
        ("b", 0, {"topics": [], "assignor": "sticky"}, UNSUPPORTED_ASSIGNOR),
        ("b", 0, {"pattern": "("}, INVALID_REGULAR_EXPRESSION),
        ("b", 0, {"topics": [], "instance": "host"}, UNRELEASED_INSTANCE_ID),
        ("b", 1, {"instance": "host"}, FENCED_INSTANCE_ID),
    ]:
        response = heartbeat(wire, group, member, epoch, **fields)
        assert (response["error_code"], bool(response["error_message"])) == (expected, True), (member, epoch, fields)


def test_consumers_share_no_group_with_other_protocol_types(wire):
    classic, _ = wire.stable_group()
    assert heartbeat(wire, classic, "a", 0, topics=[])["error_code"] == GROUP_ID_NOT_FOUND
    consumer = wire.group()
    assert heartbeat(wire, consumer, "a", 0, topics=[])["error_code"] == 0
    assert wire.join(consumer).error_code == INCONSISTENT_GROUP_PROTOCOL
    assert wire.join(consumer, protocol_type="consumer").error_code == INCONSISTENT_GROUP_PROTOCOL
    assert len(describe(wire, consumer)["members"]) == 1
