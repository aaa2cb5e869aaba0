"""Each test kills a broker, so it has a cluster of its own."""

import contextlib

import pytest

from support import brokers

from .launch import Application


@pytest.fixture
def cluster(tmp_path):
    with brokers.proxied(tmp_path) as cluster:
        yield cluster


@pytest.fixture
def start(tmp_path, cluster):
    """Starts an application. It is killed at the end of the test, before the cluster is."""
    with contextlib.ExitStack() as stack:
        yield lambda *arguments: stack.enter_context(contextlib.closing(Application(tmp_path, *arguments)))
