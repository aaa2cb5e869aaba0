"""A Kafka under load moves into a cluster behind one address, while the copier and the leaders are killed."""

import collections
import contextlib
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka.admin import OffsetSpec

from apps.launch import Application
from harness.endpoint import Endpoint, Lockgate, Stored, binary, send
from harness.migration import TIMEOUT, Command, Migration
from harness.source import DAY_MS, Kafka
from harness.topics import EAGER_COMPACTION, clean_until, interleave, repeating, table, updates
from support import brokers
from support.records import Record
from support.waiting import PATIENCE, until
from support.wire import CODECS, Wire

pytestmark = pytest.mark.full
PARTITIONS = 2
KEYS = [b"key-%d" % number for number in range(8)]


@pytest.fixture
def source(kafka: Kafka) -> Kafka:
    return kafka


@pytest.fixture
def target(tmp_path: Path) -> Iterator[Lockgate]:
    with brokers.proxied(tmp_path, private=1) as cluster:
        yield Lockgate(cluster)


class Load:
    """One topic of each kind, with a history."""

    def __init__(self, move: Migration) -> None:
        source = move.source
        self.producer = source.producer({"enable.idempotence": True})
        self.transactors = source.transactional(move.prefix + "commits"), source.transactional(move.prefix + "aborts")
        self.compressed = {
            move.topic(codec, 0): source.producer({"compression.type": codec, "enable.idempotence": True})
            for codec in CODECS[1:]
        }
        self.binary = move.topic("binary", 20_000, PARTITIONS)
        self.transactional = move.topic("transactional", 0, PARTITIONS)
        self.stamped = move.topic("stamped", 100, PARTITIONS, {"message.timestamp.type": "LogAppendTime"})
        self.trimmed = move.topic("trimmed", 1000, PARTITIONS)
        source.delete_before(self.trimmed, 123)
        source.delete_before(self.trimmed, 500, partition=1)

        # Both sides keep cleaning the first. The second is cleaned only before the move, so it must be identical.
        self.cleaning, self.cleaned = (move.topic(name, 0, 1, EAGER_COMPACTION) for name in ("cleaning", "cleaned"))
        send(self.producer, self.cleaned, [Record(b"\xff1", b"a batch that is removed as a whole")])
        source.write(self.cleaned, updates(1000), {"batch.num.messages": 50, "compression.type": "lz4"})
        clean_until(source, self.cleaned, lambda: len(source.read(self.cleaned)) < 500)
        source.alter(self.cleaned, {"min.compaction.lag.ms": str(DAY_MS), "segment.ms": str(DAY_MS)})
        assert any(record.value is None for record in source.read(self.cleaned))
        self.exact = [self.binary, self.transactional, self.stamped, self.trimmed, self.cleaned, *self.compressed]

    def step(self) -> None:
        for topic, producer in self.compressed.items():
            send(producer, topic, binary(20))
        for topic in (self.binary, self.stamped, self.trimmed):
            send(self.producer, topic, binary(20, PARTITIONS))
        for topic in (self.cleaning, self.cleaned):
            send(self.producer, topic, updates(20))
        interleave(*self.transactors, self.transactional, PARTITIONS)


class Counter:
    """Kafka Streams writes each key's running count, so a gap, a repeat or lost state shows in its output."""

    def __init__(self, move: Migration) -> None:
        self.move, self.group, self.rounds = move, move.prefix + "counter", 0
        self.input, self.output = (move.topic(name, 0, PARTITIONS) for name in ("input", "output"))

    def start(self, side: Endpoint) -> None:
        self.side, self.producer = side, side.producer({"enable.idempotence": True})
        self.application = Application(
            self.move.directory, "streams", side.address, self.input, self.output, self.group
        )
        self.move.enter_context(contextlib.closing(self.application))

    def step(self) -> None:
        send(self.producer, self.input, [Record(key, b"1", partition=n % PARTITIONS) for n, key in enumerate(KEYS)])
        self.rounds += 1

    def counts(self) -> list[int]:
        seen: collections.Counter[bytes | None] = collections.Counter()
        for record in self.side.read(self.output):
            seen[record.key] += 1
            assert record.value == b"%d" % seen[record.key], record
        return [seen[key] for key in KEYS]

    def catch_up(self) -> None:
        self.step()
        self.application.until(lambda: min(self.counts()) >= self.rounds)
        assert self.counts() == [self.rounds] * len(KEYS)


def consume(side: Endpoint, group: str, topics: list[str], count: int) -> list[tuple[str | None, Stored]]:
    """Joins the group, reads and commits some records, and leaves."""
    with side.consumer(group, {"auto.offset.reset": "earliest"}) as consumer:
        consumer.subscribe(topics)
        messages = consumer.consume(count, PATIENCE)
        assert [message.error() for message in messages] == [None] * count
        consumer.commit(asynchronous=False)
    return [(message.topic(), Stored.of(message)) for message in messages]


def has_open_transactions(move: Migration) -> bool:
    with Wire(move.source.address) as wire:
        listed = wire.call("ListTransactions", state_filters=["Ongoing", "PrepareCommit", "PrepareAbort"])
    return any(one.transactional_id.startswith(move.prefix) for one in listed.transaction_states)


def disrupt(move: Migration, copier: Command, load: Load, topic: str) -> Command:
    """Kills a topic's leader and then the copier, and returns the next copier."""
    cluster = move.target.cluster
    leader = cluster.nodes[until(lambda: cluster.partitions(topic)[0]["leader"])]
    leader.kill()
    move.catch_up(copier, *load.exact)
    copier.kill()
    copier = move.follow()
    leader.start()
    brokers.wait_formed(cluster)
    move.catch_up(copier, *load.exact)
    return copier


def test_applications_resume_after_a_move_under_kills(move: Migration) -> None:
    source, target, group = move.source, move.target, move.prefix + "billing"
    counter = Counter(move)
    counter.start(source)
    load = Load(move)
    counter.catch_up()
    subscribed = [load.transactional, load.trimmed, load.cleaned]

    with repeating(load.step, 0.1), repeating(counter.step, 0.2):
        # The first copier dies while it creates topics or copies their history.
        copier = move.follow()
        copier.until(lambda: load.binary in target.topics())
        copier.kill()
        copier = move.follow()
        move.catch_up(copier, *load.exact)
        consumed = []
        for topic in subscribed:
            copier = disrupt(move, copier, load, topic)
            consumed += consume(source, group, [topic], len(source.read(topic)) // 2)
        assert all(map(target.rejects_producers, load.exact))
        move.run("verify")
        counter.application.stop()

    # The application leaves unread input, and perhaps a transaction that must time out.
    counter.step()
    until(lambda: not source.groups()[counter.group] and not has_open_transactions(move), patience=TIMEOUT)
    assert 1 < min(counter.counts()) < counter.rounds
    finished = move.run("finish")
    assert {(topic["state"], topic["lag"]) for topic in finished.report["topics"]} == {("finished", 0)}
    copier.wait()

    move.assert_same(*load.exact, counter.input, counter.output)
    assert table(target, load.cleaning) == table(source, load.cleaning)
    assert target.starts(load.trimmed) == [123, 500]
    for topic in (load.binary, load.stamped, load.cleaned, *load.compressed):
        records = source.read(topic)
        for record in records[:: len(records) // 4]:
            position = OffsetSpec.for_timestamp(record.timestamp[1])
            assert target.offsets(topic, position) == source.offsets(topic, position), (topic, record)

    counter.start(target)
    for topic in load.exact:
        move.assert_open(topic)
    interleave(
        target.transactional(move.prefix + "commits"), target.transactional(move.prefix + "aborts"), load.transactional
    )
    counter.catch_up()
    expected = [(topic, record) for topic in sorted(subscribed) for record in target.read(topic)]
    consumed += consume(target, group, subscribed, len(expected) - len(consumed))
    assert sorted(consumed, key=lambda one: (one[0], one[1].partition)) == expected
