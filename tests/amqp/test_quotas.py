"""Tenants' quotas."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import pika
import pytest
from pika.exceptions import AMQPConnectionError, ChannelClosedByBroker

from harness.metrics import metric
from harness.peer import Endpoint, Peer
from support import brokers
from support.waiting import PATIENCE, unique, until

# Most pika applications use it.
pytestmark = pytest.mark.filterwarnings("ignore:BlockingConnection is deprecated")

QUEUE = "jobs"


@dataclass
class Tenant:
    cluster: brokers.Cluster
    name: str
    endpoint: Endpoint

    @classmethod
    def create(cls, cluster):
        """A new tenant with one queue."""
        cluster.cli("tenant", "create", name := unique("tenant"))
        key = cluster.cli("key", "create", f"{name}/app", f"--grant=manage:tenant:{name}").strip()
        cluster.sync()
        endpoint = Endpoint(cluster.address, "$key", key)
        with Peer(endpoint) as peer:
            peer.channel().declare(QUEUE)
        return cls(cluster, name, endpoint)

    def connect(self):
        return pika.BlockingConnection(pika.URLParameters(self.endpoint.url))

    def limit(self, quota, value):
        self.cluster.cli("tenant", "quota", self.name, f"{quota}={value}")
        self.cluster.sync()

    def assert_served(self):
        with self.connect() as connection:
            channel = confirming(connection)
            channel.queue_declare(queue := unique("queue"), durable=True)
            channel.basic_publish("", queue, b"served")
            assert channel.basic_get(queue, auto_ack=True)[2] == b"served"


def confirming(connection):
    channel = connection.channel()
    channel.confirm_delivery()
    return channel


def exceeded(cluster, quota):
    return metric(cluster.nodes.values(), f'lockgate_quota_exceeded_total{{quota="{quota}"}}')


def bodies(count, size):
    return [str(number).encode().ljust(size) for number in range(count)]


@pytest.fixture(scope="module", params=["single", pytest.param("proxied", marks=pytest.mark.full)])
def metered(request, tmp_path_factory):
    """Not a shared cluster: the first key ends anonymous access."""
    with brokers.LAYOUTS[request.param](tmp_path_factory.mktemp("quotas")) as cluster:
        yield cluster


@pytest.fixture
def tenant(metered):
    return Tenant.create(metered)


@pytest.fixture(scope="module")
def neighbour(metered):
    return Tenant.create(metered)


@pytest.mark.parametrize("rate", ["publish_rate", "read_rate"])
def test_a_rate_only_slows_default_clients(metered, tenant, rate):
    tenant.limit(rate, "500KiB")
    before, sent = exceeded(metered, rate), bodies(6, 250 << 10)
    with tenant.connect() as connection:
        channel = confirming(connection)
        for body in sent:
            channel.basic_publish("", QUEUE, body)
        channel.basic_qos(prefetch_count=1)
        deliveries = channel.consume(QUEUE, inactivity_timeout=PATIENCE)
        for body in sent:
            method, _, received = next(deliveries)
            assert received == body
            channel.basic_ack(method.delivery_tag)
    until(lambda: exceeded(metered, rate) > before)


def test_a_throttled_publisher_outlives_the_heartbeat_timeout(tenant, neighbour):
    """The broker stops reading at 8 MiB of unconfirmed publishes, so it cannot hear the client's heartbeats."""
    tenant.limit("publish_rate", "1KiB")
    sent = bodies(24, 500 << 10)
    with ThreadPoolExecutor(1) as pool, Peer(tenant.endpoint, heartbeat=1) as peer:
        channel = peer.channel(confirm=True)
        writer = pool.submit(lambda: [channel.publish(QUEUE, body) for body in sent])
        # The broker sends two in each interval, and tolerates three intervals of silence.
        assert peer.poll(lambda: peer.heartbeats >= 8, PATIENCE)
        assert all(confirm.method.delivery_tag < len(sent) for confirm in channel.events)
        neighbour.assert_served()
        tenant.limit("publish_rate", "none")
        channel.wait_confirmed(range(1, len(sent) + 1))
        writer.result()
        assert channel.drain(QUEUE) == sent


def test_a_declaration_is_told_the_partitions_quota(tenant, neighbour):
    tenant.limit("partitions", 1)
    with tenant.connect() as connection:
        with pytest.raises(ChannelClosedByBroker, match=r"\(406, .*partitions quota of 1"):
            connection.channel().queue_declare("second", durable=True)
        connection.channel().queue_declare(QUEUE, durable=True)
    neighbour.assert_served()


def test_a_rejected_connection_is_told_the_quota(tenant, neighbour):
    tenant.limit("connections", 0)
    with pytest.raises(AMQPConnectionError, match=r"\(320\) .*connections quota of 0"):
        tenant.connect()
    neighbour.assert_served()


def test_a_full_tenant_can_consume_but_not_publish(tenant, neighbour):
    with tenant.connect() as connection:
        confirming(connection).basic_publish("", QUEUE, b"kept")
        tenant.limit("stored_bytes", 0)

        def refusal():
            try:
                with confirming(connection) as channel:
                    channel.basic_publish("", QUEUE, b"more")
            except ChannelClosedByBroker as closed:
                return closed

        closed = until(refusal)
        assert closed.reply_code == 406
        assert "stored_bytes quota of 0" in closed.reply_text
        assert connection.channel().basic_get(QUEUE, auto_ack=True)[2] == b"kept"
        neighbour.assert_served()
        tenant.limit("stored_bytes", "none")
        until(lambda: not refusal())


@pytest.mark.parametrize("rate", ["publish_rate", "read_rate"])
def test_a_keys_rate_only_slows_it(metered, tenant, rate):
    metered.cli("key", "quota", f"{tenant.name}/app", f"{rate}=500KiB")
    metered.sync()
    before, sent = exceeded(metered, rate), bodies(6, 250 << 10)
    with tenant.connect() as connection:
        channel = confirming(connection)
        for body in sent:
            channel.basic_publish("", QUEUE, body)
        deliveries = channel.consume(QUEUE, auto_ack=True, inactivity_timeout=PATIENCE)
        assert [next(deliveries)[2] for _ in sent] == sent
    until(lambda: exceeded(metered, rate) > before)


def test_a_connection_is_told_its_keys_quota(metered, tenant, neighbour):
    metered.cli("key", "quota", f"{tenant.name}/app", "connections=0")
    metered.sync()
    with pytest.raises(AMQPConnectionError, match=r"\(320\) .*API key .*connections quota of 0"):
        tenant.connect()
    neighbour.assert_served()
