"""Connections, channels and totals in the management API. A test that takes `either` must also pass on RabbitMQ."""

from urllib.parse import quote

import pika
import pytest

from harness.management import Api
from support import brokers
from support.waiting import until


def connect(api, name):
    parameters = pika.URLParameters(api.endpoint.url)
    parameters.client_properties = {"connection_name": name}
    return pika.BlockingConnection(parameters)


def await_fields(read, **expected):
    until(lambda: any(row.items() >= expected.items() for row in read()), lambda: str(read()))


def test_an_operator_finds_and_closes_a_stuck_consumer(either):
    either.declare("jobs")
    with connect(either, "healthy") as healthy:
        stuck = connect(either, "stuck worker")
        channel = stuck.channel(7)
        channel.confirm_delivery()
        for _ in range(3):
            channel.basic_publish("", "jobs", b"x")
        channel.basic_qos(prefetch_count=2)
        channel.basic_consume("jobs", lambda *_: None)
        fields = {"number": 7, "confirm": True, "prefetch_count": 2, "messages_unacknowledged": 2, "consumer_count": 1}
        await_fields(lambda: either.get("vhosts/VHOST/channels"), **fields)
        [row] = either.get("vhosts/VHOST/channels")
        assert either.get(f"channels/{quote(row['name'])}")["number"] == 7
        path = f"connections/{quote(row['connection_details']['name'])}"
        await_fields(lambda: [either.get(path)], user_provided_name="stuck worker", channels=1)
        assert len(either.get(f"{path}/channels")) == 1
        assert either.get("overview")["object_totals"]["connections"] >= 2
        assert either.status("DELETE", path) == 204
        with pytest.raises(pika.exceptions.ConnectionClosedByBroker, match="CONNECTION_FORCED"):
            until(lambda: stuck.process_data_events())
        until(lambda: either.status("GET", path) == 404)
        until(lambda: healthy.channel().queue_declare("jobs", passive=True).method.message_count == 3)


def test_totals_count_each_kind_of_delivery(either):
    either.declare("jobs")
    with connect(either, "worker") as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_bind("jobs", "amq.fanout")
        for _ in range(6):
            channel.basic_publish("amq.fanout", "", b"x")
        channel.basic_get("jobs", auto_ack=True)
        channel.basic_ack(channel.basic_get("jobs")[0].delivery_tag)
        channel.basic_nack(channel.basic_get("jobs")[0].delivery_tag)
        channel.basic_consume("jobs", lambda *_: None, auto_ack=True)
        totals = {"publish": 6, "get_no_ack": 1, "get": 2, "deliver": 0, "deliver_no_ack": 4, "ack": 1, "redeliver": 1}
        await_fields(lambda: [either.get("queues/VHOST/jobs").get("message_stats", {})], **totals)
        await_fields(lambda: [either.get("exchanges/VHOST/amq.fanout").get("message_stats", {})], publish_in=6)


def test_a_virtual_host_keeps_its_description(either):
    either.call("PUT", "vhosts/VHOST", {"description": "Orders", "tags": "a, b", "default_queue_type": "quorum"})
    expected = {"description": "Orders", "tags": ["a", "b"], "default_queue_type": "quorum"}
    assert either.get("vhosts/VHOST")["metadata"] == expected
    assert either.get("operator-policies/VHOST") == either.get("vhosts/VHOST/topic-permissions") == []
    [exported] = (one for one in either.get("definitions")["vhosts"] if one["name"] == either.endpoint.vhost)
    either.call("PUT", "vhosts/VHOST", {})
    assert either.get("vhosts/VHOST")["description"] == ""
    either.call("DELETE", "vhosts/VHOST")
    either.call("POST", "definitions", {"vhosts": [exported]})
    assert either.get("vhosts/VHOST")["metadata"] == expected


@pytest.mark.parametrize("name", ["vhost-metadata", "amq.vhost-metadata", "default-queue-type"])
def test_an_operator_policy_leaves_the_virtual_hosts_properties(api, name):
    expected = {"description": "Orders", "tags": ["a"], "default_queue_type": "quorum"}
    api.call("PUT", "vhosts/VHOST", expected)
    path, is_free = f"operator-policies/VHOST/{name}", name == "vhost-metadata"
    policy = {"pattern": "", "apply-to": "queues", "definition": {"max-length": 5}}
    assert api.status("PUT", path, policy) == (201 if is_free else 400)
    assert api.get("vhosts/VHOST")["metadata"] == expected
    assert api.status("DELETE", path) == (204 if is_free else 404)
    assert api.get("vhosts/VHOST")["metadata"] == expected


def test_a_list_of_connections_is_complete_or_refused(tmp_path):
    # The node must not be declared dead meanwhile.
    with brokers.direct(tmp_path, cluster_node_timeout="600s") as cluster:
        api = Api.of(cluster.nodes[1])
        with connect(api, "near"):
            await_fields(lambda: api.get("connections"), user_provided_name="near")
            [near] = api.get("connections")
            cluster.nodes[3].kill()
            for path in ("connections", "channels"):
                status, body = api.request("GET", path)
                assert (status, "node 3" in str(body)) == (503, True), body
            assert api.get(f"connections/{quote(near['name'])}")["user_provided_name"] == "near"


def test_a_user_has_no_topic_permissions(either):
    assert either.status("GET", "users/VHOST/topic-permissions") == 404
    either.call("PUT", "users/VHOST", {"password": "correct horse", "tags": ""})
    assert either.get("users/VHOST/topic-permissions") == []
