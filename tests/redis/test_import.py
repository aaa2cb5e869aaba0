"""`lockgate cache import` against a Redis server."""

import json
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest
from launcher import BINARY, HOST, free_address

from harness.caches import alter, create_cache
from harness.reference import redis_server
from support.brokers import ENVIRONMENT
from support.waiting import PATIENCE, unique

PASSWORD = "s3cret@/:word"


@pytest.fixture
def source(tmp_path):
    with redis_server(tmp_path / "redis", databases=20, requirepass=PASSWORD) as (server, _):
        yield replace(server, password=PASSWORD)


def unused_port():
    return free_address().split(":")[1]


def whole(source):
    return source.url().removesuffix("/0")


def run(cluster, topic, url, *options, **variables):
    command = [BINARY, "--server", cluster.address, "--api-key", cluster.nodes[1].key, "--json", "cache", "import"]
    command += [topic, "--from", url, *map(str, options)]
    result = subprocess.run(command, text=True, capture_output=True, env=ENVIRONMENT | variables, timeout=PATIENCE)
    assert "s3cret" not in result.stdout + result.stderr
    return result


def imported(*arguments, **variables):
    """The number of copied keys, and the reason for each skipped key or database."""
    result = run(*arguments, **variables)
    assert result.returncode == 0, result.stderr
    *skipped, summary = map(json.loads, result.stdout.splitlines())
    return summary["copied"], {one.get("key", one["database"]): one["reason"] for one in skipped}


def contents(connection):
    def read(key):
        match connection.call("TYPE", key):
            case "string":
                return connection.call("GET", key)
            case "hash":
                flat = connection.call("HGETALL", key)
                return dict(zip(flat[::2], flat[1::2], strict=True))
            case "set":
                return set(connection.call("SMEMBERS", key))
            case "zset":
                flat = connection.call("ZRANGE", key, 0, -1, "WITHSCORES")
                return list(zip(flat[::2], map(float, flat[1::2]), strict=True))
        return connection.call("LRANGE", key, 0, -1)

    return {key: (read(key), connection.call("TTL", key) > 0) for key in connection.scan()}


def test_every_type_is_copied_with_its_ttl(single, source):
    cache, twice = create_cache(single, 4, ttl_ms="1h"), [number for number in range(3500) for _ in range(2)]
    with source.connect() as theirs, cache.connect() as ours:
        theirs.store({f"key-{number}": number for number in range(1500)})
        commands = [("SET", b"\xff\r\n", b"", "EX", 5000), ("HSET", "{a}hash", *twice), ("SADD", "set", *twice)]
        commands += [("ZADD", "zset", "-inf", "low", 0.1, "tenth", *twice), ("RPUSH", "list", *twice)]
        commands += [("EXPIRE", "list", 5000), ("SELECT", 15), ("SADD", "set", "other")]
        theirs.pipeline(commands)
        assert imported(single, cache.topic, whole(source)) == (1506, {})
        for database in (15, 0):
            assert theirs.call("SELECT", database) == ours.call("SELECT", database) == "OK"
            assert contents(ours) == contents(theirs)
        assert 4000 < ours.call("TTL", "list") <= 5000


def test_skipped_keys_are_listed_and_replace_overwrites(single, source):
    cache = create_cache(single, max_batch_bytes="64KiB")
    with source.connect() as theirs, cache.connect() as ours:
        commands = [("XADD", "stream", "*", 1, "x" * 70_000), ("SET", "large", "x" * 70_000), ("SADD", "taken", "new")]
        commands += [("XGROUP", "CREATE", "named", "g" * 1500, 0, "MKSTREAM")]
        commands += [("RPUSH", "list", *range(1500), "x" * 70_000), ("SELECT", 17), ("SET", "k", 1)]
        theirs.pipeline(commands)
        assert ours.call("SADD", "taken", "old") == 1
        skipped = {"stream": "too_large", "large": "too_large", "list": "too_large", 17: "unsupported_database"}
        assert imported(single, cache.topic, whole(source)) == (0, skipped | {"taken": "exists", "named": "too_large"})
        assert contents(ours) == {b"taken": ({b"old"}, False)}
        assert imported(single, cache.topic, source.url(0), "--replace", "--match", "ta*") == (1, {})
        assert contents(ours) == {b"taken": ({b"new"}, False)}


def test_a_stream_keeps_its_groups_and_pending_entries(single, source):
    def state(connection):
        pending = [(one[0], one[1], one[3]) for one in connection.call("XPENDING", "s", "g", "-", "+", 2000)]
        heads = [connection.call("XINFO", "STREAM", key)[6:] for key in ("s", "empty")]
        return pending, heads, connection.pipeline([("XRANGE", "s", "-", "+"), ("XINFO", "GROUPS", "s")])

    cache = create_cache(single)
    with source.connect() as theirs, cache.connect() as ours:
        theirs.pipeline([("XADD", "s", number, b"\xff", number) for number in range(1, 1201)])
        commands = ["XADD empty MAXLEN 0 7 f v", "XGROUP CREATE s g 0", "XREADGROUP GROUP g a COUNT 700 STREAMS s >"]
        commands += ["XACK s g 1", "XDEL s 2 1200", "XCLAIM s g b 0 3 IDLE 900000", "XGROUP CREATECONSUMER s g idle"]
        theirs.pipeline([command.split() for command in commands])
        assert imported(single, cache.topic, whole(source)) == (2, {})
        assert state(ours) == state(theirs)
        assert [one[0] for one in ours.call("XPENDING", "s", "g", "IDLE", 900_000, "-", "+", 9)] == [b"3-0"]


def test_a_failed_import_leaves_no_partial_key(single, source):
    cache = create_cache(single, max_bytes="1MiB")
    with source.connect() as theirs, cache.connect() as ours:
        assert theirs.call("RPUSH", "list", *["x" * 500] * 5000) == 5000
        result = run(single, cache.topic, whole(source))
        assert (result.returncode, "is full" in result.stderr, ours.call("EXISTS", "list")) == (1, True, 0)
        alter(single, cache, max_bytes="64MiB")
        assert imported(single, cache.topic, whole(source)) == (1, {})
        assert ours.call("LLEN", "list") == 5000


def test_the_cache_is_created_and_the_password_may_be_in_the_environment(single, source):
    topic = unique("imported")
    with source.connect() as theirs:
        theirs.store({"k": "v"})
    assert imported(single, topic, f"redis://{source.address}", REDISCLI_AUTH=PASSWORD) == (1, {})
    assert single.cli("cache", "get", topic, "k") == "v\n"


def test_a_tls_source_needs_a_trusted_certificate(single, tmp_path):
    certificate, key, port = tmp_path / "cert.pem", tmp_path / "key.pem", unused_port()
    command = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"]
    command += ["-subj", f"/CN={HOST}", "-addext", f"subjectAltName=IP:{HOST}"]
    command += ["-addext", "basicConstraints=critical,CA:FALSE", "-keyout", key, "-out", certificate]
    subprocess.run(command, check=True, capture_output=True, timeout=PATIENCE)
    settings = {"tls-port": port, "tls-cert-file": certificate, "tls-key-file": key, "tls-auth-clients": "no"}
    with redis_server(tmp_path / "redis", **settings) as (server, _), server.connect() as theirs:
        theirs.store({"k": "v"})
        topic, url = unique("imported"), f"rediss://{HOST}:{port}"
        assert "--from-ca" in run(single, topic, url).stderr
        assert imported(single, topic, url, "--from-ca", certificate) == (1, {})


def test_a_wrong_source_fails_before_the_cache_is_created(single, source, tmp_path):
    topic, settings = unique("imported"), {"cluster-enabled": "yes", "cluster-port": unused_port()}
    with socket.create_server((HOST, 0)) as silent, redis_server(tmp_path / "cluster", **settings) as (member, _):
        for url, status, problem in [
            (f"http://:s3cret@{source.address}", 2, "invalid Redis URL"),
            (f"redis://{source.address}", 1, "requires a password"),
            (f"redis://:s3cret@{source.address}", 1, "rejected the login"),
            (f"redis://{free_address()}", 1, "cannot connect"),
            (member.url(), 1, "Redis Cluster"),
        ]:
            result = run(single, topic, url)
            assert (result.returncode, problem in result.stderr) == (status, True), result.stderr
        stalled = run(single, topic, f"redis://{HOST}:{silent.getsockname()[1]}", "--timeout", "200ms")
        assert (stalled.returncode, "no response" in stalled.stderr) == (1, True)
    assert topic not in single.topics()


@pytest.mark.parametrize("rights", ["+watch", "-watch"])
def test_a_list_that_changes_is_copied_whole_or_reported(single, source, rights):
    cache, count = create_cache(single), 20_000
    with source.connect() as theirs, cache.connect() as ours, ThreadPoolExecutor() as pool:
        theirs.pipeline([("RPUSH", "jobs", *range(count)), ("ACL", "SETUSER", "default", rights)])
        running = pool.submit(imported, single, cache.topic, source.url())
        while not running.done():
            theirs.call("LMOVE", "jobs", "jobs", "LEFT", "RIGHT")
        copied = len(set(ours.call("LRANGE", "jobs", 0, -1)))
        assert (running.result(), copied) in [((1, {}), count), ((0, {"jobs": "busy"}), 0)]
