"""Runs every scenario on Apache Kafka or on Lockgate, and returns the recorded responses."""

import functools
import itertools
from collections.abc import Callable, Iterator
from pathlib import Path

from reference.kafka import start_kafka

from support import brokers
from support.waiting import until
from support.wire import Wire

from . import groups, operations, provisioning, records, security, topics, transactions
from .probe import TOPIC, Probe, Versions, advertised, new_topic

Transcript = list[tuple[str, object]]
OPEN = [
    *(topics.cluster, topics.creation, topics.deletion, topics.configuration),
    *(records.history, records.backlog, records.read_ahead, records.sessions),
    *(records.leader_epochs, records.rejections, records.idempotence),
    *(groups.names, groups.offsets, groups.committed_epochs),
    *(groups.rebalance, groups.static_members, groups.consumer_protocol),
    *(transactions.initialization, transactions.partitions, transactions.writes, transactions.offsets),
    *(transactions.endings, transactions.isolation, transactions.inspection),
    *(operations.quotas, operations.elections, operations.reassignments),
]
SECURED = [security.logins, provisioning.acls, provisioning.scram_users, security.permissions]
# These only save time.
KAFKA_SETTINGS = {"group.initial.rebalance.delay.ms": 0, "offsets.topic.num.partitions": 1}
KAFKA_SETTINGS |= {"transaction.state.log.num.partitions": 1}
# Lockgate's default.
KAFKA_SETTINGS |= {"transaction.max.timeout.ms": transactions.HOUR_MS}
_marks = itertools.count(1)


def wait_ready(wire: Wire) -> None:
    wire.group()
    until(lambda: wire.call("ListGroups").error_code == 0)
    until(lambda: wire.call("InitProducerId", transactional_id=None).error_code == 0)


def run(
    address: str, versions: Versions, seed: int, settle: Callable[[], None], secured: bool
) -> Iterator[tuple[str, object]]:
    rounds = len(versions["DescribeAcls"]) if secured else max(map(len, versions.values()))
    for number in range(rounds):
        p = Probe(address, versions, number, seed, settle)
        with p.wire as wire:
            assert not secured or wire.login("root", security.PASSWORD).error_code == 0
            p.broker = wire.coordinator("group")
            wait_ready(wire)
            for scenario in SECURED if secured else OPEN:
                scenario(p)
        yield from p.results


def settle_kafka(wire: Wire) -> None:
    """A broker applies metadata in order. When it shows the second change, it has finished all before the first."""
    resource = {"resource_type": TOPIC, "resource_name": "marker"}

    def shows(value: str) -> bool:
        request = resource | {"configuration_keys": ["retention.ms"]}
        # Several attempts per pause, because a change takes only milliseconds.
        results = (wire.call("DescribeConfigs", resources=[request]).results[0] for _ in range(20))
        return any(config.value == value for result in results for config in result.configs)

    for value in map(str, itertools.islice(_marks, 2)):
        wire.call("AlterConfigs", resources=[resource | {"configs": [{"name": "retention.ms", "value": value}]}])
        until(functools.partial(shows, value))


def of_kafka(directory: Path, ours: Versions, seed: int) -> tuple[Versions, Transcript]:
    """Also returns the versions that both servers support."""
    transcript: Transcript = []
    for secured in (False, True):
        settings = KAFKA_SETTINGS | (security.KAFKA_SETTINGS if secured else {})
        with start_kafka(directory / str(secured), settings=settings) as kafka, Wire(kafka.address) as wire:
            theirs = advertised(kafka.address)
            # Both advertise Produce from version 0, and support it from 3.
            theirs["Produce"] = range(3, theirs["Produce"].stop)
            versions = {
                api: range(max(own.start, theirs[api].start), min(own.stop, theirs[api].stop))
                for api, own in ours.items()
            }
            if secured:
                wire.login("root", security.PASSWORD)
                security.grant_on_kafka(wire)
            wire.call("CreateTopics", topics=[new_topic("marker")], timeout_ms=30_000)
            transcript += run(kafka.address, versions, seed, functools.partial(settle_kafka, wire), secured)
    return versions, transcript


def of_lockgate(directory: Path, layout: str, versions: Versions, seed: int) -> Transcript:
    # Kafka has one broker here, so topics keep their single replica.
    with brokers.LAYOUTS[layout](directory, kafka_raise_replicas="off") as cluster:
        transcript = list(run(cluster.address, versions, seed, cluster.sync, secured=False))
        grants = {"root": ["manage:cluster:*", "manage:topic:*", "publish:topic:*", "subscribe:topic:*"]}
        for user, own in (grants | {"ann": ["subscribe:topic:r*"]}).items():
            cluster.cli("user", "create", user, *(f"--grant={grant}" for grant in own), stdin=security.PASSWORD)
        cluster.sync()
        return transcript + list(run(cluster.address, versions, seed, cluster.sync, secured=True))
