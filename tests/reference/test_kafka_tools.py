"""Kafka's tools for quotas and placement print the same on Lockgate as on Kafka."""

import json
import re
import subprocess

import pytest
from confluent_kafka import Producer
from reference.kafka import java, start_kafka

from support import brokers
from support.waiting import PATIENCE, until

TOOLS = {
    "configs": "kafka.admin.ConfigCommand",
    "topics": "org.apache.kafka.tools.TopicCommand",
    "reassign": "org.apache.kafka.tools.reassign.ReassignPartitionsCommand",
    "elect": "org.apache.kafka.tools.LeaderElectionCommand",
}


@pytest.fixture(scope="module")
def systems(tmp_path_factory):
    with (
        start_kafka(tmp_path_factory.mktemp("kafka"), brokers=3) as kafka,
        brokers.direct(tmp_path_factory.mktemp("lockgate")) as lockgate,
    ):
        yield kafka, lockgate


class Session:
    """Runs tools on one system, and records what they print."""

    def __init__(self, cluster, directory):
        self.cluster, self.directory, self.transcript = cluster, directory, []

    def output(self, tool, arguments):
        command = [*java(), TOOLS[tool], "--bootstrap-server", self.cluster.nodes[1].address, *arguments.split()]
        result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=4 * PATIENCE)
        return result.returncode, result.stdout + (result.stderr if result.returncode else "")

    def run(self, tool, arguments):
        code, text = self.output(tool, arguments)
        # The log directories' paths and the texts of errors differ.
        printed = re.sub(r'"log_dirs":\[[^]]*]', "", text) if code == 0 else re.findall(r"errors\.(\w+)", text)[:1]
        self.transcript.append((tool, arguments.replace(str(self.directory), ""), code, printed))

    def layout(self, topic):
        _, text = self.output("topics", f"--describe --topic {topic}")
        return re.findall(r"Leader: (\S+)\s+Replicas: (\S+)", text)

    def in_sync(self, topic):
        _, text = self.output("topics", f"--describe --topic {topic}")
        return [len(ids.split(",")) for ids in re.findall(r"Isr: (\S+)", text)]

    def plan(self, topic, *lists):
        partitions = [{"topic": topic, "partition": index, "replicas": ids} for index, ids in enumerate(lists)]
        (path := self.directory / "plan.json").write_text(json.dumps({"version": 1, "partitions": partitions}))
        return f"--reassignment-json-file {path}"

    def wait_for_reassignments(self):
        until(lambda: "No partition reassignments" in self.output("reassign", "--list")[1])


def quotas(session):
    ann = "--entity-type users --entity-name ann"
    session.run("configs", f"{ann} --alter --add-config producer_byte_rate=1048576,consumer_byte_rate=2048")
    session.run("configs", "--entity-type users --entity-default --alter --add-config consumer_byte_rate=99999999")
    session.run("configs", f"{ann} --describe")
    session.run("configs", f"{ann} --alter --delete-config producer_byte_rate,consumer_byte_rate")
    session.run("configs", "--entity-type users --describe")
    session.run("configs", f"{ann} --alter --add-config producer_byte_rate=-5")
    session.run("configs", "--entity-type users --entity-default --alter --delete-config consumer_byte_rate")
    session.run("configs", "--entity-type clients --describe")


def assignments(session):
    session.run("topics", "--create --topic assigned --replica-assignment 3:1,2:3")
    session.run("topics", "--alter --topic assigned --partitions 3 --replica-assignment 3:1,2:3,1:2")
    until(lambda: session.layout("assigned") == [("3", "3,1"), ("2", "2,3"), ("1", "1,2")])
    session.run("topics", "--create --topic misplaced --replica-assignment 1:9")


def reassignments(session):
    session.run("topics", "--create --topic moved --replica-assignment 1")
    producer = Producer({"bootstrap.servers": session.cluster.address})
    for _ in range(400):
        producer.produce("moved", bytes(50_000))
    assert producer.flush(PATIENCE) == 0
    plan = session.plan("moved", [2])
    session.run("reassign", f"{plan} --execute --throttle 70000")
    assert "adding: 2. removing: 1." in session.output("reassign", "--list")[1]
    for action in ["--list", f"{plan} --verify", f"{plan} --execute", f"{plan} --cancel", "--list", f"{plan} --cancel"]:
        session.run("reassign", action)
    until(lambda: session.layout("moved") == [("1", "1")])
    plan = session.plan("moved", [3, 2])
    session.run("reassign", f"{plan} --execute")
    session.wait_for_reassignments()
    session.run("reassign", f"{plan} --verify")
    until(lambda: session.layout("moved") == [("3", "3,2")])
    session.run("reassign", f"{session.plan('moved', [1, 2, 3])} --execute --disallow-replication-factor-change")


def elections(session):
    election = "--election-type preferred --topic elected --partition 0"
    session.run("topics", "--create --topic elected --replica-assignment 3:1:2")
    until(lambda: session.layout("elected") == [("3", "3,1,2")])
    session.run("elect", election)
    session.cluster.nodes[3].stop()
    session.run("elect", election)
    session.cluster.nodes[3].start()
    until(lambda: session.in_sync("elected") == [3])
    session.run("elect", election)
    until(lambda: session.layout("elected") == [("3", "3,1,2")])
    session.run("elect", "--election-type unclean --topic elected --partition 0")
    session.run("elect", "--election-type preferred --topic absent --partition 0")


@pytest.mark.parametrize("scenario", [quotas, assignments, reassignments, elections])
def test_the_tools_print_the_same(systems, scenario, tmp_path):
    kafka, lockgate = (Session(cluster, tmp_path) for cluster in systems)
    scenario(kafka)
    scenario(lockgate)
    assert lockgate.transcript == kafka.transcript, "\n".join(map(str, kafka.transcript + lockgate.transcript))
