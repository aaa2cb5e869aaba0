"""Blocking reads, trimming, a full cache and failover. The differential test covers the replies."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.caches import create_cache, create_private_cache, leader
from harness.resp import code
from support import brokers

CREATE = ("XGROUP", "CREATE", "jobs", "workers", "$", "MKSTREAM")


def read_group(consumer, *options):
    return "XREADGROUP", "GROUP", "workers", consumer, *options, "STREAMS", "jobs", ">"


def ids(reply):
    return [id_ for _, entries in reply or [] for id_, _ in entries]


def test_a_read_waits_for_streams_in_any_partition(cache, resp):
    keys = [b"stream-%d" % number for number in range(6)]
    with cache.connect() as resp2, cache.connect(3) as resp3:
        for number, key in enumerate(keys):
            for reader in (resp2, resp3):
                reader.block("XREAD", "BLOCK", 0, "STREAMS", *keys, *[number] * len(keys))
            entry = [resp.call("XADD", key, number + 1, "f", "v"), [b"f", b"v"]]
            assert [resp2.read(), resp3.read()] == [[[key, [entry]]], {key: [entry]}]
        assert resp2.call("XREAD", "BLOCK", 10, "STREAMS", *keys, *"$" * len(keys)) is None


def test_a_read_from_the_end_gets_only_new_entries(cache, resp):
    resp.call("XADD", "jobs", "*", "f", "old")
    with cache.connect() as reader, ThreadPoolExecutor(1) as pool:
        reply, added = pool.submit(reader.call, "XREAD", "COUNT", 1, "BLOCK", 0, "STREAMS", "jobs", "$"), []
        while not reply.done():
            added.append([resp.call("XADD", "jobs", "*", "f", "new")])
        assert ids(reply.result()) in added


def test_each_entry_goes_to_one_blocked_consumer(cache, resp):
    assert resp.call(*CREATE) == "OK"
    with cache.connect() as ann, cache.connect() as bob:
        ann.block(*read_group("ann", "COUNT", 1, "BLOCK", 0))
        bob.block(*read_group("bob", "COUNT", 1, "BLOCK", 0))
        added = resp.transaction(*[("XADD", "jobs", "*", "f", "v")] * 2)
        assert sorted(ids(ann.read()) + ids(bob.read())) == added
    assert resp.call("XPENDING", "jobs", "workers") == [2, *added, [[b"ann", b"1"], [b"bob", b"1"]]]


def test_a_blocked_consumer_fails_when_its_group_is_removed(cache, resp):
    removals = [("XGROUP", "DESTROY", "jobs", "workers"), ("DEL", "jobs"), ("FLUSHDB",), ("SET", "jobs", 1)]
    with cache.connect() as consumer:
        for removal in removals:
            assert resp.call(*CREATE) == "OK"
            consumer.block(*read_group("ann", "BLOCK", 0))
            assert code(resp.call(*removal)) is None
            assert code(consumer.read()) == ("WRONGTYPE" if removal[0] == "SET" else "NOGROUP")


def test_approximate_trimming_keeps_at_least_the_threshold(resp):
    added = resp.transaction(*[("XADD", "jobs", "MAXLEN", "~", 250, "*", "f", "v")] * 600)
    kept = [id_ for id_, _ in resp.call("XRANGE", "jobs", "-", "+")]
    assert 250 <= len(kept) < 400
    assert kept == added[-len(kept) :]
    assert 0 < resp.call("XTRIM", "jobs", "MAXLEN", "~", 0, "LIMIT", 150) <= 150


def test_consumers_drain_a_full_cache(single):
    with create_cache(single, max_bytes="1MiB").connect() as connection:
        assert connection.call(*CREATE) == "OK"
        added = []
        for size in (32_000, 1000, 30, 0):
            replies = connection.pipeline([("XADD", "jobs", "*", "f", bytes(size))] * 50)
            assert code(replies[-1]) == "OOM"
            added += [reply for reply in replies if not code(reply)]
        assert ids(connection.call(*read_group("ann"))) == added
        assert connection.call("XAUTOCLAIM", "jobs", "workers", "bob", 0, 0, "COUNT", 200, "JUSTID")[1] == added
        drain = [("XACK", "jobs", "workers", *added), ("XDEL", "jobs", *added[:5]), ("XTRIM", "jobs", "MAXLEN", 0)]
        assert connection.pipeline(drain) == [len(added), 5, len(added) - 5]
        assert code(connection.call("XADD", "jobs", "*", "f", bytes(500_000))) is None


def test_pending_entries_have_a_bounded_reserve(single):
    with create_cache(single, max_bytes="1MiB").connect() as connection:
        groups = [f"{number:0100}" for number in range(60)]
        connection.pipeline([("XADD", "jobs", "*", "f", "v")] * 2000)
        connection.pipeline(("XGROUP", "CREATE", "jobs", group, 0) for group in groups)
        reads = [code(connection.call("XREADGROUP", "GROUP", group, "ann", "STREAMS", "jobs", ">")) for group in groups]
        assert (reads[10], reads[-1]) == (None, "OOM")
        assert connection.call("MEMORY", "USAGE", "jobs") < 18 << 20


@pytest.mark.full
def test_entries_are_added_and_delivered_once_across_a_leader_kill(tmp_path):
    with brokers.proxied(tmp_path, placement_balance="off") as cluster:
        cache = create_private_cache(cluster)
        victim, count = leader(cluster, cache), 100
        with cache.connect() as writer, cache.connect() as consumer, cache.connect() as idle:
            assert writer.call(*CREATE) == "OK"
            idle.block("XREAD", "BLOCK", 0, "STREAMS", "other", "$")
            with ThreadPoolExecutor(1) as pool:
                adding = pool.submit(lambda: [writer.call("XADD", "jobs", "*", "f", "v") for _ in range(count)])
                delivered = []
                for number in range(count):
                    consumer.block(*read_group("ann", "COUNT", 1, "BLOCK", 0))
                    if number == 10:
                        victim.kill()
                    delivered += ids(consumer.read())
            assert delivered == adding.result() == ids(writer.call("XREAD", "STREAMS", "jobs", 0))
            pending = writer.call("XPENDING", "jobs", "workers", "-", "+", 2 * count)
            assert [(id_, deliveries) for id_, _, _, deliveries in pending] == [(id_, 1) for id_ in delivered]
            assert [writer.call("XADD", "other", "*", "f", "v")] == ids(idle.read())
