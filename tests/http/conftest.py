"""Servers that the tests share. Each test creates objects under names of its own."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from launcher import shard_count

from support.broker import Broker, start_cluster
from support.certificates import self_signed
from support.oidc import Provider


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--full", action="store_true", help="also run the slow failure scenarios")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if not config.getoption("--full"):
        config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker("full")])
        items[:] = [item for item in items if not item.get_closest_marker("full")]


@pytest.fixture(scope="session")
def provider():
    with Provider() as provider:
        yield provider


@pytest.fixture(scope="session")
def https_provider(tmp_path_factory):
    with Provider(self_signed(tmp_path_factory.mktemp("provider"), "provider")) as provider:
        yield provider


@pytest.fixture(scope="session")
def broker(tmp_path_factory, provider, https_provider):
    """A standalone broker with several shards that requires credentials."""
    settings = {"shards_count": shard_count(2), "oidc_trusted_hosts": f"{provider.host},{https_provider.host}"}
    with Broker(tmp_path_factory.mktemp("broker"), {"SSL_CERT_FILE": https_provider.certificate[0]}, **settings) as one:
        one.admin.create_key("first")
        yield one


@pytest.fixture
def api(broker):
    return broker.admin


@pytest.fixture(scope="session")
def cluster(tmp_path_factory, provider):
    """Two public brokers and a private one, node 3."""
    nodes = [
        {"node_zone": "a", "node_labels": "disk=ssd,row=1"},
        {"node_zone": "b", "node_labels": "disk=ssd,row=2"},
        {"node_zone": "b", "node_labels": "disk=hdd,row=2", "broker_visibility": "private"},
    ]
    with start_cluster(tmp_path_factory.mktemp("cluster"), nodes, oidc_trusted_hosts=provider.host) as cluster:
        yield cluster


@pytest.fixture
def pool():
    """Threads for long polls."""
    with ThreadPoolExecutor(16) as pool:
        yield pool
