"""`__consumer_offsets`, which is generated from the groups."""

import contextlib
import time

import confluent_kafka
import pytest
from confluent_kafka import KafkaError
from launcher import shard_count

from support import brokers
from support.clients import CLIENTS
from support.offsets_topic import TOPIC, Commit, Member, Reader, Roster, decode
from support.records import numbered
from support.transactions import NEW, Brokers, settled, start, succeed
from support.waiting import PATIENCE, concurrently, unique, until
from support.wire import Wire, batch, batches

full = pytest.mark.full
EARLIEST, LATEST = -2, -1


def wait_state(reader, expected, *groups):
    until(lambda: reader.state(*groups) == expected, lambda: reader.state(*groups))


def commit(wire, group, topic, offset, **options):
    until(lambda: wire.commit(group, topic, offset, **options) == 0)


def listed(wire):
    return {topic.name: topic.is_internal for topic in wire.call("Metadata", topics=None).topics}


@contextlib.contextmanager
def consumer(cluster, group, topic, protocol="classic"):
    settings = {"group.id": group, "group.protocol": protocol, "auto.offset.reset": "earliest"}
    with contextlib.closing(confluent_kafka.Consumer({"bootstrap.servers": cluster.address, **settings})) as member:
        member.subscribe([topic])
        yield member


@pytest.mark.parametrize("layout", ["single", "proxied"])
def test_a_reader_sees_commits_members_and_deletions(cluster):
    topic = cluster.topic()
    with Wire(cluster.address) as wire, Wire(cluster.address) as tail:
        group, joined = wire.stable_group()
        member, key, started_ms = joined.member_id, (group, topic, 0), time.time() * 1000
        commit(wire, group, topic, 5, metadata="five", member=member, generation=1)
        reader = Reader(tail, version=tail.versions("Fetch")[-1])
        described = Member(member, None, "wire", "/127.0.0.1", 30_000, 30_000, b"subscription", b"assignment")
        roster = Roster("custom", 1, "custom", member, 0, [described])
        wait_state(reader, {group: roster, key: Commit(5, "five")}, group)
        assert abs(reader.state()[key].committed_ms - started_ms) < PATIENCE * 1000
        assert listed(wire).items() >= {TOPIC: True, topic: False}.items()

        commit(wire, group, topic, 6, member=member, generation=1)
        wait_state(reader, {group: roster, key: Commit(6)}, group)
        assert wire.call("LeaveGroup", 2, group_id=group, member_id=member).error_code == 0
        until(lambda: reader.state()[group].members == [])
        assert [value for name, value in reader.records if name == key] == [Commit(5, "five"), Commit(6)]
        assert wire.call("DeleteGroups", groups_names=[group]).results[0].error_code == 0
        wait_state(reader, {group: None, key: None}, group)


def test_a_commit_ends_a_waiting_fetch(tmp_path):
    with brokers.single(tmp_path) as cluster, Wire(cluster.address) as wire, Wire(cluster.address) as tail:
        topic, reader = cluster.topic(), Reader(tail)
        until(reader.poll)
        assert reader.records == []
        # The broker's own polls last at least 10 s.
        for offset in range(3):
            started, waiting = time.monotonic(), reader.send(max_wait_ms=30_000)
            commit(wire, "Orders Sink", topic, offset)
            reader.receive(waiting)
            assert reader.records[offset:] == [(("Orders Sink", topic, 0), Commit(offset))]
            assert time.monotonic() - started < 9


def test_it_cannot_be_changed(wire):
    partitions = len(wire.topic(TOPIC, create=True).partitions)
    resource, timeout = {"resource_type": 2, "resource_name": TOPIC}, {"timeout_ms": 1000}
    config = {"name": "retention.ms", "config_operation": 0, "value": "1000"}
    purge = {"name": TOPIC, "partitions": [{"partition_index": 0, "offset": 1}]}
    results = [
        wire.produce(TOPIC, batch([b"v"])),
        wire.produce(TOPIC, batch([b"v"]), version=13),
        wire.call("DeleteRecords", topics=[purge], **timeout).topics[0].partitions[0],
        wire.call("DeleteTopics", 5, topic_names=[TOPIC], **timeout).responses[0],
        wire.call("CreatePartitions", topics=[{"name": TOPIC, "count": 99, "assignments": None}], **timeout).results[0],
        wire.call("IncrementalAlterConfigs", resources=[resource | {"configs": [config]}]).responses[0],
    ]
    assert [result.error_code for result in results] == [KafkaError.TOPIC_EXCEPTION] * len(results)
    new = {"name": TOPIC, "num_partitions": 1, "replication_factor": 1}
    assert wire.call("CreateTopics", topics=[new], **timeout).topics[0].error_code == KafkaError.TOPIC_ALREADY_EXISTS
    [described] = wire.call("DescribeConfigs", resources=[resource | {"configuration_keys": None}]).results
    assert {config.name: config.value for config in described.configs}["cleanup.policy"] == "compact"
    assert len(wire.topic(TOPIC).partitions) == partitions == max(8, shard_count(1))


def test_offsets_are_found_by_time_and_checked(tmp_path):
    with brokers.single(tmp_path) as cluster, Wire(cluster.address) as wire:
        topic = cluster.topic()
        wire.topic(TOPIC, create=True)

        def append():
            """Returns a new record of partition 0."""
            end = wire.list_offset(TOPIC, LATEST).offset
            until(lambda: commit(wire, unique("group"), topic, 1) or wire.list_offset(TOPIC, LATEST).offset > end)
            [[record]] = map(list, batches(wire.fetch(TOPIC, end).records))
            return record

        first = append()
        second = until(lambda: (record := append()).timestamp > first.timestamp and record)
        assert wire.list_offset(TOPIC, EARLIEST).offset == 0
        found = [wire.list_offset(TOPIC, time).offset for time in (0, second.timestamp, second.timestamp + 1, LATEST)]
        assert found == [first.offset, second.offset, -1, second.offset + 1]
        assert wire.fetch(TOPIC, second.offset + 2).error_code == KafkaError.OFFSET_OUT_OF_RANGE


def test_deleted_offsets_and_topics_leave_tombstones(single, wire):
    kept, dropped, deleted = (single.topic() for _ in range(3))
    group, reader = wire.group(), Reader(wire)
    for topic in (kept, dropped, deleted):
        commit(wire, group, topic, 1)
    state = {(group, topic, 0): Commit(1) for topic in (kept, dropped, deleted)}
    wait_state(reader, state, group)
    partitions = [{"name": dropped, "partitions": [{"partition_index": 0}]}]
    assert wire.call("OffsetDelete", group_id=group, topics=partitions).error_code == 0
    assert wire.call("DeleteTopics", 5, topic_names=[deleted], timeout_ms=1000).responses[0].error_code == 0
    state |= {(group, dropped, 0): None, (group, deleted, 0): None}
    wait_state(reader, state, group)

    commit(wire, group, single.topic(name=deleted), 2)
    state[group, deleted, 0] = Commit(2)
    wait_state(reader, state, group)
    wait_state(Reader(wire), state, group)


def test_a_transaction_shows_its_offsets_only_when_it_commits(single, wire):
    topic, group, reader = single.topic(), wire.group(), Reader(wire)
    with Brokers(single.address) as nodes:
        producer = start(nodes, NEW)
        for offset, commits in [(1, False), (2, True)]:
            producer.send_offset(group, topic, offset)
            until(reader.poll)
            assert reader.state(group) == {}
            succeed(producer.end(commits))
    wait_state(reader, {(group, topic, 0): Commit(2)}, group)


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_group_reads_it_and_commits_its_position(single, wire, protocol):
    topic, watched, group, seen = single.topic(), wire.group(), unique("monitor"), {}
    commit(wire, watched, topic, 7)
    with consumer(single, group, TOPIC, protocol) as member:

        def read():
            for message in member.consume(10_000, 0.1):
                assert message.error() is None
                seen.update([decode(message.key(), message.value())])
            return seen

        until(lambda: read().get((watched, topic, 0)) == Commit(7))
        everything = {TOPIC: [*range(len(wire.topic(TOPIC).partitions))]}
        until(lambda: group in read() and [one.partitions() for one in seen[group].members] == [everything])
        [position, *_] = [one for one in member.commit(asynchronous=False) if one.offset >= 0]
        assert member.committed([position], PATIENCE)[0].offset == position.offset
        until(lambda: (group, TOPIC, position.partition) in read())
        # Native tools have no such topic.
        assert single.group(group)["lag"] == 0


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_pattern_matches_it(single, wire, protocol):
    wire.topic(TOPIC, create=True)
    with consumer(single, unique("monitor"), "^__consumer.*", protocol) as member:
        until(lambda: member.consume(10_000, 0.1) is None or {one.topic for one in member.assignment()} == {TOPIC})


@full
def test_every_client_reads_it(tmp_path, clients):
    with brokers.direct(tmp_path) as cluster, Brokers(cluster.address) as nodes:
        topic, groups = cluster.topic(), [unique("group") for _ in range(3)]
        for group in groups:
            settled(lambda group=group: nodes.coordinator(group).call("DescribeGroups", 5, groups=[group]))
            commit(nodes.coordinator(group), group, topic, 1)

        def check(client):
            member = clients.member(client, cluster, TOPIC, unique("monitor"))
            keys = lambda: b"".join(record.key for record in member.records())  # noqa: E731
            member.until(lambda: all(f"{group}\0".encode() in keys() for group in groups))

        # The driver of kcat cannot print binary keys.
        concurrently(check, CLIENTS[1:])


def test_a_native_group_appears_as_a_group_of_consumers(single, wire):
    topic, group, reader = single.topic(), unique("group"), Reader(wire)
    single.write(topic, numbered(0, 3))
    single.read(topic, "--group", group, "--max", 3)
    until(lambda: reader.state().get((group, topic, 0)) == Commit(3))
    assert reader.state()[group].protocol_type == "consumer"


def test_a_login_sees_only_what_it_may_describe(tmp_path):
    with brokers.single(tmp_path) as cluster, contextlib.ExitStack() as stack:

        def login(name, *grants, namespace="default"):
            key = cluster.cli("key", "create", name, *(f"--grant={grant}" for grant in grants)).strip()
            wire = stack.enter_context(Wire(cluster.address))
            assert wire.login(f"$key:{namespace}", key).error_code == 0
            return wire

        def state(wire):
            reader = Reader(wire)
            until(reader.poll)
            return set(reader.state())

        cluster.cli("tenant", "create", "acme")
        for name in ("open", "secret", "shop/open", "acme/default/open"):
            cluster.topic(name=name)
        admin = login("owner", "manage:namespace:default/default")
        shop = login("shop", "manage:namespace:default/shop", "manage:namespace:default/default", namespace="shop")
        tenant = login("acme/owner", "manage:tenant:acme")
        commits = {("plain", "open", 0), ("mixed", "open", 0), ("mixed", "secret", 0), ("hidden", "secret", 0)}
        for group, topic, _ in commits:
            commit(admin, group, topic, 1)
        commit(shop, "of-shop", "open", 1)
        commit(tenant, "of-acme", "open", 1)

        assert [state(wire) for wire in (admin, shop, tenant)] == [
            commits,
            {("of-shop", "open", 0)},
            {("of-acme", "open", 0)},
        ]
        by_topic = login("by-topic", "subscribe:topic:open")
        assert state(by_topic) == {("plain", "open", 0)}
        assert listed(by_topic) == {"open": False}
        assert state(login("by-group", "read:topic:open", "view:group:mixed")) == {("mixed", "open", 0)}
        assert state(login("writer", "write:topic:*")) == set()
        assert state(login("but-mixed", "subscribe:topic:*", "deny-view:group:mixed")) == {
            ("plain", "open", 0),
            ("hidden", "secret", 0),
        }
        denied = login("denied", "subscribe:topic:*", f"deny-read:topic:{TOPIC}")
        assert denied.topic(TOPIC).error_code == denied.fetch(TOPIC).error_code == KafkaError.TOPIC_AUTHORIZATION_FAILED
        with Wire(cluster.address) as anonymous:
            assert anonymous.fetch(TOPIC).error_code == KafkaError.TOPIC_AUTHORIZATION_FAILED

        # Its polls are waiting when it loses the grant.
        reader = Reader(login("revoked", "subscribe:topic:open", "subscribe:topic:secret"))
        until(reader.poll)
        assert set(reader.state()) == commits
        reader.records.clear()
        cluster.cli("key", "revoke", "revoked", "subscribe:topic:secret")
        commit(admin, "hidden", "secret", 2)
        assert admin.call("DeleteGroups", groups_names=["mixed"]).results[0].error_code == 0
        commit(admin, "plain", "open", 2)
        complete = Reader(admin)
        until(complete.poll)
        until(lambda: reader.poll() and reader.positions == complete.positions)
        assert reader.state() == {("plain", "open", 0): Commit(2)}

        # The monitor's group has no other topic that would protect it.
        monitor = login("monitor", f"subscribe:topic:{TOPIC}")
        commit(monitor, "monitor", TOPIC, 0)
        deleted = [wire.call("DeleteGroups", groups_names=["monitor"]).results[0] for wire in (by_topic, admin)]
        assert [result.error_code for result in deleted] == [KafkaError.GROUP_AUTHORIZATION_FAILED, 0]


def test_small_fetches_page_through_many_groups(tmp_path):
    with brokers.single(tmp_path, shards_count=16) as cluster, Wire(cluster.address) as wire:
        topic, groups = cluster.topic(20), [unique("group") for _ in range(200)]
        reader = Reader(wire, partition_max_bytes=2000)
        assert len(reader.positions) == 16

        def commit_all(indexes, offset):
            partitions = [{"partition_index": index, "committed_offset": offset} for index in indexes]
            for group in groups:
                topics = [{"name": topic, "partitions": partitions}]
                succeed(wire.call("OffsetCommit", group_id=group, generation_id_or_member_epoch=-1, topics=topics))
            return {(group, topic, index): Commit(offset) for group in groups for index in indexes}

        state = commit_all(range(20), 1)
        assert not reader.poll()
        state |= commit_all(range(0, 20, 3), 2)
        wait_state(reader, state)
        compacted = Reader(wire, partition_max_bytes=2000)
        wait_state(compacted, state)
        assert len(compacted.records) == len(state)


@pytest.mark.parametrize("node", [pytest.param(1, marks=full), 3], ids=["gateway", "private"])
def test_a_reader_continues_after_the_loss_of_a_coordinator(tmp_path, node):
    with brokers.proxied(tmp_path) as cluster:
        topic = cluster.topic()
        with Wire(cluster.nodes[node].settings["listener_inside_bind"]) as inside:
            groups = [until(lambda: inside.coordinator(name := unique("group")) == node and name) for _ in range(4)]
        unchanged, earlier, later, deleted = groups
        with Wire(cluster.nodes[1].address) as wire:
            for group in groups:
                commit(wire, group, topic, 1)
            reader = Reader(wire)
            wait_state(reader, {(group, topic, 0): Commit(1) for group in groups})
            commit(wire, earlier, topic, 2)
            assert wire.call("DeleteGroups", groups_names=[deleted]).results[0].error_code == 0
        cluster.nodes[node].kill()
        with Wire(cluster.nodes[2].address) as reader.wire:
            commit(reader.wire, later, topic, 3)
            commits = {unchanged: Commit(1), earlier: Commit(2), later: Commit(3), deleted: None}
            wait_state(reader, {(group, topic, 0): value for group, value in commits.items()} | {deleted: None})
            until(reader.poll)


def test_a_reader_continues_after_a_restart(tmp_path):
    with brokers.single(tmp_path) as cluster:
        topic = cluster.topic()
        with Wire(cluster.address) as wire:
            reader = Reader(wire)
            for offset in range(5):
                commit(wire, "group", topic, offset)
                wait_state(reader, {("group", topic, 0): Commit(offset)})
            commit(wire, "group", topic, 9)
        cluster.nodes[1].restart()
        with Wire(cluster.address) as reader.wire:
            wait_state(reader, {("group", topic, 0): Commit(9)})


def test_offset_lookups_wait_for_the_coordinators_election(tmp_path):
    """Sarama, and so Burrow, gives up on a partition whose first lookups fail."""
    with brokers.proxied(tmp_path) as cluster, Wire(cluster.nodes[1].address) as wire:
        partitions = [{"partition_index": index, "timestamp": LATEST} for index in range(8)]

        def errors():
            [topic] = wire.call("ListOffsets", replica_id=-1, topics=[{"name": TOPIC, "partitions": partitions}]).topics
            return {one.error_code for one in topic.partitions}

        wire.call("FindCoordinator", 3, key="group")
        assert errors() == {0}
