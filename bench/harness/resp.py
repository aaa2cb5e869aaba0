"""A minimal Redis client, for commands whose reply is one known line."""

import contextlib
import socket
from collections.abc import Callable, Iterable, Iterator
from itertools import islice

from harness.process import START_SECONDS, BenchError

OK = b"+OK\r\n"
PIPELINE = 1000


def encode(*words: bytes) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)


@contextlib.contextmanager
def connected(address: str) -> Iterator[Callable[[list[bytes], bytes], None]]:
    """Yields a function that sends a pipeline of commands, each of which must get the given reply."""
    host, port = address.rsplit(":", 1)
    with socket.create_connection((host, int(port)), START_SECONDS) as connection, connection.makefile("rb") as replies:

        def exchange(commands: list[bytes], reply: bytes) -> None:
            connection.sendall(b"".join(commands))
            for _ in commands:
                if (found := replies.readline()) != reply:
                    raise BenchError(f"{address} replied {found!r} instead of {reply!r}")

        yield exchange


def store(address: str, keys: Iterable[bytes], value: bytes) -> None:
    commands = (encode(b"SET", key, value) for key in keys)
    with connected(address) as exchange:
        while pipeline := list(islice(commands, PIPELINE)):
            exchange(pipeline, OK)
