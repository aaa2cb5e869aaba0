"""Logins, grants, virtual hosts and TLS."""

import subprocess
from dataclasses import replace

import pytest
from launcher import HOST
from pika.spec import Queue

from harness.peer import Endpoint, Peer, closes, exists
from support import brokers
from support.waiting import PATIENCE, unique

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
