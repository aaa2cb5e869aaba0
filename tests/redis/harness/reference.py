"""A Redis server on loopback, to compare Lockgate with."""

import contextlib
import subprocess

from launcher import free_address

from support.waiting import PATIENCE, until

from .caches import Cache


@contextlib.contextmanager
def redis_server(directory, *options):
    """Yields the server's address as a `Cache`, and its process."""
    directory.mkdir(exist_ok=True)
    cache, log = Cache(free_address()), directory / "log"
    command = ["redis-server", "--bind", cache.host, "--port", str(cache.port), "--save", ""]
    with log.open("w") as file:
        # Debian's redis-server is a link to redis-check-rdb, which acts according to the name that it is called by.
        process = subprocess.Popen(
            [*command, *options], executable="redis-check-rdb", cwd=directory, stdout=file, stderr=file
        )

    def ready():
        assert process.poll() is None, log.read_text()
        return "Ready to accept connections" in log.read_text()

    try:
        until(ready, log.read_text)
        yield cache, process
    finally:
        process.kill()
        process.wait(PATIENCE)
