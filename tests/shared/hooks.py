"""A barrier, a flush and current metrics, through the routes that LOCKGATE_TEST_HOOKS=on adds to the admin port."""

import contextlib
import json
import time
from collections.abc import Callable, Iterable
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path
from typing import TypedDict

from launcher import BrokerProcess
from timeouts import pause


class Progress(TypedDict):
    newest_view: int
    applied_view: int
    # The applied index of each Raft group.
    applied: dict[str, int]
    flushing: bool


def barrier(brokers: Iterable[BrokerProcess]) -> None:
    """Waits until each running broker has applied every catalog change and record that any of them has.

    It also refreshes their metrics and probes. It does not wait for elections. Leave out frozen and isolated brokers.
    """
    seen = {broker: _wait(broker, lambda _: True) for broker in brokers if broker.is_running()}
    view = max(progress["newest_view"] for progress in seen.values())

    def has_caught_up(progress: Progress) -> bool:
        return progress["applied_view"] >= view and all(
            index >= other["applied"].get(group, 0)
            for group, index in progress["applied"].items()
            for other in seen.values()
        )

    for broker, progress in seen.items():
        if not has_caught_up(progress):
            _wait(broker, has_caught_up)


def flush(brokers: Iterable[BrokerProcess]) -> None:
    """After a barrier, waits until each running broker has synced its records and sealed its closed segments."""
    running = [broker for broker in brokers if broker.is_running()]
    barrier(running)
    for broker in running:
        _request(broker, "POST", "/test/flush", lambda _: True)
    for broker in running:
        _wait(broker, lambda progress: not progress["flushing"])


def metrics(broker: BrokerProcess) -> str:
    """Returns up-to-date metrics in Prometheus's text format."""
    barrier([broker])
    return _request(broker, "GET", "/metrics", lambda _: True)


def _wait(broker: BrokerProcess, condition: Callable[[Progress], bool]) -> Progress:
    progress: Progress = json.loads(_request(broker, "GET", "/test/progress", lambda body: condition(json.loads(body))))
    return progress


def _request(broker: BrokerProcess, method: str, path: str, accept: Callable[[str], bool]) -> str:
    """Repeats a request while the broker is busy or `accept` rejects the body. The admin port must not use TLS."""
    token = broker.server_environment().get("LOCKGATE_ADMIN_TOKEN_FILE")
    headers = {"Authorization": f"Bearer {Path(token).read_text().strip()}"} if token else {}
    start = time.monotonic()
    while True:
        with contextlib.closing(HTTPConnection(broker.url.removeprefix("http://"), timeout=broker.timeout)) as http:
            http.request(method, path, headers=headers)
            response = http.getresponse()
            body = response.read().decode()
        outcome = f"{broker.directory.name}: {method} {path}: {response.status} {body}"
        if response.status != HTTPStatus.SERVICE_UNAVAILABLE:
            assert response.status in (HTTPStatus.OK, HTTPStatus.ACCEPTED), f"{outcome}; test hooks need 0.4.0 or later"
            if accept(body):
                return body
        assert time.monotonic() - start < broker.timeout, f"timed out after {broker.timeout} s; {outcome}"
        pause(start)
