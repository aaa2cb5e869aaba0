"""Tenants' quotas, through a gateway."""

import pytest

from harness.caches import Cache, create_topic, wait_served
from harness.resp import code, encode
from support import brokers
from support.waiting import unique, until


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
    resp.store({"debt": "x" * 100_000})
    resp.send(encode("INCR", "count") * 50)
    with cache.connect() as other:
        assert other.call("GET", "count") is None
    proxied.cli("tenant", "quota", tenant, "publish_rate=none")
    resp.send(encode("INCR", "count") * 50)
    assert [resp.read() for _ in range(100)] == list(range(1, 101))
