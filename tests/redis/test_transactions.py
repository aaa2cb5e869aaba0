"""Isolation, watches, and commands on several keys that fail."""

import pytest

from harness.caches import create_cache
from harness.resp import code, pairs
from support import brokers
from support.waiting import concurrently, until

KIB, MIB = 1 << 10, 1 << 20


@pytest.mark.parametrize("layout", ["single", pytest.param("proxied", marks=pytest.mark.full)])
def test_concurrent_transfers_are_never_seen_in_part(cluster):
    cache, (debit, credit) = create_cache(cluster, 4), ("{bank}:debit", "{bank}:credit")
    script = "return {redis.call('decr', KEYS[1]), redis.call('incr', KEYS[2])}"
    steps = [
        lambda connection: connection.transaction(("DECR", debit), ("INCR", credit)),
        lambda connection: connection.call("EVAL", script, 2, debit, credit),
        lambda connection: [int(one or 0) for one in connection.call("MGET", debit, credit)],
    ]

    def repeat(step):
        with cache.connect() as connection:
            return {sum(step(connection)) for _ in range(25)}

    assert concurrently(repeat, steps * 2) == [{0}] * 6
    with cache.connect() as connection:
        assert connection.call("GET", credit) == b"100"


def test_every_change_of_a_watched_key_fails_the_transaction(cache, resp):
    changes = [("SET", "k", 1), ("DEL", "k"), ("EXPIRE", "k", 3600), ("RENAME", "k", "{k}2"), ("FLUSHDB",)]
    others = [("GET", "k"), ("SETNX", "k", 2), ("SET", "{k}2", 1), ("DEL", "{k}2")]
    with cache.connect() as other:
        for command in changes + others:
            assert resp.pipeline([("SET", "k", 1), ("WATCH", "k")]) == ["OK", "OK"]
            assert not code(other.call(*command))
            assert resp.transaction(("INCR", "k")) == (None if command in changes else [2]), command
        assert resp.call("WATCH", "missing") == "OK"
        assert other.pipeline([("INCR", "missing"), ("DEL", "missing")]) == [1, 1]
        assert resp.transaction(("INCR", "missing")) is None


def test_the_expiry_of_a_watched_key_fails_the_transaction(resp):
    # On a stalled machine the key can expire before it is watched.
    until(lambda: resp.pipeline([("UNWATCH",), ("SET", "k", 1, "PX", 500), ("WATCH", "k"), ("EXISTS", "k")])[-1])
    until(lambda: resp.call("GET", "k") is None)
    assert resp.transaction(("INCR", "k")) is None


@pytest.mark.parametrize("count", [3, 1500], ids=["one-request", "many-keys"])
def test_a_write_of_several_keys_that_fails_changes_none(single, count):
    keys, script = [f"key-{number}" for number in range(count)], "redis.call('del', 'old') redis.pcall(unpack(ARGV))"
    with create_cache(single, max_bytes="1MiB", max_batch_bytes="1MiB").connect() as connection:
        connection.store({"old": "v", "filler": bytes(700 * KIB)})
        for last, error in [
            (("k", bytes(400 * KIB)), "OOM"),
            (("k", bytes(MIB)), "ERR"),
            ((bytes(17 * KIB), 1), "ERR"),
        ]:
            replies = [
                connection.call("MSET", "old", "changed", *pairs(keys, 1), *last),
                connection.call("MSETNX", *pairs(keys, 1), *last),
                connection.transaction(("DEL", "old"), ("MSET", *pairs(keys, 1), *last)),
                connection.call("EVAL", script, 0, "SET", *last),
            ]
            assert list(map(code, replies)) == [error] * 4
        assert code(connection.call("DEL", "old", *keys, bytes(17 * KIB))) == "ERR"
        assert code(connection.call("RENAME", "old", bytes(17 * KIB))) == "ERR"
        assert connection.pipeline([("GET", "old"), ("DBSIZE",)]) == [b"v", 2]


def test_the_command_line_finds_tagged_keys(single, cache, resp):
    keys = [f"{{user}}:{number}" for number in range(8)]
    assert resp.transaction(("MSET", *pairs(keys, "v"))) == ["OK"]
    assert single.cli("cache", "get", cache.topic, *keys).split() == ["v"] * 8
    assert sorted(one["keys"] for one in single.json("cache", "stats", cache.topic)["partitions"]) == [0, 0, 0, 8]


@pytest.mark.parametrize("count", [3, 20])
def test_an_mset_beyond_max_batch_bytes_is_stored(single, count):
    with create_cache(single, max_batch_bytes="1MiB").connect() as connection:
        assert connection.call("MSET", *pairs(list(range(count)), bytes(900 * KIB))) == "OK"
        assert connection.call("DBSIZE") == count


@pytest.mark.full
def test_an_mset_beyond_the_limits_of_a_transaction_is_stored(tmp_path):
    with brokers.single(tmp_path, limits_frame_bytes="64MiB") as cluster, create_cache(cluster).connect() as connection:
        assert connection.call("MSET", *pairs(list(range(60)), bytes(900 * KIB))) == "OK"
        assert connection.call("DBSIZE") == 60


@pytest.mark.parametrize("layout", ["single", pytest.param("proxied", marks=pytest.mark.full)])
def test_a_transaction_writes_renames_and_reads_16_mib(cluster):
    value = bytes(16 * MIB)
    with create_cache(cluster).connect() as connection:
        assert connection.transaction(("SET", "k", value)) == ["OK"]
        assert connection.call("RENAME", "k", "moved") == "OK"
        assert connection.transaction(("GETDEL", "moved")) == [value]


def test_bitfield_changes_a_large_string_many_times(resp):
    assert resp.call("SETRANGE", "bits", 999_999, "x") == 1_000_000
    increment = ("INCRBY", "u16", 0, 1)
    assert resp.call("BITFIELD", "bits", *increment * 10_000) == list(range(1, 10_001))
    assert resp.call("BITFIELD", "bits", *increment * 2) == [10_001, 10_002]
