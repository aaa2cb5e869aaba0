"""Consumers, queue arguments and temporary queues."""

import pytest
from pika.spec import Basic, Queue

from harness.peer import Peer, closes, exists
from support.waiting import unique, until


def fill(channel, queue, count):
    for number in range(count):
        channel.put(queue, b"%d" % number)


def dead_lettering(channel, target, arguments):
    return channel.declare(
        unique("source"), {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": target, **arguments}
    )


def test_prefetch_bounds_unacknowledged_deliveries(channel, queue):
    fill(channel, queue, 5)
    channel.call(Basic.Qos(prefetch_count=2))
    channel.consume(queue)
    assert [channel.event().body for _ in range(2)] == [b"0", b"1"]
    assert (channel.inspect(queue), list(channel.events)) == ((3, 1), [])
    channel.send(Basic.Ack(2, multiple=True))
    assert [channel.event().body for _ in range(2)] == [b"2", b"3"]
    assert channel.inspect(queue) == (1, 1)


def test_only_rabbitmq_exceeds_the_prefetch_of_a_reused_tag(layout, channel, queue):
    fill(channel, queue, 4)
    channel.call(Basic.Qos(prefetch_count=1))
    tag = channel.consume(queue)
    assert channel.event().body == b"0"
    channel.call(Basic.Cancel(tag))
    channel.consume(queue, consumer_tag=tag)
    assert channel.event().body == b"1"
    channel.send(Basic.Ack(2, multiple=True))
    expected = [b"2", b"3"] if layout == "rabbitmq" else [b"2"]
    assert [channel.event().body for _ in expected] == expected
    assert (channel.inspect(queue), list(channel.events)) == ((2 - len(expected), 1), [])


def test_only_rabbitmq_drops_an_expired_successor_before_it_responds_to_get(layout, peer, channel, queue):
    consumer = peer.channel()
    consumer.consume(queue)
    for body, expiration in [(b"first", None), (b"expired", "0"), (b"last", None)]:
        channel.put(queue, body, expiration=expiration)
        assert consumer.event().body == body
    consumer.close()
    until(lambda: channel.inspect(queue) == (3, 0))
    assert channel.get(queue).method.message_count == (1 if layout == "rabbitmq" else 2)
    until(lambda: channel.inspect(queue) == (1, 0))
    assert channel.drain(queue) == [b"last"]


def test_closing_a_channel_requeues_what_is_unacknowledged(peer, channel, queue):
    fill(channel, queue, 3)
    consumer = peer.channel()
    consumer.consume(queue)
    assert [consumer.event().method.redelivered for _ in range(3)] == [False] * 3
    consumer.send(Basic.Ack(2))
    consumer.close()
    until(lambda: channel.inspect(queue) == (2, 0))
    again = [channel.get(queue) for _ in range(2)]
    assert [(one.body, one.method.redelivered) for one in again] == [(b"0", True), (b"2", True)]


def test_a_delivery_can_be_acknowledged_after_cancel(peer, channel, queue):
    fill(channel, queue, 1)
    consumer = peer.channel()
    tag = consumer.consume(queue)
    delivery = consumer.event()
    consumer.call(Basic.Cancel(tag))
    assert consumer.inspect(queue) == (0, 0)
    consumer.send(Basic.Ack(delivery.method.delivery_tag))
    consumer.close()
    assert channel.get(queue) is None


def test_deleting_a_queue_cancels_its_consumers(peer, channel, queue):
    consumer = peer.channel()
    tag = consumer.consume(queue)
    channel.call(Queue.Delete(queue=queue))
    cancel = consumer.event().method
    assert (type(cancel), cancel.consumer_tag) == (Basic.Cancel, tag)


def test_purge_spares_unacknowledged_messages(channel, queue):
    fill(channel, queue, 3)
    held = channel.get(queue, no_ack=False)
    assert channel.call(Queue.Purge(queue=queue)).message_count == 2
    channel.send(Basic.Reject(held.method.delivery_tag, requeue=True))
    assert until(lambda: channel.drain(queue)) == [b"0"]


@pytest.mark.parametrize(
    ("reason", "arguments", "properties"),
    [
        ("rejected", {}, {}),
        ("expired", {"x-message-ttl": 50}, {}),
        ("expired", {"x-message-ttl": 0}, {}),
        ("expired", {}, {"expiration": "50"}),
        ("maxlen", {"x-max-length": 1}, {}),
    ],
)
def test_a_dead_letter_records_its_cause(channel, queue, reason, arguments, properties):
    source = dead_lettering(channel, queue, arguments)
    channel.put(source, b"dead", headers={"own": 1}, **properties)
    if reason == "rejected":
        channel.send(Basic.Reject(channel.get(source, no_ack=False).method.delivery_tag, requeue=False))
    if reason == "maxlen":
        channel.put(source, b"newer")
    dead = until(lambda: channel.get(queue))
    headers = dead.properties.headers
    assert (dead.body, dead.method.routing_key, dead.properties.expiration, headers["own"]) == (b"dead", queue, None, 1)
    (death,) = headers["x-death"]
    del death["time"]
    assert death.pop("original-expiration", None) == properties.get("expiration")
    assert death == {"count": 1, "reason": reason, "queue": source, "exchange": "", "routing-keys": [source]}
    assert (headers["x-first-death-reason"], headers["x-first-death-queue"]) == (reason, source)


@pytest.mark.parametrize("limit", [{"x-max-length": 2}, {"x-max-length-bytes": 2}], ids=["messages", "bytes"])
def test_a_dead_letter_displaces_the_head_of_a_full_queue(channel, queue, limit):
    full = dead_lettering(channel, queue, limit)
    fill(channel, full, 2)
    source = dead_lettering(channel, full, {})
    channel.put(source, b"2")
    channel.send(Basic.Reject(channel.get(source, no_ack=False).method.delivery_tag, requeue=False))
    assert until(lambda: channel.get(queue)).body == b"0"
    assert [channel.get(full).body for _ in range(2)] == [b"1", b"2"]
    assert not channel.get(full)


def test_a_retry_loop_counts_its_rejections(channel):
    work = unique("work")
    channel.declare(
        work,
        {
            "x-dead-letter-exchange": "",
            "x-dead-letter-routing-key": dead_lettering(channel, work, {"x-message-ttl": 9}),
        },
    )
    channel.put(work, b"job")
    channel.consume(work)
    for _ in range(2):
        channel.send(Basic.Nack(channel.event().method.delivery_tag, requeue=False))
    deaths = channel.event().properties.headers["x-death"]
    assert [(death["reason"], death["count"]) for death in deaths] == [("expired", 2), ("rejected", 2)]


def test_a_full_queue_can_reject_publishes(channel):
    queue = channel.declare(unique("full"), {"x-max-length": 2, "x-overflow": "reject-publish"})
    fill(channel, queue, 2)
    channel.publish(queue, b"refused")
    assert isinstance(channel.event().method, Basic.Nack)
    assert channel.drain(queue) == [b"0", b"1"]
    channel.put(queue, b"accepted")


def test_higher_priorities_are_delivered_first(channel):
    queue = channel.declare(unique("urgent"), {"x-max-priority": 5})
    for body, priority in {b"none": None, b"two": 2, b"five": 5, b"capped": 9, b"zero": 0}.items():
        channel.put(queue, body, priority=priority)
    assert channel.drain(queue) == [b"five", b"capped", b"two", b"none", b"zero"]


def test_a_single_active_consumer_is_replaced_when_it_leaves(peer, channel):
    queue = channel.declare(unique("single"), {"x-single-active-consumer": True})
    first, second = peer.channel(), peer.channel()
    tag = first.consume(queue, no_ack=True)
    second.consume(queue, no_ack=True)
    fill(channel, queue, 4)
    assert [first.event().body for _ in range(4)] == [b"0", b"1", b"2", b"3"]
    first.call(Basic.Cancel(tag))
    channel.put(queue, b"next")
    assert second.event().body == b"next"


def test_an_exclusive_queue_ends_with_its_connection(endpoint, peer):
    with Peer(endpoint) as owner:
        queue = owner.channel().declare(exclusive=True)
        with closes(405, "exclusive"):
            peer.channel().consume(queue)
        owner.socket.close()
    until(lambda: not exists(peer, queue))


def test_an_auto_delete_queue_ends_with_its_last_consumer(peer, channel):
    queue = channel.declare(unique("celery@host.pidbox"), auto_delete=True)
    first, second = channel.consume(queue), channel.consume(queue)
    channel.call(Basic.Cancel(first))
    assert channel.inspect(queue) == (0, 1)
    channel.call(Basic.Cancel(second))
    until(lambda: not exists(peer, queue))
