"""The data routes on client listeners."""

import contextlib
import http.client
import json
import re
import signal
import socket
import subprocess

import pytest
import requests
from launcher import free_address

from support.api import LONG_POLL_MS, Api, failure, receipts, unique, values
from support.broker import Broker, environment
from support.certificates import self_signed
from support.waiting import PATIENCE, until

DATA_ROUTES = re.compile(
    r"\w+ /v1/(whoami|token/exchange)"
    r"|\w+ .*/topics/0/(records.*|cache.*|dead-letters.*|.*cursors.*|groups/0/(lease|settle|extend|messages|cancel))"
    r"|get .*/topics/0/groups/0"
)


def client_of(broker, address=None, ca=None):
    return Api(f"{'https' if ca else 'http'}://{address or broker.address}", broker.key, ca)


def response_on(connection):
    with http.client.HTTPResponse(connection) as response:
        response.begin()
        return response.status, json.load(response)


def run_job(client, queue, **fields):
    client.publish(queue, {"value": "job", **fields})
    messages = client.lease(queue, wait_ms=LONG_POLL_MS)
    assert values(messages) == ["job"]
    assert client.post(f"{queue}/groups/default/extend", receipts=receipts(messages))["stale"] == []
    assert client.settle(queue, messages) == []
    assert client.counts(queue)["acked"] == 1


@pytest.fixture(scope="module", params=["epoll", "uring"])
def node(request, tmp_path_factory):
    """A broker with `plain` and `secure` clients."""
    directory, plain = tmp_path_factory.mktemp("node"), free_address()
    certificate, key = self_signed(directory, "broker")
    settings = {"tls_cert_file": certificate, "tls_key_file": key, "listener_a_bind": plain, "listener_a_tls": "off"}
    with contextlib.ExitStack() as stack:
        try:
            broker = stack.enter_context(Broker(directory, io_driver=request.param, shards_count=2, **settings))
        except AssertionError as error:
            if "io_uring" in str(error):
                pytest.skip("io_uring is unavailable")
            raise
        broker.plain, broker.secure = client_of(broker, plain), client_of(broker, ca=certificate)
        yield broker


@pytest.mark.parametrize("transport", ["plain", "secure"])
def test_jobs_and_large_bodies_pass(node, transport):
    client, topic = getattr(node, transport), node.admin.create_topic(partitions=1)
    run_job(client, node.admin.create_queue())
    records = [f"{number}-abc" * 100_000 for number in range(6)]
    client.publish(topic, *records)
    read = client.items(f"{topic}/records")
    assert values(read) == records[: max(len(read), 1)]
    assert read == node.admin.items(f"{topic}/records")


def test_curl_works_with_its_default_protocol_offers(node):
    for url in (node.secure.url, node.plain.url):
        command = ["curl", "-sSf", "--http2", "--cacert", node.secure.ca, "--oauth2-bearer", node.key]
        output = subprocess.check_output([*command, f"{url}/v1/whoami"], env=environment(), timeout=PATIENCE)
        assert json.loads(output) == node.admin.get("/v1/whoami")
    assert "requires TLS" in client_of(node).send("GET", "/v1/whoami").text


def test_a_long_poll_ends_when_its_client_leaves(node):
    queue, name = node.admin.create_queue(lease_ms="10m"), unique("worker")
    client = node.plain.using(node.admin.create_key(name, "subscribe:topic:*"))
    with client.open("POST", f"{queue}/groups/default/lease", body={"wait_ms": LONG_POLL_MS}):
        node.wait_for_requests(name)
    until(lambda: node.requests_in_flight(name) == 0)
    run_job(node.plain, queue)


def test_only_data_routes_are_served(broker):
    client = client_of(broker)
    paths = client.get("/v1/openapi.json")["paths"]
    routes = [(method, re.sub(r"\{\w+\}", "0", path)) for path, methods in paths.items() for method in methods]
    for method, path in routes + [("get", path) for path in ("/", "/metrics", "/v1/events", "/v1/system/ready")]:
        response = client.send(method, path)
        if DATA_ROUTES.fullmatch(f"{method} {path}"):
            assert response.status_code == broker.admin.send(method, path).status_code, path
        else:
            assert failure(response) == (421, "misdirected_request"), path
            assert "admin.listen" in response.text


def test_credentials_and_grants_apply(broker, api):
    client, topic = client_of(broker), api.create_topic()
    for credentials in (None, "wrong", "x" * 30_000):
        with client.using(credentials).open("GET", "/v1/whoami") as connection:
            assert response_on(connection)[0] == 401
            assert connection.recv(1) == b""
    assert client.using("x" * 200_000).status("/v1/whoami") == 431
    reader = client.using(api.create_key(unique("reader"), "subscribe:topic:*"))
    assert failure(reader.send("POST", f"{topic}/records", {"records": [{"value": "a"}]})) == (403, "forbidden")


def test_anonymous_requests_must_be_local(tmp_path):
    with Broker(tmp_path) as broker:
        client = client_of(broker).using(None)
        run_job(client, broker.admin.create_queue())
        assert client.send("GET", "/v1/whoami", headers={"Host": "shop.example"}).status_code == 421
        assert client.send("GET", "/v1/whoami", headers={"Origin": "https://shop.example"}).status_code == 403
        broker.admin.create_key("first")
        assert client.status("/v1/whoami") == 401


def test_a_client_certificate_authenticates(tmp_path):
    server, ann, bob = (self_signed(tmp_path, name) for name in ("broker", "ann", "bob"))
    trusted = tmp_path / "clients.pem"
    trusted.write_text(ann[0].read_text() + bob[0].read_text())
    with Broker(tmp_path, tls_cert_file=server[0], tls_key_file=server[1], tls_client_ca_file=trusted) as broker:

        def whoami(certificate, key=None, **headers):
            return (
                client_of(broker, ca=server[0]).using(key).send("GET", "/v1/whoami", cert=certificate, headers=headers)
            )

        for name, certificate in (("ann", ann), ("bob", bob)):
            broker.admin.create_key(name)
            assert whoami(certificate).status_code == 401
            broker.admin.put(f"/v1/certificate-rules/cn:{name}", kind="api_key", principal=name)
        assert [whoami(one, Host="broker.example").json()["description"].split()[-1] for one in (ann, bob, ann)] == [
            "ann",
            "bob",
            "ann",
        ]
        assert whoami(ann, broker.key).json()["description"].split()[-1] == "admin"
        assert whoami(ann, "wrong").status_code == 401
        assert whoami(ann, Origin="https://shop.example").status_code == 403
        with pytest.raises(requests.ConnectionError):
            whoami(None, broker.key)
        broker.admin.delete("/v1/certificate-rules/cn:ann")
        assert whoami(ann).status_code == 401


def test_a_gateway_forwards_to_a_private_broker(cluster):
    queue, partition = cluster.topic_led_by(3, kind="queue")
    run_job(client_of(cluster[1]), queue, partition=partition)


def test_a_listener_serves_only_its_protocols(tmp_path):
    only, without = free_address(), free_address()
    settings = {"listener_a_bind": only, "listener_a_protocols": "http"}
    with Broker(tmp_path, listener_b_bind=without, listener_b_protocols="native,websocket", **settings) as broker:
        assert client_of(broker, only).status("/v1/whoami") == 200
        assert "not serve WebSockets" in client_of(broker, only).send("GET", "/", headers={"Upgrade": "websocket"}).text
        assert "listener.b.protocols" in client_of(broker, without).send("GET", "/v1/whoami").text


def test_connections_count_as_clients_and_not_against_the_admin_port(tmp_path):
    with Broker(tmp_path, admin_max_connections=64, limits_connections_per_shard=100, shards_count=1) as broker:
        client = client_of(broker)
        with contextlib.ExitStack() as stack:
            probe, served = stack.enter_context(broker.anonymous.connect()), 0
            with contextlib.suppress(http.client.HTTPException, ConnectionError):
                for _ in range(110):
                    served += response_on(stack.enter_context(client.open("GET", "/v1/whoami")))[0] == 200
            assert 64 < served <= 100
            probe.sendall(b"GET /v1/system/live HTTP/1.1\r\nHost: localhost\r\n\r\n")
            assert response_on(probe)[0] == 200
        until(lambda: broker.try_cli("topic", "list").returncode == 0)


def test_stalled_clients_are_closed_and_waiting_ones_are_not(tmp_path):
    with Broker(tmp_path, sessions_hello_timeout="2s", sessions_send_stall_timeout="1s") as broker:
        client, topic = client_of(broker), broker.admin.create_topic(partitions=1)
        client.publish(topic, "x" * 900_000)
        with client.connect() as incomplete, client.connect() as unread:
            incomplete.sendall(b"GET /v1/whoami HTTP/1.1\r\n")
            unread.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65_536)
            unread.sendall(f"GET {topic}/records HTTP/1.1\r\nHost: localhost\r\n\r\n".encode() * 50)
            assert client.lease(broker.admin.create_queue(), wait_ms=3_500) == []
            until(lambda: "it read none of" in broker.log())
            until(lambda: incomplete.recv(1_000) == b"")


def test_a_shutdown_completes_requests_and_closes_idle_connections(tmp_path):
    with Broker(tmp_path, shutdown_drain_timeout="600s") as broker:
        queue = broker.admin.create_queue()
        client = client_of(broker).using(broker.admin.create_key("app", "subscribe:topic:*"))
        poll = client.open("POST", f"{queue}/groups/default/lease", body={"wait_ms": LONG_POLL_MS})
        with poll, client.open("GET", "/v1/whoami") as idle:
            assert response_on(idle)[0] == 200
            broker.wait_for_requests("app")
            broker.process.send_signal(signal.SIGINT)
            assert response_on(poll)[1]["error"]["kind"] == "shutting_down"
            assert idle.recv(1) == b""
            assert broker.process.wait(PATIENCE) == 0


def test_lists_an_http_client_once_with_its_listener(broker):
    admin, name = broker.admin, unique("listed")
    client = Api(f"http://{broker.address}", admin.create_key(name, "subscribe:topic:*"))
    client.get("/v1/whoami")
    # A change of the access rules gives the next request another session.
    admin.create_key(unique("other"), "subscribe:topic:*")
    client.get("/v1/whoami")
    own = [one for one in admin.items("/v1/connections") if (one["principal"] or "").endswith(name)]
    assert {(one["listener"], one["http_listener"]) for one in own} == {("(http)", "default")}
    assert len({one["address"] for one in own}) == len(own)
