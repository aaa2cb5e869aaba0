"""The state of delivered messages, and of the queues that they came from."""

import logging
import time
from collections.abc import Callable
from dataclasses import dataclass, field

from .._message import Message
from .._worker import Worker

log = logging.getLogger("lockgate")


@dataclass
class Lease:
    worker: Worker
    message: Message
    received: float = field(default_factory=time.monotonic)
    # If set, requeueing the message counts as a failure.
    error: str | None = None
    on_lost: Callable[[], None] | None = None


class Outages:
    """The queues with an unreachable partition. One thread records them, and any thread may query them."""

    def __init__(self) -> None:
        self._since: dict[str, float] = {}

    def record(self, topic: str, problem: str | None) -> None:
        if problem and topic not in self._since:
            self._since[topic] = time.monotonic()
            log.warning("%s: %s; suspending prefetched tasks", topic, problem)
        elif not problem and self._since.pop(topic, None) is not None:
            log.info("%s: the queue is available again", topic)

    def affects(self, lease: Lease) -> bool:
        """A message that was received during an outage comes from a partition that is still reachable."""
        return lease.received <= self._since.get(lease.worker.topic, float("-inf"))
