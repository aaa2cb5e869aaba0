"""Under each ACL, every advertised API is authorized as by Apache Kafka, apart from what the manual lists."""

import functools
import uuid
from pathlib import Path

from reference.compare import assert_same
from reference.kafka import start_kafka

from kafka_acls import matrix
from kafka_acls.differences import DIFFERENCES
from kafka_acls.requests import HANDSHAKE, requests
from kafka_api import security
from kafka_api.probe import advertised, new_topic
from kafka_api.transcript import KAFKA_SETTINGS, Transcript, settle_kafka
from support import brokers
from support.wire import Wire

MANUAL = Path(__file__).parents[2] / "docs/reference/permissions.md"


def of_kafka(directory: Path, versions: dict[str, int]) -> Transcript:
    settings = KAFKA_SETTINGS | security.KAFKA_SETTINGS | {"share.coordinator.state.topic.num.partitions": 1}
    with start_kafka(directory, settings=settings) as kafka, Wire(kafka.address) as wire:
        wire.login("root", security.PASSWORD)
        wire.call("CreateTopics", topics=[new_topic("marker")], timeout_ms=30_000)
        return list(matrix.run(kafka.address, versions, functools.partial(settle_kafka, wire)))


def of_lockgate(directory: Path, versions: dict[str, int]) -> Transcript:
    with brokers.single(directory) as cluster:
        grants = ["--grant=manage:cluster:*", "--grant=manage:namespace:default/default"]
        cluster.cli("user", "create", "root", *grants, stdin=security.PASSWORD)
        cluster.cli("user", "create", "ann", stdin=security.PASSWORD)
        return list(matrix.run(cluster.address, versions, cluster.sync))


def test_authorization_equals_that_of_kafka(lockgate: brokers.Cluster, tmp_path: Path) -> None:
    versions = {api: supported[-1] for api, supported in advertised(lockgate.address).items()}
    expected = [pattern for patterns in DIFFERENCES.values() for pattern in patterns]
    assert_same(list, of_lockgate(tmp_path / "lockgate", versions), of_kafka(tmp_path / "kafka", versions), expected)


def test_every_advertised_api_is_compared(lockgate: brokers.Cluster) -> None:
    compared = {label.split("/")[0] for label in requests("", uuid.uuid4())}
    assert compared | HANDSHAKE == set(advertised(lockgate.address))


def test_the_manual_lists_the_differences() -> None:
    section = MANUAL.read_text().split("### Differences from Kafka's authorizer\n")[1].split("\n#")[0]
    assert [" ".join(item.split()) for item in section.split("\n- ")[1:]] == list(DIFFERENCES)
