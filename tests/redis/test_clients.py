"""redis-cli, redis-py and ioredis with their defaults, in every layout."""

import asyncio
import subprocess

import pytest
import redis
import redis.asyncio

from harness.caches import create_cache
from harness.clients import node_command, py_options, redis_cli
from harness.resp import encode
from support.brokers import ENVIRONMENT, LAYOUTS
from support.waiting import PATIENCE, unique

each_layout = pytest.mark.parametrize(
    "layout", [pytest.param(name, marks=() if name == "proxied" else pytest.mark.full) for name in LAYOUTS]
)


@each_layout
def test_redis_cli(cluster):
    cache, key = cluster.cache, unique("cli")
    assert redis_cli(cache, "SET", key, "two words", "EX", 3600) == "OK\n"
    assert redis_cli(cache, "GET", key) == redis_cli(cache, "-3", "GET", key) == "two words\n"
    assert redis_cli(cache, "-x", "SET", key, stdin=b"from\nstdin") == "OK\n"
    assert redis_cli(cache, stdin=f"STRLEN {key}\nDEL {key}\n".encode()) == "10\n1\n"
    keys = [f"{key}:{number}" for number in range(500)]
    summary = redis_cli(cache, "--pipe", stdin=b"".join(encode("SET", key, "v") for key in keys))
    assert "errors: 0, replies: 500" in summary
    assert set(redis_cli(cache, "--scan", "--pattern", f"{key}:*").split()) == set(keys)


@each_layout
@pytest.mark.parametrize("options", [{}, {"protocol": 2, "client_name": "app"}], ids=["defaults", "resp2"])
def test_redis_py(cluster, options):
    prefix = unique("py")
    text, binary, counter, missing = (f"{prefix}:{name}".encode() for name in ("text", "binary", "counter", "missing"))
    with redis.Redis(**py_options(cluster.cache), **options) as client:
        assert client.ping()
        assert client.client_getname() == options.get("client_name")
        assert [client.set(text, "one", ex=3600, nx=True), client.set(text, "two", nx=True)] == [True, None]
        assert client.set(text, "two", get=True, keepttl=True) == b"one"
        assert 3000 < client.ttl(text) <= 3600
        assert client.mset({binary: bytes(range(256)), counter: 40})
        assert client.mget(binary, missing) == [bytes(range(256)), None]
        pipeline = (
            client.pipeline(transaction=False).incr(counter, 2).incrbyfloat(counter, 0.1).getex(text, persist=True)
        )
        assert pipeline.ttl(text).execute() == [42, 42.1, b"two", -1]
        with pytest.raises(redis.ResponseError, match="not an integer"):
            client.incr(text)
        assert client.pipeline().incr(missing).getdel(missing).execute() == [1, b"1"]
        assert set(client.scan_iter(f"{prefix}:*", 100)) == {text, binary, counter}
        assert client.delete(text, binary, counter, missing) == 3


def test_redis_py_parses_the_descriptions_of_the_server(cache):
    for protocol in (2, 3):
        with redis.Redis(**py_options(cache), protocol=protocol) as client:
            info, commands = client.info(), client.command()
            assert (info["redis_version"].split(".")[0], info["loading"], info["role"]) == ("7", 0, "master")
            assert (commands["get"]["arity"], commands["mset"]["step_count"]) == (2, 2)
            assert client.command_count() == len(commands)


def test_redis_py_with_asyncio_and_a_connection_pool(cache):
    async def count():
        async with redis.asyncio.Redis(**py_options(cache)) as client:
            return await asyncio.gather(*(client.incr("counter") for _ in range(30)))

    assert sorted(asyncio.run(count())) == list(range(1, 31))


@each_layout
@pytest.mark.parametrize(
    "options", [{}, pytest.param({"protocol": 2}, marks=pytest.mark.full)], ids=["defaults", "resp2"]
)
def test_ioredis(cluster, options):
    command = node_command("tour.js", cluster.cache, **options)
    result = subprocess.run(command, capture_output=True, text=True, env=ENVIRONMENT, timeout=PATIENCE)
    assert (result.stderr, result.stdout) == ("", "passed\n")


def test_every_broker_serves_every_key(direct):
    cache = create_cache(direct, partitions=6)
    keys = [f"key-{number}" for number in range(40)]
    for round_, broker in enumerate(direct.nodes.values(), 1):
        with cache.through(broker).connect() as connection:
            assert connection.pipeline(("INCR", key) for key in keys) == [round_] * len(keys)
            assert (connection.call("DBSIZE"), len(set(connection.scan()))) == (len(keys), len(keys))


def test_no_reply_names_a_private_broker(proxied):
    with proxied.cache.connect() as connection:
        text = str(connection.pipeline([("INFO", "everything"), ("HELLO", 3), ("CLUSTER", "SLOTS")]))
    assert "redis_version" in text
    for broker in proxied.nodes.values():
        assert [name for name in ("listen", "peer_listen") if broker.settings[name] in text] == []


def test_the_command_line_shares_keys_with_redis_clients(single, cache, resp):
    resp.store({"from-redis": "one", "counter": 41})
    assert single.cli("cache", "get", cache.topic, "from-redis").strip() == "one"
    assert single.cli("cache", "incr", cache.topic, "counter").strip() == "42"
    single.cli("cache", "put", cache.topic, "from-cli", "two", "--ttl", "1h")
    assert resp.call("MGET", "from-cli", "counter") == [b"two", b"42"]
    assert 3000 < resp.call("TTL", "from-cli") <= 3600
