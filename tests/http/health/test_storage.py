"""Disks that fail, fill up or hang."""

import contextlib

import pytest

from support.waiting import PATIENCE, until

from .conftest import Deploy
from .faults import SYNCS, WRITES, filled, injected, journal, segments
from .reports import (
    LARGE,
    LARGE_COUNT,
    expect,
    expect_accepted,
    expect_event,
    expect_impaired,
    expect_recovery,
    expect_rejected,
    publish,
    restart,
)

full = pytest.mark.full
READY = "/v1/system/ready"
# The number of nodes, and how many of them have the fault.
STANDALONE, MINORITY, MAJORITY = (1, 1), (3, 1), (3, 2)
EXTENTS = [STANDALONE, pytest.param(*MINORITY, marks=full), pytest.param(*MAJORITY, marks=full)]


def verdict(nodes: int, faulty: int) -> str:
    return "unavailable" if 2 * faulty > nodes else "degraded"


@pytest.mark.parametrize(("nodes", "faulty"), EXTENTS)
def test_journal_failure(deploy: Deploy, nodes: int, faulty: int) -> None:
    brokers = deploy(nodes)
    for broker in brokers[:faulty]:
        with injected(broker, WRITES, "error=EIO", journal(broker)):
            publish(brokers[-1])
            expect_event(broker, "journal_failed", "errno 5")
        expect_impaired(broker, "rejects writes.*errno 5")
    for broker in brokers:
        expect(broker, verdict(nodes, faulty), "rejects writes.*errno 5")
    if (nodes, faulty) == MINORITY:
        expect_accepted(brokers[0])
    else:
        expect_rejected(brokers[0], "journal|leader")
    restart(*brokers[:faulty])
    expect_recovery(*brokers)


@pytest.mark.parametrize(("nodes", "faulty"), [STANDALONE, pytest.param(*MINORITY, marks=full), MAJORITY])
def test_full_disk(deploy: Deploy, nodes: int, faulty: int) -> None:
    brokers = deploy(nodes, small_disks=True)
    with contextlib.ExitStack() as stack:
        for broker in brokers[:faulty]:
            stack.enter_context(filled(broker))
        if (nodes, faulty) == MINORITY:
            expect_accepted(brokers[-1], LARGE, 8 * LARGE_COUNT)
        else:
            expect_rejected(brokers[-1], "disk", LARGE, LARGE_COUNT)
        for broker in brokers:
            expect(broker, verdict(nodes, faulty), "no space for any topic")
        expect_impaired(brokers[0], "no space for any topic")
        expect_event(brokers[0], "disk_full")
    # A publish to a stopped topic is not retried.
    for broker in brokers[:faulty]:
        expect_event(broker, "disk_has_room")
    expect_recovery(*brokers)


@full
@pytest.mark.parametrize(("nodes", "faulty"), EXTENTS)
def test_hung_disk(deploy: Deploy, nodes: int, faulty: int) -> None:
    brokers = deploy(nodes)
    with contextlib.ExitStack() as stack:
        for broker in brokers[:faulty]:
            stack.enter_context(injected(broker, WRITES, "delay_enter=600s", journal(broker)))
        assert publish(brokers[-1]) or (nodes, faulty) == MINORITY
        for broker in brokers:
            expect(broker, verdict(nodes, faulty), "journal write has been stalled")
        expect_impaired(brokers[0], "stalled")
        assert bool(publish(brokers[-1], seconds=8)) == ((nodes, faulty) != MINORITY)
    expect_recovery(*brokers)


@full
def test_hung_segment_writes(deploy: Deploy) -> None:
    [broker] = deploy(1, journal_external_min_bytes="64MiB")
    expect_accepted(broker, LARGE, 3)
    with injected(broker, WRITES, "delay_enter=600s", until(lambda: segments(broker))):
        expect_rejected(broker, "timed out|did not respond", LARGE, 10 * LARGE_COUNT)
        expect(broker, "unavailable", "its segment writes are stalled")
    expect_recovery(broker)


def test_a_slow_replica_that_stays_out_of_sync(deploy: Deploy) -> None:
    leader, follower, last = deploy(3)
    # Each write ends before it counts as stalled.
    with injected(follower, WRITES, "delay_enter=1s"):
        expect_accepted(leader, LARGE, 40 * LARGE_COUNT)
        expect(
            last, "degraded", "a replica that is out of sync: 1; the first is 1-0", "1 partition is under-replicated"
        )
    # The last delayed write can start a slow-disk warning of 30 s. That write has ended once the replica is in sync.
    until(lambda: leader.admin.get("/v1/system/health")["status"] == "ok", 30 + PATIENCE)
    until(lambda: not follower.admin.get("/v1/system/ready")["impaired"], 30 + PATIENCE)
    expect_recovery(leader, follower, last)


@pytest.mark.parametrize("nodes", [1, pytest.param(3, marks=full)])
def test_file_write_failure(deploy: Deploy, nodes: int) -> None:
    brokers = deploy(nodes, journal_external_min_bytes="64MiB")
    expect_accepted(brokers[0], LARGE, 3)
    with injected(brokers[0], WRITES, "error=EIO", until(lambda: segments(brokers[0]))):
        expect_accepted(brokers[0], LARGE, LARGE_COUNT)
        expect(brokers[-1], "degraded", "cannot write segments.*errno 5")
        expect_impaired(brokers[0], "cannot write segments")
    expect_recovery(*brokers)


@full
@pytest.mark.parametrize(("nodes", "faulty"), EXTENTS)
def test_journal_at_its_limit(deploy: Deploy, nodes: int, faulty: int) -> None:
    brokers = deploy(nodes, journal_external_min_bytes="64MiB", journal_max_bytes="32MiB")
    expect_accepted(brokers[0], LARGE, 3)
    with contextlib.ExitStack() as stack:
        for broker in brokers[:faulty]:
            stack.enter_context(injected(broker, WRITES, "error=EIO", until(lambda one=broker: segments(one))))
        if (nodes, faulty) == MINORITY:
            expect_accepted(brokers[-1], LARGE, 16 * LARGE_COUNT)
        else:
            # A leader that is given up hands over, and its successor's first entry may find no majority with space.
            cause = "journal.max_bytes" + ("|a majority is unreachable or impaired" if nodes > 1 else "")
            expect_rejected(brokers[-1], cause, LARGE, 4 * LARGE_COUNT)
        expect(brokers[-1], verdict(nodes, faulty), "cannot write segments")
        # In a cluster, one such replica is given up and rebuilt, which frees its journal.
        if (nodes, faulty) != MINORITY:
            expect(brokers[-1], "unavailable", "journal is at its limit")
            limited = until(lambda: [one for one in brokers if "at its limit" in one.admin.send("GET", READY).text])
            expect_event(limited[0], "journal_at_bound")
    expect_recovery(*brokers)


@full
@pytest.mark.parametrize("nodes", [1, 3])
def test_segment_sync_failure(deploy: Deploy, nodes: int) -> None:
    brokers = deploy(nodes, journal_external_min_bytes="64MiB", journal_max_bytes="64MiB")
    expect_accepted(brokers[0], LARGE, 3)
    with injected(brokers[0], SYNCS, "error=EIO", until(lambda: segments(brokers[0]))):
        # Segments are synced when the journal needs to free a file.
        while "a sync of the segments" not in brokers[0].log():
            assert len(segments(brokers[0])) < 200
            expect_accepted(brokers[0], LARGE, LARGE_COUNT)
    expect(brokers[-1], "degraded", "a sync of the segments of partition 1-0 failed")
    expect_impaired(brokers[0], "a sync of the segments")
    expect_accepted(brokers[-1])
    restart(brokers[0])
    expect_recovery(*brokers)
