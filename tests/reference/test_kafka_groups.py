"""Groups change over time as in Apache Kafka, for their members and for admin clients."""

import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from reference.compare import assert_same
from reference.kafka import start_kafka

from kafka_groups.scenarios import scenarios
from kafka_groups.timeline import Timeline
from support import brokers

SCENARIOS = scenarios(int(os.environ.get("LOCKGATE_KAFKA_SEED", "1")))
KAFKA_SETTINGS = {
    "offsets.topic.num.partitions": 1,
    "group.initial.rebalance.delay.ms": 0,
    "group.consumer.assignment.interval.ms": 0,
}
DIFFERENCES = [
    # The removed member is told to join again. Kafka reports that the group, which is classic by then, is missing.
    "stuck-consumer-eager 02 *.errors.a",
]
Transcript = list[tuple[str, object]]


def transcript(address: str) -> Transcript:
    def run(name: str) -> Transcript:
        with Timeline(address, name) as timeline:
            SCENARIOS[name](timeline)
        return timeline.results

    with ThreadPoolExecutor(6) as pool:
        return [result for results in pool.map(run, SCENARIOS) for result in results]


@pytest.fixture(scope="module")
def reference(tmp_path_factory: pytest.TempPathFactory) -> Transcript:
    with start_kafka(tmp_path_factory.mktemp("kafka"), settings=KAFKA_SETTINGS) as kafka:
        return transcript(kafka.address)


@pytest.mark.parametrize("layout", ["single", "proxied"])
def test_every_step_looks_as_in_kafka(reference: Transcript, tmp_path: Path, layout: str) -> None:
    with getattr(brokers, layout)(tmp_path) as cluster:
        assert_same(list, transcript(cluster.address), reference, DIFFERENCES)
