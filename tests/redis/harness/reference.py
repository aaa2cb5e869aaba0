"""A Redis server on loopback, to compare Lockgate with."""

import contextlib

import pytest
from reference.redis import Redis

from .caches import Cache


@contextlib.contextmanager
def redis_server(directory, **settings):
    """Yields the server's address as a `Cache`, and its process."""
    with Redis(directory, settings) as server:
        yield Cache(server.address), server.process


def require_redis_7_2(server):
    with server.connect() as connection:
        if not (version := connection.call("HELLO", 3)[b"version"].decode()).startswith("7.2."):
            pytest.skip(f"redis-server is {version}: install micromamba, or put Redis 7.2 on PATH")
