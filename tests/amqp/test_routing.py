"""Exchanges, bindings, confirms and returns."""

from datetime import UTC, datetime
from decimal import Decimal

import pytest
from pika.spec import Basic, Exchange, Queue, Tx

from harness.peer import REPLY_TO, Peer, closes
from support.waiting import unique, until

KEYS = ["", "a", "a.b", "a.b.c", "b"]


def declare_exchange(channel, kind, **options):
    name = unique("exchange")
    channel.call(Exchange.Declare(exchange=name, type=kind, **options))
    return name


@pytest.mark.parametrize(
    ("kind", "patterns", "expected"),
    [
        ("direct", ["a.b", "a.*"], ["a.b"]),
        ("fanout", ["b"], KEYS),
        ("topic", ["a.*"], ["a.b"]),
        ("topic", ["a.#", "#.b"], ["a", "a.b", "a.b.c", "b"]),
        ("topic", ["#"], KEYS),
    ],
)
def test_an_exchange_routes_each_message_once(channel, queue, kind, patterns, expected):
    exchange = declare_exchange(channel, kind)
    for pattern in patterns:
        channel.bind(queue, exchange, pattern)
    for key in KEYS:
        channel.put(key, key.encode(), exchange)
    assert channel.drain(queue) == [key.encode() for key in expected]


@pytest.mark.parametrize(("match", "expected"), [("all", [b"both"]), ("any", [b"both", b"one"])])
def test_a_headers_exchange_matches_values(channel, queue, match, expected):
    exchange = declare_exchange(channel, "headers")
    channel.bind(queue, exchange, arguments={"x-match": match, "colour": "red", "size": 3})
    for body, headers in {b"both": {"colour": "red", "size": 3}, b"one": {"size": 3}, b"none": {"size": "3"}}.items():
        channel.put("", body, exchange, headers=headers)
    assert channel.drain(queue) == expected


def test_messages_follow_exchange_bindings_and_alternate_exchanges(channel, queue):
    fallback, inner = declare_exchange(channel, "fanout"), declare_exchange(channel, "fanout", internal=True)
    outer = declare_exchange(channel, "direct", arguments={"alternate-exchange": fallback})
    unrouted = channel.declare(unique("unrouted"))
    channel.call(Exchange.Bind(destination=inner, source=outer, routing_key="known"))
    channel.bind(queue, inner)
    channel.bind(unrouted, fallback)
    for key in ("known", "other"):
        channel.put(key, key.encode(), outer)
    assert (channel.drain(queue), channel.drain(unrouted)) == ([b"known"], [b"other"])
    with closes(403, inner):
        channel.put("", b"", inner)


def test_a_return_precedes_its_confirm(channel, queue):
    channel.bind(queue, "amq.direct", queue)
    channel.call(Queue.Unbind(queue=queue, exchange="amq.direct", routing_key=queue))
    channel.publish(queue, b"lost", "amq.direct", mandatory=True, message_id="m")
    returned = channel.event()
    assert (returned.method.reply_code, returned.body, returned.properties.message_id) == (312, b"lost", "m")
    assert isinstance(channel.event().method, Basic.Ack)


def test_pipelined_publishes_are_confirmed_and_keep_their_order(channel, queue):
    bodies = [b"%d" % number for number in range(500)]
    for body in bodies:
        channel.publish(queue, body, delivery_mode=2)
    channel.wait_confirmed(range(1, len(bodies) + 1))
    channel.consume(queue, no_ack=True)
    assert [channel.event().body for _ in bodies] == bodies


def test_properties_arrive_unchanged(channel, queue):
    headers = {"text": "ü", "bytes": b"\xff", "long": 1 << 40, "flag": True, "void": None, "price": Decimal("1.5")}
    headers |= {"list": [1, "a", {"nested": {}}], "time": datetime(2024, 1, 2, tzinfo=UTC)}
    texts = ("content_type", "content_encoding", "correlation_id", "reply_to", "message_id", "type", "app_id")
    properties = {name: name for name in texts} | {"headers": headers, "user_id": "guest", "expiration": "600000"}
    properties |= {"delivery_mode": 2, "priority": 3, "timestamp": 1_700_000_000}
    channel.put(queue, b"", **properties)
    assert vars(channel.get(queue).properties) == properties | {"cluster_id": None}


def test_a_missing_exchange_is_reported_before_invalid_properties(channel):
    with closes(404, "missing"):
        channel.put("key", b"", "missing", user_id="nobody")


def test_a_message_may_have_16_mib(channel, queue):
    body = bytes(range(256)) * (1 << 16)
    channel.put(queue, body)
    # A failed comparison of the bodies would print them.
    is_equal = channel.get(queue).body == body
    assert is_equal
    with closes(406, str(len(body))):
        channel.put(queue, body + b".")


def test_a_transaction_publishes_at_commit(peer, channel, queue):
    transactional = peer.channel()
    transactional.call(Tx.Select())
    transactional.publish(queue, b"discarded")
    transactional.call(Tx.Rollback())
    transactional.publish(queue, b"kept")
    transactional.barrier()
    assert channel.get(queue) is None
    transactional.call(Tx.Commit())
    assert channel.drain(queue) == [b"kept"]


def test_a_direct_reply_reaches_its_requester(endpoint, channel, queue):
    with Peer(endpoint) as other:
        requester = other.channel()
        requester.consume(REPLY_TO, no_ack=True)
        requester.publish(queue, b"ping", reply_to=REPLY_TO, correlation_id="7")
        address = until(lambda: channel.get(queue)).properties.reply_to
        assert address.startswith(f"{REPLY_TO}.")
        channel.put(address, b"pong", correlation_id="7")
        reply = requester.event()
        assert (reply.body, reply.properties.correlation_id) == (b"pong", "7")
