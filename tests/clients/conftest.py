import contextlib
import os
import signal

import pytest
from timeouts import bound

from processes import Program
from support import brokers, tokens
from support.waiting import PATIENCE, unique


@pytest.fixture(autouse=True)
def _isolated(request, monkeypatch):
    """Hides the caller's connection settings, and ends a test that hangs in a call."""
    for name in [name for name in os.environ if name.startswith("LOCKGATE_")]:
        monkeypatch.delenv(name)
    seconds = bound(getattr(request.module, "LIMIT_SECONDS", 300))
    previous = signal.signal(signal.SIGALRM, lambda *_: pytest.fail(f"the test took more than {seconds} s"))
    signal.alarm(round(seconds))
    yield
    signal.alarm(0)
    signal.signal(signal.SIGALRM, previous)


@pytest.fixture(scope="session")
def single(tmp_path_factory):
    with brokers.single(tmp_path_factory.mktemp("single")) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def provider():
    with tokens.start_provider() as provider:
        yield provider


@pytest.fixture
def private(tmp_path, provider):
    """The public broker 1 in front of the private brokers 2 and 3."""
    own = [{}, {"broker_visibility": "private"}, {"broker_visibility": "private"}]
    nodes = brokers.founders(tmp_path, own, {"oidc_trusted_hosts": provider.host})
    with brokers.running(nodes, nodes[1].address) as cluster:
        brokers.wait_formed(cluster)
        yield cluster


@pytest.fixture
def start(tmp_path):
    """Starts a client program of a cluster, and kills it after the test."""

    def start(cluster, *command, **settings):
        program = Program(tmp_path, command, {"server": cluster.address} | settings)
        stack.callback(program.kill)
        return program

    with contextlib.ExitStack() as stack:
        yield start


@pytest.fixture
def client(single):
    # The package tests run without the assembled package.
    import lockgate

    with lockgate.Client(single.address, connect_timeout=PATIENCE) as client:
        yield client


@pytest.fixture
def create(client):
    def create(kind, partitions=1, **settings):
        client.create_topic(name := unique(kind), kind=kind, partitions=partitions, settings=settings)
        return name

    return create
