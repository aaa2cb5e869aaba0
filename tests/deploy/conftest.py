"""Options and fixtures that all tests share."""

import pytest
from slots import claim_slot

from support.network import Network


def pytest_addoption(parser):
    parser.addoption("--full", action="store_true", help="also run the slow tests")


def pytest_configure(config):
    config.addinivalue_line("markers", "full: runs only with --full")


def pytest_collection_modifyitems(config, items):
    if not config.getoption("--full"):
        items[:] = [item for item in items if not item.get_closest_marker("full")]


@pytest.fixture
def network(tmp_path):
    claim_slot()
    with Network(tmp_path) as network:
        yield network
