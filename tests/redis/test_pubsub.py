"""Pub/Sub across brokers and namespaces. The differential test covers the replies, and test_security the grants."""

from harness.caches import create_cache, create_private_cache, leader
from support import brokers


def test_each_namespace_has_its_own_channels(single, cache, resp):
    other = create_cache(single)
    with cache.connect() as own, other.connect() as foreign, other.connect() as publisher:
        for subscriber in (own, foreign):
            assert subscriber.call("PSUBSCRIBE", "*") == [b"psubscribe", b"*", 1]
        assert own.call("SUBSCRIBE", "private") == [b"subscribe", b"private", 2]
        assert [one.call("PUBSUB", "CHANNELS") for one in (resp, publisher)] == [[b"private"], []]
        # Databases share their channels.
        assert resp.pipeline([("SELECT", 3), ("PUBLISH", "news", "ours")]) == ["OK", 1]
        assert publisher.call("PUBLISH", "news", "theirs") == 1
        assert resp.call("PUBLISH", "news", "last") == 1
        assert [own.read()[-1], own.read()[-1], foreign.read()[-1]] == [b"ours", b"last", b"theirs"]


def test_a_second_pattern_is_an_arity_error(resp):
    for name in ("channels", "shardchannels"):
        assert resp.call("PUBSUB", name, "a", "b").text == f"ERR wrong number of arguments for 'pubsub|{name}' command"


def exchange_messages(subscribers, publishers):
    """Every subscriber gets the messages of every publisher, in that publisher's order."""
    for subscriber in subscribers:
        assert subscriber.call("SUBSCRIBE", "news") == [b"subscribe", b"news", 1]
    sent = [[b"%d:%d" % (source, number) for number in range(100)] for source in range(len(publishers))]
    for publisher, messages in zip(publishers, sent, strict=True):
        assert publisher.pipeline(("PUBLISH", "news", message) for message in messages) == [len(subscribers)] * 100
    for subscriber in subscribers:
        assert [[subscriber.read()[-1] for _ in messages] for messages in sent] == sent


def test_a_leader_kill_disconnects_subscribers_and_they_can_subscribe_again(tmp_path):
    with brokers.proxied(tmp_path, placement_balance="off") as cluster:
        cache = create_private_cache(cluster)
        first, second = (cache.through(cluster.nodes[node]) for node in (1, 2))
        with first.connect() as one, second.connect() as other:
            with first.connect(2) as resp2, second.connect(3) as resp3:
                exchange_messages([resp2, resp3], [one, other])
                leader(cluster, cache).kill()
                assert [resp2.replies_until_closed(), resp3.replies_until_closed()] == [[], []]
            with first.connect(2) as resp2, second.connect(3) as resp3:
                exchange_messages([resp2, resp3], [one, other])
