"""Brokers are killed while all five clients produce and consume."""

import threading
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest

from support.brokers import LAYOUTS
from support.clients import CLIENTS, wait_received
from support.records import numbered, values
from support.waiting import PATIENCE, concurrently, unique, until
from support.wire import Wire

pytestmark = pytest.mark.full
PARTITIONS = 4
MAX_RECORDS = 20_000


class Load:
    """An idempotent producer that is fed continuously, and a member that reads its records."""

    def __init__(self, clients, client, cluster, group):
        self.client, self.cluster, self.group, self.topic = client, cluster, group, cluster.topic(PARTITIONS)
        self.sent, self.done = [], threading.Event()
        # KafkaJS retries a dead coordinator's address for about 40 s before it restarts its consumer.
        self.patience = PATIENCE * (3 if client == "kafkajs" else 1)
        # When KafkaJS retries a send, it skips the brokers that have responded, and so drops the records of a partition
        # that has moved to one of them. That needs several addresses, and several partitions in one send.
        split = "," in cluster.address
        self.producer = clients.start(client, cluster, "produce", self.topic, idempotent=True, outage=True, split=split)
        self.member = clients.member(client, cluster, self.topic, group, outage=True)

    def __repr__(self):
        return self.client

    def feed(self):
        while len(self.sent) < MAX_RECORDS and not self.done.wait(0.05):
            records = numbered(len(self.sent), len(self.sent) + PARTITIONS, padding=100)
            records = [replace(record, partition=partition) for partition, record in enumerate(records)]
            self.producer.send(records)
            self.sent += records

    def wait_for_progress(self):
        """Waits until the member has read, from every partition, a record that is yet to be sent."""
        mark = b"%06d" % len(self.sent)

        def progressed():
            self.producer.check()
            self.member.check()
            return len({record.partition for record in self.member.records() if record.value > mark}) == PARTITIONS

        until(progressed, lambda: f"{self.producer.report()}\n{self.member.report()}", self.patience)

    def verify(self):
        self.producer.finish()
        stored = self.cluster.read(self.topic)
        assert sorted(values(stored)) == values(self.sent)
        logs = defaultdict(list)
        for record in stored:
            logs[record.partition].append(record.value)
        assert all(log == sorted(log) for log in logs.values())
        if acked := self.producer.events("acked"):
            # librdkafka reports no offset for a batch with an unknown outcome that a later batch's success implies.
            known = {(partition, offset) for partition, offset in acked if offset is not None}
            assert len(acked) == len(stored)
            assert len(known) == sum(offset is not None for _, offset in acked)
            assert known <= {(record.partition, record.offset) for record in stored}
        until(lambda: self.cluster.group(self.group)["lag"] == 0, self.member.report, self.patience)
        wait_received([self.member], self.sent)


def run(clients, cluster, groups, fault):
    loads = [Load(clients, client, cluster, group) for client, group in zip(CLIENTS, groups, strict=True)]
    with ThreadPoolExecutor(len(loads)) as pool:
        feeders = [pool.submit(load.feed) for load in loads]
        try:
            concurrently(Load.wait_for_progress, loads)
            fault(loads)
            concurrently(Load.wait_for_progress, loads)
        except BaseException:
            clients.close()  # Unblocks the feeders.
            raise
        finally:
            for load in loads:
                load.done.set()
    for feeder in feeders:
        feeder.result()
    concurrently(Load.verify, loads)


@pytest.mark.parametrize(
    ("layout", "node", "coordinates"),
    [
        pytest.param("proxied", 1, True, id="gateway-and-coordinator"),
        pytest.param("proxied", 2, False, id="gateway"),
        pytest.param("proxied", 3, True, id="private-leader-and-coordinator"),
        pytest.param("direct", 1, False, id="leader"),
        pytest.param("direct", 2, True, id="leader-and-coordinator"),
    ],
)
def test_killing_a_broker_neither_loses_nor_duplicates_records(tmp_path, clients, layout, node, coordinates):
    with LAYOUTS[layout](tmp_path) as cluster, Wire(cluster.nodes[node].settings["listener_inside_bind"]) as wire:

        def suitable_group():
            group = unique("group")
            return (wire.coordinator(group) == node) == coordinates and group

        def kill(loads):
            assert any(one["leader"] == node for load in loads for one in cluster.partitions(load.topic))
            cluster.nodes[node].kill()

        run(clients, cluster, [until(suitable_group) for _ in CLIENTS], kill)


def test_an_offset_fetch_outlasts_the_election_of_a_coordinator(tmp_path):
    with LAYOUTS["proxied"](tmp_path) as cluster, Wire(cluster.address) as wire:
        topic = cluster.topic()
        with Wire(cluster.nodes[3].settings["listener_inside_bind"]) as inside:
            group = until(lambda: inside.coordinator(name := unique("group")) == 3 and name)
        until(lambda: wire.commit(group, topic, 7) == 0)
        cluster.nodes[3].kill()
        assert wire.committed(group, topic) == (7, "")


def test_clients_continue_through_a_rolling_restart(tmp_path, clients):
    with LAYOUTS["proxied"](tmp_path, shutdown_pre_drain="0ms") as cluster:

        def restart(_):
            for broker in cluster.nodes.values():
                broker.process.terminate()
                assert broker.process.wait(PATIENCE) == 0
                broker.launch()
                broker.wait_ready()

        run(clients, cluster, [unique("group") for _ in CLIENTS], restart)


def test_clients_continue_after_the_only_broker_is_killed_and_restarted(tmp_path, clients):
    with LAYOUTS["single"](tmp_path) as cluster:

        def restart(_):
            cluster.nodes[1].kill()
            cluster.nodes[1].launch()
            cluster.nodes[1].wait_ready()

        run(clients, cluster, [unique("group") for _ in CLIENTS], restart)
