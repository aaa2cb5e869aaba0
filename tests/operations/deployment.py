"""Three brokers behind HAProxy, and what an operator does to them."""

import json
import re
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterable
from typing import Any

from launcher import BINARY, free_address, variables
from timeouts import bound

from benchmark import ENVIRONMENT, TIMEOUT, Run, wait_until
from gateway import is_listening
from support.brokers import founders, running, wait_formed

PASSWORD = "operations-password"
GRANT = "manage:namespace:default/default"
RETENTION = "retention_ms=3600000"
# The manual promises two minutes.
REBALANCE_TIMEOUT = bound(150)
# HAProxy connects from an address of its own, so that the brokers expect a PROXY header from nobody else.
PROXY_SOURCE = "127.0.0.2"
HAPROXY_CONFIG = """\
global
    maxconn 400
    log stdout format raw daemon
listen lockgate
    bind {address}
    mode tcp
    log global
    log-format "%t port %cp node %s state %ts"
    option httpchk GET /v1/system/ready
    option redispatch 1
    timeout connect 2s
    timeout client 10m
    timeout server 10m
    default-server check inter 1s fall 2 source {source} {options}
"""


def supports(settings: dict[str, str]) -> bool:
    environment = ENVIRONMENT | variables(settings)
    check = subprocess.run([BINARY, "config", "check"], env=environment, capture_output=True, timeout=TIMEOUT)
    return b"unknown setting" not in check.stderr


class Deployment:
    def __init__(self, run: Run) -> None:
        self.run, self.address = run, free_address()
        proxies = {"broker_proxies": PROXY_SOURCE}
        self.uses_proxy_protocol = supports(proxies)
        settings = {"broker_advertise": self.address, "test_hooks": "off"}
        settings |= proxies if self.uses_proxy_protocol else {}
        self.nodes = founders(run.directory, [{"admin_listen": free_address()} for _ in range(3)], settings)
        self.cluster = run.cleanup.enter_context(running(self.nodes, self.address))
        self.wait_caught_up()
        self.start_haproxy()
        wait_formed(self.cluster)

    def start_haproxy(self) -> None:
        options = "send-proxy-v2" if self.uses_proxy_protocol else ""
        text = HAPROXY_CONFIG.format(address=self.address, source=PROXY_SOURCE, options=options)
        for number, node in self.nodes.items():
            text += f"    server {number} {node.address} port {node.url.rsplit(':', 1)[1]}\n"
        config = self.run.directory / "haproxy.cfg"
        config.write_text(text)
        self.run.spawn("haproxy", "haproxy", "-db", "-f", config)
        wait_until("HAProxy listens", lambda: is_listening(self.address))

    def nodes_of(self, client_port: int) -> set[int]:
        """The nodes that served the closed connections from a port."""
        return set(map(int, re.findall(rf"port {client_port} node (\d+)", self.run.read("haproxy.out"))))

    def wait_caught_up(self) -> None:
        """The condition that the manual gives for continuing a rolling restart."""
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

        def get(url: str) -> bytes:
            try:
                with opener.open(url, timeout=TIMEOUT) as response:
                    return bytes(response.read())
            except urllib.error.HTTPError:
                return b""

        def is_caught_up(url: str) -> bool:
            return bool(get(f"{url}/v1/system/ready")) and b"\nlockgate_replicas_lagging 0\n" in get(f"{url}/metrics")

        urls = [node.url for node in self.nodes.values()]
        wait_until("every broker is ready and no replica lags", lambda: all(map(is_caught_up, urls)))

    def node_statuses(self) -> list[dict[str, Any]]:
        """An unhealthy cluster is no error here, so the exit status is ignored."""
        login = ["--server", self.address, "--api-key", self.nodes[1].key]
        self.run.spawn("status", BINARY, *login, "--json", "cluster", "status").wait(TIMEOUT)
        return list(json.loads(self.run.read("status.out"))["nodes"])

    def restart(self, node: int) -> None:
        self.nodes[node].restart()
        self.wait_caught_up()

    def drain(self, node: int) -> None:
        self.cluster.cli("node", "drain", node, "--wait")

    def resume(self, node: int) -> None:
        self.cluster.cli("node", "resume", node)
        wait_until("every node is eligible", lambda: all(status["eligible"] for status in self.node_statuses()))

    def wait_for_preferred_leaders(self) -> None:
        def is_balanced() -> bool:
            return all(status["leads"] == status["preferred"] for status in self.node_statuses())

        wait_until("the resumed nodes have regained their leaderships", is_balanced, REBALANCE_TIMEOUT)

    def provision(self, users: Iterable[str], streams: Iterable[str]) -> None:
        """Sets everything without comparing it first, as provisioning tools do. Users make logins mandatory."""
        cli = self.cluster.cli
        for user in users:
            cli("user", "create", user, "--if-not-exists", stdin=PASSWORD)
            cli("user", "password", user, stdin=PASSWORD)
            cli("user", "grant", user, GRANT)
        for stream in streams:
            cli("topic", "create", stream, "--if-not-exists", "--partitions", 3)
            cli("topic", "alter", stream, "--set", RETENTION)
        cli("topic", "create", "cache", "--if-not-exists", "--kind", "cache")
