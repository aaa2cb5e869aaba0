"""Brokers that the tests share. A test that takes `endpoint`, `peer` or `either` must also pass on RabbitMQ."""

import pytest
from launcher import shard_count
from reference.rabbitmq import ManagedRabbitMQ, RabbitMQ

from harness.management import Api
from harness.peer import Endpoint, Peer
from support import brokers
from support.waiting import unique

# Only one worker starts RabbitMQ.
ON_RABBITMQ = pytest.mark.xdist_group("rabbitmq")


def pytest_addoption(parser):
    parser.addoption("--full", action="store_true", help="add a gateway, RabbitMQ and the long tests")
    parser.addoption("--apps", action="store_true", help="test the applications in apps/")


def pytest_generate_tests(metafunc):
    if "layout" in metafunc.fixturenames:
        is_application = metafunc.definition.get_closest_marker("apps")
        marks = [] if is_application else [pytest.mark.full]
        layouts = [pytest.param("proxied", marks=marks), pytest.param("rabbitmq", marks=[*marks, ON_RABBITMQ])]
        metafunc.parametrize("layout", layouts if is_application else ["single", *layouts])


def pytest_collection_modifyitems(config, items):
    for marker in ("full", "apps"):
        if not config.getoption(marker):
            config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker(marker)])
            items[:] = [item for item in items if not item.get_closest_marker(marker)]


@pytest.fixture(scope="session")
def single(tmp_path_factory):
    with brokers.single(tmp_path_factory.mktemp("single"), shards_count=shard_count(2)) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def proxied(tmp_path_factory):
    with brokers.proxied(tmp_path_factory.mktemp("proxied")) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def rabbitmq(tmp_path_factory):
    with RabbitMQ(tmp_path_factory.mktemp("rabbitmq")) as server:
        yield server


@pytest.fixture
def cluster(request, layout):
    return request.getfixturevalue(layout)


@pytest.fixture
def endpoint(cluster):
    return Endpoint(cluster.address)


@pytest.fixture
def peer(endpoint):
    with Peer(endpoint) as peer:
        yield peer


@pytest.fixture
def channel(peer):
    """A channel in confirm mode."""
    return peer.channel(confirm=True)


@pytest.fixture
def queue(channel):
    return channel.declare(unique("queue"))


@pytest.fixture(scope="session")
def managed(tmp_path_factory):
    with brokers.single(tmp_path_factory.mktemp("managed")) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def managed_rabbitmq(tmp_path_factory):
    with ManagedRabbitMQ(tmp_path_factory.mktemp("managed-rabbitmq")) as server:
        yield server


@pytest.fixture
def api(managed):
    return Api.of(managed.nodes[1]).in_new_vhost()


@pytest.fixture
def reference(managed_rabbitmq):
    return Api(managed_rabbitmq.admin, Endpoint(managed_rabbitmq.address)).in_new_vhost()


@pytest.fixture(params=["api", pytest.param("reference", marks=[pytest.mark.full, ON_RABBITMQ])])
def either(request):
    return request.getfixturevalue(request.param)
