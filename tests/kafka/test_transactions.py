"""Transactions with real clients, and with single requests where a client would hide the response."""

import copy

import pytest

from support import brokers as servers
from support.clients import ClientError
from support.records import numbered, values
from support.transactions import (
    NEW,
    OLD,
    READ_COMMITTED,
    READ_UNCOMMITTED,
    TRANSACTION_KEY,
    Brokers,
    Producer,
    error_of,
    start,
    succeed,
)
from support.waiting import concurrently, unique, until

CLIENTS = ["confluent-kafka", "aiokafka", "kafkajs"]
PASSWORD = "correct horse"
HOUR_MS = 3_600_000
INVALID_TOPIC, ILLEGAL_GENERATION, UNKNOWN_MEMBER_ID, TOPIC_AUTHORIZATION_FAILED = 17, 22, 25, 29
INVALID_PRODUCER_EPOCH, INVALID_TXN_STATE, INVALID_TRANSACTION_TIMEOUT = 47, 48, 50
TRANSACTIONAL_ID_AUTHORIZATION_FAILED, UNSTABLE_OFFSET_COMMIT, PRODUCER_FENCED = 53, 88, 90

full = pytest.mark.full
protocols = pytest.mark.parametrize("protocol", [OLD, NEW], ids=["old", "kip-890"])


def layouts(*short):
    """The other layouts run only in the full pass."""
    return pytest.mark.parametrize(
        "layout", [pytest.param(layout, marks=[] if layout in short else full) for layout in servers.LAYOUTS]
    )


@pytest.fixture
def brokers(cluster):
    with Brokers(cluster.address) as brokers:
        yield brokers


def transactor(clients, client, cluster, topic, name=None, **options):
    process = clients.start(client, cluster, "transact", topic, transactional_id=name or unique("id"), **options)
    process.request("init")
    return process


def begin(producer, records):
    producer.request("begin")
    producer.request("send", [record.to_json() for record in records])


@layouts("direct", "proxied")
def test_committed_readers_get_only_committed_records(cluster, clients):
    first, aborted, last = numbered(0, 12), numbered(12, 24), numbered(24, 36)

    def check(client):
        topic = cluster.topic(3)
        producer = transactor(clients, client, cluster, topic)
        for records, end in [(first, "commit"), (aborted, "abort"), (last, "commit")]:
            begin(producer, records)
            producer.request(end)
        for isolation, expected in [("read_committed", first + last), ("read_uncommitted", first + aborted + last)]:
            read = clients.read(client, cluster, topic, len(expected), isolation=isolation)
            assert sorted(values(read)) == values(expected)
        assert sorted(values(cluster.read(topic))) == values(first + last)

    concurrently(check, CLIENTS)


@layouts("single")
def test_an_open_transaction_holds_back_committed_readers(cluster, brokers, clients):
    topic, producer = cluster.topic(), start(brokers, NEW)
    cluster.write(topic, numbered(0, 1))
    producer.write(topic, values(numbered(1, 2)))
    cluster.write(topic, numbered(2, 3))
    options = {"quick": True, "isolation": "read_committed"}
    readers = [clients.member(client, cluster, topic, unique("group"), **options) for client in CLIENTS]
    for reader in readers:
        # The whole log would arrive in one response.
        assert values(reader.until(reader.records)) == values(numbered(0, 1))
    assert values(cluster.read(topic)) == values(numbered(0, 1))
    succeed(producer.end(commits=True))
    for reader in readers:
        reader.until(lambda reader=reader: values(reader.records()) == values(numbered(0, 3)))


@layouts("single")
def test_positions_reach_the_end_offset_of_their_isolation_level(cluster, brokers, clients):
    topic, producer = cluster.topic(), start(brokers, OLD)
    for commits in (True, False):
        producer.write(topic, [b"a", b"b"])
        succeed(producer.end(commits))
    producer.write(topic, [b"open"])
    expected = {
        "read_committed": {"end": 6, "position": 6, "offsets": [0, 1]},
        "read_uncommitted": {"end": 7, "position": 7, "offsets": [0, 1, 3, 4, 6]},
    }

    def check(client):
        for isolation, result in expected.items():
            assert clients.call(client, cluster, "drain", topic, isolation=isolation) == [result]

    # KafkaJS does not expose a position.
    concurrently(check, CLIENTS[:2])


@layouts("proxied")
def test_offsets_are_unstable_until_their_transaction_ends(cluster, clients):
    topic = cluster.topic()

    def check(client):
        producer, group = transactor(clients, client, cluster, topic), unique("group")
        with Brokers(cluster.address) as brokers:
            for offset, end, before in [(1, "commit", -1), (2, "abort", 1)]:
                begin(producer, numbered(0, 1))
                producer.request("offset", group, offset)
                assert brokers.group_offset(group, topic) == (UNSTABLE_OFFSET_COMMIT, -1)
                assert brokers.group_offset(group, topic, require_stable=False) == (0, before)
                producer.request(end)
                until(lambda: brokers.group_offset(group, topic) == (0, 1))

    concurrently(check, CLIENTS)


@layouts("single")
def test_a_new_producer_fences_its_predecessor(cluster, clients):
    def check(client):
        topic, name = cluster.topic(), unique("id")
        old = transactor(clients, client, cluster, topic, name)
        begin(old, numbered(0, 2))
        new = transactor(clients, client, cluster, topic, name)
        with pytest.raises(ClientError, match=r"(?i)fenced|old epoch"):
            old.request("commit")
        begin(new, numbered(2, 3))
        new.request("commit")
        with Brokers(cluster.address) as brokers:
            brokers.wait_stable(topic, 5)
            assert brokers.read(topic, READ_COMMITTED) == values(numbered(2, 3))

    concurrently(check, CLIENTS)


@layouts("single")
def test_a_client_cannot_commit_after_its_timeout(cluster, clients):
    def check(client):
        topic = cluster.topic()
        producer = transactor(clients, client, cluster, topic, transaction_timeout_ms=3000)
        begin(producer, numbered(0, 1))
        with Brokers(cluster.address) as brokers:
            brokers.wait_stable(topic, 2)
            with pytest.raises(ClientError, match=r"(?i)fenced|epoch"):
                producer.request("commit")
            assert brokers.read(topic, READ_COMMITTED) == []

    concurrently(check, CLIENTS)


@layouts("single")
def test_a_timeout_above_the_limit_is_rejected(cluster, brokers, clients):
    def check(client):
        with pytest.raises(ClientError, match=r"(?i)transaction.?timeout"):
            transactor(clients, client, cluster, "unused", transaction_timeout_ms=HOUR_MS + 1)

    concurrently(check, CLIENTS)
    codes = [Producer(brokers, NEW).init(timeout_ms).error_code for timeout_ms in (0, HOUR_MS, HOUR_MS + 1)]
    assert codes == [INVALID_TRANSACTION_TIMEOUT, 0, INVALID_TRANSACTION_TIMEOUT]


@layouts("single", "proxied")
def test_a_write_outside_its_transaction_stores_nothing(cluster, brokers):
    topic, producer = cluster.topic(2), start(brokers, OLD)
    assert error_of(producer.produce(topic, [b"early"])) == INVALID_TXN_STATE
    producer.write(topic, [b"inside"])
    assert error_of(producer.produce(topic, [b"not added"], partition=1)) == INVALID_TXN_STATE
    succeed(producer.end(commits=True))
    brokers.wait_stable(topic, 2)
    assert error_of(producer.produce(topic, [b"late"])) == INVALID_TXN_STATE
    assert [brokers.end_offset(topic, READ_UNCOMMITTED, partition) for partition in (0, 1)] == [2, 0]


@layouts("single", "proxied")
def test_delayed_requests_do_not_affect_the_next_transaction(cluster, brokers):
    topic, producer = cluster.topic(), start(brokers, NEW)
    producer.write(topic, [b"first"])
    delayed = copy.copy(producer)
    succeed(producer.end(commits=True))
    assert succeed(copy.copy(delayed).end(commits=True)).producer_epoch == producer.epoch == delayed.epoch + 1
    producer.write(topic, [b"second"])
    assert error_of(delayed.produce(topic, [b"late"])) == INVALID_PRODUCER_EPOCH
    assert error_of(delayed.end(commits=False)) == PRODUCER_FENCED
    succeed(producer.end(commits=True))
    brokers.wait_stable(topic, 4)
    assert brokers.read(topic, READ_COMMITTED) == [b"first", b"second"]


@protocols
@layouts("single")
def test_a_fenced_producer_stores_nothing(cluster, brokers, protocol):
    topic, group, old = cluster.topic(), unique("group"), start(brokers, protocol)
    old.write(topic, [b"aborted"])
    old.send_offset(group, topic, 1)
    start(brokers, protocol, old.name)
    assert error_of(old.produce(topic, [b"late"])) == INVALID_PRODUCER_EPOCH
    assert error_of(old.commit_offset(group, topic, 2)) == INVALID_PRODUCER_EPOCH
    assert error_of(old.end(commits=True)) == PRODUCER_FENCED
    assert [brokers.end_offset(topic, level) for level in (READ_UNCOMMITTED, READ_COMMITTED)] == [2, 2]
    assert (brokers.read(topic, READ_COMMITTED), brokers.group_offset(group, topic)) == ([], (0, -1))


@protocols
@layouts("single")
def test_offsets_of_a_stale_member_are_rejected(cluster, brokers, protocol):
    topic, producer = cluster.topic(), start(brokers, protocol)
    group, joined = brokers.bootstrap.stable_group()
    member, generation = joined.member_id, joined.generation_id
    if protocol is OLD:
        succeed(producer.add_group(group))
    cases = [(member, generation), (member, generation + 1), ("stranger", generation)]
    responses = [
        producer.commit_offset(group, topic, offset, member_id=member, generation_id=generation)
        for offset, (member, generation) in enumerate(cases, 1)
    ]
    assert list(map(error_of, responses)) == [0, ILLEGAL_GENERATION, UNKNOWN_MEMBER_ID]
    succeed(producer.end(commits=True))
    until(lambda: brokers.group_offset(group, topic) == (0, 1))


@protocols
@pytest.mark.parametrize("layout", ["direct"])
def test_a_transaction_spans_leaders_that_are_not_its_coordinator(cluster, brokers, protocol):
    topic, partitions, producer = cluster.topic(6), range(6), start(brokers, protocol)
    coordinator = brokers.coordinator(producer.name, TRANSACTION_KEY)
    until(lambda: any(brokers.leader(topic, partition) is not coordinator for partition in partitions))
    group = until(lambda: brokers.coordinator(name := unique("group")) is not coordinator and name)
    for number, commits in enumerate([True, False, True]):
        for partition in partitions:
            producer.write(topic, [b"%d" % number], partition)
        producer.send_offset(group, topic, number)
        succeed(producer.end(commits))
    for partition in partitions:
        brokers.wait_stable(topic, 6, partition)
        assert brokers.read(topic, READ_COMMITTED, partition) == [b"0", b"2"]
        assert brokers.read(topic, READ_UNCOMMITTED, partition) == [b"0", b"1", b"2"]
    until(lambda: brokers.group_offset(group, topic) == (0, 2))


@layouts("single")
def test_a_queue_cannot_be_a_participant(cluster, brokers):
    queue = unique("queue")
    cluster.cli("topic", "create", queue, "--kind", "queue")
    assert error_of(start(brokers, OLD).add(queue, 0)) == INVALID_TOPIC
    assert error_of(start(brokers, NEW).produce(queue, [b"job"])) == INVALID_TOPIC
    assert brokers.end_offset(queue, READ_UNCOMMITTED) == 0


def test_a_transaction_needs_grants_on_its_id_and_topics(tmp_path, clients):
    with servers.single(tmp_path) as cluster:
        own, read_only = cluster.topic(), cluster.topic()
        grants = ["publish:transaction:pay-*", f"publish:topic:{own}", "subscribe:topic:*"]
        cluster.cli("user", "create", "ann", *(f"--grant={grant}" for grant in grants), stdin=PASSWORD)
        login = {"mechanism": "PLAIN", "user": "ann", "password": PASSWORD}

        def check(client):
            with pytest.raises(ClientError, match=r"(?i)transactional.?id.?authorization"):
                transactor(clients, client, cluster, own, "other", **login)

        concurrently(check, CLIENTS)
        with Brokers(cluster.address, ("ann", PASSWORD)) as brokers:
            old, new = start(brokers, OLD, "pay-old"), start(brokers, NEW, "pay-new")
            assert error_of(old.add(read_only, 0)) == TOPIC_AUTHORIZATION_FAILED
            assert error_of(new.produce(read_only, [b"denied"])) == TOPIC_AUTHORIZATION_FAILED
            new.write(own, [b"granted"])
            succeed(new.end(commits=True))
            new.name = "other"
            assert error_of(new.produce(own, [b"denied"])) == TRANSACTIONAL_ID_AUTHORIZATION_FAILED
            brokers.wait_stable(own, 2)
            assert [brokers.read(topic, READ_UNCOMMITTED) for topic in (own, read_only)] == [[b"granted"], []]
            # Before KIP-890, these requests do not reach the transaction's coordinator.
            old.write(own, [b"granted"])
            old.send_offset("group", own, 1)
            old.name = "other"
            responses = [old.produce(own, [b"denied"]), old.commit_offset("group", own, 2)]
            assert list(map(error_of, responses)) == [TRANSACTIONAL_ID_AUTHORIZATION_FAILED] * 2
