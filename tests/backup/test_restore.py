"""Restores after the loss of every disk, and after a topic's deletion."""

import json
import random
import subprocess
from dataclasses import replace

from harness.postgres import start_server
from support.broker import background, environment
from support.waiting import until

from rig.brokers import PREFIX, TRANSFER_TIMEOUT, URL, cluster, kcat, problems, records, run_long, standalone, status
from rig.relay import Relay

ANN = ("ann", "a password that survives")
KEYS = [f"key-{number}" for number in range(8)]
JOBS = [f"job-{number}" for number in range(100)]
ORDER_BYTES = 1024


def latest_values(node):
    """Replicas compact independently, so only each key's last record is comparable."""
    last = {record["key"]: record for record in records(node, "prices")}
    return {key: record for key, record in last.items() if record.get("value") is not None}


def group_offsets(node):
    return [
        (one["topic"], one["partition"], one["offset"])
        for one in node.json("group", "describe", "billing")["partitions"]
    ]


def read_invoices(node, count):
    """Reads and commits as a member of a Kafka consumer group, and returns the offsets."""
    return [
        int(line) for line in kcat(node, "-c", count, "-f", r"%o\n", "-G", "billing", "invoices", login=ANN).split()
    ]


def describe(node):
    """The state that the load leaves unchanged."""
    return {
        "topics": {
            (one["topic"], one["kind"], one["partitions"])
            for one in node.json("topic", "list")
            if "/__" not in one["topic"]
        },
        "grants": {one["name"]: one["grants"] for one in node.json("user", "list")},
        "invoices": records(node, "invoices"),
        "prices": latest_values(node),
        "sessions": node.cli("cache", "get", "sessions", *KEYS),
        "group": group_offsets(node),
        "cursors": [(one["cursor"], one["offset"]) for one in node.json("cursor", "list", "invoices")],
    }


def populate(node, orders):
    """Creates one of everything, and returns the jobs that are not settled."""
    node.cli("user", "create", ANN[0], "--grant", "subscribe:topic:invoices", stdin=ANN[1])
    node.cli("user", "create", "CN=app", "--grant=all:topic:*", "--grant=deny-read:topic:prices", stdin=ANN[1])
    node.cli("topic", "create", "orders", "--partitions", 3)
    node.cli("topic", "create", "invoices")
    node.cli("topic", "create", "prices", "-c", "cleanup=compact", "-c", "min_dirty_ratio=0", "-c", "segment_ms=1s")
    node.cli("topic", "create", "sessions", "--kind", "cache", "--partitions", 2)
    node.cli("queue", "create", "jobs", "--partitions", 2)

    prices = [{"key": key, "value": f"{key}.{version}"} for version in range(20) for key in KEYS]
    prices.append({"key": KEYS[0], "value": None})
    node.cli("produce", "prices", "--format", "json", stdin="\n".join(map(json.dumps, prices)))
    lines = (f"{number}:{random.randbytes(ORDER_BYTES // 2).hex()}\n" for number in range(orders))
    node.cli("produce", "orders", "--key-separator", ":", "--header", "source=test", stdin="".join(lines))
    node.produce("invoices", *range(100))
    assert read_invoices(node, 40) == list(range(40))
    node.cli("cursor", "set", "invoices", "audit", "--to", "offset:7")
    for key in KEYS:
        node.cli("cache", "put", "sessions", key, f"value of {key}")
    node.cli("queue", "put", "jobs", "--key-separator", ":", stdin="".join(f"{job}:{job}\n" for job in JOBS))
    settled = node.cli("queue", "take", "jobs", "--max", 60).split()
    assert len(set(settled)) == 60
    until(lambda: len(records(node, "prices")) < len(prices))
    return sorted(set(JOBS) - set(settled))


def assert_restored(node, state, open_jobs):
    assert describe(node) == state
    assert sorted(node.cli("queue", "take", "jobs", "--wait", "3s").split()) == open_jobs
    assert read_invoices(node, 1) == [40]


def high_watermarks(node):
    return [one["high_watermark"] or 0 for one in node.json("topic", "describe", "orders")["partitions"]]


def by_partition(found):
    return [[record for record in found if record["partition"] == partition] for partition in range(3)]


def destroy(nodes):
    for node in nodes.values():
        node.kill()
    for node in nodes.values():
        node.wipe()


def finished_restore(node):
    """None while the restore runs, or the catalog has no leader."""
    result = node.try_cli("--json", "backup", "status")
    restore = json.loads(result.stdout)["restore"] if result.returncode == 0 else None
    return restore if restore and restore["done"] else None


def test_a_loaded_cluster_is_restored_into_a_larger_one_that_loses_its_leader(store, access, tmp_path):
    orders = 12_000
    with cluster(tmp_path / "source", 3, access) as source:
        node = source[1]
        open_jobs = populate(node, orders)
        state = describe(node)
        load = node.command("bench", "produce", "--topic", "orders", "--size", 100, "--rate", 300, "--seconds", 120)
        with background(load, env=environment(), stdout=subprocess.DEVNULL) as producer:
            until(lambda: sum(high_watermarks(node)) > orders + 300)
            acknowledged = high_watermarks(node)
            point = run_long(node, "backup", "create")["id"]
            published = by_partition(records(node, "orders"))
            assert producer.poll() is None
            destroy(source)

    archive = f"{PREFIX}/{point.split('-')[0]}/"
    objects = store.objects(archive)
    with (
        Relay(store.address, orders * ORDER_BYTES // 2) as relay,
        cluster(tmp_path / "target", 4, replace(access, address=relay.address)) as target,
    ):
        target[1].cli("backup", "restore", "--from", URL, "--point", point, "--no-wait")
        assert relay.stalled.wait(TRANSFER_TIMEOUT)
        leader = target.settle()
        assert not status(leader)["restore"]["done"]
        leader.kill()
        relay.resume()
        node = target.settle()
        leader.start()
        restore = until(lambda: finished_restore(node), TRANSFER_TIMEOUT)
        assert (restore["point"], restore["failed"]) == (point, False)

        for restored, original, end in zip(by_partition(records(node, "orders")), published, acknowledged, strict=True):
            assert len(restored) >= end
            assert restored == original[: len(restored)]
        assert_restored(node, state, open_jobs)
        node.produce("invoices", "after the restore")
        assert records(node, "invoices")[-1]["offset"] == 100
        # The new cluster backs itself up into an archive of its own.
        assert run_long(node, "backup", "create")["id"].split("-")[0] != point.split("-")[0]
        # An upload that the source had in flight may have arrived after the listing.
        assert store.objects(archive).items() >= objects.items()


def test_a_cluster_is_restored_with_the_postgres_backend(access, tmp_path):
    with start_server() as server:
        with cluster(tmp_path / "source", 2, access, server.create_database().url()) as source:
            open_jobs = populate(source[1], 100)
            state, orders = describe(source[1]), records(source[1], "orders")
            point = run_long(source[1], "backup", "create")["id"]
            destroy(source)

        with cluster(tmp_path / "target", 1, replace(access, url=None), server.create_database().url()) as target:
            restore = run_long(target[1], "backup", "restore", "--from", URL, "--point", point)
            assert (restore["done"], restore["failed"]) == (True, False)
            assert restore["notes"], "the lowered replication factors are reported"
            assert records(target[1], "orders") == orders
            assert_restored(target[1], state, open_jobs)


def test_a_deleted_topic_is_restored_and_held_until_its_release(access, tmp_path):
    with standalone(tmp_path / "broker", access) as node:
        node.cli("topic", "create", "orders")
        node.produce("orders", *range(50))
        original = records(node, "orders")
        run_long(node, "backup", "create")
        assert "orders" in node.error("backup", "restore", "--topic", "orders")

        node.cli("topic", "delete", "orders")
        run_long(node, "backup", "restore", "--topic", "orders")
        run_long(node, "backup", "restore", "--topic", "orders", "--as", "copy")
        assert records(node, "orders") == records(node, "copy") == original

        assert status(node)["held"] == 2
        until(lambda: problems(node, "retention is on hold"))
        node.cli("backup", "release")
        until(lambda: status(node)["held"] == 0 and not problems(node, "retention is on hold"))
