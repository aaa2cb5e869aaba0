"""The delivery of keyspace notifications. The differential test covers each command's events."""

from concurrent.futures import ThreadPoolExecutor

from harness.caches import create_cache, create_private_cache, leader
from harness.resp import code
from support import brokers
from support.waiting import until

KEYS = [b"key-%d" % number for number in range(12)]


def listen(connection, classes):
    assert connection.call("CONFIG", "SET", "notify-keyspace-events", classes) == "OK"
    assert connection.call("PSUBSCRIBE", "__key*") == [b"psubscribe", b"__key*", 1]


def test_every_partition_sends_its_events_in_order(direct):
    cache = create_cache(direct, partitions=4)
    with cache.connect() as listener, cache.through(direct.nodes[2]).connect() as writer:
        listen(listener, "KA")
        direct.sync()
        assert writer.call("SELECT", 2) == "OK"
        writer.store(dict.fromkeys(KEYS, 1), "PX", 50)
        events = {}
        for _ in range(3 * len(KEYS)):
            channel, event = listener.read()[2:]
            events.setdefault(channel, []).append(event)
        assert events == {b"__keyspace@2__:" + key: [b"set", b"expire", b"expired"] for key in KEYS}


def test_only_applied_writes_of_the_chosen_classes_send_events(single):
    cache = create_cache(single, max_bytes="1MiB")
    with cache.connect() as listener, cache.connect() as writer:
        listen(listener, "E$")
        assert writer.call("LPUSH", "list", bytes(600_000)) == 1
        assert code(writer.transaction(("SET", "undone", 1), ("SET", "large", bytes(600_000)))) == "OOM"
        single.cli("cache", "put", cache.topic, "native", "v")
        assert listener.read()[2:] == [b"__keyevent@0__:set", b"native"]


def test_a_trim_or_persist_without_effect_sends_no_event(single):
    cache = create_cache(single)
    with cache.connect() as listener, cache.connect() as writer:
        writer.pipeline([("SET", "text", 1), ("RPUSH", "list", 1, 2)])
        listen(listener, "EA")
        assert [writer.call("GETEX", "text", "PERSIST"), writer.call("LTRIM", "list", 0, 1)] == [b"1", "OK"]
        assert [writer.call("LTRIM", "list", 1, 1), writer.call("DEL", "text")] == ["OK", 1]
        events = [listener.read()[2:] for _ in range(2)]
        assert events == [[b"__keyevent@0__:ltrim", b"list"], [b"__keyevent@0__:del", b"text"]]


def test_an_eviction_sends_an_event(single):
    cache = create_cache(single, max_bytes="1MiB", eviction="evict_lru")
    with cache.connect() as listener, cache.connect() as writer:
        listen(listener, "Ee")
        for key in KEYS:
            writer.store({key: bytes(100_000)})
        channel, key = listener.read()[2:]
        assert (channel, key in KEYS, writer.call("EXISTS", key)) == (b"__keyevent@0__:evicted", True, 0)


def test_no_event_is_lost_in_a_graceful_leader_change(tmp_path):
    with brokers.proxied(tmp_path, placement_balance="off") as cluster:
        cache = create_private_cache(cluster)
        node = cluster.partitions(cache.topic)[0]["leader"]

        def drain():
            cluster.cli("node", "drain", node)
            until(lambda: leader(cluster, cache) is not cluster.nodes[node])

        with cache.connect() as listener, cache.connect() as writer, ThreadPoolExecutor(1) as pool:
            listen(listener, "E$")
            cluster.sync()
            draining, keys = pool.submit(drain), []
            while not draining.done():
                keys.append(b"%d" % len(keys))
                writer.store({keys[-1]: 1})
            draining.result()
            writer.store({"last": 1})
            assert list(iter(lambda: listener.read()[-1], b"last")) == keys
