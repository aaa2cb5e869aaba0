"""One broker or three on loopback, their clients, and the measurements of their processes."""

import json
import re
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from http import HTTPStatus
from http.client import HTTPConnection
from typing import Any
from urllib.parse import urlencode

import pika
from timeouts import bound

from benchmark import TIMEOUT, Run, wait_until
from brokers import process_file
from cluster import Cluster, Node

# Starts, stops and elections take longer with tens of thousands of partitions.
RECOVERY_TIMEOUT = bound(600)
NAMESPACE = "/v1/tenants/default/namespaces/default"
TOPICS = f"{NAMESPACE}/topics"


class Deployment(Cluster):
    """A single node is standalone."""

    settle_timeout = RECOVERY_TIMEOUT

    def __init__(self, run: Run, size: int, settings: Mapping[str, object]) -> None:
        super().__init__(run, size, gateways=size)
        for node in self.nodes:
            node.timeout = RECOVERY_TIMEOUT
            node.settings |= settings
            if size == 1:
                del node.settings["cluster_nodes"], node.settings["cluster_secret_file"]

    def command(self, *arguments: object) -> list[object]:
        binary, *_ = super().command()
        return [binary, "--server", ",".join(node.address for node in self.nodes), *arguments]

    def add_topic(self, name: str, kind: str = "stream", partitions: int = 1, **settings: str) -> None:
        topic = {"name": name, "kind": kind, "partitions": partitions, "settings": settings}
        call(self.nodes[0], "POST", TOPICS, topic | {"replication_factor": len(self.nodes)})

    def listing(self, route: str, **query: object) -> Iterator[Any]:
        while True:
            page = call(self.nodes[0], "GET", f"/v1/{route}?{urlencode(query)}")
            yield from page["items"]
            if not page.get("next"):
                return
            query["after"] = page["next"]

    def problems(self, expected: str = "") -> list[str]:
        """Empty if the health is `ok` on every node, and every partition has a leader and all its replicas.

        A node may also have problems that all match the pattern `expected`.
        """
        found = []
        for node in self.nodes:
            try:
                health, cluster = call(node, "GET", "/v1/system/health"), call(node, "GET", "/v1/cluster")
            except RequestError as error:
                found.append(str(error))
                continue
            messages = [problem["message"] for problem in health["problems"]]
            is_expected = expected and messages and all(re.search(expected, message) for message in messages)
            if health["status"] != "ok" and not is_expected:
                found.append(f"node {node.number}: {health['status']}: {messages}")
            found += [f"{cluster[state]} {state}" for state in ("leaderless", "under_replicated") if cluster[state]]
        return found

    def check_health(self, when: str, expected: str = "") -> None:
        start = time.monotonic()
        with suppress(AssertionError):
            wait_until("health is ok", lambda: not self.problems(expected), RECOVERY_TIMEOUT)
        problems = self.problems(expected)
        outcome = "; ".join(problems or self.problems())[:1000] or "ok"
        target = "ok, or only the expected warning" if expected else "ok"
        self.run.report(f"health {when}: {outcome} after {time.monotonic() - start:.0f} s", target, not problems)


class RequestError(Exception):
    """An HTTP request got an error status."""


def request(connection: HTTPConnection, key: str, method: str, path: str, body: object = None) -> bytes:
    headers = {"Authorization": f"Bearer {key}", "Content-Type": "application/json"}
    connection.request(method, path, None if body is None else json.dumps(body).encode(), headers)
    response = connection.getresponse()
    content = response.read()
    if response.status >= HTTPStatus.MULTIPLE_CHOICES:
        raise RequestError(f"{method} {path}: {response.status} {content.decode()}")
    return content


def call(node: Node, method: str, path: str, body: object = None, address: str = "") -> Any:
    """Sends a JSON request on a new connection, by default to the admin port."""
    with closing(HTTPConnection(address or node.admin, timeout=TIMEOUT)) as connection:
        return json.loads(request(connection, node.key, method, path, body) or "null")


def scrape(node: Node) -> dict[str, float]:
    """Every series, by its name and labels."""
    with closing(HTTPConnection(node.admin, timeout=TIMEOUT)) as connection:
        lines = request(connection, node.key, "GET", "/metrics").decode().splitlines()
    pairs = (line.rsplit(" ", 1) for line in lines if line and not line.startswith("#"))
    return {name: float(value) for name, value in pairs}


@contextmanager
def amqp_channel(node: Node) -> Iterator[Any]:
    """A channel with publisher confirms, on a new connection."""
    host, port = node.address.split(":")
    parameters = pika.ConnectionParameters(host, int(port), heartbeat=0, blocked_connection_timeout=TIMEOUT)
    with pika.BlockingConnection(parameters) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        yield channel


def cpu_seconds(node: Node) -> float:
    """Reads the process's CPU clock, which counts nanoseconds and, unlike schedstat, includes threads that ended."""
    pid = int(process_file(node, "stat").parent.name)
    # Python has no clock_getcpuclockid(3). This is the id that it returns on Linux.
    return time.clock_gettime((~pid << 3) | 2)


def cpu_shares(nodes: Sequence[Node], seconds: float) -> list[float]:
    """The fraction of a core that each node uses during the next seconds."""
    start = time.monotonic()
    before = [cpu_seconds(node) for node in nodes]
    time.sleep(seconds)
    return [(cpu_seconds(node) - used) / (time.monotonic() - start) for node, used in zip(nodes, before, strict=True)]
