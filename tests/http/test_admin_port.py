"""The admin port's guards: development mode, the admin token, TLS, and bad requests."""

import contextlib
import http.client
import json
import select

import pytest
import requests

from support.api import Api, failure, values
from support.broker import Broker
from support.certificates import self_signed
from support.waiting import concurrently

TOPICS = "/v1/tenants/default/namespaces/default/topics"
JSON = {"Content-Type": "application/json"}


@pytest.fixture(scope="module")
def development(tmp_path_factory):
    with Broker(tmp_path_factory.mktemp("development")) as broker:
        yield broker


def status_of(connection):
    with connection, connection.makefile("rb") as response:
        return int(response.readline().split()[1])


def test_development_mode_ends_with_the_first_key(tmp_path):
    with Broker(tmp_path) as broker:
        api = broker.anonymous
        assert api.get("/v1/whoami")["is_anonymous"]
        topic = api.create_topic()
        api.publish(topic, "hello")
        api.create_key("first")
        response = api.send("GET", f"{topic}/records")
        assert (*failure(response), response.headers["WWW-Authenticate"]) == (401, "unauthenticated", "Bearer")
        assert values(broker.admin.items(f"{topic}/records")) == ["hello"]


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"Origin": "https://shop.example"}, 403),
        ({"Origin": "null"}, 403),
        ({"Origin": "http://127.0.0.1:1"}, 403),
        ({"Origin": "http://{host}.shop.example"}, 403),
        ({"Sec-Fetch-Site": "cross-site"}, 403),
        ({"Sec-Fetch-Site": "same-site"}, 403),
        ({"Host": "shop.example"}, 421),
        ({"Host": "localhost.shop.example"}, 421),
        ({"Host": "shop.example", "Origin": "http://shop.example", "Sec-Fetch-Site": "same-origin"}, 421),
    ],
)
def test_a_page_of_another_origin_can_neither_read_nor_write(development, headers, status):
    api = development.anonymous
    headers = {name: value.format(host=api.url.removeprefix("http://")) for name, value in headers.items()}
    queue = api.create_queue()
    api.publish(queue, "job")
    # The last two need no body, so a browser would send them without a preflight request.
    for method, path in [("GET", "records"), ("POST", "groups/default/lease"), ("POST", "groups/default/purge")]:
        assert failure(api.send(method, f"{queue}/{path}", headers=headers))[0] == status
    assert api.counts(queue)["ready"] == 1


@pytest.mark.parametrize("host", ["localhost:7480", "127.0.0.1:7480", "[::1]:7480"])
def test_the_nodes_own_pages_are_served(development, host):
    headers = {"Host": host, "Origin": f"http://{host}", "Sec-Fetch-Site": "same-origin"}
    assert development.anonymous.call("GET", "/v1/whoami", headers=headers)["is_anonymous"]


def test_no_preflight_request_succeeds(development):
    headers = {"Origin": "https://shop.example", "Access-Control-Request-Method": "POST"}
    response = development.anonymous.send("OPTIONS", TOPICS, headers=headers)
    assert not response.ok
    assert not [name for name in response.headers if name.lower().startswith("access-control-")]


def test_a_request_with_credentials_may_have_any_host(api):
    assert not api.call("GET", "/v1/whoami", headers={"Host": "lockgate.example"})["is_anonymous"]


def test_an_admin_token_ends_anonymous_access_but_is_no_principal(tmp_path):
    token = "a-token-for-the-admin-port"
    (tmp_path / "token").write_text(token)
    with Broker(tmp_path, admin_token_file="token") as broker:
        paths = ["/v1/topics", "/v1/events", "/metrics", "/v1/system/ready", "/v1/openapi.json"]
        assert [broker.anonymous.status(path) for path in paths] == [401, 401, 401, 200, 200]
        assert [broker.admin.using(token).status(path) for path in ("/metrics", "/v1/topics")] == [200, 401]
        assert broker.admin.items("/v1/users") == []


def test_malformed_credentials_are_rejected_in_development_mode_too(development):
    def send(value):
        return failure(development.anonymous.send("GET", "/v1/whoami", headers={"Authorization": value}))

    malformed = [
        "Bearer",
        "Bearer lg_x",
        "Bearer eyJ.x.y",
        "Basic !",
        "Basic YW5u",
        "Digest x",
        "Bearer " + "x" * 40_000,
    ]
    assert concurrently(send, malformed) == [(401, "unauthenticated")] * len(malformed)


def test_with_a_certificate_the_port_serves_only_https(tmp_path):
    certificate, key = self_signed(tmp_path, "admin")
    with Broker(tmp_path, admin_tls_cert_file=certificate, admin_tls_key_file=key) as broker:
        assert broker.url.startswith("https://")
        with pytest.raises(requests.ConnectionError):
            Api(broker.url.replace("https", "http")).get("/v1/system/live")
        api = Api(broker.url, broker.key, certificate)
        # A connection that never starts its handshake holds up no other.
        with api.connect():
            topic = api.create_topic()
            api.publish(topic, "x" * 500_000)
            assert values(api.items(f"{topic}/records")) == ["x" * 500_000]


def test_idle_connections_at_the_limit_keep_no_request_out(tmp_path):
    with Broker(tmp_path, admin_max_connections=64) as broker, contextlib.ExitStack() as stack:
        idle = [stack.enter_context(broker.anonymous.connect()) for _ in range(80)]
        assert broker.anonymous.status("/v1/system/live") == 200
        assert idle[0].recv(1) == b""


@pytest.mark.parametrize(
    ("path", "limit"),
    [
        (TOPICS, 64 << 10),
        ("/v1/token/exchange", 64 << 10),
        (f"{TOPICS}/jobs/groups/default/settle", 1 << 20),
        (f"{TOPICS}/jobs/records", 65 << 20),
    ],
)
def test_an_oversized_body_is_rejected_before_it_ends(api, path, limit):
    assert status_of(api.open("POST", path, {**JSON, "Content-Length": limit + 1})) == 413
    assert status_of(api.open("POST", path, {**JSON, "Content-Length": 1 << 60})) == 413
    unfinished = f"{limit + 1:x}\r\n".encode() + b" " * (limit + 1)
    assert status_of(api.open("POST", path, {**JSON, "Transfer-Encoding": "chunked"}, unfinished)) == 413
    assert api.status("/v1/whoami") == 200


MALFORMED = {
    "truncated": b'{"issuer": "a',
    "not an object": b"7",
    "trailing text": b"{} {}",
    "not UTF-8": b'{"issuer": "\xff"}',
    "lone surrogate": b'{"issuer": "\\ud800"}',
    "duplicate field": b'{"issuer": "a", "issuer": "b"}',
    "huge number": b'{"token_lifetime_ms": 1e999}',
    "nested arrays": b'{"jwks": ' + b"[" * 30_000 + b"]" * 30_000 + b"}",
    "nested objects": b'{"jwks": ' + b'{"a":' * 10_000 + b"1" + b"}" * 10_001,
}


@pytest.mark.parametrize("body", MALFORMED.values(), ids=MALFORMED)
def test_a_malformed_body_is_rejected(api, body):
    response = api.send("PUT", "/v1/tenants/acme/identity-providers/sso", data=body, headers=JSON)
    assert failure(response) == (400, "invalid_request")
    assert api.status("/v1/whoami") == 200


@pytest.mark.parametrize("media_type", [None, "text/plain", "application/x-www-form-urlencoded", "multipart/form-data"])
def test_a_body_of_another_media_type_is_rejected(api, media_type):
    response = api.send("POST", TOPICS, data=b'{"name": "never"}', headers={"Content-Type": media_type})
    assert failure(response) == (415, "unsupported_media_type")
    assert api.status(f"{TOPICS}/never") == 404


def test_a_chunked_body_with_a_charset_and_a_byte_order_mark_is_accepted(api):
    topic, chunks = api.create_topic(), [b"\xef\xbb\xbf", json.dumps({"records": [{"value": "a"}]}).encode()]
    api.call("POST", f"{topic}/records", data=iter(chunks), headers={"Content-Type": "Application/JSON; charset=utf-8"})
    assert values(api.items(f"{topic}/records")) == ["a"]


def test_a_connection_is_reusable_after_an_early_error_or_says_that_it_closes(broker):
    with broker.anonymous.open("POST", TOPICS, {**JSON, "Content-Length": 2}) as connection:
        # The body is withheld until the server has responded, or has shown that it waits for the body.
        select.select([connection], [], [], 0.3)
        connection.sendall(b"{}")
        response = http.client.HTTPResponse(connection)
        response.begin()
        assert (response.status, json.load(response)["error"]["kind"]) == (401, "unauthenticated")
        if not response.will_close:
            connection.sendall(b"GET /v1/system/live HTTP/1.1\r\nHost: localhost\r\n\r\n")
            assert connection.recv(100).startswith(b"HTTP/1.1 200")


def test_unknown_routes_and_methods_get_errors_in_the_common_format(api):
    assert failure(api.send("GET", "/v1/nothing")) == (404, "not_found")
    assert failure(api.send("DELETE", "/v1/whoami")) == (405, "method_not_allowed")
    assert status_of(api.open("GET", f"{TOPICS}/%ff")) == 400
