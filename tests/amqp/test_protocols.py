"""AMQP queues are ordinary queues."""

import json

import pytest
from pika.spec import Exchange

from harness.metrics import metric
from harness.peer import Endpoint, Peer, closes
from support.records import Record
from support.waiting import unique, until


@pytest.fixture
def channel(single):
    with Peer(Endpoint(single.address)) as peer:
        yield peer.channel(confirm=True)


def test_a_message_from_the_cli_is_consumed_over_amqp(single, channel):
    queue = unique("native")
    single.cli("queue", "create", queue)
    line = json.dumps(Record(value=b"job", headers=(("colour", b"red"),)).to_json())
    single.cli("queue", "put", queue, "--format", "json", stdin=f"{line}\n")
    channel.consume(channel.declare(queue))
    delivery = channel.event()
    assert (delivery.body, delivery.method.routing_key) == (b"job", queue)
    assert delivery.properties.headers["colour"] == "red"


def test_a_message_from_amqp_is_consumed_by_the_cli(single, channel, queue):
    channel.put(queue, b"job", headers={"colour": "red"})
    record = Record.from_json(json.loads(single.cli("queue", "take", queue, "--max", 1, "--format", "json")))
    assert (record.value, dict(record.headers)["colour"]) == (b"job", b"red")
    assert channel.get(queue) is None


def test_the_cli_and_amqp_share_exchanges_and_bindings(single, channel, queue):
    exchange = unique("events")
    channel.call(Exchange.Declare(exchange=exchange, type="topic"))
    single.cli("amqp", "bind", exchange, queue, "--routing-key", "order.#")
    channel.put("order.paid", b"event", exchange)
    assert channel.drain(queue) == [b"event"]


@pytest.mark.parametrize(
    "name", ["lockgate_amqp_exchanges", "lockgate_amqp_bindings", "lockgate_amqp_definition_bytes"]
)
def test_metrics_count_definitions(single, channel, queue, name):
    exchange = unique("counted")
    channel.call(Exchange.Declare(exchange=exchange, type="fanout"))
    channel.bind(queue, exchange)
    until(lambda: metric(single.nodes.values(), name) > 0)


def test_headers_delay_and_deduplicate(channel):
    queue = channel.declare(unique("native"), {"x-lockgate-dedup-window-ms": 600_000})
    channel.put(queue, b"later", headers={"lockgate-delay-ms": 600_000})
    for body in (b"first", b"duplicate"):
        channel.put(queue, body, headers={"lockgate-dedup-id": "order-1"})
    assert channel.drain(queue) == [b"first"]


def test_a_stream_queue_is_refused(channel):
    with closes(406, "x-queue-type"):
        channel.declare(unique("stream"), {"x-queue-type": "stream"})


def test_a_consumer_timeout_must_be_positive(channel):
    channel.declare(unique("patient"), {"x-consumer-timeout": 3_600_000})
    with closes(406, "x-consumer-timeout"):
        channel.declare(unique("strict"), {"x-consumer-timeout": 0})
