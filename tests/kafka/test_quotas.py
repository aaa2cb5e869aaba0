"""Tenants' quotas, through a gateway."""

import pytest

from support.waiting import unique, until
from support.wire import Wire, batch

POLICY_VIOLATION = 44


@pytest.fixture
def limited(proxied):
    """Creates a topic of a new tenant with this quota."""

    def create(quota):
        tenant = unique("tenant")
        proxied.cli("tenant", "create", tenant)
        proxied.cli("tenant", "quota", tenant, quota)
        topic = proxied.topic(name=f"{tenant}/shop/orders")
        proxied.sync()
        return topic

    return create


@pytest.mark.parametrize("rate", ["publish_rate", "read_rate"])
def test_an_exhausted_rate_sets_the_throttle_time(proxied, limited, rate):
    topic = limited(f"{rate}=1KiB")
    with Wire(proxied.address) as wire:
        until(lambda: wire.list_offset(topic, -1).error_code == 0)
        produced = wire.receive(*wire.send_produce(topic, batch([b"x" * 100_000])))
        fetched = wire.receive(*wire.send_fetch(topic, {0: 0}, max_wait_ms=20_000, min_bytes=1))
    times = {"publish_rate": produced.throttle_time_ms, "read_rate": fetched.throttle_time_ms}
    assert times == dict.fromkeys(times, 0) | {rate: 10_000}


def test_a_full_tenant_gets_an_error_that_clients_do_not_retry(proxied, limited):
    topic = limited("stored_bytes=0")
    with Wire(proxied.address) as wire:
        until(lambda: wire.produce(topic, batch([b"v"])).error_code == POLICY_VIOLATION)
    assert proxied.read(topic) == []
