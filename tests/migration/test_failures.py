"""A copy that cannot be exact stops with an error, and leaves the other topics running."""

import contextlib
import itertools
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

from launcher import ServerProcess

from harness.endpoint import binary, send
from harness.migration import Migration
from harness.topics import EAGER_COMPACTION, clean_until, repeating, table
from support.records import Record
from support.waiting import PATIENCE, until


@contextlib.contextmanager
def frozen(server: ServerProcess) -> Iterator[None]:
    assert server.process
    server.freeze()
    try:
        yield
    finally:
        server.process.send_signal(signal.SIGCONT)


def assert_needs_recopy(move: Migration, cause: str, *topics: str) -> None:
    healthy, before = move.topic("healthy"), [move.target.ends(topic) for topic in topics]
    # The first failure must not erase the evidence.
    for outcome in (move.run("copy", code=1), move.run("copy", code=1), move.finish("--exclude", healthy, code=1)):
        for topic in topics:
            outcome.expect("error", topic, cause, "--recopy")
            assert outcome.topic(topic)["state"] == "failed"
    assert [move.target.ends(topic) for topic in topics] == before
    assert all(map(move.target.rejects_producers, topics))
    move.assert_same(healthy)
    move.run("copy", "--recopy")
    move.run("verify")


def test_never_touches_a_topic_with_other_data(move: Migration) -> None:
    taken, healthy = move.topic("taken"), move.topic("healthy")
    move.target.write(move.target.create(taken), binary(3))
    before = move.target.read(taken), move.target.settings(taken)
    for command in (["check"], ["copy"], ["copy", "--recopy"], ["verify"]):
        move.run(*command, code=1).expect("error", taken)
    move.finish(code=1).expect("error", taken)
    assert (move.target.read(taken), move.target.settings(taken)) == before
    move.assert_same(healthy)


def test_a_recreated_topic_needs_recopy(move: Migration) -> None:
    topic = move.topic()
    move.run("copy")
    move.source.delete(topic)
    move.topic(records=25)
    assert_needs_recopy(move, "recreated", topic)
    move.assert_same(topic)


def test_a_running_copier_notices_a_recreated_topic(move: Migration) -> None:
    topic, healthy = move.topic(), move.topic("healthy")
    copier = move.follow()
    move.catch_up(copier, topic, healthy)
    before = move.target.read(topic)
    copier.process.send_signal(signal.SIGSTOP)
    move.source.delete(topic)
    move.topic(records=25)
    copier.process.send_signal(signal.SIGCONT)
    copier.until(lambda: "recreated" in copier.output() or "deleted" in copier.output())
    move.source.write(healthy, binary(5))
    move.catch_up(copier, healthy)
    copier.stop(code=1).expect("error", topic)
    assert move.target.read(topic) == before


def test_missed_records_need_recopy(move: Migration) -> None:
    topic = move.topic()
    move.run("copy")
    move.source.write(topic, binary(10))
    move.source.delete_before(topic, 15)
    move.run("verify", code=1).expect("error", topic, "deleted")
    assert_needs_recopy(move, "deleted", topic)
    move.assert_same(topic)


def test_a_purged_repartition_topic_is_only_a_warning(move: Migration) -> None:
    # Kafka Streams deletes these records as soon as it has processed them.
    topic = move.topic("counts-repartition")
    move.run("copy")
    move.source.write(topic, binary(10))
    move.source.delete_before(topic, 15)
    move.run("copy").expect("warning", topic, "deleted")
    move.assert_same(topic)


def test_reports_a_mirror_whose_source_was_deleted(move: Migration) -> None:
    deleted, _ = move.topic("deleted"), move.topic("healthy")
    move.run("copy")
    move.source.delete(deleted)
    for options in ([], ["--recopy"], ["--deletions", "apply"]):
        move.run("copy", *options).expect("warning", deleted)
    for command in ("verify", "finish"):
        move.run(command, code=1).expect("error", deleted)
        move.run(command, "--deletions", "keep").expect("warning", deleted)
    assert len(move.target.read(deleted)) == 10


def test_a_missed_tombstone_needs_recopy(move: Migration) -> None:
    topic = move.topic(records=0, settings={"cleanup.policy": "compact"})
    move.source.write(topic, [Record(b"kept", b"1"), Record(b"erased", b"2")])
    move.run("copy")
    move.source.alter(topic, EAGER_COMPACTION | {"delete.retention.ms": "5000"})
    move.source.write(topic, [Record(b"erased", None)])
    clean_until(move.source, topic, lambda: all(one.key != b"erased" for one in move.source.read(topic)))
    # The copier compares the keys once it has caught up.
    move.run("copy", code=1).expect("error", topic, "tombstone")
    # A longer retention does not bring the tombstone back.
    move.source.alter(topic, {"delete.retention.ms": "86400000"})
    assert_needs_recopy(move, "tombstone", topic)
    assert table(move.target, topic) == table(move.source, topic)


def test_a_truncated_source_needs_recopy(move: Migration, tmp_path: Path) -> None:
    topics = shorter, new_epoch, same_epoch = [move.topic(name) for name in ("shorter", "new-epoch", "same-epoch")]
    server, snapshot = move.source.server, tmp_path / "snapshot"
    with frozen(server):
        subprocess.run(["cp", "-a", server.directory / "data", snapshot], check=True, timeout=PATIENCE)
    copier = move.follow()
    for topic in (shorter, new_epoch):
        move.source.write(topic, binary(10))
    move.catch_up(copier, *topics)
    # A restart alone is no truncation. It starts the leader epoch that the snapshot will start again.
    server.kill()
    server.start()
    move.source.write(same_epoch, binary(10))
    move.catch_up(copier, *topics)
    copier.stop()

    server.kill()
    shutil.rmtree(server.directory / "data")
    shutil.move(snapshot, server.directory / "data")
    server.start()
    for topic in (new_epoch, same_epoch):
        assert move.source.write(topic, binary(10))[0] == 10
        move.source.write(topic, binary(10))
    differences = move.run("verify", code=1)
    for topic in topics:
        differences.expect("error", topic)
    assert_needs_recopy(move, "truncated", *topics)
    move.assert_same(*topics)


def test_verify_reports_lag_and_a_differing_record(move: Migration) -> None:
    topic = move.topic()
    move.run("copy")
    move.source.write(topic, binary(5))
    assert move.run("verify").topic(topic)["lag"] == 5
    move.finish()
    move.run("verify")
    # A producer was left behind on the source. The last records are equal again.
    now = move.source.read(topic)[-1].timestamp[1]
    for side, header in ((move.source, b"\xfe"), (move.target, b"\xff")):
        side.write(topic, [Record(b"key", b"value", (("name", header),), now)])
        side.write(topic, [Record(b"key", b"value", (), now)])
    move.run("verify", code=1).expect("error", topic, r"offset 15\b")


def test_a_purged_mirror_needs_recopy(move: Migration) -> None:
    topic = move.topic()
    move.run("copy")
    move.target.delete_before(topic, 5)
    move.run("verify", code=1).expect("error", topic)
    assert_needs_recopy(move, "purged", topic)
    move.assert_same(topic)


def test_a_widened_mirror_needs_recopy(move: Migration) -> None:
    topic = move.topic()
    move.run("copy")
    move.target.expand(topic, 2)
    move.selection += ["--timeout", "5s"]
    assert_needs_recopy(move, "partitions", topic)
    move.assert_same(topic)


def test_verify_reports_a_differing_group_offset(move: Migration) -> None:
    topic, group = move.topic(), move.prefix + "group"
    move.source.commit(group, topic, 2)
    move.run("copy")
    move.source.commit(group, topic, 7)
    move.run("verify", code=1).expect("error", group)


def test_finish_rejects_an_open_transaction(move: Migration) -> None:
    topic, group = move.topic(), move.prefix + "group"
    producer = move.source.transactional(topic)
    producer.begin_transaction()
    send(producer, topic, binary(5))
    # A read_uncommitted group is ahead of what can be copied, and gets the mirror's end for now.
    move.source.commit(group, topic, 15)
    move.run("copy")
    move.finish(code=1).expect("error", topic, "transaction")
    assert (move.target.ends(topic), move.target.committed(group, topic)) == ([10], 10)
    assert move.target.rejects_producers(topic)
    producer.commit_transaction(PATIENCE)
    until(lambda: len(move.source.read(topic)) == 15)
    move.finish()
    move.assert_same(topic)
    assert move.target.committed(group, topic) == 15


def test_finish_rejects_a_live_producer(move: Migration) -> None:
    topic, producer = move.topic(), move.source.producer()
    quiet = move.topic("quiet")
    with repeating(lambda: send(producer, topic, binary(1))):
        move.run("copy")
        move.run("finish", code=1).expect("error", topic, "producer")
    assert all(map(move.target.rejects_producers, (topic, quiet)))
    move.finish()
    move.assert_same(topic)


def test_finish_rejects_an_active_group(move: Migration) -> None:
    topic, group = move.topic(), move.prefix + "group"
    move.source.commit(group, topic, 1)
    move.run("copy")
    with move.source.consumer(group) as consumer:
        consumer.subscribe([topic])
        assert consumer.poll(PATIENCE) is not None
        move.finish(code=1).expect("error", group)
        assert move.target.rejects_producers(topic)
        consumer.commit(asynchronous=False)
    move.finish()
    assert move.target.committed(group, topic) == 2


def test_finish_rejects_a_group_that_commits_without_members(move: Migration) -> None:
    topic, group, offsets = move.topic(records=5000), move.prefix + "group", itertools.count(1)
    with repeating(lambda: move.source.commit(group, topic, next(offsets))):
        move.run("copy")
        move.run("finish", code=1).expect("error", group)


def test_only_force_finishes_without_the_source(move: Migration) -> None:
    topic, behind = move.topic(), move.topic("behind")
    producer = move.source.transactional(behind)
    producer.begin_transaction()
    send(producer, behind, binary(5))
    move.run("copy")
    producer.commit_transaction(PATIENCE)
    with frozen(move.source.server):
        assert move.source.address in move.finish("--timeout", "2s", code=1).output
        assert move.target.rejects_producers(topic)
        forced = move.finish("--timeout", "2s", "--force")
    assert (forced.topic(topic)["state"], forced.topic(topic)["lag"]) == ("finished", 0)
    assert (forced.topic(behind)["state"], forced.topic(behind)["lag"]) == ("finished", 5)
    move.assert_open(topic)
