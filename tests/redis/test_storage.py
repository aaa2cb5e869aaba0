"""Restarts, disk use, size limits, expiry and scans."""

import contextlib
import itertools
import random

import pytest

from harness.caches import create_cache, default_cache
from harness.resp import code
from support import brokers
from support.waiting import PATIENCE, until

KIB, MIB = 1 << 10, 1 << 20
# What `max_bytes` counts for each key, besides the key and its value.
OVERHEAD = 80


def restart(broker, stop="kill"):
    getattr(broker.process, stop)()
    broker.process.wait(PATIENCE)
    broker.launch()
    broker.wait_ready()


def contents(cache):
    with cache.connect() as connection:
        keys = set(connection.scan("COUNT", 1000))
        return {key: connection.pipeline([("GET", key), ("PEXPIRETIME", key)]) for key in keys}


def disk_use(broker):
    """Without the reserve, which is allocated in advance."""
    data, total = broker.directory / "data", 0
    for path in set(data.rglob("*")) - {data / "ballast" / "reserve"}:
        with contextlib.suppress(FileNotFoundError):
            total += path.stat().st_blocks * 512
    return total


@pytest.mark.parametrize("stop", ["terminate", "kill"])
def test_keys_and_their_expiry_times_survive_a_restart(tmp_path, stop):
    with brokers.single(tmp_path, shutdown_pre_drain="0ms") as cluster:
        cache = default_cache(cluster, partitions=3)
        for round_ in range(2):
            with cache.connect() as connection:
                connection.store({f"plain-{round_}-{number}": bytes([number]) * number for number in range(50)})
                connection.store({f"expiring-{round_}-{number}": number for number in range(50)}, "EX", 3600)
                changes = [("DEL", f"plain-{round_}-1"), ("PERSIST", f"expiring-{round_}-1"), ("INCR", "counter")]
                assert connection.pipeline(changes) == [1, 1, round_ + 1]
                before = contents(cache)
                connection.store({"brief": "v"}, "PX", 200)
            assert len(before) == 99 * (round_ + 1) + 1
            restart(cluster.nodes[1], stop)
            until(lambda before=before: contents(cache) == before)


def test_an_expired_key_does_not_return_after_a_crash(tmp_path):
    with brokers.single(tmp_path) as cluster:
        cache = default_cache(cluster)
        with cache.connect() as connection:
            connection.store({"brief": "v"}, "PX", 100)
            until(lambda: connection.call("GET", "brief") is None)
        restart(cluster.nodes[1])
        with cache.connect() as connection:
            assert connection.call("GET", "brief") is None


@pytest.mark.parametrize(
    "written", [192 * MIB, pytest.param(1024 * MIB, marks=pytest.mark.full)], ids=["short", "long"]
)
def test_disk_use_follows_live_data(tmp_path, written):
    with brokers.single(tmp_path, journal_max_bytes="32MiB", shards_count=2) as cluster:
        cache, broker, values = default_cache(cluster), cluster.nodes[1], random.Random(1)
        peak = 0
        with cache.connect() as connection:
            connection.store({"written-once": "v"}, "EX", 3600)
            for _ in range(written // (2 * MIB)):
                live = {b"key-%d" % number: values.randbytes(32 * KIB) for number in range(64)}
                connection.store(live)
                peak = max(peak, disk_use(broker))
        # Two journals, and a few copies of the 2 MiB of live data.
        assert peak < 96 * MIB
        before = contents(cache)
        assert {key: value for key, (value, _) in before.items()} == {**live, b"written-once": b"v"}
        restart(broker)
        assert contents(cache) == before


def test_a_full_cache_rejects_only_writes_that_grow_it(single):
    value = bytes(10 * KIB)
    fitting = MIB // (len("key-000") + len(value) + OVERHEAD)
    with create_cache(single, max_bytes="1MiB").connect() as connection:
        replies = connection.pipeline(("SET", f"key-{number:03}", value) for number in range(fitting + 5))
        assert replies[:fitting] == ["OK"] * fitting
        assert [code(reply) for reply in replies[fitting:]] == ["OOM"] * 5
        assert code(connection.call("SET", "key-000", value * 3)) == "OOM"
        assert connection.pipeline([("GET", "key-000"), ("DBSIZE",)]) == [value, fitting]
        assert connection.pipeline([("SET", "key-000", b"x" * len(value)), ("EXPIRE", "key-000", 3600)]) == ["OK", 1]
        assert connection.pipeline([("DEL", "key-001"), ("SET", "key-new", value)]) == [1, "OK"]


def test_lru_eviction_keeps_the_limit_and_prefers_unused_keys(single):
    cache, value = create_cache(single, max_bytes="1MiB", eviction="evict_lru"), bytes(2 * KIB)
    hot, cold = ([f"{name}-{number}" for number in range(40)] for name in ("hot", "cold"))
    with cache.connect() as connection:
        connection.store(dict.fromkeys(hot + cold, value))
        for batch in range(75):
            connection.store({f"filler-{batch}-{number}": value for number in range(20)})
            connection.call("MGET", *hot)
        until(lambda: single.json("cache", "stats", cache.topic)["bytes"] <= MIB)
        assert connection.call("DBSIZE") > 0.75 * MIB / len(value)
        # Eviction samples keys, so it is not exact.
        assert connection.call("EXISTS", *hot) >= 35
        assert connection.call("EXISTS", *cold) <= 10


def test_expired_keys_are_removed_without_being_read(single, cache, resp):
    resp.store({f"brief-{number}": "v" for number in range(2000)}, "PX", 100)
    resp.store({"lasting": "v"}, "EX", 3600)
    until(lambda: resp.call("DBSIZE") == 1)
    assert single.json("cache", "stats", cache.topic)["bytes"] == len("lasting") + 1 + OVERHEAD


def test_an_expired_key_is_missing_for_every_command(resp):
    expected = {"GET": None, "EXISTS": 0, "TTL": -2, "STRLEN": 0, "TYPE": "none", "DEL": 0, "PERSIST": 0, "INCR": 1}
    # One deadline for all, so the expiry of one key shows that it has passed.
    resp.store({"clock": 0}, "PX", 3_600_000)
    deadline = resp.call("PEXPIRETIME", "clock") - 3_600_000 + 300
    resp.store(dict.fromkeys(expected, 41), "PXAT", deadline)
    resp.store({"clock": 0}, "PXAT", deadline + 1000)
    until(lambda: resp.call("GET", "clock") is None)
    assert {name: resp.call(name, name) for name in expected} == expected
    assert resp.call("TTL", "INCR") == -1


def test_a_replaced_or_removed_expiry_does_not_fire(single):
    with create_cache(single).connect() as connection:
        changes = {"persisted": ["PERSIST"], "extended": ["EXPIRE", 3600], "overwritten": ["SET", "v"]}
        for key, (name, *arguments) in changes.items():
            # On a stalled machine the key can expire between the two commands.
            commands = [("SET", key, "v", "PX", 500), (name, key, *arguments)]
            until(lambda commands=commands: connection.pipeline(commands)[1])
        connection.store({"clock": 0}, "PX", 600)
        until(lambda: connection.call("GET", "clock") is None)
        assert connection.call("MGET", *changes) == [b"v"] * 3


def test_the_topics_ttl_applies_to_writes_without_an_expiry(single):
    with create_cache(single, ttl_ms="1h").connect() as connection:
        connection.pipeline([("SET", "set", 1), ("MSET", "mset", 1), ("INCR", "incr"), ("SET", "own", 1, "EX", 90_000)])
        assert all(3000 < connection.call("TTL", key) <= 3600 for key in ("set", "mset", "incr"))
        assert connection.call("INCR", "own") == 2
        assert connection.call("TTL", "own") > 80_000
        assert connection.pipeline([("PERSIST", "set"), ("TTL", "set")]) == [1, -1]


@pytest.mark.parametrize("partitions", [1, 4])
@pytest.mark.parametrize("change", ["grow", "shrink", "churn"])
def test_a_scan_returns_every_stable_key_while_others_change(single, partitions, change):
    cache, numbers = create_cache(single, partitions), itertools.count()
    stable, others = {b"stable-%d" % number for number in range(500)}, [b"old-%d" % number for number in range(2000)]
    everything = [*stable, *others]
    random.Random(1).shuffle(everything)
    with cache.connect() as scanner, cache.connect() as writer:
        writer.store(dict.fromkeys(everything, "v"))

        def mutate():
            if change != "grow" and others:
                writer.call("DEL", *others[:200])
                del others[:200]
            if change != "shrink" and len(everything) < 8000:
                added = [b"new-%d" % next(numbers) for _ in range(200)]
                writer.store(dict.fromkeys(added, "v"))
                everything.extend(added)
                others.extend(added)

        assert stable <= set(scanner.scan("COUNT", 50, between_pages=mutate)) <= set(everything)
        assert set(scanner.scan("COUNT", 1000)) == stable | set(others)
