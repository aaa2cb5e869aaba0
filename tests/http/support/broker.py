"""Broker processes on loopback, and the command line as their client."""

import contextlib
import os
import re
import signal
import subprocess

from hooks import barrier
from launcher import BINARY, BrokerProcess, create_secret, free_address, shard_count, variables
from slots import claim_slot

from .api import Api, unique
from .waiting import PATIENCE, until

SETTINGS = {
    "shards_count": shard_count(1),
    "journal_file_bytes": "8MiB",
    "shutdown_pre_drain": "0ms",
    "test_hooks": "on",
}


def environment(**values):
    return {"PATH": os.environ["PATH"], **{name: str(value) for name, value in values.items()}}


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


class Broker(BrokerProcess):
    """Settings are named like their environment variables, in lower case and without the prefix."""

    def __init__(self, directory, env=None, **settings):
        super().__init__(directory, PATIENCE)
        # A program that starts the broker, with its arguments.
        self.prefix = []
        self.env = environment(**variables(SETTINGS | settings), **(env or {}))

    def __enter__(self):
        try:
            self.start()
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(self, *_):
        self.close()

    def server_command(self) -> list[str]:
        return [*self.prefix, BINARY, "server", "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0"]

    def server_environment(self) -> dict[str, str]:
        return self.env

    def wait_ready(self) -> None:
        super().wait_ready()
        self.address = re.search(r"clients (\S+),", self.ready_line)[1]
        self.admin, self.anonymous = Api(self.url, self.key), Api(self.url)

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

    def sync(self):
        barrier(self.values())

    def topic_led_by(self, node, **options):
        """Creates a topic with a partition on every node, and returns its path and the partition that `node` leads."""
        admin = self[1].admin
        topic = admin.create_topic(partitions=4 * len(self), replication_factor=1, **options)
        self.sync()
        return topic, next(one["partition"] for one in admin.items(f"{topic}/partitions") if one["replicas"] == [node])


@contextlib.contextmanager
def start_cluster(directory, own_settings, **settings):
    """Starts a founder for each item of `own_settings`. Leaders and replicas stay where they are placed."""
    claim_slot()
    secret, peers = create_secret(directory, PATIENCE), [free_address() for _ in own_settings]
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
