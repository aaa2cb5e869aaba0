"""One node for all tests, and one release for each file."""

import pytest

import images
from installation import BINARY, RELEASED_BINARY, Installation
from load import Load
from node import Node


def pytest_addoption(parser):
    parser.addoption("--full", action="store_true", help="also upgrade a release with private brokers")


def pytest_collection_modifyitems(config, items):
    if not config.getoption("--full"):
        items[:] = [item for item in items if not item.get_closest_marker("full")]


@pytest.fixture(scope="session")
def node(tmp_path_factory):
    with Node(tmp_path_factory.mktemp("node")) as node:
        node.start()
        images.import_lockgate("released", RELEASED_BINARY)
        images.import_lockgate("current", BINARY)
        yield node


@pytest.fixture(scope="module")
def release(node, request):
    """Installs the previous release's image with the file's NAME, FOUNDER and SETTINGS."""
    release = Installation(node, request.module.NAME)

    def finish():
        if request.session.testsfailed:
            print(release.diagnostics())
        else:
            release.uninstall()

    # Unlike code after a yield, this also runs when the installation fails.
    request.addfinalizer(finish)  # noqa: PT021
    release.install(request.module.FOUNDER, *request.module.SETTINGS)
    return release


@pytest.fixture(scope="module")
def load(release):
    return Load(release)
