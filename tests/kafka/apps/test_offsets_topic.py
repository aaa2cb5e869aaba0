"""Readers of `__consumer_offsets`: Kafka's console consumer, and Sarama in the way that Burrow uses it."""

import json

import pytest
from reference.kafka import run_tool

from support.offsets_topic import TOPIC, Commit, Reader, decode
from support.waiting import PATIENCE, unique, until
from support.wire import Wire

from .launch import JARS


@pytest.fixture(autouse=True)
def jars(monkeypatch):
    monkeypatch.setenv("LOCKGATE_KAFKA_JARS", str(JARS[max(JARS)]))


def test_kafkas_tools_describe_and_format_it(cluster):
    def console(formatter):
        """Returns the watched group's key and value. A formatter prints nothing for a record of another type."""
        arguments = ["--topic", TOPIC, "--from-beginning", "--max-messages", 2, "--timeout-ms", int(PATIENCE * 1000)]
        arguments += ["--partition", partition]
        tools = "org.apache.kafka.tools.consumer"
        output = run_tool(f"{tools}.ConsoleConsumer", *server, *arguments, "--formatter", f"{tools}.{formatter}")
        record, _ = json.JSONDecoder().raw_decode(output[output.index('{"key"') :])
        return record["key"]["data"], record["value"]["data"]

    topic, server = cluster.topic(), ["--bootstrap-server", cluster.address]
    with Wire(cluster.address) as wire:
        group, joined = wire.stable_group(session_timeout_ms=600_000)
        assert wire.commit(group, topic, 5, metadata="five", member=joined.member_id, generation=1) == 0
        reader = Reader(wire)
        until(reader.poll)
        [partition] = reader.partitions
    key, value = console("OffsetsMessageFormatter")
    assert key == {"group": group, "topic": topic, "partition": 0}
    assert (value["offset"], value["metadata"]) == (5, "five")
    key, value = console("GroupMetadataMessageFormatter")
    assert (key, [member["memberId"] for member in value["members"]]) == ({"group": group}, [joined.member_id])
    assert "cleanup.policy=compact" in run_tool("org.apache.kafka.tools.TopicCommand", *server, "--describe")
    assert run_tool("org.apache.kafka.tools.TopicCommand", *server, "--list", "--exclude-internal").split() == [topic]


def test_sarama_tails_it_through_the_loss_of_a_coordinator(cluster, start):
    topic, monitor = cluster.topic(), start("sarama", "tail", cluster.address, TOPIC, "")
    with Wire(cluster.nodes[3].settings["listener_inside_bind"]) as wire:
        group = until(lambda: wire.coordinator(name := unique("group")) == 3 and name)

    def state():
        records = (line.split(":") for line in monitor.lines())
        return dict(decode(bytes.fromhex(key), bytes.fromhex(value) or None) for key, value in records)

    with Wire(cluster.address) as wire:
        until(lambda: wire.commit(group, topic, 1) == 0)
        monitor.until(lambda: state() == {(group, topic, 0): Commit(1)})
        cluster.nodes[3].kill()
        until(lambda: wire.commit(group, topic, 2) == 0)
        monitor.until(lambda: state() == {(group, topic, 0): Commit(2)})
        assert wire.call("DeleteGroups", groups_names=[group]).results[0].error_code == 0
        monitor.until(lambda: state() == {(group, topic, 0): None, group: None})
