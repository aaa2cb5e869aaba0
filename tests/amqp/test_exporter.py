"""rabbitmq_exporter with its default settings. Each figure is true or absent, and the tests also pass on RabbitMQ."""

import os

import pytest
from launcher import shard_count
from pika.spec import Basic, Exchange

from harness.management import Api
from harness.peer import Endpoint, Peer
from support import brokers
from support.exporter import Between, Exporter
from support.waiting import unique, until

pytestmark = pytest.mark.apps

LAYOUTS = [pytest.param(name, marks=pytest.mark.xdist_group(name)) for name in ("standalone", "gateway", "rabbitmq")]


class RabbitMQExporter(Exporter):
    prefix = "rabbitmq"

    def launch(self):
        host, port = self.address.split(":")
        program = f"{os.environ['LOCKGATE_AMQP_APPS']}/rabbitmq_exporter"
        self.spawn([program], {"PUBLISH_ADDR": host, "PUBLISH_PORT": port, **self.settings})


@pytest.fixture(scope="module", params=LAYOUTS)
def server(request, tmp_path_factory):
    """The totals cover all virtual hosts, so the applications' brokers cannot be shared."""
    directory = tmp_path_factory.mktemp(request.param)
    if request.param == "rabbitmq":
        rabbitmq = request.getfixturevalue("managed_rabbitmq")
        yield Api(rabbitmq.admin, Endpoint(rabbitmq.address))
    elif request.param == "standalone":
        with brokers.single(directory, shards_count=shard_count(2)) as cluster:
            yield Api.of(cluster.nodes[1])
    else:
        with brokers.proxied(directory) as cluster:
            yield Api.of(cluster.nodes[1]).using(address=cluster.address)


@pytest.fixture
def endpoint(server):
    api = server.in_new_vhost()
    yield api.endpoint
    api.call("DELETE", "vhosts/VHOST")


def start_exporter(directory, server, **settings):
    login = {"RABBIT_USER": server.endpoint.user, "RABBIT_PASSWORD": server.endpoint.password}
    return RabbitMQExporter(directory / "exporter", {"RABBIT_URL": f"http://{server.admin}", **login, **settings})


@pytest.fixture
def exporter(tmp_path, server):
    with start_exporter(tmp_path, server) as exporter:
        yield exporter


@pytest.fixture
def used_queue(endpoint, channel):
    """A queue with 20 publishes, 9 deliveries of which 1 was repeated, 6 acknowledgements and 12 ready messages."""
    queue = channel.declare(unique("orders"), {"x-max-length": 100})
    # Behind the load balancer, this connection reaches the other gateway.
    with Peer(endpoint) as publisher:
        for one in [channel, publisher.channel(confirm=True)] * 10:
            one.put(queue, b"0123456789", delivery_mode=2)
    channel.call(Basic.Qos(prefetch_count=2))
    channel.consume(queue)
    channel.send(Basic.Reject(channel.event().method.delivery_tag, requeue=True))
    for _ in range(6):
        channel.send(Basic.Ack(channel.event().method.delivery_tag))
    return queue


def of_queue(queue, **figures):
    return {f"queue_{name} queue={queue}": value for name, value in figures.items()}


def test_nodes(server, exporter):
    nodes = len(server.get("nodes"))
    sizes = dict.fromkeys(["node_mem_used", "node_mem_limit", "node_disk_free"], Between(nodes << 20))
    exporter.expect({"up": 1, "module_up": 4, "running": nodes, "node_disk_free_alarm": 0, **sizes})
    assert exporter.errors() == []


def test_queue_lengths(used_queue, exporter):
    lengths = {"messages": 14, "messages_ready": 12, "messages_unacknowledged": 2}
    size = Between(140, 140, or_absent=True)
    totals = {"queues": 1, "consumers": 1} | {f"queue_{name}_global": value for name, value in lengths.items()}
    exporter.expect(totals | of_queue(used_queue, **lengths, consumers=1, max_length=100, message_bytes=size))


def test_queue_counters(used_queue, exporter):
    """The exporter shows 0 for a queue's counter that the API omits, so these cannot be absent."""
    counts = {"published": 20, "delivered": 9, "redelivered": 1, "ack": 6}
    exporter.expect(of_queue(used_queue, **{f"messages_{name}_total": count for name, count in counts.items()}))


def test_each_kind_of_delivery_has_its_own_counter(channel, queue, exporter):
    for _ in range(6):
        channel.put(queue, b"body")
    channel.send(Basic.Ack(channel.get(queue, no_ack=False).method.delivery_tag))
    assert all(channel.get(queue) for _ in range(2))
    channel.consume(queue, no_ack=True)
    counts = {"get": 1, "get_noack": 2, "delivered_noack": 3, "delivered": 0, "ack": 1}
    exporter.expect(of_queue(queue, **{f"messages_{name}_total": count for name, count in counts.items()}))


def test_exchange_counters(channel, exporter):
    channel.call(Exchange.Declare(exchange="events", type="fanout"))
    for queue in ("audit", "billing"):
        channel.bind(channel.declare(queue), "events")
    for _ in range(5):
        channel.put("", b"body", "events")
    exporter.expect(
        {
            "queue_messages_global": 10,
            "exchange_messages_published_in_total exchange=events": Between(5, 5, or_absent=True),
            "exchange_messages_published_out_total exchange=events": Between(10, 10, or_absent=True),
        }
    )


def test_the_publish_rate_rises_with_traffic(channel, queue, exporter):
    def has_risen():
        channel.put(queue, b"body")
        scrape = exporter.scrape()
        return scrape["messages_publish_rate"] and scrape[f"queue_messages_publish_rate queue={queue}"]

    assert until(has_risen) == Between(0.01, 20)


def test_connection_and_channel_totals(endpoint, channel, exporter):
    with Peer(endpoint) as other:
        other.channel()
        other.channel()
        exporter.expect({"connections": 2, "channels": 3})
    exporter.expect({"connections": 1, "channels": 1})


def test_the_optional_connections_module(tmp_path, server, channel, queue):
    channel.put(queue, bytes(10_000))
    received = Between(10_000, 20_000, or_absent=True)
    with start_exporter(tmp_path, server, RABBIT_EXPORTERS="connections") as exporter:
        exporter.expect(
            {
                "up": 1,
                "connection_status state=running": 1,
                "connection_channels": 1,
                "connection_received_bytes": received,
            }
        )
