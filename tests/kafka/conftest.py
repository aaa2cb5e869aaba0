"""Brokers that the tests share. Each test creates topics and groups under names of its own."""

import contextlib

import pytest
from launcher import shard_count

from support import brokers
from support.clients import Clients
from support.wire import Wire


def pytest_addoption(parser):
    parser.addoption("--full", action="store_true", help="run the whole matrix instead of the short pass")


def pytest_collection_modifyitems(config, items):
    if not config.getoption("--full"):
        config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker("full")])
        items[:] = [item for item in items if not item.get_closest_marker("full")]


@pytest.fixture(scope="session")
def single(tmp_path_factory):
    # Old versions of Metadata would create the topics that tests expect to be missing.
    settings = {"shards_count": shard_count(2), "kafka_auto_create_topics": "off"}
    with brokers.single(tmp_path_factory.mktemp("single"), **settings) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def direct(tmp_path_factory):
    with brokers.direct(tmp_path_factory.mktemp("direct")) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def proxied(tmp_path_factory):
    with brokers.proxied(tmp_path_factory.mktemp("proxied")) as cluster:
        yield cluster


@pytest.fixture
def cluster(request, layout):
    return request.getfixturevalue(layout)


@pytest.fixture
def clients(tmp_path):
    with contextlib.closing(Clients(tmp_path)) as clients:
        yield clients


@pytest.fixture
def wire(single):
    with Wire(single.address) as wire:
        yield wire
