"""Broker processes on loopback, and the command line as their client."""

import contextlib
import os
import re
import signal
import socket
import subprocess

from .api import Api, unique
from .waiting import PATIENCE, until

BINARY = os.environ["LOCKGATE_BINARY"]
# No connection has this source address, so a port that is found free stays free.
PEER_HOST = "127.251.0.1"
SETTINGS = {"shards_count": "1", "journal_file_bytes": "8MiB", "shutdown_pre_drain": "0ms"}


def environment(**variables):
    return {"PATH": os.environ["PATH"], **{name: str(value) for name, value in variables.items()}}


@contextlib.contextmanager
def background(command, **options):
    """Runs a process with its children until the block ends."""
    process = subprocess.Popen(command, start_new_session=True, **options)
    try:
        yield process
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait(PATIENCE)


class Broker:
    """Settings are named like their environment variables, in lower case and without the prefix."""

    def __init__(self, directory, env=None, **settings):
        directory.mkdir(exist_ok=True)
        self.directory, self.process = directory, None
        # A program that starts the broker, with its arguments.
        self.prefix = []
        variables = {f"LOCKGATE_{name.upper()}": value for name, value in {**SETTINGS, **settings}.items()}
        self.env = environment(**variables, **(env or {}))

    def __enter__(self):
        try:
            self.launch()
            self.wait_ready()
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(self, *_):
        self.kill()
        assert "panicked" not in self.log(), self.log()

    def launch(self):
        command = [BINARY, "server", "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--data-dir", "data"]
        with (self.directory / "out").open("w") as out, (self.directory / "log").open("a") as log:
            self.process = subprocess.Popen(
                self.prefix + command, cwd=self.directory, env=self.env, stdout=out, stderr=log
            )

    def wait_ready(self):
        def addresses():
            assert self.process.poll() is None, self.log()
            return re.search(r"is ready: clients (\S+), admin (\S+),", (self.directory / "out").read_text())

        self.address, self.url = until(addresses).groups()
        self.key = (self.directory / "data/admin-key").read_text().strip()
        self.admin, self.anonymous = Api(self.url, self.key), Api(self.url)

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait(PATIENCE)

    def restart(self):
        self.process.terminate()
        assert self.process.wait(PATIENCE) == 0, self.log()
        self.launch()
        self.wait_ready()

    def log(self):
        return (self.directory / "log").read_text()

    def command(self, *arguments, key=None):
        return [BINARY, "--server", self.address, "--api-key", key or self.key, *map(str, arguments)]

    def try_cli(self, *arguments, key=None, stdin=""):
        command = self.command(*arguments, key=key)
        return subprocess.run(command, input=stdin, text=True, capture_output=True, env=environment(), timeout=PATIENCE)

    def cli(self, *arguments, **options):
        """Returns the output of a command that must succeed."""
        result = self.try_cli(*arguments, **options)
        assert result.returncode == 0, result.stderr
        return result.stdout

    @contextlib.contextmanager
    def follow(self, topic, *options, key=None):
        """Runs `consume --follow`. The process's `printed()` returns all that it has written so far."""
        output = self.directory / unique("follow")
        command = self.command("consume", topic, "--follow", *options, key=key)
        with output.open("w") as file, background(command, env=environment(), stdout=file, stderr=file) as process:
            process.printed = output.read_text
            yield process

    def requests_in_flight(self, principal):
        connections = self.admin.items("/v1/connections", limit=1000)
        own = [one for one in connections if (one["principal"] or "").endswith(f" {principal}")]
        return sum(one["requests_in_flight"] for one in own if one["via_node"] is None)

    def wait_for_requests(self, principal, count=1):
        """Waits until a principal's long polls have reached the partitions."""
        until(lambda: self.requests_in_flight(principal) >= count)


class Cluster(dict):
    """Brokers by node id."""

    def sync(self, source=1):
        """Waits until every node has the catalog changes that one of them has."""

        def version(node):
            return node.admin.get("/v1/cluster")["catalog_version"]

        wanted = version(self[source])
        until(lambda: all(version(node) >= wanted for node in self.values()))

    def topic_led_by(self, node, **options):
        """Creates a topic with a partition on every node, and returns its path and the partition that `node` leads."""
        admin = self[1].admin
        topic = admin.create_topic(partitions=4 * len(self), replication_factor=1, **options)
        self.sync()
        return topic, next(one["partition"] for one in admin.items(f"{topic}/partitions") if one["replicas"] == [node])


@contextlib.contextmanager
def start_cluster(directory, own_settings, **settings):
    """Starts a founder for each item of `own_settings`. Leaders and replicas stay where they are placed."""
    secret = directory / "secret"
    subprocess.run([BINARY, "cluster", "secret", "--file", secret], check=True, capture_output=True, timeout=PATIENCE)
    with contextlib.ExitStack() as stack:
        probes = [stack.enter_context(socket.create_server((PEER_HOST, 0))) for _ in own_settings]
        peers = [f"{PEER_HOST}:{probe.getsockname()[1]}" for probe in probes]
    shared = {"cluster_nodes": ",".join(peers), "cluster_secret_file": secret, "placement_balance": "off", **settings}
    nodes = Cluster()
    with contextlib.ExitStack() as stack:
        for node, (peer, own) in enumerate(zip(peers, own_settings, strict=True), 1):
            nodes[node] = Broker(directory / f"node-{node}", node_id=node, peer_listen=peer, **shared, **own)
            nodes[node].launch()
            stack.push(nodes[node])
        for broker in nodes.values():
            broker.wait_ready()
        admin = nodes[1].admin
        until(lambda: all(node["eligible"] for node in admin.items("/v1/nodes")))
        until(lambda: admin.get("/v1/cluster")["features"])
        nodes.sync()
        yield nodes
