"""Every advertised API responds as Apache Kafka does, apart from the differences that the manual lists."""

import os
import re
from pathlib import Path

import pytest
from reference.compare import assert_same

from kafka_api.differences import DIFFERENCES, PATTERNS
from kafka_api.probe import Versions, advertised
from kafka_api.transcript import Transcript, of_kafka, of_lockgate
from support.brokers import Cluster

SEED = int(os.environ.get("LOCKGATE_KAFKA_SEED", "1"))
MANUAL = Path(__file__).parents[2] / "docs/reference/kafka.md"
# Without a count, a topic gets three replicas in a cluster. The reference has one broker.
DEFAULT_REPLICAS = ["* CreateTopics.defaults.*.replication_factor", "* Metadata.auto-created.*_nodes.*"]
# Brokers that share an address have one id, so requests that name brokers or replicas are refused.
SHARED_ID = ["* CreateTopics.assigned.*", "* ElectLeaders.*", "* AlterPartitionReassignments.*"]
Reference = tuple[Versions, Transcript]


@pytest.fixture(scope="module")
def reference(lockgate: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Reference:
    # test_kafka_share.py and the Java applications compare those.
    versions = {api: supported for api, supported in advertised(lockgate.address).items() if "Share" not in api}
    return of_kafka(tmp_path_factory.mktemp("kafka"), versions, SEED)


@pytest.mark.parametrize(("layout", "expected"), [("single", []), ("proxied", DEFAULT_REPLICAS + SHARED_ID)])
def test_responses_equal_those_of_kafka(reference: Reference, tmp_path: Path, layout: str, expected: list[str]) -> None:
    versions, theirs = reference
    assert_same(list, of_lockgate(tmp_path, layout, versions, SEED), theirs, PATTERNS + expected)


def test_every_advertised_api_is_compared_in_every_shared_version(reference: Reference) -> None:
    versions, transcript = reference
    compared = {name.split(".")[0].split("-")[1] for name, _ in transcript}
    assert compared == {f"v{version} {api}" for api, shared in versions.items() for version in shared}


def test_the_manual_lists_the_differences() -> None:
    assert re.findall(r"^\| Responses: .+? \| (.+) \|$", MANUAL.read_text(), re.MULTILINE) == list(DIFFERENCES)
