"""Three brokers with little memory and disk, and their clients. Needs the namespaces that `run` creates."""

import json
import re
import shutil
import subprocess
import time
import urllib.request
from pathlib import Path
from typing import Any, NamedTuple

import pika
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry
from timeouts import bound

from benchmark import ENVIRONMENT, Run, execute, wait_until
from cluster import Cluster, Node

MIB = 1 << 20
MEMORY_BYTES = 1024 * MIB
VOLUME_BYTES = 1536 * MIB
TIMEOUT = bound(30)
USER, PASSWORD = "app", "isolation-password"
OFFENDER_CACHE = "default/offender/cache"


class Leadership(NamedTuple):
    epoch: int
    leader: int
    replicas: list[int]


class Brokers(Cluster):
    def __init__(self, run: Run, shards: int) -> None:
        execute("ip", "link", "set", "lo", "up")
        super().__init__(run, size=3, gateways=3)
        self.key, self.has_preferred_leaders = "", False
        meminfo = run.directory / "meminfo"
        meminfo.write_text(f"MemTotal: {MEMORY_BYTES >> 10} kB\n")
        self.mount(Path("/proc/meminfo"), "--bind", meminfo)
        for node in self.nodes:
            node.settings["shards_count"] = shards
            (node.directory / "data").mkdir()
            self.mount(node.directory / "data", "-t", "tmpfs", "-o", f"size={VOLUME_BYTES},mode=700", "tmpfs")

    def mount(self, target: Path, *arguments: object) -> None:
        execute("mount", *arguments, target)
        self.run.cleanup.callback(execute, "umount", "--lazy", target)

    def start(self) -> None:
        """A Redis client can choose a namespace only by logging in, so all clients authenticate."""
        super().start()
        grants = [f"--grant={grant}" for grant in ("manage:cluster:*", "view:cluster:*", "manage:tenant:default")]
        self.key = execute(*self.command("key", "create", "tests", *grants)).strip()
        password = self.run.directory / "password"
        password.write_text(PASSWORD)
        self.query("user", "create", USER, "--new-password-file", password, *grants)

    def command(self, *arguments: object) -> list[object]:
        return super().command(*(["--api-key", self.key] if self.key else []), *arguments)

    def create_all(self, topics: dict[str, str]) -> None:
        for topic, kind in topics.items():
            self.query("topic", "create", topic, "--kind", kind, "--partitions", 1, "--replicas", 3)
        wait_until("every topic has a leader", lambda: all(all(self.leaders(topic)) for topic in topics), TIMEOUT)
        self.wait_settled()

    def wait_for_free_space(self) -> None:
        def is_free(node: Node) -> bool:
            return shutil.disk_usage(node.directory / "data").free > VOLUME_BYTES / 3

        wait_until("a third of each volume is free", lambda: all(map(is_free, self.nodes)), TIMEOUT)

    def leaderships(self, topics: list[str]) -> dict[str, Leadership]:
        partitions = {topic: self.query("topic", "describe", topic)["partitions"][0] for topic in topics}
        return {
            topic: Leadership(one["leader_epoch"], one["leader"], one["replicas"]) for topic, one in partitions.items()
        }

    def log_lines(self) -> list[str]:
        return [f"node {node.number}: {line}" for node in self.nodes for line in node.log().splitlines()]

    def status(self) -> Any:
        """An unhealthy cluster is no error here, so the exit status is ignored."""
        command = [str(word) for word in self.command("--json", "cluster", "status")]
        return json.loads(subprocess.run(command, env=ENVIRONMENT, capture_output=True, timeout=TIMEOUT).stdout or "{}")

    def problems(self) -> str:
        return "\n".join(problem["message"] for problem in self.status()["problems"])

    def wait_settled(self) -> None:
        """Leadership can take over a minute to return to a preferred node, so that part of the wait is best effort."""
        deadline = time.monotonic() + TIMEOUT / 3

        def is_settled() -> bool:
            status = self.status()
            nodes = [node for node in status.get("nodes", []) if node["eligible"]]
            if len(nodes) < len(self.nodes) or not status["settled"] or status["leaderless"]:
                return False
            self.has_preferred_leaders = all(node["leads"] == node["preferred"] for node in nodes)
            return self.has_preferred_leaders or time.monotonic() > deadline

        wait_until("leadership has settled", is_settled, 2 * TIMEOUT)

    def cache(self, namespace: str = "offender", address: str = "", with_password: bool = False) -> Any:
        """A client without retries, which would hide errors."""
        host, port = (address or self.address).split(":")
        user, password = (USER, PASSWORD) if with_password else ("default", self.key)
        return redis.Redis(
            host,
            int(port),
            username=f"{user}:{namespace}",
            password=password,
            socket_timeout=TIMEOUT,
            retry=Retry(NoBackoff(), 0),
        )

    def channel(self, confirms: bool = False, with_password: bool = False) -> Any:
        """A channel on a new connection, without heartbeats so that a stalled client stays connected."""
        host, port = self.address.split(":")
        login = pika.PlainCredentials(*((USER, PASSWORD) if with_password else ("", self.key)))
        parameters = pika.ConnectionParameters(
            host, int(port), "/", login, heartbeat=0, blocked_connection_timeout=TIMEOUT
        )
        channel = pika.BlockingConnection(parameters).channel()
        if confirms:
            channel.confirm_delivery()
        return channel

    def kafka_config(self) -> dict[str, Any]:
        return {
            "bootstrap.servers": self.address,
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "PLAIN",
            "sasl.username": USER,
            "sasl.password": PASSWORD,
        }


def series(node: Node, name: str) -> dict[str, float]:
    """A metric's values by their label text. Empty if the node does not export it."""
    request = urllib.request.Request(f"{node.url}/metrics", headers={"Authorization": f"Bearer {node.key}"})
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=TIMEOUT) as response:
        found = re.findall(rf"^lockgate_{name}(?:{{(.*)}})? (\S+)$", response.read().decode(), re.MULTILINE)
    return {labels: float(value) for labels, value in found}


def process_file(node: Node, name: str) -> Path:
    assert node.process and node.is_running(), f"node {node.number} has exited"
    return Path(f"/proc/{node.process.pid}/{name}")


def memory_bytes(node: Node, field: str) -> int:
    return int(process_file(node, "status").read_text().split(f"{field}:")[1].split()[0]) << 10


def reset_peak_memory(node: Node) -> None:
    process_file(node, "clear_refs").write_text("5")
