"""Invalid methods and frames get RabbitMQ's reply codes, and the broker keeps serving."""

import struct

import pytest
from pika import frame
from pika.spec import Basic, BasicProperties, Channel, Exchange, Queue, Tx

from harness.peer import FRAME_MAX, PROTOCOL_HEADER, Closed, Endpoint, Peer, closes
from support.waiting import PATIENCE


def raw(kind, payload, end=0xCE):
    return struct.pack(">BHI", kind, 1, len(payload)) + payload + bytes([end])


PUBLISH = frame.Method(1, Basic.Publish(routing_key="nowhere")).marshal()
HEADER = frame.Header(1, 4, BasicProperties()).marshal()
FRAMES = {
    "end-marker": (raw(1, struct.pack(">HH", 90, 10), end=0), 501),
    "frame-type": (raw(9, b""), 501),
    "oversized": (raw(3, bytes(2 * FRAME_MAX)), 501),
    "truncated-method": (raw(1, struct.pack(">HHH", 50, 10, 0)), 501),
    "body-without-publish": (raw(3, b"body"), 505),
    "header-without-publish": (HEADER, 505),
    "method-before-header": (PUBLISH + PUBLISH, 505),
    "method-before-body": (PUBLISH + HEADER + PUBLISH, 505),
    "unopened-channel": (frame.Method(9, Tx.Select()).marshal(), 504),
    "second-open": (frame.Method(1, Channel.Open()).marshal(), 504),
}
METHODS = {
    "missing-queue": (lambda _: Basic.Consume(queue="missing"), 404, "missing"),
    "missing-exchange": (lambda queue: Queue.Bind(queue=queue, exchange="missing"), 404, "missing"),
    "reserved-queue": (lambda _: Queue.Declare(queue="amq.mine"), 403, "amq."),
    "reserved-exchange": (lambda _: Exchange.Declare(exchange="amq.mine"), 403, "amq."),
    "default-exchange": (lambda queue: Queue.Bind(queue=queue, exchange=""), 403, "default exchange"),
    "inequivalent": (lambda queue: Queue.Declare(queue=queue, durable=False), 406, "durable"),
    "argument": (lambda _: Queue.Declare(queue="q", arguments={"x-message-ttl": "1"}), 406, "x-message-ttl"),
    "delivery-tag": (lambda _: Basic.Ack(77), 406, "77"),
    "commit-without-select": (lambda _: Tx.Commit(), 406, "transaction"),
}


@pytest.mark.parametrize("case", METHODS)
def test_an_invalid_method_closes_only_its_channel(peer, channel, queue, case):
    build, code, cause = METHODS[case]
    method, failing = build(queue), peer.channel()
    with closes(code, cause):
        failing.call(method)
    assert (failing.closed.method.class_id, failing.closed.method.method_id) == divmod(method.INDEX, 1 << 16)
    channel.put(queue, b"served")


@pytest.mark.parametrize("case", FRAMES)
def test_an_invalid_frame_closes_only_its_connection(endpoint, channel, queue, case):
    data, code = FRAMES[case]
    with Peer(endpoint) as failing, closes(code):
        failing.channel()
        failing.write(data)
        failing.control.response()
    channel.put(queue, b"served")


def test_another_protocol_version_gets_the_supported_header(single):
    peer = Peer(Endpoint(single.address), handshake=False)
    with peer.socket, peer.socket.makefile("rb") as stream:
        peer.write(b"AMQP\0\0\x07\x07")
        assert stream.read(len(PROTOCOL_HEADER)) == PROTOCOL_HEADER


def test_a_silent_client_gets_heartbeats_and_is_disconnected(endpoint):
    peer = Peer(endpoint, heartbeat=1)
    with peer.socket, pytest.raises((ConnectionError, Closed)):
        peer.poll(lambda: False, PATIENCE)
    assert peer.heartbeats
