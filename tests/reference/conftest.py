"""The servers that the tests of one file share."""

import pytest
from reference.kafka import start_kafka

from support import brokers


@pytest.fixture(scope="module")
def lockgate(tmp_path_factory):
    with brokers.single(tmp_path_factory.mktemp("lockgate")) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def kafka(tmp_path_factory):
    with start_kafka(tmp_path_factory.mktemp("kafka")) as cluster:
        yield cluster
