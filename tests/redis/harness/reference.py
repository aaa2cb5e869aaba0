"""A Redis server on loopback, to compare Lockgate with."""

import contextlib

from reference.redis import Redis

from .caches import Cache


@contextlib.contextmanager
def redis_server(directory, **settings):
    """Yields the server's address as a `Cache`, and its process."""
    with Redis(directory, settings) as server:
        yield Cache(server.address), server.process
