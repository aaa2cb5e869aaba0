import pytest

from harness.postgres import start_server
from harness.proxy import Proxy


@pytest.fixture(scope="session")
def server():
    with start_server() as server:
        yield server


@pytest.fixture
def database(server):
    return server.create_database()


@pytest.fixture
def proxy(server):
    with Proxy(server.port) as proxy:
        yield proxy


@pytest.fixture(params=["raft", "postgres"])
def backend_url(request):
    """Runs a test on both backends. None selects Raft."""
    return request.getfixturevalue("database").url() if request.param == "postgres" else None
