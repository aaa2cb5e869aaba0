"""Policies and the messages that a queue holds. A test that takes `either` must also pass on RabbitMQ."""

import pytest
from pika.spec import Basic, Exchange, Queue

from harness.peer import Peer, closes
from support.waiting import until


def set_policy(api, queue, definition):
    api.call("PUT", f"policies/VHOST/{queue}", {"pattern": f"^{queue}$", "definition": definition})


def await_policy(api, queue, definition):
    set_policy(api, queue, definition)
    until(lambda: api.get(f"queues/VHOST/{queue}").get("effective_policy_definition") == definition)


def to(queue):
    return {"dead-letter-exchange": "", "dead-letter-routing-key": queue}


@pytest.mark.parametrize("kind", ["classic", "quorum"])
def test_a_shorter_time_to_live_spares_the_backlog(either, kind):
    with Peer(either.endpoint) as peer:
        channel = peer.channel(confirm=True)
        for queue in ("jobs", "clock", "dead"):
            channel.declare(queue, {"x-queue-type": kind})
        channel.put("jobs", b"without a policy")
        await_policy(either, "jobs", {"message-ttl": 3_600_000})
        channel.put("jobs", b"for an hour")
        for queue in ("jobs", "clock"):
            await_policy(either, queue, {"message-ttl": 100, **to("dead")})
            channel.put(queue, queue.encode())
        assert until(lambda: channel.drain("dead")) == [b"clock"]
        assert channel.drain("jobs") == [b"without a policy", b"for an hour"]
        assert until(lambda: channel.drain("dead")) == [b"jobs"]


def test_a_time_to_live_that_is_replaced_at_once_spares_later_messages(api):
    with Peer(api.endpoint) as peer:
        channel = peer.channel(confirm=True)
        channel.declare("jobs")
        bodies = [b"%d" % number for number in range(10)]
        for body in bodies:
            set_policy(api, "jobs", {"message-ttl": 0})
            set_policy(api, "jobs", {"message-ttl": 3_600_000})
            channel.put("jobs", body)
        assert channel.drain("jobs") == bodies


def test_a_message_expires_although_its_policy_is_gone(either):
    with Peer(either.endpoint) as peer:
        channel = peer.channel(confirm=True)
        either.declare("wait", "dead")
        await_policy(either, "wait", {"message-ttl": 2_000, **to("dead")})
        channel.put("wait", b"job")
        set_policy(either, "wait", to("dead"))
        assert until(lambda: channel.drain("dead")) == [b"job"]


def test_at_least_once_keeps_letters_without_a_route(either):
    with Peer(either.endpoint) as peer:
        channel = peer.channel(confirm=True)
        channel.declare("jobs", {"x-queue-type": "quorum"})
        either.declare("routed")
        channel.bind("routed", "amq.direct", "routed")
        channel.bind("jobs", "amq.fanout")
        strategy = {"dead-letter-strategy": "at-least-once", "overflow": "reject-publish"}
        await_policy(either, "jobs", {"dead-letter-exchange": "amq.direct", **strategy})
        for key in ("unrouted", "routed"):
            channel.put(key, key.encode(), "amq.fanout")
            channel.send(Basic.Reject(channel.get("jobs", no_ack=False).method.delivery_tag, requeue=False))
        assert until(lambda: channel.drain("routed")) == [b"routed"]
        until(lambda: either.get("queues/VHOST/jobs").get("messages") == 1)
        assert channel.inspect("jobs") == (0, 0)


def test_a_scheduled_message_is_neither_counted_nor_purged(api):
    with Peer(api.endpoint) as peer:
        channel, queue = peer.channel(confirm=True), "jobs"
        api.declare(queue)
        channel.call(Exchange.Declare(exchange="x", type="x-delayed-message", arguments={"x-delayed-type": "fanout"}))
        channel.bind(queue, "x")
        for delay_ms in (3_600_000, 0):
            channel.put("", b"job", "x", headers={"x-delay": delay_ms})
        assert api.get("queues/VHOST/jobs")["messages"] == 1
        assert channel.call(Queue.Purge(queue=queue)).message_count == 1
        with closes(406, "not empty"):
            channel.call(Queue.Delete(queue=queue, if_empty=True))


def test_an_import_reports_what_it_refuses_or_does_not_know(api):
    retry = {"x-delayed-retry-type": "all", "x-delayed-retry-min": 10}
    arguments = {"known": retry, "unknown": {"x-plugin": 1}, "refused": {"x-member-placement-tag": "zone"}}
    queues = [{"name": name, "durable": True, "arguments": table} for name, table in arguments.items()]
    status, report = api.request("POST", "definitions/VHOST", {"queues": queues})
    (failed,), (noted,) = report["failed"], report["unsupported"]
    assert (status, report["queues"]) == (400, 2)
    assert "x-member-placement-tag" in failed["reason"]
    assert noted["what"] == "argument `x-plugin` of queue `unknown`"
