"""Other brokers on loopback."""

import contextlib
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

from reference.rabbitmq import RabbitMQ
from reference.redis import Redis
from reference.server import ReferenceServer

from harness.process import BenchError


class Valkey(ReferenceServer):
    ready_pattern = "Ready to accept connections"

    def launch(self) -> None:
        host, port = self.address.split(":")
        settings = {"bind": host, "port": port, "save": "", **self.settings}
        self.spawn(["valkey-server", *(part for name, value in settings.items() for part in (f"--{name}", str(value)))])


@contextlib.contextmanager
def started(create: Callable[[Path], ReferenceServer]) -> Iterator[ReferenceServer]:
    with tempfile.TemporaryDirectory(prefix="lockgate-peer-") as directory, contextlib.ExitStack() as stack:
        try:
            server = stack.enter_context(create(Path(directory)))
        except AssertionError as error:
            raise BenchError(f"the other broker did not start: {error}") from None
        yield server


@contextlib.contextmanager
def serving(create: Callable[[Path], ReferenceServer]) -> Iterator[str]:
    """Yields the broker's address."""
    with started(create) as server:
        yield server.address


def redis() -> contextlib.AbstractContextManager[str]:
    settings = {"appendonly": "yes", "appendfsync": "always", "auto-aof-rewrite-percentage": 0}
    return serving(lambda directory: Redis(directory, settings))


def rabbitmq() -> contextlib.AbstractContextManager[str]:
    return serving(RabbitMQ)
