"""Tracks the records that `send` has accepted, so that each is stored or reported before the process exits."""

import atexit
import logging
import os
import sys
import threading
import time
from collections import Counter, defaultdict, deque
from dataclasses import dataclass
from typing import Any, NamedTuple

from ._calls import Poller, call, peek
from ._errors import LockgateError
from ._native import Handle

# How often finished records are collected, by a sender or at exit.
SWEEP_SECONDS = 0.05
# Lets a record that times out at exit be reported with its own error.
EXIT_MARGIN_SECONDS = 1
log = logging.getLogger("lockgate")


class Destination(NamedTuple):
    """The records of one client and topic, which finish roughly in order. It keeps a dropped client open for them."""

    client: Handle
    topic: str
    timeout: float


@dataclass(slots=True)
class Sent:
    handle: Handle
    # Whether the application has received the outcome.
    is_reported: bool = False

    def __enter__(self) -> Handle:
        """Surrounds the application's wait for the outcome. An interrupted wait has reported nothing."""
        return self.handle

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        self.is_reported |= error is None or isinstance(error, LockgateError)


class Outbox:
    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """A forked child leaves the inherited records to its parent."""
        # Senders append without the lock, because a signal handler may send during a sweep.
        self._incoming: deque[tuple[Destination, Sent]] = deque()
        self._in_flight: defaultdict[Destination, deque[Sent]] = defaultdict(deque)
        self._lock = threading.Lock()
        self._next_sweep = 0.0
        self._is_exiting = self._has_finalizer = False

    def add(self, destination: Destination, handle: Handle) -> Sent:
        self._register_finalizer()
        sent = Sent(handle)
        if self._is_exiting:
            # Nothing flushes after this point, such as in a later exit handler, so the sender waits.
            peek(destination.client, "flush")
            call(handle, "result")
        else:
            self._incoming.append((destination, sent))
            if time.monotonic() >= self._next_sweep:
                self.sweep()
        return sent

    def sweep(self) -> None:
        """Forgets the finished records, and logs the failures that the application has not received."""
        if not self._lock.locked():
            self._collect()

    def flush_at_exit(self) -> None:
        self._is_exiting = True
        try:
            if destinations := self._collect():
                self._flush(destinations)
        finally:
            self._collect(is_final=True)

    def _register_finalizer(self) -> None:
        """A forked `multiprocessing` child runs that module's finalizers, but no inherited `atexit` handlers."""
        util = sys.modules.get("multiprocessing.util")
        if not self._has_finalizer and util and sys.modules["multiprocessing"].parent_process():
            self._has_finalizer = True
            util.Finalize(None, self.flush_at_exit, exitpriority=0)
            self._is_exiting |= util.is_exiting()

    def _flush(self, destinations: list[Destination]) -> None:
        """Also watches the records, because a flush can queue behind a call of an event loop that has stopped."""
        deadline = time.monotonic() + max(destination.timeout for destination in destinations) + EXIT_MARGIN_SECONDS
        poller, clients = Poller(), enumerate({destination.client for destination in destinations})
        flushes = [number for number, client in clients if not poller.calls.start(number, client, "flush", None)]
        while flushes and self._collect() and time.monotonic() < deadline:
            poller.wait(SWEEP_SECONDS)
            flushes = [number for number in flushes if not poller.calls.poll(number)]

    def _collect(self, *, is_final: bool = False) -> list[Destination]:
        """Returns the destinations that still have records in flight."""
        with self._lock:
            for _ in range(len(self._incoming)):
                destination, sent = self._incoming.popleft()
                self._in_flight[destination].append(sent)
            failures = [(to.topic, _pop_finished(records, is_final)) for to, records in self._in_flight.items()]
            self._in_flight = defaultdict(deque, {to: records for to, records in self._in_flight.items() if records})
            self._next_sweep = time.monotonic() + SWEEP_SECONDS
            remaining = list(self._in_flight)
        for topic, errors in failures:
            if errors:
                log.error("%s: %d records may be lost: %s", topic, errors.total(), errors.most_common(1)[0][0])
        return remaining


def _pop_finished(records: deque[Sent], is_final: bool) -> Counter[str]:
    """Removes the records before the first that is in flight, or finally all, and counts their errors."""
    errors: Counter[str] = Counter()
    while records:
        outcome: tuple[bool, Any] | None = (True, None) if records[0].is_reported else peek(records[0].handle, "result")
        match outcome:
            case None if not is_final:
                break
            case None:
                errors["the process exited before the broker acknowledged them"] += 1
            case (False, (_, _, message)):
                errors[message] += 1
        records.popleft()
    return errors


outbox = Outbox()
atexit.register(outbox.flush_at_exit)
os.register_at_fork(after_in_child=outbox.reset)
