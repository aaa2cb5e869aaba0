import os

import pytest

from rig import images
from rig.engine import running_engine


@pytest.fixture(scope="session")
def shared_engine():
    with running_engine() as engine:
        images.prepare(engine)
        images.use_binary(engine, os.environ["LOCKGATE_BINARY"])
        (engine.programs / "lockgate").symlink_to(os.environ["LOCKGATE_BINARY"])
        yield engine


@pytest.fixture(scope="module")
def engine(shared_engine):
    environment = dict(shared_engine.environment)
    yield shared_engine
    shared_engine.environment = environment
    shared_engine.clear()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    if report.failed and report.when != "teardown" and "shared_engine" in item.funcargs:
        for engine in [item.funcargs["shared_engine"], *item.funcargs.get("workers", [])]:
            report.sections.extend(engine.logs())
    return report
