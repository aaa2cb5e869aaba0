"""Clusters on either metadata backend."""

import json
import re
import shutil
from pathlib import Path

from hooks import barrier
from launcher import create_secret, free_address
from slots import claim_slot
from support.api import unique
from support.broker import Broker
from support.waiting import PATIENCE, until

COMBINED = ["controller,broker"] * 3
SEPARATE = ["controller", "controller", "broker", "broker"]


class Node(Broker):
    def __init__(self, directory, node_id, url, **settings):
        super().__init__(directory, node_id=node_id, **settings)
        self.id = node_id
        self.use_backend(url)

    def use_backend(self, url):
        """Takes effect at the next start. Without a URL, the backend is Raft."""
        self.env["LOCKGATE_METADATA_BACKEND"] = "postgres" if url else "raft"
        self.env["LOCKGATE_METADATA_POSTGRES_URL"] = url or ""

    def wipe(self):
        shutil.rmtree(self.directory / "data")

    def refusal(self):
        """Starts a node that must exit with an error, and returns all its output."""
        self.launch()
        assert self.process.wait(PATIENCE) != 0
        return self.log() + (self.directory / "out").read_text()

    def json(self, *arguments):
        return json.loads(self.cli("--json", *arguments))

    def error(self, *arguments, **options):
        result = self.try_cli(*arguments, **options)
        assert result.returncode != 0, result.stdout
        return result.stderr

    def metric(self, name):
        text = self.admin.send("GET", "/metrics").text
        return sum(map(float, re.findall(rf"^{name}(?:{{.*}})? (\S+)$", text, re.MULTILINE)))

    def probe(self, name):
        return self.admin.send("GET", f"/v1/system/{name}")

    def view(self):
        """The node's own copy of the catalog, in summary."""
        return self.json("cluster", "export", self.directory / unique("export"))

    def topics(self):
        return {line.split()[0].removeprefix("default/default/") for line in self.cli("topic", "list").splitlines()[1:]}

    def produce(self, topic, *values):
        self.cli("produce", topic, stdin="".join(f"{value}\n" for value in values))

    def consume(self, topic):
        return self.cli("consume", topic, "--from", "earliest").split()

    def partitions_on_disk(self):
        return {path.name for path in (self.directory / "data/partitions").glob("*")}


class Cluster(dict):
    """Nodes by id. With a URL the backend is PostgreSQL."""

    def __init__(self, directory, roles, url, **settings):
        if len(roles) > 1:
            claim_slot()
        directory.mkdir(exist_ok=True)
        secret, peers = create_secret(directory, PATIENCE), [free_address() for _ in roles]
        self.directory, self.url, self.shared = directory, url, {"cluster_secret_file": secret, **settings}
        self.peers = ",".join(peers)
        for number, (peer, own) in enumerate(zip(peers, roles, strict=True), 1):
            self.define(number, peer, own, cluster_nodes=self.peers)

    def define(self, number, peer, roles, **settings):
        settings = {"node_id": number, "peer_listen": peer, "node_roles": roles, **self.shared, **settings}
        self[number] = Node(self.directory / f"node-{number}", url=self.url, **settings)
        return self[number]

    def __enter__(self):
        try:
            self.start_all()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        for node in self.values():
            node.kill()
        for node in self.values():
            assert not node.process or "panicked" not in node.log(), node.log()

    def start_all(self):
        for node in self.values():
            node.launch()
        for node in self.values():
            node.wait_ready()
        self.settle()

    def join(self, roles, **settings):
        node = self.define(max(self) + 1, free_address(), roles, cluster_join=self.peers, **settings)
        node.launch()
        until(lambda: (node.directory / "data/identity").exists())
        shutil.copy(self[1].directory / "data/admin-key", node.directory / "data")
        node.wait_ready()
        return node

    def running(self):
        return [node for node in self.values() if node.is_running()]

    def settle(self):
        """Waits until the leader hears every running node, and returns it."""

        def leader():
            response = self.running()[0].admin.send("GET", "/v1/cluster")
            status = response.json() if response.ok else {}
            node = self.get(status.get("catalog_leader"))
            if not node or not node.is_running() or "backends" not in status["features"]:
                return None
            nodes = node.json("cluster", "status")["nodes"]
            heard = {one["node"] for one in nodes if one["state"] == "live" and one["heartbeat_age_ms"] is not None}
            return node if heard >= {one.id for one in self.running()} else None

        return until(leader)

    def sync(self):
        barrier(self.values())


def eventually(node, *arguments):
    """Repeats a command until it succeeds, for changes during a failover. It must be safe to repeat."""
    until(lambda: node.try_cli(*arguments).returncode == 0)


def create_topic(node, name, *options):
    eventually(node, "topic", "create", name, "--if-not-exists", *options)


def refusal(directory: Path, url: str) -> str:
    """The output of a new node that must fail to start with this URL."""
    node = Cluster(directory / unique("refused"), ["controller,broker"], url)[1]
    try:
        return node.refusal()
    finally:
        node.kill()
