"""Logins, grants, virtual hosts and TLS."""

import subprocess
from dataclasses import replace

import pytest
from launcher import HOST
from pika.spec import Connection, Queue

from harness.peer import PROTOCOL_HEADER, Closed, Endpoint, Peer, closes, exists
from support import brokers
from support.tokens import start_provider
from support.waiting import PATIENCE, unique, until

PASSWORD = "correct horse: battery"


@pytest.fixture(scope="session")
def secured(tmp_path_factory):
    """A broker that requires TLS and credentials, with the user `ann`."""
    directory = tmp_path_factory.mktemp("secured")
    certificate, key = directory / "cert.pem", directory / "key.pem"
    command = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"]
    command += ["-subj", f"/CN={HOST}", "-addext", f"subjectAltName=IP:{HOST}"]
    command += ["-addext", "basicConstraints=critical,CA:FALSE", "-keyout", key, "-out", certificate]
    subprocess.run(command, check=True, capture_output=True, timeout=PATIENCE)
    with brokers.single(directory, tls_cert_file=certificate, tls_key_file=key) as cluster:
        cluster.cli("user", "create", "ann", "--grant", "manage:tenant:default", stdin=PASSWORD)
        yield cluster


@pytest.fixture
def ann(secured):
    return Endpoint(secured.address, "ann", PASSWORD, ca=str(secured.nodes[1].settings["tls_cert_file"]))


@pytest.fixture
def channel(ann):
    with Peer(ann) as peer:
        yield peer.channel(confirm=True)


@pytest.fixture
def with_key(secured, ann):
    def connect(*grants):
        key = secured.cli("key", "create", unique("key"), *(f"--grant={grant}" for grant in grants)).strip()
        return Peer(replace(ann, user="$key", password=key))

    return connect


@pytest.mark.parametrize(("user", "password"), [("ann", "wrong"), ("guest", "guest"), ("$key", "wrong")])
def test_invalid_credentials_are_refused(ann, user, password):
    with closes(403, "ACCESS_REFUSED"):
        Peer(replace(ann, user=user, password=password))


def test_a_publisher_cannot_consume_or_delete(with_key, channel, queue):
    with with_key(f"publish:topic:{queue}") as peer:
        peer.channel(confirm=True).put(queue, b"allowed")
        with closes(403):
            peer.channel().consume(queue)
        with closes(403):
            peer.channel().get(queue)
        with closes(403):
            peer.channel().call(Queue.Purge(queue=queue))
        with closes(403):
            peer.channel().call(Queue.Delete(queue=queue))
        with closes(403):
            peer.channel().declare(unique("undeclared"))
    assert channel.drain(queue) == [b"allowed"]


def test_a_consumer_cannot_publish_through_an_exchange(with_key, channel, queue):
    channel.bind(queue, "amq.direct", queue)
    channel.put(queue, b"allowed")
    with with_key(f"subscribe:topic:{queue}") as peer:
        for exchange in ("", "amq.direct"):
            with closes(403):
                peer.channel(confirm=True).put(queue, b"forbidden", exchange)
        assert peer.channel().drain(queue) == [b"allowed"]


def test_a_new_subscriber_does_not_break_the_publisher_of_an_exchange(with_key, channel, queue):
    added = unique("added")
    channel.declare(added)
    for name in (queue, added):
        channel.bind(name, "amq.direct", queue)
    with with_key(f"publish:topic:{queue}") as peer, closes(403, "publish:exchange:"):
        peer.channel(confirm=True).put(queue, b"refused", "amq.direct")
    with with_key("publish:exchange:amq.direct") as peer:
        peer.channel(confirm=True).put(queue, b"allowed", "amq.direct")
        with closes(403):
            peer.channel(confirm=True).put(queue, b"refused")
        with closes(403):
            peer.channel().get(queue)
    assert [channel.drain(name) for name in (queue, added)] == [[b"allowed"]] * 2


def test_permissions_match_the_names_that_applications_use(with_key, queue):
    own = unique("app: é")
    with with_key(
        *(f"{one}:amqp:default/default/^app: |^amq[.]topic$" for one in ("configure", "write", "read"))
    ) as peer:
        channel = peer.channel(confirm=True)
        channel.declare(own)
        channel.bind(own, "amq.topic", own)
        channel.put(own, b"allowed", "amq.topic")
        assert channel.drain(own) == [b"allowed"]
        with closes(403):
            peer.channel(confirm=True).put(own, b"refused")
        with closes(403):
            peer.channel().consume(queue)
        channel.call(Queue.Delete(queue=own))


def test_external_is_not_offered_without_a_certificate(ann):
    peer = Peer(ann, handshake=False)
    with peer.socket:
        peer.write(PROTOCOL_HEADER)
        assert peer.control.response().method.mechanisms == b"PLAIN AMQPLAIN"


def test_a_renewed_token_keeps_its_consumers_and_exchanges_through_a_gateway(tmp_path):
    with (
        start_provider() as provider,
        brokers.LAYOUTS["proxied"](tmp_path, oidc_trusted_hosts=provider.host) as cluster,
    ):
        cluster.cli("tenant", "create", "acme")
        grants = ["publish:exchange:acme/default/amq.fanout", "subscribe:topic:acme/*/*", "manage:topic:acme/*/*"]
        cluster.cli("role", "create", "acme/member", *(f"--grant={grant}" for grant in grants))

        def login(lifetime_ms):
            token = provider.token(cluster.nodes[1], "acme", "member", token_lifetime_ms=lifetime_ms)
            return Endpoint(cluster.address, "$key", token)

        lasting, queues = login(600_000), ["a", "b", "c"]
        with Peer(lasting) as peer:
            channel = peer.channel(confirm=True)
            for queue in queues:
                channel.declare(queue)
                channel.bind(queue, "amq.fanout", "")
            channel.put("", b"before", "amq.fanout")
        expiring = login(6000)

        def has_expired():
            try:
                with Peer(expiring):
                    return False
            except Closed, ConnectionError:
                return True

        with Peer(expiring) as peer:
            channel = peer.channel()
            for queue in queues:
                channel.consume(queue)
            peer.control.call(Connection.UpdateSecret(lasting.password, "renewal"))
            until(has_expired)
            peer.channel(confirm=True).put("", b"after", "amq.fanout")
            assert peer.poll(lambda: sum(event.body == b"after" for event in channel.events) == 3, PATIENCE)
            assert len(channel.events) == 6


def test_a_user_id_must_name_the_user(channel, queue):
    channel.put(queue, b"", user_id="ann")
    with closes(406, "user_id"):
        channel.put(queue, b"", user_id="bob")


def test_a_virtual_host_is_a_namespace(secured, ann, queue):
    with Peer(replace(ann, vhost="shop")) as peer:
        assert not exists(peer, queue)
        peer.channel().declare("orders")
    assert "default/shop/orders" in secured.topics()


def test_a_virtual_host_without_a_grant_is_refused(secured, ann):
    key = secured.cli("key", "create", unique("key"), "--grant=publish:topic:default/shop/orders").strip()
    checkout = replace(ann, user="$key", password=key)
    with Peer(replace(checkout, vhost="shop")) as peer:
        peer.channel()
    for vhost in ("shpo", "/"):
        with closes(530, "no grant"):
            Peer(replace(checkout, vhost=vhost))


@pytest.mark.parametrize("allowed", ["manage:tenant:default", "{action}:amqp:default/default/.*"])
def test_a_deny_rule_overrides_grants_and_permissions(with_key, channel, queue, allowed):
    other, grants = unique("other"), [allowed.format(action=action) for action in ("configure", "write", "read")]
    channel.declare(other)
    for name in (queue, other):
        channel.bind(name, "amq.direct", queue)
    with with_key(*grants, *(f"deny-{action}:topic:{queue}" for action in ("read", "write", "delete"))) as peer:
        for exchange in ("", "amq.direct"):
            with closes(403, "deny-write"):
                peer.channel(confirm=True).put(queue, b"forbidden", exchange)
        with closes(403):
            peer.channel().consume(queue)
        with closes(403):
            peer.channel().call(Queue.Delete(queue=queue))
        with closes(403):
            peer.channel().call(
                Queue.Declare(queue=unique("detour"), arguments={"x-dead-letter-exchange": "amq.direct"})
            )
        peer.channel(confirm=True).put(other, b"allowed")
    assert (channel.drain(queue), channel.drain(other)) == ([], [b"allowed"])
