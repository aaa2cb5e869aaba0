"""Lost nodes, dependencies, limits and clocks."""

import json
import signal
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from support.api import topic_path
from support.broker import Broker, start_cluster
from support.waiting import until

from .conftest import Deploy
from .faults import WRITES, Database, idle_connections, injected, wrong_clock
from .reports import (
    eventually,
    expect,
    expect_accepted,
    expect_event,
    expect_http,
    expect_impaired,
    expect_recovery,
    expect_rejected,
    expect_unready,
    publish,
    restart,
    status,
)

full = pytest.mark.full


def node_id(broker: Broker) -> int:
    return int(broker.env["LOCKGATE_NODE_ID"])


def expect_state(observer: Broker, node: Broker, *states: str) -> None:
    def check() -> None:
        [listed] = [one for one in status(observer)["nodes"] if one["node"] == node_id(node)]
        described = observer.admin.get(f"/v1/nodes/{node_id(node)}")
        assert listed["state"] == described["state"] in states
        assert listed["eligible"] == described["eligible"] == (listed["state"] == "live")

    eventually(check)


@pytest.mark.parametrize("how", [signal.SIGKILL, pytest.param(signal.SIGSTOP, marks=full)], ids=["killed", "frozen"])
def test_losing_one_node_and_then_the_majority(deploy: Deploy, how: signal.Signals) -> None:
    """SIGKILL is what the OOM killer sends."""
    first, second, survivor = deploy(3)
    first.process.send_signal(how)
    expect(survivor, "degraded", f"node {node_id(first)} is dead", "under-replicated")
    expect_event(survivor, "membership_changed", f"node {node_id(first)} is dead")
    expect_accepted(survivor)

    second.process.send_signal(how)
    expect(survivor, "unavailable", "majority of its voters", "without a leader", f"{node_id(second)} is unreachable")
    expect_state(survivor, second, "unknown")
    expect_unready(survivor, "cannot reach 2 of 3 brokers", "partitions without a leader: 1")
    expect_rejected(survivor, "leader")
    over_http = survivor.admin.items(f"{topic_path('t')}/partitions")
    over_cli = json.loads(survivor.cli("topic", "describe", "t", "--json"))["partitions"]
    unknown = dict.fromkeys(("leader", "earliest_offset", "high_watermark"))
    assert {type(one[key]) for one in over_http + over_cli for key in ("leader_epoch", "size_bytes")} == {int}
    assert [{key: one[key] for key in unknown} for one in over_http + over_cli] == [unknown, unknown]
    text = survivor.cli("cluster", "status")
    assert "unknown unplaceable" in text
    assert "settled" not in text
    if how == signal.SIGSTOP:
        # It takes 10 s, so only the slow variant waits for it.
        expect_event(survivor, "leaderless")

    restart(first, second)
    expect_recovery(survivor, first, second)
    expect_state(survivor, second, "live")


def test_history_that_lacks_a_node_is_partial(deploy: Deploy) -> None:
    observer, _, lost = deploy(3, metrics_sample_interval="1s")

    def is_partial() -> dict[int, bool]:
        points = observer.admin.get("/v1/activity/history", window="recent")["items"]
        return {point["time_ms"]: point["is_partial"] for point in points}

    before = max(until(lambda: [time for time, partial in is_partial().items() if not partial]))
    lost.kill()
    assert set(is_partial().values()) == {True}
    restart(lost)
    until(lambda: False in is_partial().values())
    # The node responds again, but has lost its share of the earlier points.
    assert is_partial()[before]


def test_history_from_before_a_removal_is_partial(deploy: Deploy) -> None:
    observer, *_, removed = deploy(4, 3, metrics_sample_interval="1s")

    def history() -> dict[int, bool]:
        points = observer.admin.get("/v1/activity/history", window="recent")["items"]
        return {point["time_ms"]: point["is_partial"] for point in points}

    before = max(until(lambda: [time for time, partial in history().items() if not partial]))
    observer.admin.post(f"/v1/nodes/{node_id(removed)}/remove")
    until(lambda: history()[before] and False in history().values())


@full
def test_losing_the_only_replica(deploy: Deploy) -> None:
    holder, other, last = deploy(3, 1)
    holder.kill()
    expect(other, "unavailable", "1 partition is without a leader", f"node {node_id(holder)} is dead")
    expect_rejected(other, f"no connection to {holder.address}|leader")
    restart(holder)
    expect_recovery(other, holder, last, fragile=True)


@full
def test_no_public_broker(tmp_path: Path) -> None:
    private = {"broker_visibility": "private"}
    with start_cluster(tmp_path, [{}, private, private]) as cluster:
        cluster[1].cli("topic", "create", "t")
        cluster[1].kill()
        expect_http(cluster[2], "critical", "no public broker")
        expect_impaired(cluster[2], "no public broker")
        expect_event(cluster[2], "no_public_broker")
        restart(cluster[1])
        expect_recovery(*cluster.values())


@pytest.fixture
def database() -> Iterator[Database]:
    with tempfile.TemporaryDirectory(prefix="lockgate-postgres-") as directory:
        database = Database(Path(directory))
        try:
            database.start()
            yield database
        finally:
            database.stop()


@full
def test_metadata_database_down(database: Database, deploy: Deploy) -> None:
    brokers = deploy(3, metadata_backend="postgres", metadata_postgres_url=database.url)
    database.stop()
    for broker in brokers:
        expect(broker, "unavailable", "the metadata database is unavailable", never="majority")
    expect_accepted(brokers[0])
    for broker in brokers:
        expect_event(broker, "leaderless", "metadata database")
        assert not any(node["leads_catalog"] for node in broker.admin.items("/v1/nodes"))
    brokers[2].kill()
    expect_state(brokers[0], brokers[2], "unknown")
    database.start()
    restart(brokers[2])
    expect_recovery(*brokers)


@full
def test_backpressure(deploy: Deploy) -> None:
    [broker] = deploy(1, limits_unanswered_requests=1)
    with ThreadPoolExecutor(1) as pool, injected(broker, WRITES, "delay_enter=3s"):
        publishing = pool.submit(publish, broker, 500_000, 40, 20)
        expect(broker, "degraded", "backpressure.*limits.unanswered_requests")
        expect_impaired(broker, "backpressure")
    assert publishing.result() == ""
    expect_recovery(broker)


@pytest.mark.parametrize("limit", ["connections", pytest.param("descriptors", marks=full)])
def test_rejected_connections(deploy: Deploy, limit: str) -> None:
    most = 40 if limit == "connections" else 10_000
    limited, other, last = deploy(3, limits_connections_per_shard=most, sessions_hello_timeout="300s")
    if limit == "descriptors":
        limited.prefix = ["prlimit", "--nofile=512"]
        restart(limited)
        expect_recovery(other)
    cause = "limits.connections_per_shard" if limit == "connections" else "open file limit"
    with idle_connections(limited, 50 if limit == "connections" else 512):
        expect(other, "degraded", f"node {node_id(limited)}: .*{cause}")
        expect_impaired(limited, cause)
    expect_recovery(other, limited, last)


@full
def test_a_clock_that_is_ahead(deploy: Deploy) -> None:
    leader, follower, last = deploy(3)
    correct = dict(follower.env)
    follower.env.update(wrong_clock("+2h"))
    restart(follower)
    expect(leader, "degraded", rf"the clock of node {node_id(follower)} is 7\d\d\d s ahead of node \d's")
    expect_accepted(leader)
    follower.env = correct
    restart(follower)
    expect_recovery(leader, follower, last)


def test_partition_time_that_is_ahead_is_a_notice(deploy: Deploy) -> None:
    [broker] = deploy(1)
    correct = dict(broker.env)
    broker.env.update(wrong_clock("+2h"))
    restart(broker)
    expect_accepted(broker)
    broker.env = correct
    restart(broker)
    cause = r"the time of partition 1-0 .* is 7\d\d\d s ahead of the wall clock"
    expect_http(broker, "warning", cause)
    expect_impaired(broker, cause)
    report = status(broker)
    until(lambda: "\nlockgate_clock_skew_seconds 7" in broker.admin.send("GET", "/metrics").text)
    assert (report["health"], [one["severity"] for one in report["problems"]]) == ("healthy", ["notice"])
    expect_accepted(broker)
