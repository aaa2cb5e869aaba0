"""Stored data that is corrupt or missing."""

import shutil
from collections.abc import Callable

import pytest

from support.broker import Broker
from support.waiting import PATIENCE

from .conftest import Deploy
from .faults import flip, journal, segments
from .reports import (
    LARGE,
    LARGE_COUNT,
    eventually,
    expect,
    expect_accepted,
    expect_event,
    expect_impaired,
    expect_recovery,
    expect_rejected,
    fill_segments,
    restart,
)

full = pytest.mark.full
FINDERS = {
    "reader": {"scrub_bytes_per_second": "0", "limits_tail_bytes_per_shard": "1MiB"},
    "scrub": {"scrub_bytes_per_second": "64MiB", "scrub_every": "1s", "limits_tail_bytes_per_shard": "1MiB"},
}


def expect_all_records(broker: Broker) -> None:
    def check() -> None:
        assert broker.cli("consume", "t").count("x" * LARGE) == LARGE_COUNT

    eventually(check)


@pytest.mark.parametrize("finder", ["reader", pytest.param("scrub", marks=full)])
@pytest.mark.parametrize("replicas", [1, pytest.param(2, marks=full), pytest.param(3, marks=full)])
def test_corrupt_segment(deploy: Deploy, replicas: int, finder: str) -> None:
    brokers = deploy(1 if replicas == 1 else 3, replicas, **FINDERS[finder])
    damaged, observer = brokers[0], brokers[-1]
    fill_segments(*brokers[:replicas])
    segment = next(one for one in segments(damaged) if one.stat().st_size > 3 * LARGE)
    assert segment.with_suffix(".index").exists()
    flip(segment, 2 * LARGE)
    if finder == "reader":
        observer.try_cli("consume", "t")
    expect_event(damaged, "damage_found", "is damaged at byte")
    expect_accepted(observer)
    if replicas == 1:
        assert "is damaged at byte" in observer.try_cli("consume", "t").stderr
    else:
        expect_all_records(observer)
    if replicas < 3:
        expect(observer, "degraded", "partition 1-0 are damaged")
        expect_impaired(damaged, "partition 1-0 are damaged")
        flip(segment, 2 * LARGE)
        restart(damaged)
    expect_recovery(*brokers, fragile=replicas == 2)
    expect_all_records(observer)


def truncate_segment(broker: Broker) -> None:
    with segments(broker)[0].open("r+b") as file:
        file.truncate(file.seek(0, 2) - 20)


def corrupt_journal(broker: Broker) -> None:
    path = journal(broker)[0]
    flip(path, path.read_bytes().index(b"x" * 1000))


def corrupt_start(broker: Broker) -> None:
    (broker.directory / "data/partitions/1-0/start").write_text("x")


def remove_journal(broker: Broker) -> None:
    for directory in ("shards", "journal-ends"):
        shutil.rmtree(broker.directory / "data" / directory)


def damage_while_stopped(brokers: list[Broker], damage: Callable[[Broker], None]) -> None:
    for broker in brokers:
        broker.process.terminate()
    for broker in brokers:
        broker.process.wait(PATIENCE)
        damage(broker)


def with_data(deploy: Deploy, nodes: int, replicas: int) -> list[Broker]:
    brokers = deploy(nodes, replicas)
    expect_accepted(brokers[0], 1000)
    fill_segments(*brokers[:replicas])
    return brokers


@pytest.mark.parametrize(
    ("nodes", "replicas", "faulty", "damage"),
    [
        (1, 1, 1, truncate_segment),
        pytest.param(1, 1, 1, corrupt_journal, marks=full),
        pytest.param(1, 1, 1, corrupt_start, marks=full),
        pytest.param(3, 1, 1, truncate_segment, marks=full),
        pytest.param(3, 2, 1, truncate_segment, marks=full),
        pytest.param(3, 3, 2, truncate_segment, marks=full),
    ],
)
def test_failed_partition(
    deploy: Deploy, nodes: int, replicas: int, faulty: int, damage: Callable[[Broker], None]
) -> None:
    brokers = with_data(deploy, nodes, replicas)
    damage_while_stopped(brokers[:faulty], damage)
    restart(*brokers[:faulty])
    expect_event(brokers[0], "partition_failed")
    expect_impaired(brokers[0], "partition 1-0 failed")
    for broker in brokers:
        expect(broker, "unavailable", "partition 1-0 failed")
    if replicas == 2:
        expect(brokers[-1], "unavailable", "lost its majority; its nodes are running")
    expect_rejected(brokers[-1], "failed|leader")
    brokers[-1].cli("topic", "delete", "t")
    brokers[-1].cli("topic", "create", "t")
    expect_recovery(*brokers)


@full
@pytest.mark.parametrize("damage", [truncate_segment, corrupt_journal])
def test_one_damaged_replica_of_three_is_rebuilt(deploy: Deploy, damage: Callable[[Broker], None]) -> None:
    brokers = with_data(deploy, 3, 3)
    damage_while_stopped(brokers[:1], damage)
    expect(brokers[-1], "degraded", "has shut down")
    restart(brokers[0])
    expect_recovery(*brokers)
    # The verdict is true if the rebuilt replica can form a majority.
    brokers[1].kill()
    expect_accepted(brokers[0])
    expect_all_records(brokers[0])


@full
@pytest.mark.parametrize("nodes", [1, 3])
def test_a_broker_without_its_journal_exits(deploy: Deploy, nodes: int) -> None:
    broker, *others = with_data(deploy, nodes, nodes)
    damage_while_stopped([broker], remove_journal)
    broker.launch()
    assert broker.process.wait(PATIENCE) == 1
    assert "has no catalog, but there are partitions" in broker.log()
    for other in others:
        expect(other, "degraded", "under-replicated")
