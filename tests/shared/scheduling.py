"""The pytest plugin that decides where and when tests with a cluster run. tests/lib.sh loads it into every suite."""

from collections.abc import Generator

import pytest
from slots import claim_slot, release_slot


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini("shared_clusters", "fixtures that keep a cluster running between tests", type="args")


def shared_cluster(item: pytest.Item | None) -> str | None:
    """The cluster that a test requests as a fixture or names in its `layout` parameter."""
    if not isinstance(item, pytest.Function):
        return None
    names: list[object] = [*item.fixturenames]
    if "cluster" in names and hasattr(item, "callspec"):
        names.append(item.callspec.params.get("layout"))
    return next((name for name in item.config.getini("shared_clusters") if name in names), None)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """With `--dist=loadgroup`, only one worker starts each cluster. A full pass has enough work for one in each."""
    if not config.getoption("--full", False):
        for item in items:
            if name := shared_cluster(item):
                item.add_marker(pytest.mark.xdist_group(name))


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    if shared_cluster(item):
        claim_slot()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(nextitem: pytest.Item | None) -> Generator[None]:
    try:
        return (yield)
    finally:
        # Tests on a shared cluster are short, and would each queue behind a long one.
        if not shared_cluster(nextitem):
            release_slot()
