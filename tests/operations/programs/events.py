"""What the applications report: one line per event on standard output, `TIME SOURCE KIND NUMBER`.

TIME is CLOCK_MONOTONIC in nanoseconds, so it is comparable between processes. SOURCE names a sender or a receiver.

| KIND                      | NUMBER                                                     |
| sent, confirmed, received | The message's. A sender counts from 1 and never reuses one |
| subscribed, disconnected  | The local port of the subscriber's connection, or 0        |
"""

import itertools
import os
import time
from collections.abc import Iterator

SEND_INTERVAL_SECONDS = 0.2


def emit(source: str, kind: str, number: int) -> None:
    # One write keeps the lines of threads apart, and bypasses Celery's redirection of `sys.stdout`.
    os.write(1, f"{time.monotonic_ns()} {source} {kind} {number}\n".encode())


def numbers_to_send(source: str) -> Iterator[int]:
    for number in itertools.count(1):
        emit(source, "sent", number)
        yield number
        time.sleep(SEND_INTERVAL_SECONDS)
