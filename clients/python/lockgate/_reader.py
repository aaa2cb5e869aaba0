"""Readers and consumer group members."""

import inspect
import logging
import time
from collections.abc import Callable
from typing import Any

from ._calls import call, call_async
from ._native import Handle
from ._options import Duration, seconds
from ._results import Event, Record
from ._streams import AsyncStream, Stream

OnEvent = Callable[[Event], object]
log = logging.getLogger("lockgate")


def _record(topic: str, fields: Any) -> Record:
    partition, offset, timestamp_ms, key, value, headers = fields
    return Record(topic, partition, offset, timestamp_ms, key, value, dict(headers))


def _log_event(event: Event) -> None:
    level = logging.WARNING if event.kind in ("unavailable", "lost", "suspended", "skipped") else logging.DEBUG
    log.log(level, "%s %s %s", event.kind, list(event.partitions), event.detail)


class Reader(Stream[Record]):
    """Iterates over records. As a context manager, it closes on success and aborts on an exception."""

    def __init__(self, handle: Handle, on_event: OnEvent | None) -> None:
        self._handle, self._on_event = handle, on_event or _log_event

    def receive(self, timeout: Duration | None = None) -> Record | None:
        deadline = None if timeout is None else time.monotonic() + seconds(timeout)
        while item := call(self._handle, "next", None, deadline and deadline - time.monotonic()):
            if item[0] == "record":
                return _record(item[1], item[2])
            self._on_event(Event(*item))
        return None

    def commit(self) -> None:
        """Durably commits every record returned so far, to the group or the cursor."""
        call(self._handle, "commit")

    def close(self) -> None:
        """Ends the reader. A group member with automatic commits first commits every record returned."""
        call(self._handle, "close")

    def abort(self) -> None:
        """Like `close`, but does not commit the last record."""
        call(self._handle, "abort")

    def __exit__(self, failure: object, *_: object) -> None:
        call(self._handle, "abort" if failure else "close")


class AsyncReader(AsyncStream[Record]):
    """`Reader` for asyncio."""

    def __init__(self, handle: Handle, on_event: OnEvent | None) -> None:
        self._handle, self._on_event = handle, on_event or _log_event

    async def receive(self) -> Record | None:
        while item := await call_async(self._handle, "next"):
            if item[0] == "record":
                return _record(item[1], item[2])
            if inspect.isawaitable(result := self._on_event(Event(*item))):
                await result
        return None

    async def commit(self) -> None:
        await call_async(self._handle, "commit")

    async def close(self) -> None:
        await call_async(self._handle, "close")

    async def abort(self) -> None:
        await call_async(self._handle, "abort")

    async def __aexit__(self, failure: object, *_: object) -> None:
        await call_async(self._handle, "abort" if failure else "close")
