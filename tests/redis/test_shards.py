"""Connections move to the shard of their cache, and keep their state."""

import contextlib

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry
from shard_moves import SHARDS, rounds_until_moved

from harness.caches import Cache, create_topic
from harness.certificates import self_signed
from support import brokers
from support.waiting import PATIENCE

PIPELINED = 20


@pytest.fixture
def broker(request, tmp_path):
    variant = getattr(request, "param", "plain")
    settings = {"resp_topic": "sessions" if variant == "named" else "cache"}
    if variant == "tls":
        settings["tls_cert_file"], settings["tls_key_file"] = self_signed(tmp_path)
    with brokers.single(tmp_path, shards_count=SHARDS, **settings) as cluster:
        create_topic(cluster, settings["resp_topic"])
        yield cluster.nodes[1]


@pytest.fixture
def clients(broker):
    """One client on each shard. They do not reconnect, which would hide a connection that a move has broken."""
    cache = Cache(broker.address)
    options = {"protocol": 3, "decode_responses": True, "socket_timeout": PATIENCE, "retry": Retry(NoBackoff(), 0)}
    if certificate := broker.settings.get("tls_cert_file"):
        options |= {"ssl": True, "ssl_ca_certs": certificate}
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(redis.Redis(cache.host, cache.port, **options)) for _ in range(SHARDS)]
        for index, client in enumerate(clients):
            client.client_setname(f"client-{index}")
        yield clients


def move(broker, clients):
    for _ in rounds_until_moved(broker, SHARDS):
        for client in clients:
            client.incr("traffic")


@pytest.mark.parametrize("broker", ["plain", "tls", "named"], indirect=True)
def test_pipelines_keep_their_order_across_a_move(broker, clients):
    for number in rounds_until_moved(broker, SHARDS):
        values = range(number * PIPELINED, (number + 1) * PIPELINED)
        for index, client in enumerate(clients):
            pipeline = client.pipeline(transaction=False)
            for value in values:
                pipeline.rpush(f"list-{index}", value)
            assert pipeline.execute() == [value + 1 for value in values]
    for index, client in enumerate(clients):
        assert client.lrange(f"list-{index}", 0, -1) == [str(value) for value in range(values.stop)]


def test_reads_alone_move_a_connection(broker, clients):
    clients[0].set("key", "value")
    for _ in rounds_until_moved(broker, SHARDS):
        assert [client.get("key") for client in clients] == ["value"] * SHARDS


def test_client_list_shows_each_moved_connection_once(broker, clients):
    expected = [(f"client-{index}", client.client_id()) for index, client in enumerate(clients)]
    move(broker, clients)
    for client in clients:
        assert sorted((one["name"], int(one["id"])) for one in client.client_list()) == expected


@pytest.mark.parametrize("is_changed", [False, True])
def test_a_watch_outlasts_a_move(broker, clients, is_changed):
    transactions = [client.pipeline() for client in clients]
    for transaction in transactions:
        transaction.watch("watched")
    move(broker, transactions)
    if is_changed:
        clients[0].set("watched", 1)
    for transaction in transactions:
        transaction.multi()
        transaction.incr("commits")
        with pytest.raises(redis.WatchError, match="changed") if is_changed else contextlib.nullcontext():
            transaction.execute()
    assert clients[0].get("commits") == (None if is_changed else str(SHARDS))


@pytest.mark.parametrize("subscribes_first", [True, False])
def test_a_moved_subscriber_gets_every_message_in_order(broker, clients, subscribes_first):
    if not subscribes_first:
        move(broker, clients)
    publisher, *others = clients
    subscribers = [client.pubsub() for client in others]
    for subscriber in subscribers:
        subscriber.subscribe("news")
        assert subscriber.get_message(timeout=PATIENCE)["type"] == "subscribe"
    for number in rounds_until_moved(broker, SHARDS):
        messages = [f"{number}-{index}" for index in range(PIPELINED)]
        for message in messages:
            assert publisher.publish("news", message) == len(subscribers)
        for subscriber in subscribers:
            assert [subscriber.get_message(timeout=PATIENCE)["data"] for _ in messages] == messages
