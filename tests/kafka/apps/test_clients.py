"""The Java client and Sarama produce and consume while a broker is killed."""

import pytest

from support.waiting import unique, until
from support.wire import Wire

from .launch import JARS
from .topics import is_committed

PARTITIONS = 8
CLIENTS = [(client, "classic") for client in (*JARS, "sarama")]
# Before Kafka 4, the consumer protocol was a preview.
CLIENTS += [(client, "consumer") for client in JARS if not client.startswith("java-3")]


@pytest.mark.parametrize("node", [1, 3], ids=["gateway", "private"])
@pytest.mark.parametrize(("client", "protocol"), CLIENTS)
def test_a_client_survives_the_loss_of_a_leader_and_coordinator(cluster, start, client, protocol, node):
    topic, sent = cluster.topic(PARTITIONS), []
    with Wire(cluster.nodes[node].settings["listener_inside_bind"]) as wire:
        group = until(lambda: wire.coordinator(name := unique("group")) == node and name)
    arguments = [cluster.address, topic, group, *([protocol] if client in JARS else [])]
    producer, member = (start(client, role, *arguments) for role in ("produce", "consume"))

    def feed_until_received(count):
        wanted = {str(len(sent) + n) for n in range(count)}

        def feed():
            for _ in range(4):
                sent.append(len(sent))
                producer.send(sent[-1])
            return wanted <= set(member.lines())

        member.until(feed)

    until(lambda: any(partition["leader"] == node for partition in cluster.partitions(topic)))
    feed_until_received(100)
    cluster.nodes[node].kill()
    feed_until_received(100)
    producer.finish()

    stored = [(record.partition, int(record.value)) for record in cluster.read(topic)]
    if client == "sarama":  # It is not idempotent by default.
        stored = list(dict.fromkeys(stored))
    assert sorted(value for _, value in stored) == sent
    assert sorted(stored, key=lambda record: record[0]) == sorted(stored)
    member.until(lambda: set(map(int, member.lines())) == set(sent))
    member.until(lambda: is_committed(cluster, group, topic))
