"""Lockgate as the source, and mirrors with restarts, backups, quotas and grants."""

import re
import subprocess
import time
from pathlib import Path

import pytest
from launcher import BINARY, free_address

from harness.endpoint import Lockgate, binary
from harness.migration import Migration
from harness.source import DAY_MS, PASSWORD
from support import brokers
from support.link import slow_link
from support.records import Record
from support.waiting import PATIENCE, until


@pytest.fixture
def source(lockgate: Lockgate) -> Lockgate:
    return lockgate


def act_as(move: Migration, user: str, *grants: str) -> None:
    move.target.cluster.cli("user", "create", user, *(f"--grant={grant}" for grant in grants), stdin=PASSWORD)
    file = move.directory / "password"
    file.write_text(PASSWORD)
    move.environment = brokers.ENVIRONMENT | {"LOCKGATE_USER": user, "LOCKGATE_PASSWORD_FILE": str(file)}


def test_a_standby_takes_over_from_a_lost_primary(tmp_path: Path, target: Lockgate) -> None:
    with brokers.single(tmp_path / "primary") as primary, Migration(tmp_path, Lockgate(primary), target) as move:
        move.selection = []
        topic = move.topic()
        primary.cli("queue", "create", "jobs")
        move.source.commit("billing", topic, 4)
        copier = move.follow()
        primary.write(topic, binary(10))
        move.catch_up(copier, topic)
        copier.until(lambda: target.committed("billing", topic) == 4)
        records = primary.read(topic)
        move.source.server.kill()
        assert move.finish("--force", "--timeout", "2s").topic(topic)["state"] == "finished"
        assert target.cluster.topics() == [topic]
        assert target.cluster.read(topic) == records
        assert target.write(topic, binary(1)) == [20]


def test_a_copier_ends_after_a_forced_finish(tmp_path: Path, target: Lockgate) -> None:
    with brokers.single(tmp_path / "primary") as primary, Migration(tmp_path, Lockgate(primary), target) as move:
        topic = move.topic()
        copier = move.start("copy", "--follow", "--timeout", "2s")
        move.catch_up(copier, topic)
        move.source.server.kill()
        copier.until(lambda: "retrying" in copier.output())
        move.finish("--force")
        until(lambda: copier.process.poll() is not None, copier.output)
        assert copier.wait().topic(topic)["state"] == "finished"


def test_copies_from_a_cluster_that_loses_a_leader(tmp_path: Path, target: Lockgate) -> None:
    with brokers.direct(tmp_path) as primary, Migration(tmp_path, Lockgate(primary), target) as move:
        topic = move.topic(records=60, partitions=6)
        copier = move.follow()
        move.catch_up(copier, topic)
        primary.nodes[primary.partitions(topic)[0]["leader"]].kill()
        primary.write(topic, binary(60, 6))
        copier.until(lambda: target.ends(topic) == [20] * 6)
        move.finish()
        copier.wait()
        move.assert_same(topic)


def test_the_old_primary_becomes_the_standby(move: Migration, source: Lockgate) -> None:
    topic, group = move.topic(), move.prefix + "group"
    source.delete_before(topic, 3)
    source.commit(group, topic, 4)
    move.run("copy")
    move.finish()
    move.assert_open(topic)
    move.target.commit(group, topic, 11)
    with Migration(move.directory, move.target, source) as back:
        back.selection = move.selection
        back.run("copy", code=1).expect("error", topic)
        source.delete(topic)
        back.run("copy")
        back.finish()
        back.assert_same(topic)
    assert source.committed(group, topic) == 11


def test_a_mirror_is_never_its_own_source(move: Migration) -> None:
    topic = move.topic()
    move.run("copy")
    move.url = f"kafka://{move.target.address}"
    move.start("copy", "--recopy").process.wait(PATIENCE)
    move.assert_same(topic)
    move.run("copy", code=1)


def test_a_standby_keeps_old_records_as_long_as_its_primary(move: Migration) -> None:
    # The primary counts retention from the append, whatever the timestamp.
    topic = move.topic(records=0, settings={"segment.ms": 100})
    move.source.write(topic, [Record(value=b"backfill", timestamp=int(time.time() * 1000) - 30 * DAY_MS)])
    move.run("copy")
    witness = move.target.create("witness", settings={"retention.ms": 1000, "segment.ms": 100})
    move.target.write(witness, binary(1))
    until(lambda: move.target.starts(witness) == [1], patience=60 + PATIENCE)
    move.assert_same(topic)


def test_a_mirror_survives_a_restart(move: Migration) -> None:
    topic = move.topic()
    move.source.delete_before(topic, 3)
    move.run("copy")
    move.target.server.kill()
    move.target.server.start()
    assert move.target.rejects_producers(topic)
    with pytest.raises(AssertionError, match="mirror"):
        move.target.cluster.write(topic, binary(1))
    move.source.write(topic, binary(10))
    move.finish()
    move.target.server.kill()
    move.target.server.start()
    move.assert_same(topic)
    move.assert_open(topic)


def test_a_restored_mirror_continues(tmp_path: Path, source: Lockgate) -> None:
    store, key = tmp_path / "store", tmp_path / "backup.key"
    store.mkdir()
    subprocess.run([BINARY, "backup", "key", "--file", key], check=True, capture_output=True, timeout=PATIENCE)
    with (
        brokers.single(tmp_path, object_store_url=store.as_uri(), object_store_key_file=key) as cluster,
        Migration(tmp_path, source, Lockgate(cluster)) as move,
    ):
        topic, group = move.topic(), move.prefix + "group"
        source.delete_before(topic, 3)
        source.commit(group, topic, 5)
        move.run("copy")
        cluster.cli("backup", "create")
        source.write(topic, binary(10))
        source.commit(group, topic, 15)
        move.run("copy")
        move.target.delete(topic)
        cluster.cli("backup", "restore", "--topic", topic)
        assert move.target.rejects_producers(topic)
        move.run("copy")
        move.finish()
        move.assert_same(topic)
        assert move.target.committed(group, topic) == 15
        move.assert_open(topic)


def test_resumes_after_a_quota_is_raised(move: Migration) -> None:
    topic, cli = move.topic(partitions=3), move.target.cluster.cli
    cli("tenant", "create", "default")
    cli("tenant", "quota", "default", "partitions=2")
    move.run("copy", "--timeout", "3s", code=1).expect("error", topic, "quota")
    # The rate keeps the copy running until the stored bytes are measured.
    cli("tenant", "quota", "default", "partitions=none", "stored_bytes=1MiB", "publish_rate=1MiB/s")
    move.source.write(topic, [Record(value=bytes(100_000))] * 120)
    move.run("copy", "--timeout", "3s", code=1).expect("error", topic, "quota")
    cli("tenant", "quota", "default", "stored_bytes=none", "publish_rate=none")
    move.run("copy")
    move.assert_same(topic)


def test_a_rate_quota_only_slows_the_copy(move: Migration) -> None:
    topic, cli = move.topic(), move.target.cluster.cli
    move.source.write(topic, [Record(value=bytes(100_000))] * 40)
    cli("tenant", "create", "default")
    cli("tenant", "quota", "default", "publish_rate=256KiB/s")
    move.run("copy", "--timeout", "2s")
    move.assert_same(topic)


def test_a_slow_link_to_the_target_is_no_timeout(tmp_path: Path, source: Lockgate) -> None:
    address = free_address()
    with (
        brokers.single(tmp_path, broker_advertise=address) as cluster,
        slow_link(address, cluster.address, 300_000),
        Migration(tmp_path, source, Lockgate(brokers.Cluster(cluster.nodes, address))) as move,
    ):
        topic = move.topic(records=0)
        source.write(topic, [Record(value=bytes(50_000))] * 60, {"batch.num.messages": 1})
        move.run("copy", "--timeout", "3s")
        assert move.target.ends(topic) == [60]


def test_the_check_names_the_grants_that_the_copier_lacks(move: Migration) -> None:
    topic = move.topic()
    act_as(move, "operator", "manage:cluster:*", "manage:topic:*")
    assert f"subscribe:topic:default/default/{topic}" in move.run("check", "--no-acls", code=1).output
    act_as(move, "mover", "manage:namespace:default/default")
    move.run("check", "--no-acls")


def test_a_publisher_can_neither_fill_nor_open_a_mirror(move: Migration) -> None:
    topic = move.topic()
    move.run("copy")
    move.source.write(topic, binary(10))
    act_as(move, "publisher", "publish:topic:*", "subscribe:topic:*")
    for outcome in (move.run("copy", "--no-acls", code=1), move.finish("--no-acls", "--force", code=1)):
        assert re.search("manage|configure", outcome.output)
    assert move.target.ends(topic) == [10]
    assert move.target.rejects_producers(topic)
    act_as(move, "mover", "manage:namespace:default/default")
    move.finish("--no-acls")
    move.assert_same(topic)
