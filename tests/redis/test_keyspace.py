"""Databases, flushing, INFO and the topic's default TTL. The differential test covers KEYS and RENAME."""

import pytest
import redis

from harness.caches import create_cache
from harness.resp import pairs


def test_databases_are_listed_and_flushed_separately(single):
    cache, keys = create_cache(single, 2), {b"key-%d" % number for number in range(3000)}
    with cache.connect() as connection:
        for database in (0, 15, 1):
            assert connection.pipeline([("SELECT", database), ("MSET", *pairs(keys, database))]) == ["OK", "OK"]
        assert sorted(connection.call("KEYS", "*")) == sorted(keys)
        assert connection.pipeline([("FLUSHDB",), ("DBSIZE",), ("SELECT", 0), ("DBSIZE",)]) == ["OK", 0, "OK", 3000]
        assert single.cli("cache", "get", cache.topic, "key-1", "__db15__:key-1").split() == ["0", "15"]
        assert connection.call("FLUSHALL", "ASYNC") == "OK"
    assert single.json("cache", "stats", cache.topic)["keys"] == 0


def test_info_sums_memory_keys_and_reads_over_the_partitions(single):
    cache = create_cache(single, 4, max_bytes="1MiB", eviction="evict_lru")
    with redis.from_url(cache.url(1)) as client:
        client.mset(dict.fromkeys("abcdefgh", "v"))
        client.expire("a", 3600)
        client.mget(*"abcxy")
        assert client.info("keyspace") == {"db1": {"keys": 8, "expires": 1, "avg_ttl": pytest.approx(3_600_000, 0.1)}}
        assert {"keyspace_hits": 3, "keyspace_misses": 2, "evicted_keys": 0}.items() <= client.info("stats").items()
        memory = client.info("memory")
    assert memory["used_memory"] == single.json("cache", "stats", cache.topic)["bytes"]
    assert (memory["maxmemory"], memory["maxmemory_policy"]) == (4 << 20, "allkeys-lru")


def test_expire_nx_replaces_the_topics_ttl_once(single):
    with create_cache(single, ttl_ms="1d").connect() as connection:
        for key, run in [("plain", connection.pipeline), ("block", lambda all_: connection.transaction(*all_))]:
            assert run([("INCR", key), ("EXPIRE", key, 3600, "NX")]) == [1, 1]
            assert run([("INCR", key), ("EXPIRE", key, 7200, "NX")]) == [2, 0]
            assert 3000 < connection.call("TTL", key) <= 3600
