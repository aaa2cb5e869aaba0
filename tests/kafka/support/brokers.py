"""Broker processes on loopback, in the layouts that Kafka clients must work with."""

import contextlib
import json
import os
import re
import socket
import subprocess

from hooks import barrier
from launcher import BINARY, BrokerProcess, create_secret, free_address, shard_count, variables
from slots import claim_slot

from .records import Record
from .waiting import PATIENCE, unique, until

ENVIRONMENT = {"PATH": os.environ["PATH"]}
SETTINGS = {"shards_count": shard_count(1), "journal_file_bytes": "8MiB", "test_hooks": "on"}
HAPROXY = """\
defaults
    mode tcp
    timeout connect 5s
    timeout client 10m
    timeout server 10m
    retries 3
    option redispatch 1
listen lockgate
    bind {address}
    balance roundrobin
"""


def connect(address):
    host, port = address.split(":")
    return socket.create_connection((host, int(port)), timeout=PATIENCE)


class Broker(BrokerProcess):
    """Settings are named like their environment variables, in lower case and without the prefix."""

    def __init__(self, directory, **settings):
        super().__init__(directory, PATIENCE)
        self.address = free_address()
        self.settings = {**SETTINGS, "listen": self.address, "admin_listen": "127.0.0.1:0", **settings}

    def server_command(self) -> list[str]:
        return [BINARY, "server"]

    def server_environment(self) -> dict[str, str]:
        return ENVIRONMENT | variables(self.settings)

    def peak_memory(self):
        with open(f"/proc/{self.process.pid}/status") as status:
            return int(re.search(r"VmHWM:\s*(\d+)", status.read())[1]) << 10


class Cluster:
    """Brokers by node id, the address that clients are given, and the command line as the native client."""

    def __init__(self, nodes, address):
        self.nodes, self.address = nodes, address

    def cli(self, *arguments, stdin=""):
        first = self.nodes[1]
        tls = ["--tls-ca", first.settings["tls_cert_file"]] if "tls_cert_file" in first.settings else []
        command = [BINARY, "--server", self.address, "--api-key", first.key, *tls, *map(str, arguments)]
        result = subprocess.run(command, input=stdin, text=True, capture_output=True, env=ENVIRONMENT, timeout=PATIENCE)
        assert result.returncode == 0, f"{arguments}: {result.stderr}"
        return result.stdout

    def json(self, *arguments):
        return json.loads(self.cli(*arguments, "--json"))

    def sync(self):
        barrier(self.nodes.values())

    def topic(self, partitions=1, name=None, **settings):
        name = name or unique("topic")
        self.cli(
            "topic", "create", name, "-p", partitions, *(f"--set={key}={value}" for key, value in settings.items())
        )
        return name

    def topics(self):
        return [topic["topic"].removeprefix("default/default/") for topic in self.json("topic", "list")]

    def partitions(self, topic):
        return self.json("topic", "describe", topic)["partitions"]

    def topic_settings(self, topic):
        return {setting["name"]: setting["value"] for setting in self.json("topic", "describe", topic)["settings"]}

    def write(self, topic, records, *options):
        lines = "".join(json.dumps(record.to_json()) + "\n" for record in records)
        self.cli("produce", topic, "--format", "json", *options, stdin=lines)

    def read(self, topic, *options):
        lines = self.cli("consume", topic, "--format", "json", *options).split("\n")[:-1]
        return [Record.from_json(json.loads(line)) for line in lines]

    def group(self, name):
        return self.json("group", "describe", name)


@contextlib.contextmanager
def running(nodes, address):
    with contextlib.ExitStack() as stack:
        for broker in nodes.values():
            broker.launch()
            stack.callback(broker.close)
        for broker in nodes.values():
            broker.wait_ready()
        yield Cluster(nodes, address)


def single(directory, **settings):
    broker = Broker(directory / "node-1", **settings)
    return running({1: broker}, broker.address)


def founders(directory, own_settings, settings):
    """Each node also has an internal listener, which shows the tests the real leaders and coordinators."""
    claim_slot()
    secret, peers = create_secret(directory, PATIENCE), [free_address() for _ in own_settings]
    shared = {"cluster_nodes": ",".join(peers), "cluster_secret_file": secret, "listener_inside_scope": "internal"}
    return {
        node: Broker(
            directory / f"node-{node}",
            node_id=node,
            peer_listen=peer,
            listener_inside_bind=free_address(),
            **shared | own | settings,
        )
        for node, (peer, own) in enumerate(zip(peers, own_settings, strict=True), 1)
    }


def wait_formed(cluster):
    def formed():
        status = cluster.json("cluster", "status")
        return status["features"] and all(node["eligible"] for node in status["nodes"])

    until(formed)


@contextlib.contextmanager
def direct(directory, **settings):
    """Three brokers with addresses of their own."""
    nodes = founders(directory, [{}] * 3, settings)
    with running(nodes, ",".join(broker.address for broker in nodes.values())) as cluster:
        wait_formed(cluster)
        yield cluster


@contextlib.contextmanager
def proxied(directory, private=2, **settings):
    """Round-robin HAProxy in front of the public brokers 1 and 2. The private brokers follow them."""
    address, config = free_address(), directory / "haproxy.cfg"
    roles = [{"broker_advertise": address}] * 2 + [{"broker_visibility": "private"}] * private
    nodes = founders(directory, roles, settings)
    servers = "".join(f"    server node-{node} {nodes[node].address} check inter 1s\n" for node in (1, 2))
    config.write_text(HAPROXY.format(address=address) + servers)

    def listening():
        with contextlib.suppress(ConnectionRefusedError), connect(address):
            return True

    with running(nodes, address) as cluster, (directory / "haproxy.log").open("w") as log:
        proxy = subprocess.Popen(["haproxy", "-db", "-n", "400", "-f", config], stdout=log, stderr=log)
        try:
            until(listening)
            wait_formed(cluster)
            yield cluster
        finally:
            proxy.kill()
            proxy.wait(PATIENCE)


LAYOUTS = {"single": single, "direct": direct, "proxied": proxied}
