"""The Java client under a tenant's rates, through a gateway."""

import re
import time
from collections.abc import Callable

import pytest

from support.brokers import Cluster
from support.waiting import unique

from .launch import JARS, Application


@pytest.mark.parametrize("rate", ["publish_rate", "read_rate"])
@pytest.mark.parametrize("client", JARS)
def test_a_rate_only_slows_the_client(
    cluster: Cluster, start: Callable[..., Application], client: str, rate: str
) -> None:
    """A line is a record's key and value, so the backlog is worth 50 s. A request times out after 30 s."""
    cluster.cli("tenant", "create", "default")
    cluster.cli("tenant", "quota", "default", f"{rate}=100000")
    topic, sent, started = cluster.topic(48), [f"{n:0500}" for n in range(5_000)], time.monotonic()
    producer, member = (start(client, role, cluster.address, topic, unique("group")) for role in ("produce", "consume"))
    for line in sent:
        producer.send(line)
    producer.finish()
    member.until(lambda: len(member.lines()) >= len(sent))
    assert time.monotonic() - started >= 25
    assert sorted(member.lines()) == sent
    assert sum(one["high_watermark"] for one in cluster.partitions(topic)) == len(sent)
    for application in (producer, member):
        assert not re.search("ERROR|TIMED_OUT|request timeout", application.err.read_text()), application.report()


def test_a_backlog_beyond_the_delivery_timeout_is_delivered(
    cluster: Cluster, start: Callable[..., Application]
) -> None:
    """The backlog nearly fills the producer's buffer, and is worth 280 s. Records expire after 120 s."""
    cluster.cli("tenant", "create", "default")
    cluster.cli("tenant", "quota", "default", "publish_rate=100000")
    topic, count = cluster.topic(12), 28_000
    producer = start(max(JARS), "produce", cluster.address, topic, unique("group"))
    for n in range(count):
        producer.send(f"{n:0500}")
    producer.finish()
    assert sum(one["high_watermark"] for one in cluster.partitions(topic)) == count
