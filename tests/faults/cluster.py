"""A cluster on loopback, with one shard per node and otherwise default settings."""

import json
import re
import shutil
import socket
import urllib.request
from collections.abc import Mapping
from typing import Any

from launcher import BINARY, BrokerProcess, create_secret, free_address, variables

from benchmark import ENVIRONMENT, TIMEOUT, Run, execute, wait_until


class Node(BrokerProcess):
    def __init__(self, run: Run, number: int) -> None:
        super().__init__(run.directory / f"node-{number}", TIMEOUT)
        self.number, self.address, self.peer = number, free_address(), free_address()
        self.admin = free_address()
        self.settings: dict[str, object] = {
            "node_id": number,
            "listen": self.address,
            "peer_listen": self.peer,
            "shards_count": 1,
        }
        # The process's group id, by which a packet filter can identify its sockets.
        self.group: int | None = None

    def server_command(self) -> list[str]:
        return [BINARY, "server", "--admin", self.admin]

    def server_environment(self) -> Mapping[str, str]:
        return ENVIRONMENT | variables(self.settings)

    def wait_ready(self) -> None:
        """A node that joins a running cluster has no admin key file, so `Cluster` sets the key."""
        self.url = self.wait_for_output("out", r"is ready: .*admin (\S+),")[1]

    def connect(self) -> socket.socket:
        host, port = self.address.split(":")
        return socket.create_connection((host, int(port)), TIMEOUT)

    def metric(self, name: str) -> int:
        request = urllib.request.Request(f"{self.url}/metrics", headers={"Authorization": f"Bearer {self.key}"})
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=TIMEOUT) as response:
            values = re.findall(rf"^lockgate_{name}(?:{{.*}})? (\d+)$", response.read().decode(), re.MULTILINE)
        assert values, f"node {self.number} has no metric {name}"
        return sum(map(int, values))


class Cluster:
    """The first `gateways` nodes are public, and the others private. Clients connect to `address`."""

    settle_timeout: float = 3 * TIMEOUT

    def __init__(self, run: Run, size: int, gateways: int) -> None:
        self.run, self.nodes = run, [Node(run, number) for number in range(1, size + 1)]
        self.address = self.nodes[0].address
        secret = create_secret(run.directory, TIMEOUT)
        for node in self.nodes:
            node.settings |= {
                "cluster_nodes" if node.number <= 3 else "cluster_join": ",".join(one.peer for one in self.nodes[:3]),
                "cluster_secret_file": secret,
                "broker_visibility": "public" if node.number <= gateways else "private",
            }

    def start(self) -> None:
        for nodes in (self.nodes[:3], self.nodes[3:]):
            for node in nodes:
                node.launch(group=node.group)
                self.run.cleanup.callback(shutil.rmtree, node.directory / "data", ignore_errors=True)
                self.run.cleanup.callback(node.close)
            for node in nodes:
                node.wait_ready()
                node.key = self.run.read("node-1/data/admin-key").strip()
        self.wait_settled()

    def command(self, *arguments: object) -> list[object]:
        return [BINARY, "--server", self.address, *arguments]

    def query(self, *arguments: object) -> Any:
        return json.loads(execute(*self.command("--json", *arguments)))

    def wait_settled(self) -> None:
        def is_settled() -> bool:
            # An unhealthy cluster is no error here, so the exit status is ignored.
            self.run.spawn("status", *self.command("--json", "cluster", "status")).wait(TIMEOUT)
            status = json.loads(self.run.read("status.out") or "{}")
            nodes = [
                node for node in status.get("nodes", []) if node["eligible"] and node["leads"] == node["preferred"]
            ]
            return len(nodes) == len(self.nodes) and status["settled"] and status["leaderless"] == 0

        wait_until("the cluster has settled on its preferred leaders", is_settled, self.settle_timeout)

    def create(self, topic: str, partitions: int, kind: str = "stream", settles: bool = True) -> None:
        self.query("topic", "create", topic, "--kind", kind, "--partitions", partitions, "--replicas", 3)
        if settles:
            self.wait_settled()
        wait_until(f"every partition of {topic} has a leader", lambda: all(self.leaders(topic)))

    def leaders(self, topic: str) -> list[int]:
        return [partition["leader"] for partition in self.query("topic", "describe", topic)["partitions"]]

    def wait_for_metrics(self) -> None:
        """A shard publishes its metrics periodically. A change in one counter shows that it has done so again."""
        name = "connections_opened_total"
        before = {node: node.metric(name) for node in self.nodes}
        for node in self.nodes:
            with node.connect() as connection:
                connection.sendall(b"PING\r\n")
                connection.recv(1024)
        wait_until("the metrics are current", lambda: all(node.metric(name) > before[node] for node in self.nodes))

    def elections(self) -> int:
        self.wait_for_metrics()
        return sum(node.metric("elections_won_total") for node in self.nodes)
