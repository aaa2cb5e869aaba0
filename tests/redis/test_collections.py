"""Blocking pops, and collections after a restart or a restore. The differential test covers the replies."""

import socket
import subprocess

import pytest
from launcher import BINARY

from harness.caches import Cache, create_private_cache, default_cache, leader, wait_served
from harness.resp import code
from support import brokers
from support.waiting import PATIENCE, until


def test_a_pop_waits_for_keys_in_any_partition(cache, resp):
    keys = [f"queue-{number}" for number in range(8)]
    with cache.connect() as waiter:
        for key in keys:
            waiter.block("BLPOP", *keys, 0)
            assert resp.call("RPUSH", key, "job") == 1
            assert waiter.read() == [key.encode(), b"job"]
        assert resp.pipeline(("RPUSH", key, "job") for key in keys) == [1] * 8
        assert [waiter.call("BRPOP", *keys, 0)[0].decode() for _ in keys] == keys
        assert waiter.call("BLPOP", *keys, 0.05) is None


def test_a_client_that_disconnects_while_blocked_takes_no_element(cache, resp):
    for command in [("BLPOP", "{q}", 0), ("BLMOVE", "{q}", "{q}:taken", "LEFT", "LEFT", 0)]:
        with cache.connect() as gone, cache.connect() as waiter:
            gone.block(*command)
            waiter.block("BLPOP", "{q}", 0)
            # The broker sees the same as after a close, and its own close shows that it has noticed.
            gone.socket.shutdown(socket.SHUT_WR)
            assert gone.replies_until_closed() == []
            assert resp.call("RPUSH", "{q}", "first", "second") == 2
            assert waiter.read() == [b"{q}", b"first"]
        assert resp.pipeline([("LPOP", "{q}", 5), ("EXISTS", "{q}:taken")]) == [[b"second"], 0]


def test_blocked_clients_keep_waiting_through_a_leader_kill(tmp_path):
    with brokers.proxied(tmp_path, placement_balance="off") as cluster:
        cache = create_private_cache(cluster)
        with cache.connect() as popper, cache.connect() as mover, cache.connect(3) as ranker, cache.connect() as writer:
            popper.block("BRPOP", "jobs", 0)
            mover.block("BLMOVE", "inbox", "running", "LEFT", "RIGHT", 0)
            ranker.block("BZPOPMIN", "due", 0)
            assert writer.call("HSET", "before", "field", 1) == 1
            leader(cluster, cache).kill()
            writes = [("LPUSH", "jobs", "a", "b"), ("RPUSH", "inbox", "c"), ("ZADD", "due", 2, "e", 1.5, "d")]
            assert writer.pipeline(writes) == [2, 1, 2]
            assert [popper.read(), mover.read(), ranker.read()] == [[b"jobs", b"a"], b"c", [b"due", b"d", b"1.5"]]
            reads = [("LRANGE", key, 0, -1) for key in ("jobs", "inbox", "running")]
            reads += [("ZRANGE", "due", 0, -1), ("HGET", "before", "field")]
            assert writer.pipeline(reads) == [[b"b"], [], [b"c"], [b"e"], b"1"]


def stream_changes(key, size):
    yield "EVAL", "for at = 1, ARGV[1] do redis.call('xadd', KEYS[1], at, 'f', at) end", 1, key, min(size, 300)
    yield "XADD", key, "MINID", 2, "*", "other", "fields"
    yield "XGROUP", "CREATE", key, "group", 0
    yield "XREADGROUP", "GROUP", "group", "ann", "COUNT", 200, "STREAMS", key, ">"
    yield from [("XACK", key, "group", 2), ("XDEL", key, 3), ("XCLAIM", key, "group", "bob", 0, 4)]
    yield "XGROUP", "CREATE", f"{key}:empty", "group", "$", "MKSTREAM"


def fill(cache, prefix):
    """Small and large collections, with changes that are not idempotent or that are random."""
    with cache.connect() as connection:
        for size in (5, 3000):
            hash_, list_, set_, zset = (f"{{{prefix}-{size}}}:{kind}" for kind in ("hash", "list", "set", "zset"))
            twice = [number for number in range(size) for _ in range(2)]
            commands = [("HSET", hash_, *twice), ("RPUSH", list_, *range(size)), ("SADD", set_, *range(size))]
            commands += [("ZADD", zset, *twice), ("HINCRBY", hash_, 1, 41), ("LPOP", list_), ("SPOP", set_)]
            commands += [("ZINCRBY", zset, 0.5, 2), ("EXPIRE", zset, 3600), ("COPY", hash_, f"{hash_}:copy")]
            commands += [("HDEL", hash_, 0), ("APPEND", f"{hash_}:text", "ab"), ("SETBIT", f"{hash_}:text", 100, 1)]
            commands += [("SETRANGE", f"{hash_}:text", at * size, "cd") for at in (20, 10)]
            commands += [("PFADD", f"{hash_}:counter", *range(size)), *stream_changes(f"{hash_}:stream", size)]
            assert list(filter(code, connection.pipeline(commands))) == []


def contents(cache):
    with cache.connect(3) as connection:
        readers = {
            "string": lambda key: connection.call("GET", key),
            "hash": lambda key: connection.call("HGETALL", key),
            "list": lambda key: connection.call("LRANGE", key, 0, -1),
            "set": lambda key: sorted(connection.call("SMEMBERS", key)),
            "zset": lambda key: connection.call("ZRANGE", key, 0, -1, "WITHSCORES"),
            "stream": lambda key: {
                name: value
                for name, value in connection.call("XINFO", "STREAM", key, "FULL", "COUNT", 0).items()
                if not name.startswith(b"radix-tree")
            },
        }
        keys = connection.scan("COUNT", 1000)
        return {key: (readers[connection.call("TYPE", key)](key), connection.call("PEXPIRETIME", key)) for key in keys}


@pytest.mark.parametrize("stop", ["terminate", "kill"])
def test_collections_survive_a_restart(tmp_path, stop):
    with brokers.single(tmp_path, shutdown_pre_drain="0ms") as cluster:
        cache, broker = default_cache(cluster, partitions=2), cluster.nodes[1]
        for round_ in (1, 2):
            fill(cache, round_)
            before = contents(cache)
            assert len(before) == 18 * round_
            getattr(broker.process, stop)()
            broker.process.wait(PATIENCE)
            broker.launch()
            broker.wait_ready()
            assert contents(cache) == before


def test_collections_are_restored_from_a_backup(tmp_path):
    store, key = tmp_path / "store", tmp_path / "backup.key"
    store.mkdir()
    subprocess.run([BINARY, "backup", "key", "--file", key], check=True, capture_output=True, timeout=PATIENCE)
    with brokers.single(tmp_path, object_store_url=f"file://{store}", object_store_key_file=key) as cluster:
        cache = default_cache(cluster, partitions=2)
        for round_ in (1, 2):
            fill(cache, round_)
            cluster.cli("backup", "create")
        before = contents(cache)
        assert len(before) == 36
        cluster.cli("topic", "delete", "cache")
        until(lambda: "cache" not in cluster.topics())
        cluster.cli("backup", "restore", "--topic", "cache")
        assert contents(wait_served(cluster, Cache(cluster.address))) == before


@pytest.mark.parametrize(("add", "scan"), [("HSET", "HSCAN"), ("ZADD", "ZSCAN"), ("SADD", "SSCAN")])
@pytest.mark.parametrize(("length", "pages"), [(64, 1), (65, 4)])
def test_a_small_collection_with_long_elements_is_scanned_in_pages(resp, add, scan, length, pages):
    members = [b"%0*d" % (length, number) for number in range(72)]
    key = f"{scan}:{length}"
    resp.pipeline((add, key, *{"HSET": (one, 1), "ZADD": (1, one), "SADD": (one,)}[add]) for one in members)
    cursor = b"0"
    found = []
    for left in reversed(range(pages)):
        cursor, page = resp.call(scan, key, cursor, "COUNT", 20)
        found += page[:: 1 if add == "SADD" else 2]
        assert (cursor == b"0") == (left == 0)
    assert sorted(found) == members
