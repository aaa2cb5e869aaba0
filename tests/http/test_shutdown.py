"""Requests that are in progress when a node shuts down, on both kinds of port."""

import contextlib
import http.client
import json
import signal

import pytest

from support.api import LONG_POLL_MS, Api
from support.broker import Broker
from support.waiting import PATIENCE

CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"
SHUTTING_DOWN = (503, "shutting_down")


@pytest.fixture
def node(tmp_path):
    with Broker(tmp_path, shutdown_drain_timeout="600s") as broker:
        yield broker


@pytest.fixture(params=["admin port", "client port"])
def app(request, node):
    key = node.admin.create_key("app", "subscribe:topic:*")
    return node.admin.using(key) if request.param == "admin port" else Api(f"http://{node.address}", key)


def outcome_on(connection):
    with http.client.HTTPResponse(connection) as response:
        response.begin()
        return response.status, json.load(response).get("error", {}).get("kind")


def start_upload(client, path, length):
    """Returns a connection whose handler is waiting for the body."""
    headers = {"Content-Type": "application/json", "Content-Length": length, "Expect": "100-continue"}
    connection = client.open("POST", path, headers)
    with connection.makefile("rb") as reader:
        assert reader.read(len(CONTINUE)) == CONTINUE
    return connection


def test_a_poll_that_has_not_started_to_wait_reports_the_shutdown(node, app):
    body = json.dumps({"wait_ms": LONG_POLL_MS}).encode()
    poll = start_upload(app, f"{node.admin.create_queue()}/groups/default/lease", len(body))
    with poll, app.open("GET", "/v1/whoami") as idle:
        assert outcome_on(idle) == (200, None)
        node.process.send_signal(signal.SIGINT)
        assert idle.recv(1) == b""
        poll.sendall(body)
        assert outcome_on(poll) == SHUTTING_DOWN
    assert node.process.wait(PATIENCE) == 0


def test_every_waiting_request_reports_the_shutdown(node, app):
    queue, count = node.admin.create_queue(partitions=1), 20
    requests = count * [
        ("GET", f"{queue}/records?wait_ms={LONG_POLL_MS}"),
        ("POST", f"{queue}/groups/default/lease", None, {"wait_ms": LONG_POLL_MS}),
    ]
    with contextlib.ExitStack() as stack:
        polls = [stack.enter_context(app.open(*request)) for request in requests]
        node.wait_for_requests("app", len(polls))
        node.process.send_signal(signal.SIGINT)
        assert {outcome_on(poll) for poll in polls} == {SHUTTING_DOWN}
    assert node.process.wait(PATIENCE) == 0


def test_a_stalled_request_on_the_admin_port_does_not_block_the_shutdown(node):
    with start_upload(node.admin, f"{node.admin.create_queue()}/records", 100) as stalled:
        node.process.send_signal(signal.SIGINT)
        assert node.process.wait(PATIENCE) == 0
        assert stalled.recv(1) == b""
    assert "admin port connections that are still busy" in node.log()
