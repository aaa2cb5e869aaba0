"""The target removes no record that Kafka still has and a group has yet to read."""

import re
import time

import pytest

from harness.migration import Migration
from harness.source import DAY_MS, Kafka
from support.records import Record
from support.waiting import PATIENCE, until

pytestmark = pytest.mark.full
SMALL = {"retention.bytes": 4 << 20, "segment.bytes": 1 << 20}
TEN_MB = [Record(b"%d" % number, bytes(100_000)) for number in range(100)]


@pytest.fixture
def source(kafka: Kafka) -> Kafka:
    return kafka


def old_records(partition: int = 0) -> list[Record]:
    return [Record(value=b"v", timestamp=int(time.time() * 1000) - 2 * DAY_MS, partition=partition)] * 10


def raise_limit(move: Migration, topic: str, remedy: str) -> None:
    move.source.alter(topic, dict(re.findall(r"set (retention\.\w+)=(\d+)", remedy)))


def await_retention(move: Migration) -> None:
    witness = move.target.create("witness", settings=SMALL)
    move.target.write(witness, TEN_MB)
    until(lambda: move.target.starts(witness) != [0], patience=60 + PATIENCE)


def test_rejects_unread_records_beyond_the_size_limit(move: Migration) -> None:
    topic = move.topic(records=0, settings=SMALL)
    # The limit covers the last 41 records.
    move.source.write(topic, TEN_MB, {"batch.num.messages": 1})
    for offset in (0, 10, 58, 59, 95, 100):
        move.source.commit(f"{move.prefix}{offset}", topic, offset)
    move.run("copy").expect("warning", topic, "retention.bytes")
    outcome = move.finish(code=1)
    errors = {one["subject"] for one in outcome.report["findings"] if one["severity"] == "error"}
    assert errors == {f"group {move.prefix}{offset}" for offset in (0, 10, 58)}
    raise_limit(move, topic, outcome.expect("error", "retention.bytes"))
    move.finish()
    await_retention(move)
    move.assert_same(topic)


def test_a_partition_without_a_commit_is_unread(move: Migration) -> None:
    topic, group = move.topic(records=0, partitions=2, settings={"retention.ms": DAY_MS}), move.prefix + "group"
    move.source.write(topic, old_records(0) + old_records(1))
    move.source.commit(group, topic, 10)
    raise_limit(move, topic, move.finish(code=1).expect("error", group, "retention.ms"))
    move.finish()
    move.assert_same(topic)


def test_force_raises_the_exceeded_limits(move: Migration) -> None:
    large, old = move.topic("large", 0, settings=SMALL), move.topic("old", 0, settings={"retention.ms": DAY_MS})
    move.source.write(large, TEN_MB)
    move.source.write(old, old_records())
    move.run("copy")
    outcome = move.finish("--force")
    await_retention(move)
    move.assert_same(large, old)
    for topic, limit in ((large, "retention.bytes"), (old, "retention.ms")):
        move.apply(outcome.expect("warning", topic, limit, "raised"))
        assert move.target.settings(topic)[limit] == move.source.settings(topic)[limit]


def test_rejects_an_unread_tombstone_that_the_mirror_removed(move: Migration) -> None:
    settings = {"cleanup.policy": "compact", "segment.bytes": 1 << 20, "min.compaction.lag.ms": DAY_MS}
    topic, group = move.topic(records=0, settings=settings), move.prefix + "group"
    move.source.write(topic, [Record(b"erased", b"1"), Record(b"erased", None), *TEN_MB[:30]])
    move.source.commit(group, topic, 1)
    move.run("copy")
    # This stands for days in which only the mirror is compacted.
    move.target.alter(topic, {"min.compaction.lag.ms": "0", "delete.retention.ms": "0"})
    until(lambda: move.target.read(topic)[0].key != b"erased")
    move.finish(code=1).expect("error", group, "tombstones")
    move.source.commit(group, topic, 2)
    move.finish()


def test_warns_if_the_target_expires_groups_sooner(move: Migration) -> None:
    move.topic()
    move.target.cluster.cli("settings", "set", "groups.expire_after=1d")
    move.apply(move.run("check").expect("warning", "offsets.retention.minutes is 10080"))
    assert "expire_after" not in move.finish().output
