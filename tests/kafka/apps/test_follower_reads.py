"""Java, librdkafka and franz-go consumers read from followers through kills and a cut link."""

import contextlib

import pytest

from support.records import numbered
from support.waiting import until
from support.zones import zones

from .launch import JARS, TIMEOUT, Application

CLIENTS = [max(JARS), "kcat", "franz-reader"]


def arguments(client, address, topic, rack):
    """No client is in a group: a rebalance may repeat records, and would hide a repeat by a replica."""
    if client == "kcat":
        return ["-b", address, "-X", f"client.rack={rack}", "-C", "-E", "-u", "-o", "beginning", "-t", topic]
    return [*(["read"] if client in JARS else []), address, topic, rack]


@pytest.mark.parametrize("has_gateway", [True, False], ids=["gateway", "rack"])
def test_consumers_read_each_record_once_from_followers(tmp_path, has_gateway):
    with zones(tmp_path, has_gateway, can_cut=True) as cluster, contextlib.ExitStack() as stack:
        topic, sent, rack = cluster.topic_led_by(2), [], "" if has_gateway else "a"
        readers = [
            stack.enter_context(
                contextlib.closing(Application(tmp_path, client, *arguments(client, cluster.address, topic, rack)))
            )
            for client in CLIENTS
        ]
        # Node 3 stays up, and its internal listener reaches every broker.
        cluster.address = cluster.nodes[3].settings["listener_inside_bind"]

        def send():
            records = numbered(len(sent), len(sent) + 20, padding=500)
            cluster.write(topic, records)
            sent.extend(record.value.decode() for record in records)
            return sum(len(record.value) for record in records)

        def receive():
            for reader in readers:
                reader.until(lambda reader=reader: len(reader.lines()) >= len(sent))
                assert reader.lines() == sent

        def all_read_from_the_follower():
            before, size = cluster.served_by_follower(1), send()
            receive()
            return cluster.served_by_follower(1) - before >= len(readers) * size

        def cut_off_the_follower():
            cluster.links.cut_off.add(1)
            send()
            # A gateway that is cut off reaches no other replica.
            if not has_gateway:
                receive()
            until(lambda: cluster.counter("lockgate_follower_hand_backs_total", 1))
            cluster.links.cut_off.clear()

        def kill(node):
            send()
            cluster.nodes[node].kill()
            send()
            cluster.nodes[node].start()

        for fault in (cut_off_the_follower, lambda: kill(1), lambda: kill(2)):
            until(all_read_from_the_follower, patience=TIMEOUT)
            fault()
            for _ in range(3):
                send()
            receive()
