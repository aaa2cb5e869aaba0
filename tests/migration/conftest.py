"""The tests share their sources, and each has a target of its own."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.endpoint import Endpoint, Lockgate
from harness.migration import Migration
from harness.source import Kafka, running_kafka
from support import brokers


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--full", action="store_true", help="also run the tests that need Apache Kafka")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    # Importing it needs the Java applications.
    return True if collection_path.name == "test_move.py" and not config.getoption("--full") else None


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if not config.getoption("--full"):
        config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker("full")])
        items[:] = [item for item in items if not item.get_closest_marker("full")]


@pytest.fixture(scope="session")
def kafka(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kafka]:
    with running_kafka(tmp_path_factory.mktemp("kafka")) as server:
        yield server


@pytest.fixture(scope="session")
def lockgate(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lockgate]:
    with brokers.single(tmp_path_factory.mktemp("primary")) as cluster:
        yield Lockgate(cluster)


@pytest.fixture(params=["lockgate", pytest.param("kafka", marks=pytest.mark.full)])
def source(request: pytest.FixtureRequest) -> Endpoint:
    side: Endpoint = request.getfixturevalue(request.param)
    return side


@pytest.fixture
def target(tmp_path: Path) -> Iterator[Lockgate]:
    with brokers.single(tmp_path / "target") as cluster:
        yield Lockgate(cluster)


@pytest.fixture
def move(tmp_path: Path, source: Endpoint, target: Lockgate) -> Iterator[Migration]:
    with Migration(tmp_path, source, target) as migration:
        yield migration
