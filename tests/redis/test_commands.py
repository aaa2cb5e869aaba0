"""HyperLogLog, SORT, CONFIG, and the commands about clients."""

import itertools
from dataclasses import replace

import pytest
import redis

from harness.caches import create_cache, create_private_cache
from harness.reference import redis_server, require_redis_7_2
from harness.resp import code
from support import brokers
from support.waiting import unique, until


@pytest.fixture
def both(single, tmp_path):
    """Connections to Lockgate and to Redis."""
    with redis_server(tmp_path) as (server, _):
        require_redis_7_2(server)
        with create_cache(single).connect() as own, server.connect() as reference:
            yield own, reference


def same(both, *command):
    own, reference = (connection.call(*command) for connection in both)
    assert own == reference, command[:16]


def test_hyperloglogs_are_interchangeable_with_redis(both):
    for size in (0, 1, 100, 1500, 2000, 40_000):
        for elements in (range(size), ["a longer element", "", "12345678"], [""], range(-50, 0)):
            same(both, "PFADD", size, *elements)
            same(both, "PFCOUNT", size)
            same(both, "GETRANGE", size, 16, -1)
        for source, target in (both, both[::-1]):
            assert target.call("SET", "copy", source.call("GET", size), "EX", 3600) == "OK"
        for command in [("PFADD", "copy", *"abc"), ("PFMERGE", "all", "copy"), ("PFCOUNT", "all", "none")]:
            same(both, *command)
        same(both, "PERSIST", "copy")
    for value in (b"text", b"HYLL\0" + b"\xff" * 20, b"HYLL\1" + b"\xff" * 20):
        same(both, "SET", "bad", value)
        same(both, "PFCOUNT", "bad")


def test_sort_matches_redis(both):
    same(both, "RPUSH", "list", 3, 10, -1.5, 2)
    same(both, "ZADD", "zset", 1, 10, 2, 3, 3, "x")
    same(both, "MSET", "w3", 1, "w10", 20, "w2", 3)
    for element in (3, 10, 2):
        same(both, "HSET", f"h{element}", "f", -element)
    for parts in itertools.product(
        ["SORT list", "SORT zset", "SORT_RO list", "SORT none", "SORT w3"],
        ["", "BY w*", "BY h*->f", "BY nosort"],
        ["", "DESC LIMIT 1 2", "ALPHA LIMIT -1 -1", "LIMIT 9 1", "LIMIT 1"],
        ["", "GET # GET h*->f GET h*", "GET w* STORE out"],
    ):
        same(both, *" ".join(parts).split())
        same(both, "LRANGE", "out", 0, -1)
    same(both, "SADD", "large", *range(20_000))
    same(both, "SORT", "large", "DESC")


def test_getkeys_matches_redis(both):
    lines = "MSET a 1 b 2,BLPOP a b 0,EVAL s 1 a b,EVAL s 0,SORT a STORE b,ZUNIONSTORE a 1 b,MEMORY USAGE a,ECHO a,NO a"
    for line in f"{lines},XGROUP CREATE a g $,XINFO STREAM a,XREAD COUNT 1 STREAMS a b 0 0,SET a".split(","):
        same(both, "COMMAND", "GETKEYS", *line.split())


def test_config_set_is_atomic(single, cache, resp):
    assert resp.call("CONFIG", "SET", "maxmemory", "64mb", "MAXMEMORY-POLICY", "allkeys-lru") == "OK"
    assert single.topic_settings(cache.topic)["max_bytes"] == "16MiB"
    for rest in [("save", ""), ("maxmemory", "2mb"), ("maxmemory", "x"), ("notify-keyspace-events", "?")]:
        assert rest[0] in resp.call("CONFIG", "SET", "maxmemory-policy", "noeviction", *rest).text
    assert resp.call("CONFIG", "GET", "MAX*", "no") == [b"maxmemory", b"67108864", b"maxmemory-policy", b"allkeys-lru"]


def test_only_a_valid_config_set_creates_the_cache(single, cache):
    namespace = unique("new")
    with replace(cache, user=f"default:{namespace}").connect() as resp:
        assert resp.call("CONFIG", "GET", "notify*") == [b"notify-keyspace-events", b""]
        assert code(resp.call("CONFIG", "SET", "maxmemory", 1)) == "ERR"
        assert f"default/{namespace}/cache" not in single.topics()
        assert resp.call("CONFIG", "SET", "notify-keyspace-events", "Egx") == "OK"
        assert resp.call("CONFIG", "GET", "notify*")[1] == b"gxE"


def test_config_set_applies_to_the_next_write_through_a_gateway(proxied):
    cache = create_private_cache(proxied)
    with cache.connect() as listener, cache.connect() as writer:
        listener.call("PSUBSCRIBE", "__key*")
        for flags, payload in [("KA", b"set"), ("EA", b"k")] * 3:
            commands = [("CONFIG", "SET", "notify-keyspace-events", flags), ("SET", "k", 1), ("WAIT", 1, 0)]
            assert writer.pipeline(commands) == ["OK", "OK", 1]
            assert listener.read()[3] == payload


@pytest.fixture
def unshared(tmp_path):
    """A broker requires credentials once it has a key."""
    with brokers.single(tmp_path) as cluster:
        yield cluster


def test_commands_need_their_grants(unshared):
    cache = create_cache(unshared)
    commands = [("CLIENT", "LIST"), ("SORT", "k"), ("CONFIG", "GET", "*"), ("CONFIG", "SET", "maxmemory", 0)]
    for grant, allowed in [
        (f"subscribe:topic:{cache.topic}", [0, 1, 2]),
        (f"publish:topic:{cache.topic}", [2]),
        (f"configure:topic:{cache.topic}", [2, 3]),
        ("manage:topic:other", []),
    ]:
        key = unshared.cli("key", "create", unique("key"), "--grant", grant).strip()
        with replace(cache, password=key).connect() as resp:
            expected = [None if at in allowed else "NOPERM" for at in range(len(commands))]
            assert list(map(code, resp.pipeline(commands))) == expected, grant


def test_client_list_has_one_cache_on_all_brokers(direct):
    cache, other = create_cache(direct), create_cache(direct)
    with redis.from_url(cache.url()) as client, other.connect(), cache.through(direct.nodes[2]).connect() as listener:
        listener.call("SUBSCRIBE", "news")
        with cache.through(direct.nodes[3]).connect() as worker:
            *_, number = worker.pipeline([("CLIENT", "SETNAME", "worker"), ("SELECT", 2), ("CLIENT", "ID")])
            worker.block("BLPOP", "jobs", 0)
            until(lambda: sorted(one["flags"] for one in client.client_list()) == ["N", "P", "b"])
            [listed] = client.client_list(client_id=[str(number)])
            assert (listed["name"], listed["db"], listed["cmd"]) == ("worker", "2", "blpop")
            assert listed["laddr"] == cache.address
            assert [one["sub"] for one in client.client_list("pubsub")] == ["1"]
        until(lambda: len(client.client_list()) == 2)


def test_info_counts_clients_and_commands(cache):
    with redis.from_url(cache.url()) as client:
        with cache.connect() as worker:
            assert [worker.call("GET", key) for key in range(20)] == [None] * 20
            worker.block("BLPOP", "jobs", 0)
            until(lambda: client.info("clients") == {"connected_clients": 2, "blocked_clients": 1})
            assert len(client.client_list()) == 2
        until(lambda: client.info("clients") == {"connected_clients": 1, "blocked_clients": 0})
        assert client.info("commandstats")["cmdstat_get"]["calls"] == 20
        assert client.info("stats")["total_commands_processed"] > 20


def test_memory_usage_adds_up_to_used_memory(cache, resp):
    resp.pipeline([("SET", "a", "value"), ("RPUSH", "b", *range(100))])
    *sizes, missing = resp.pipeline(("MEMORY", "USAGE", key, "SAMPLES", 0) for key in "abc")
    with redis.from_url(cache.url()) as client:
        assert (sum(sizes), missing) == (client.info("memory")["used_memory"], None)


def test_randomkey_reaches_every_key_of_its_database(single, resp):
    assert resp.pipeline([("SET", "other", 1), ("SELECT", 1), ("RANDOMKEY",)]) == ["OK", "OK", None]
    resp.store(dict.fromkeys("abc", 1))
    until(lambda: set(resp.pipeline([("RANDOMKEY",)] * 200)) == {b"a", b"b", b"c"})
    with create_cache(single).connect() as whole:
        assert whole.transaction(("RANDOMKEY",), ("SET", "k", 1), ("RANDOMKEY",)) == [None, "OK", b"k"]


def test_reset_restores_a_new_connection(single, resp):
    channel = unique("channel")
    with single.cache.connect(3) as plain:
        plain.pipeline([("CLIENT", "SETNAME", "a"), ("CLIENT", "TRACKING", "ON"), ("SELECT", 1), ("MULTI",)])
        assert plain.pipeline([("RESET",), ("SUBSCRIBE", channel), ("RESET",)])[::2] == ["RESET"] * 2
        assert {b"name=", b"flags=N", b"db=0", b"resp=2"} <= set(plain.call("CLIENT", "INFO").split())
        assert plain.call("PUBLISH", channel, "m") == 0
    resp.pipeline([("SET", channel, "private"), ("RESET",)])
    assert code(resp.call("GET", channel)) == "NOAUTH"


def test_errors_name_the_missing_feature(resp):
    for command, feature in [("FCALL", "functions"), ("GEOADD", "geo commands"), ("JSON.GET", "modules")]:
        assert f"no {feature}" in resp.call(command, "k").text
