"""Brokers with an object store, and the commands that the tests and benchmarks share."""

import contextlib
import json
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from harness.cluster import Cluster, Node
from launcher import BINARY
from support.broker import environment
from support.waiting import PATIENCE, until
from timeouts import bound

from .minio import ACCESS_KEY, BUCKET, REGION, SECRET_KEY

PREFIX = "lockgate"
URL = f"s3://{BUCKET}/{PREFIX}"
# Seconds for a backup or a restore.
TRANSFER_TIMEOUT = bound(60)


@dataclass(frozen=True)
class Access:
    """How brokers reach the store. Without an endpoint and credentials, they would query instance metadata."""

    address: str
    key_file: Path
    # None turns backups off, which leaves restores.
    url: str | None = URL
    secret_key: str = SECRET_KEY

    def settings(self) -> dict[str, Any]:
        return {
            "env": {"AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": self.secret_key},
            "object_store_endpoint": f"http://{self.address}",
            "object_store_region": REGION,
            "object_store_key_file": self.key_file,
            "backup_interval": "2s",
            **({"object_store_url": self.url} if self.url else {}),
        }


def create_key(file: Path) -> Path:
    subprocess.run([BINARY, "backup", "key", "--file", file], check=True, env=environment(), timeout=PATIENCE)
    return file


@contextlib.contextmanager
def standalone(directory: Path, access: Access, **settings: object) -> Iterator[Node]:
    with Node(directory, 1, None, **(access.settings() | settings)) as node:
        yield node


@contextlib.contextmanager
def cluster(directory: Path, size: int, access: Access, database_url: str | None = None) -> Iterator[Cluster]:
    with Cluster(directory, ["controller,broker"] * size, database_url, **access.settings()) as nodes:
        until(lambda: "backups" in nodes[1].json("cluster", "status")["features"])
        yield nodes


def run_long(node: Node, *arguments: object) -> Any:
    """Returns the JSON output of a command that transfers data, and must succeed."""
    command = node.command("--json", *arguments)
    result = subprocess.run(command, text=True, capture_output=True, env=environment(), timeout=TRANSFER_TIMEOUT)
    assert result.returncode == 0, result.stdout + result.stderr
    return json.loads(result.stdout)


def status(node: Node) -> Any:
    return node.json("backup", "status")


def wait_for_point(node: Node, after_ms: float = 0) -> Any:
    """Waits for a point that is newer than this Unix time, and returns the status."""

    def newer() -> Any:
        found = status(node)
        return found if (found["last_point_ms"] or 0) > after_ms else None

    return until(newer, TRANSFER_TIMEOUT)


def problems(node: Node, text: str) -> list[str]:
    """The messages of the cluster's health that contain this text."""
    messages = [problem["message"] for problem in node.admin.get("/v1/system/health")["problems"]]
    return [message for message in messages if text in message]


def records(node: Node, topic: str, *options: object) -> list[Any]:
    """Returns the records in order of partition and offset."""
    lines = node.cli("consume", topic, "--format", "json", *options).splitlines()
    return sorted(map(json.loads, lines), key=lambda record: (record["partition"], record["offset"]))


def local_bytes(node: Node) -> int:
    """The disk space of all partitions' files."""
    total = 0
    for path in (node.directory / "data/partitions").glob("*/*"):
        with contextlib.suppress(FileNotFoundError):
            total += path.stat().st_blocks * 512
    return total


def kcat(node: Node, *arguments: object, login: tuple[str, str] | None = None) -> str:
    """Returns the output of a Kafka client, which logs in as the administrator by default."""
    user, password = login or ("$key", node.key)
    properties = ["security.protocol=SASL_PLAINTEXT", "sasl.mechanism=PLAIN", "auto.offset.reset=earliest"]
    properties += [f"sasl.username={user}", f"sasl.password={password}"]
    command = ["kcat", "-b", node.address, "-m", str(int(PATIENCE)), *(f"-X{one}" for one in properties)]
    command += map(str, arguments)
    result = subprocess.run(command, text=True, capture_output=True, env=environment(), timeout=PATIENCE)
    assert result.returncode == 0, result.stderr
    return result.stdout
