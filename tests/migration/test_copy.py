"""What `copy` carries and follows, from Kafka and from Lockgate."""

import itertools
import time

from confluent_kafka.admin import OffsetSpec

from harness.endpoint import Endpoint, binary, send
from harness.migration import Migration
from harness.source import DAY_MS
from harness.topics import EAGER_COMPACTION, clean_until, interleave, repeating, table, updates
from support.records import Record
from support.waiting import PATIENCE, until
from support.wire import CODECS, Wire, batches


def test_keeps_records_offsets_and_codecs(move: Migration) -> None:
    topic, group = move.topic(records=0), move.prefix + "group"
    for codec in CODECS:
        move.source.write(topic, binary(20), {"compression.type": codec})
    interleave(move.source.transactional(topic + "-a"), move.source.transactional(topic + "-b"), topic)
    until(lambda: move.source.ends(topic) == [120])
    # Both offsets are inside a batch.
    move.source.delete_before(topic, 7)
    move.source.commit(group, topic, 33, "checkpoint")

    assert move.run("check").topic(topic)["state"] == "ready"
    assert topic not in move.target.topics()
    copied = move.run("copy")
    assert (copied.topic(topic)["lag"], copied.report["groups"]) == (0, 1)
    assert move.target.rejects_producers(topic)
    move.assert_same(topic)
    with Wire(move.target.address) as wire, Wire(move.source.address) as original:
        stored = [one for one in batches(wire.fetch(topic, 7).records) if one.records_count]
        # confluent-kafka commits the string's terminator too.
        assert wire.committed(group, topic) == original.committed(group, topic, 9) == (33, "checkpoint\0")
    assert {one.compression_type for one in stored} == set(range(len(CODECS)))
    assert {(one.producer_id, one.is_transactional) for one in stored} == {(-1, False)}
    assert move.run("verify").topic(topic)["state"] == "verified"
    assert move.finish().topic(topic)["state"] == "finished"
    move.assert_open(topic)


def test_keeps_the_end_of_an_empty_log(move: Migration) -> None:
    unused, emptied, group = move.topic("unused", 0), move.topic("emptied"), move.prefix + "group"
    move.source.delete_before(emptied, 10)
    move.source.commit(group, emptied, 10)
    move.run("copy")
    move.run("verify")
    move.finish()
    assert (move.target.starts(emptied), move.target.committed(group, emptied)) == ([10], 10)
    move.assert_open(unused)
    move.assert_open(emptied)


def test_finds_records_by_their_timestamps(move: Migration) -> None:
    topic, start = move.topic(records=0), int(time.time() * 1000) - DAY_MS
    for steps in ([10, 30, 20], [5, 50], [40, 60]):
        move.source.write(topic, [Record(value=b"v", timestamp=start + step) for step in steps])
    move.run("copy")
    found = [move.target.offsets(topic, OffsetSpec.for_timestamp(start + step))[0] for step in (0, 20, 40, 60, 61)]
    assert found == [0, 1, 4, 6, -1]


def test_copies_a_batch_above_a_lowered_limit(move: Migration) -> None:
    topic = move.topic(settings={"max.message.bytes": 4 << 20})
    move.source.write(topic, [Record(value=bytes(3 << 20))])
    move.source.alter(topic, {"max.message.bytes": "100000"})
    move.run("copy")
    move.finish()
    move.assert_same(topic)
    assert move.target.settings(topic)["max.message.bytes"] == "100000"


def test_carries_settings_and_the_sources_defaults(move: Migration) -> None:
    settings = {
        "cleanup.policy": "compact,delete",
        "retention.ms": "-1",
        "retention.bytes": "1073741824",
        "delete.retention.ms": "7200000",
        "min.compaction.lag.ms": "60000",
        "max.message.bytes": "2000000",
        "message.timestamp.type": "LogAppendTime",
    }
    tuned, plain = move.topic("tuned", 0, 3, settings), move.topic("plain")
    move.source.write(tuned, updates(5))
    move.run("copy")
    move.finish()
    move.assert_same(tuned)
    assert {name: move.target.settings(tuned)[name] for name in settings} == settings
    assert move.target.settings(plain)["retention.ms"] == move.source.settings(plain)["retention.ms"]


def test_copies_only_the_selection(move: Migration) -> None:
    wanted, unwanted, group = move.topic("wanted"), move.topic("scratch"), move.prefix + "group"
    move.source.commit(group, wanted, 5)
    move.run("copy", "--exclude", "*scratch", "--no-groups")
    assert unwanted not in move.target.topics()
    assert move.target.committed(group, wanted) is None
    move.assert_same(wanted)


def test_copies_into_a_namespace(move: Migration) -> None:
    topic, group = move.topic(), move.prefix + "group"
    move.source.commit(group, topic, 5)
    move.selection += ["--namespace", "acme/shop"]
    move.run("copy")
    move.run("verify")
    move.finish()
    assert set(move.target.cluster.topics()) - {"acme/shop/kafka.migration"} == {f"acme/shop/{topic}"}
    assert [one["offset"] for one in move.target.cluster.group(f"acme/shop/{group}")["partitions"]] == [5]


def test_copies_groups_with_unusual_ids(move: Migration) -> None:
    topic, groups = move.topic(), [move.prefix + name for name in ("a b", "a/b", "größe:1", "x" * 300)]
    for offset, group in enumerate(groups):
        move.source.commit(group, topic, offset)
    move.run("copy")
    move.run("verify")
    assert [move.target.committed(group, topic) for group in groups] == [0, 1, 2, 3]


def test_follows_changes_of_the_source(move: Migration) -> None:
    topic, group = move.topic(), move.prefix + "group"
    copier = move.follow()
    move.catch_up(copier, topic)
    move.source.expand(topic, 3)
    move.source.write(topic, binary(30, 3))
    move.source.alter(topic, {"retention.ms": str(90 * DAY_MS)})
    move.source.delete_before(topic, 4)
    added = move.topic("added", partitions=2)
    move.catch_up(copier, topic, added)
    copier.until(lambda: move.target.settings(topic)["retention.ms"] == str(90 * DAY_MS))
    copier.until(lambda: move.target.starts(topic) == [4, 0, 0])
    move.source.commit(group, topic, 15)
    copier.until(lambda: move.target.committed(group, topic) == 15)
    # An operator rewinds the group.
    move.source.commit(group, topic, 6)
    copier.until(lambda: move.target.committed(group, topic) == 6)
    assert copier.stop().topic(topic)["partitions"] == 3
    move.assert_same(topic, added)


def test_two_copiers_store_each_record_once(move: Migration) -> None:
    topic, producer = move.topic(records=3000, partitions=3), move.source.producer()
    copiers = [move.follow(), move.follow()]
    with repeating(lambda: send(producer, topic, binary(30, 3)), 0.01):
        copiers[0].until(lambda: sum(move.target.ends(topic)) > 9000)
    for copier in copiers:
        move.catch_up(copier, topic)
        copier.stop()
    move.assert_same(topic)


def test_a_forgotten_copier_leaves_finished_topics_alone(move: Migration) -> None:
    first, second, group = move.topic("first"), move.topic("second"), move.prefix + "group"
    move.source.commit(group, first, 3)
    copier = move.follow()
    move.catch_up(copier, first, second)
    move.finish("--exclude", second)
    finished = move.target.read(first), move.target.settings(first)

    move.source.write(first, binary(5))
    move.source.delete_before(first, 8)
    move.source.alter(first, {"retention.ms": str(DAY_MS)})
    move.source.commit(group, first, 9)
    # These show that the copier has seen the changes above.
    move.source.alter(second, {"retention.ms": str(DAY_MS)})
    move.source.commit(group, second, 9)
    copier.until(lambda: move.target.settings(second)["retention.ms"] == str(DAY_MS))
    copier.until(lambda: move.target.committed(group, second) == 9)

    move.finish("--exclude", first)
    copier.wait(code=1).expect("error", first, "finished at offset 10", "ends at 15")
    assert (move.target.read(first), move.target.settings(first)) == finished
    assert move.target.committed(group, first) == 3


def test_finish_can_be_repeated(move: Migration) -> None:
    # An interrupted `finish` has opened only some topics.
    first, second = move.topic("first"), move.topic("second")
    move.run("copy")
    move.finish("--exclude", second)
    move.assert_open(first)
    assert move.finish().topic(first)["state"] == "finished"
    move.assert_open(second)


def test_keeps_a_target_groups_own_commit(move: Migration) -> None:
    topic, moved, waiting = move.topic(), move.prefix + "moved", move.prefix + "waiting"
    for group in (moved, waiting):
        move.source.commit(group, topic, 2)
    move.run("copy")
    move.target.commit(moved, topic, 5)
    for group in (moved, waiting):
        move.source.commit(group, topic, 8)
    move.run("copy").expect("warning", moved)
    move.finish(code=1).expect("error", moved, "--exclude-group")
    move.finish("--exclude-group", moved)
    assert [move.target.committed(group, topic) for group in (moved, waiting)] == [5, 8]


def test_leaves_a_target_group_with_members_alone(move: Migration) -> None:
    topic, group = move.topic(), move.prefix + "group"
    move.source.commit(group, topic, 2)
    move.run("copy")
    with move.target.consumer(group) as consumer:
        consumer.subscribe([topic])
        assert [message.offset() for message in consumer.consume(1, PATIENCE)] == [2]
        move.source.commit(group, topic, 8)
        move.run("copy").expect("warning", group)
        assert move.target.committed(group, topic) == 2
    move.finish()
    assert move.target.committed(group, topic) == 8


def test_resumes_after_kills_with_appends_in_flight(move: Migration) -> None:
    topic, cli = move.topic(records=30_000, partitions=3), move.target.cluster.cli
    move.source.write(topic, [Record(value=b"%08d" % n * 1000, partition=n % 3) for n in range(3000)])
    # The rate keeps the copy from ending before the kills.
    cli("tenant", "create", "default")
    cli("tenant", "quota", "default", "publish_rate=4MiB/s")
    copier = move.follow()
    copier.until(lambda: sum(move.target.ends(topic)))
    copier.kill()
    copier, copied = move.follow(), sum(move.target.ends(topic))
    copier.until(lambda: sum(move.target.ends(topic)) > copied)
    assert move.target.ends(topic) != move.source.ends(topic)
    move.target.server.kill()
    move.target.server.start()
    cli("tenant", "quota", "default", "publish_rate=none")
    move.catch_up(copier, topic)
    copier.stop()
    move.assert_same(topic)


def test_verify_accepts_a_group_that_commits_without_members(move: Migration) -> None:
    # Flink assigns partitions itself, so its group is always empty.
    topic, group, offsets = move.topic(records=5000), move.prefix + "group", itertools.count(1)
    with repeating(lambda: move.source.commit(group, topic, next(offsets)), 0.2):
        copier = move.follow()
        move.catch_up(copier, topic)
        copier.until(
            lambda: 0 < (move.target.committed(group, topic) or 0) < (move.source.committed(group, topic) or 0)
        )
        move.run("verify")


def test_verify_accepts_independent_compaction(move: Migration) -> None:
    paused = {"min.compaction.lag.ms": str(DAY_MS)}
    topic = move.topic(records=0, settings=EAGER_COMPACTION | paused)
    move.source.write(topic, updates(100))
    move.run("copy")
    move.source.alter(topic, {"min.compaction.lag.ms": "0"})
    clean_until(move.source, topic, lambda: len(move.source.read(topic)) < 100)
    move.run("verify", code=1).expect("error", topic, "settings differ")
    move.source.alter(topic, paused)
    move.run("verify")
    move.finish()
    assert table(move.target, topic) == table(move.source, topic)


def inventory(side: Endpoint) -> object:
    topics = [topic for topic in side.topics() if not topic.startswith("__")]
    logs = {topic: (side.settings(topic), side.starts(topic), side.ends(topic)) for topic in topics}
    return side.topics(), set(side.groups()), logs


def test_never_changes_the_source(move: Migration) -> None:
    topic, group = move.topic(), move.prefix + "group"
    move.source.commit(group, topic, 4)
    before = inventory(move.source)
    for command in ("check", "copy", "verify", "finish"):
        move.run(command)
    # Both sources would create this topic on a careless metadata request.
    move.selection = ["--topic", "misspelled"]
    assert "misspelled" in move.run("copy", code=1).output
    assert inventory(move.source) == before
    assert move.source.committed(group, topic) == 4
