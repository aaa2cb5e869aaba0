"""Leader changes, restarts, and definitions that cross brokers."""

import contextlib

from pika.spec import Basic, Exchange

from harness.peer import REPLY_TO, Endpoint, Peer, closes, exists
from support import brokers
from support.waiting import PATIENCE, unique, until

PRIVATE = (3, 4)
WINDOW = 100


@contextlib.contextmanager
def on_two_brokers(cluster):
    with Peer(Endpoint(cluster.nodes[1].address)) as first, Peer(Endpoint(cluster.nodes[2].address)) as second:
        yield first.channel(confirm=True), second.channel(confirm=True)


def test_another_broker_honours_a_binding_at_once(proxied):
    with on_two_brokers(proxied) as channels:
        for number in range(10):
            binder, publisher = channels[number % 2], channels[1 - number % 2]
            exchange, queue = unique("exchange"), binder.declare(exclusive=True)
            binder.call(Exchange.Declare(exchange=exchange, auto_delete=True))
            binder.bind(queue, exchange, "key")
            publisher.put("key", b"reply", exchange, mandatory=True)
            assert binder.drain(queue) == [b"reply"]


def test_a_direct_reply_crosses_brokers(proxied):
    with on_two_brokers(proxied) as (requester, responder):
        queue = responder.declare(exclusive=True)
        requester.consume(REPLY_TO, no_ack=True)
        requester.put(queue, b"ping", reply_to=REPLY_TO)
        responder.put(responder.get(queue).properties.reply_to, b"pong")
        assert requester.event().body == b"pong"


def queues_with_one_private_leader(cluster, channel):
    """Returns the leader and two of its queues."""
    led = {}
    for _ in range(40):
        queue = channel.declare(unique("jobs"))
        leader = until(lambda queue=queue: cluster.partitions(queue)[0]["leader"])
        led.setdefault(leader, []).append(queue)
        if leader in PRIVATE and len(led[leader]) == 2:
            return leader, *led[leader]
    raise AssertionError(f"no private broker leads two queues: {led}")


def test_a_leader_kill_cancels_no_consumer_and_repeats_no_publish(tmp_path):
    with brokers.proxied(tmp_path) as cluster, Peer(Endpoint(cluster.address)) as peer:
        publisher, consumer = peer.channel(confirm=True), peer.channel()
        leader, consumed, stored = queues_with_one_private_leader(cluster, publisher)
        for queue in (consumed, stored):
            publisher.bind(queue, "amq.fanout")
        consumer.call(Basic.Qos(prefetch_count=WINDOW // 2))
        consumer.consume(consumed)
        published, seen = [], set()
        for round_number in range(3):
            tags = range(len(published) + 1, len(published) + WINDOW + 1)
            for tag in tags:
                published.append(b"%d" % tag)
                publisher.publish("", published[-1], "amq.fanout", delivery_mode=2)
                if round_number == 1 and tag == tags[WINDOW // 2]:
                    # Publishes are in flight, and the consumer holds a delivery.
                    assert peer.poll(lambda: consumer.events, PATIENCE)
                    cluster.nodes[leader].kill()
            publisher.wait_confirmed(tags)
            while len(seen) < len(published):
                delivery = consumer.event()
                assert isinstance(delivery.method, Basic.Deliver)
                assert delivery.method.redelivered or delivery.body not in seen
                seen.add(delivery.body)
                consumer.send(Basic.Ack(delivery.method.delivery_tag))
        assert seen == set(published)
        assert publisher.inspect(stored) == (len(published), 0)
        publisher.consume(stored, no_ack=True)
        assert [publisher.event().body for _ in published] == published


def test_a_crash_keeps_confirmed_messages_and_removes_exclusive_queues(tmp_path):
    with brokers.single(tmp_path) as cluster:
        with Peer(Endpoint(cluster.address)) as peer:
            channel = peer.channel(confirm=True)
            durable, exclusive = channel.declare("durable"), channel.declare(exclusive=True)
            channel.bind(durable, "amq.topic", "order.*")
            channel.put("order.paid", b"before", "amq.topic", delivery_mode=2)
            cluster.nodes[1].kill()
            peer.socket.close()
        cluster.nodes[1].start()
        with Peer(Endpoint(cluster.address)) as peer:
            channel = peer.channel(confirm=True)
            channel.put("order.sent", b"after", "amq.topic")
            assert channel.drain(durable) == [b"before", b"after"]
            until(lambda: not exists(peer, exclusive))


def test_an_exclusive_consumer_can_return_after_its_broker_shuts_down(tmp_path):
    with brokers.direct(tmp_path) as cluster:
        with Peer(Endpoint(cluster.nodes[1].address)) as peer:
            queues = [peer.channel().declare(unique("jobs")) for _ in range(6)]
        # This broker leads some of the queues, and forwards for the others.
        with closes(320), Peer(Endpoint(cluster.nodes[1].address)) as peer:
            channel = peer.channel()
            for queue in queues:
                channel.consume(queue, exclusive=True)
            cluster.nodes[1].stop()
            channel.event()
        with Peer(Endpoint(cluster.nodes[2].address)) as peer:
            channel = peer.channel()
            assert [channel.inspect(queue)[1] for queue in queues] == [0] * len(queues)
            for queue in queues:
                channel.consume(queue, exclusive=True)
