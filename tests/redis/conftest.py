"""Brokers that the tests share. A test uses keys of its own in the default cache, or a cache in its own namespace."""

import contextlib

import pytest
from launcher import shard_count
from migrating import SECRET
from reference.redis import Redis

from harness.caches import Cache, create_cache, default_cache
from harness.migrations import between
from harness.runaways import SCRIPT_TIMEOUT
from support import brokers


def pytest_addoption(parser):
    parser.addoption("--full", action="store_true", help="run every layout and fault instead of the short pass")
    parser.addoption("--apps", action="store_true", help="also test the libraries that are pinned in apps/")


def pytest_collection_modifyitems(config, items):
    for marker in ("full", "apps"):
        if not config.getoption(marker):
            config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker(marker)])
            items[:] = [item for item in items if not item.get_closest_marker(marker)]


@contextlib.contextmanager
def shared(layout, tmp_path_factory, **settings):
    with brokers.LAYOUTS[layout](tmp_path_factory.mktemp(layout), **settings) as cluster:
        cluster.cache = default_cache(cluster, partitions=4)
        yield cluster


@pytest.fixture(scope="session")
def single(tmp_path_factory):
    settings = {"shards_count": shard_count(2), "cache_script_timeout": SCRIPT_TIMEOUT}
    with shared("single", tmp_path_factory, **settings) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def direct(tmp_path_factory):
    with shared("direct", tmp_path_factory) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def proxied(tmp_path_factory):
    with shared("proxied", tmp_path_factory) as cluster:
        yield cluster


@pytest.fixture
def cluster(request, layout):
    return request.getfixturevalue(layout)


@pytest.fixture
def cache(single):
    """An empty cache with four partitions."""
    return create_cache(single, partitions=4)


@pytest.fixture
def resp(cache):
    with cache.connect() as connection:
        yield connection


@pytest.fixture
def server(tmp_path):
    """The Redis server of a migration."""
    with Redis(tmp_path / "redis", {"databases": 20, "requirepass": SECRET}) as server:
        yield server


@pytest.fixture
def source(server):
    return Cache(server.address, password=SECRET)


@pytest.fixture
def theirs(source):
    with source.connect() as connection:
        yield connection


@pytest.fixture
def migration(single, cache, source):
    return between(source, single, cache)
