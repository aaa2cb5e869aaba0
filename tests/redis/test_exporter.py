"""redis_exporter with its default settings. Each figure is true or absent, and every test also passes on Redis."""

import os
import time

import pytest

from harness.caches import create_private_cache
from harness.resp import code
from support.exporter import Between, Exporter
from support.waiting import until

LAYOUTS = ["single", pytest.param("proxied", marks=pytest.mark.xdist_group("proxied")), "redis"]
pytestmark = [pytest.mark.apps, pytest.mark.parametrize("layout", LAYOUTS)]

# Seconds: the default of slowlog-log-slower-than.
SLOW = 0.01


class RedisExporter(Exporter):
    prefix = "redis"

    def launch(self):
        program = f"{os.environ['LOCKGATE_REDIS_APPS']}/redis_exporter"
        self.spawn([program, f"--web.listen-address={self.address}"], self.settings)


@pytest.fixture
def target(request, layout):
    if layout != "proxied":
        return request.getfixturevalue("cache" if layout == "single" else "source")
    # Each broker counts its own clients and commands, so the client and the exporter use the same gateway.
    cluster = request.getfixturevalue(layout)
    return create_private_cache(cluster).through(cluster.nodes[1])


@pytest.fixture
def client(target):
    with target.connect() as connection:
        yield connection


@pytest.fixture
def exporter(tmp_path, target):
    settings = {"REDIS_ADDR": target.address, "REDIS_USER": target.user or "", "REDIS_PASSWORD": target.password}
    with RedisExporter(tmp_path / "exporter", settings) as exporter:
        yield exporter


def test_a_scrape_logs_no_error(exporter):
    exporter.expect({"up": 1, "exporter_last_scrape_error": 0})
    assert exporter.errors() == []


def test_a_scrape_causes_no_error_reply(exporter):
    """Otherwise the exporter's own SLOWLOG and LATENCY commands would show as a steady error rate."""
    first, second = (exporter.scrape()["total_error_replies"] for _ in range(2))
    assert second - first == 0


def test_keys_hits_and_expiry(client, exporter):
    client.store({f"key-{number}": "value" for number in range(7)})
    client.store({f"session-{number}": "value" for number in range(3)}, "EX", 1000)
    client.store({"brief": "value"}, "PX", 50)
    assert client.pipeline([("GET", "key-0")] * 5 + [("GET", "missing")] * 2) == [b"value"] * 5 + [None] * 2
    assert client.pipeline([("SELECT", 2), ("SET", "other", "value")]) == ["OK", "OK"]
    exporter.expect(
        {
            "db_keys db=db0": 10,
            "db_keys db=db2": 1,
            "db_keys_expiring db=db0": 3,
            "keyspace_hits_total": 5,
            "keyspace_misses_total": 2,
            "expired_keys_total": 1,
            "evicted_keys_total": 0,
        }
    )


def test_reads_of_collections_count_as_hits_and_misses(client, exporter):
    writes = [("HSET", "hash", "a", 1), ("RPUSH", "list", "a"), ("ZADD", "scores", 1, "a"), ("INCR", "counter")]
    reads = [("HGET", "hash", "a"), ("LRANGE", "list", 0, -1), ("ZSCORE", "scores", "a"), ("HGETALL", "missing")]
    assert not any(map(code, client.pipeline(writes * 2 + reads)))
    exporter.expect({"keyspace_hits_total": 3, "keyspace_misses_total": 1})


def test_average_time_to_live(client, exporter):
    client.store({f"session-{number}": "value" for number in range(8)}, "EX", 10_000)
    exporter.expect({"db_keys db=db0": 8, "db_avg_ttl_seconds db=db0": Between(9_000, 10_001, or_absent=True)})


def test_command_statistics(client, exporter):
    started = time.monotonic()
    for number in range(20):
        assert client.call("SET", f"key-{number}", "value") == "OK"
    assert [code(client.call("SET", "key-0")) for _ in range(3)] == ["ERR"] * 3
    assert [code(client.call("LPUSH", "key-0", "a")) for _ in range(2)] == ["WRONGTYPE"] * 2
    exporter.expect(
        {
            "commands_total cmd=set": 20,
            "commands_duration_seconds_total cmd=set": Between(5e-6, time.monotonic() - started),
            "commands_rejected_calls_total cmd=set": 3,
            "commands_failed_calls_total cmd=set": 0,
            "commands_total cmd=lpush": 2,
            "commands_failed_calls_total cmd=lpush": 2,
            "errors_total err=WRONGTYPE": 2,
            "commands_processed_total": Between(22),
        }
    )


def test_connected_and_blocked_clients(target, client, exporter):
    with target.connect() as worker:
        worker.block("BLPOP", "jobs", 0)
        exporter.expect({"connected_clients": 3, "blocked_clients": 1})
        assert client.call("RPUSH", "jobs", "a") == 1
        assert worker.read() == [b"jobs", b"a"]
    exporter.expect({"connected_clients": 2, "blocked_clients": 0})


def test_peak_memory_outlasts_the_keys(client, exporter):
    limit, size = 32 << 20, 4 << 20
    assert client.call("CONFIG", "SET", "maxmemory", limit) == "OK"
    entries = {f"key-{number}": bytes(size // 64) for number in range(64)}
    client.store(entries)
    exporter.expect(
        {"memory_used_bytes": Between(size, 2 * size), "memory_max_bytes": limit, "config_maxmemory": limit}
    )
    assert client.call("DEL", *entries) == len(entries)
    exporter.expect({"memory_used_bytes": Between(0, size / 2), "memory_used_peak_bytes": Between(size, 3 * size)})


def test_a_slow_script_appears_in_the_slow_log(client, exporter):
    assert client.call("SLOWLOG", "RESET") == "OK"
    started, steps = time.monotonic(), 100_000

    def is_logged():
        nonlocal steps
        steps *= 2
        assert client.call("EVAL", "for step = 1, tonumber(ARGV[1]) do end return 1", 1, "key", steps) == 1
        return any(entry[3][0].upper() == b"EVAL" for entry in client.call("SLOWLOG", "GET"))

    until(is_logged)
    scrape = exporter.scrape()
    assert scrape["slowlog_length"] == Between(1)
    assert scrape["last_slow_execution_duration_seconds"] == Between(SLOW, time.monotonic() - started)
