"""Tenants' quotas, through a gateway."""

import time
from collections.abc import Callable

import pytest
import redis

from harness.caches import Cache, create_topic, wait_served
from harness.resp import code, encode
from support import brokers
from support.waiting import PATIENCE, concurrently, unique, until


@pytest.fixture(scope="module")
def proxied(tmp_path_factory):
    """Not the shared cluster: the first key ends anonymous access."""
    with brokers.LAYOUTS["proxied"](tmp_path_factory.mktemp("quotas")) as cluster:
        yield cluster


@pytest.fixture
def tenant(proxied):
    proxied.cli("tenant", "create", name := unique("tenant"))
    return name


@pytest.fixture
def cache(proxied, tenant):
    create_topic(proxied, topic := f"{tenant}/default/cache")
    key = proxied.cli("key", "create", f"{tenant}/app", f"--grant=manage:tenant:{tenant}").strip()
    return wait_served(proxied, Cache(proxied.address, topic, password=key))


def test_a_full_tenant_can_read_and_delete_but_not_grow(proxied, tenant, resp):
    resp.store({"kept": "value"})
    proxied.cli("tenant", "quota", tenant, "stored_bytes=0")
    until(lambda: code(resp.call("SET", unique("key"), "value")) == "OOM")
    assert resp.pipeline([("GET", "kept"), ("DEL", "kept")]) == [b"value", 1]
    proxied.cli("tenant", "quota", tenant, "stored_bytes=none")
    until(lambda: resp.call("SET", "new", "value") == "OK")


def test_a_throttled_pipeline_completes_in_order_when_the_quota_is_removed(proxied, tenant, cache, resp):
    proxied.cli("tenant", "quota", tenant, "publish_rate=1KiB")
    proxied.sync()
    # Beyond the overdraft, and followed by a command that is not small.
    resp.store({"debt": "x" * 500_000})
    resp.send(encode("SET", "bulk", "x" * 1_000) + encode("INCR", "count") * 50)
    with cache.connect() as other:
        assert other.call("GET", "count") is None
    proxied.cli("tenant", "quota", tenant, "publish_rate=none")
    resp.send(encode("INCR", "count") * 50)
    assert [resp.read() for _ in range(101)] == ["OK", *range(1, 101)]


def test_a_throttled_key_delays_no_other_key_of_its_cache(proxied, tenant, cache, resp):
    key = proxied.cli("key", "create", f"{tenant}/other", f"--grant=manage:tenant:{tenant}").strip()
    proxied.cli("key", "quota", f"{tenant}/app", "publish_rate=1KiB")
    proxied.sync()
    resp.store({"debt": "x" * 500_000})
    resp.send(encode("SET", "bulk", "x" * 1_000) + encode("INCR", "count") * 50)
    with Cache(proxied.address, f"{tenant}/default/cache", password=key).connect() as other:
        assert [other.call("SET", f"large-{n}", "x" * 500_000) for n in range(3)] == ["OK"] * 3
        assert other.call("GET", "count") is None
    proxied.cli("key", "quota", f"{tenant}/app", "publish_rate=none")
    assert [resp.read() for _ in range(51)] == ["OK", *range(1, 51)]


def test_a_rejected_connection_is_told_the_quota(proxied: brokers.Cluster, tenant: str, cache: Cache) -> None:
    proxied.cli("tenant", "quota", tenant, "connections=0")
    proxied.sync()
    with pytest.raises(redis.RedisError, match=r"max number of clients reached.*connections quota of 0"):
        redis.Redis.from_url(cache.url()).ping()


@pytest.mark.full
@pytest.mark.parametrize("rate", ["publish_rate", "read_rate"])
@pytest.mark.parametrize(
    ("rounds", "commands", "size", "is_transaction"),
    [(1, 4_000, 2_000, False), (4, 1_000, 2_000, True), (4, 1, 2_000_000, False)],
    ids=["pipeline", "transactions", "values"],
)
def test_a_rate_only_slows_default_clients(
    proxied: brokers.Cluster,
    tenant: str,
    cache: Cache,
    rate: str,
    rounds: int,
    commands: int,
    size: int,
    is_transaction: bool,
) -> None:
    """redis-py repeats its commands on a new connection after 5 s of silence. The bulk is worth 32 s."""
    proxied.cli("tenant", "quota", tenant, f"{rate}=250000")
    proxied.sync()
    gateway, value, start = cache.through(proxied.nodes[1]), b"x" * size, time.monotonic()

    def bulk(client: redis.Redis) -> None:
        for done in range(rounds):
            pipeline = client.pipeline(transaction=is_transaction).incr("rounds")
            for _ in range(commands):
                pipeline.set("key", value).get("key")
            assert pipeline.execute() == [done + 1, *[True, value] * commands]
        assert time.monotonic() - start >= 5

    def small(client: redis.Redis) -> None:
        count = 0
        while int(client.get("rounds") or 0) < rounds or count < 500:
            count += 1
            assert client.incr("count") == count
            assert time.monotonic() - start < 3 * PATIENCE

    def run(work: Callable[[redis.Redis], None]) -> None:
        with redis.Redis(gateway.host, gateway.port, password=gateway.password) as client:
            connection = client.client_id()
            work(client)
            assert client.client_id() == connection

    concurrently(run, [bulk, small])
