"""Leased messages."""

import traceback
from typing import Any

from ._calls import Request, awaitable, blocking, call, call_async, nothing
from ._native import Handle
from ._options import Duration, encode, seconds
from ._results import Record


class BaseMessage(Record):
    __slots__ = ("_handle", "attempt", "fencing", "redelivered")

    _handle: Handle
    attempt: int
    """The number of earlier failures plus one."""
    redelivered: bool
    """Whether the message may have been delivered before."""
    fencing: int | None
    """Grows with every delivery. None until every broker supports it."""

    def __init__(self, topic: str, fields: Any) -> None:
        self._handle, record, self.attempt, self.redelivered, self.fencing = fields
        self.partition, self.offset, self.timestamp_ms, self.key, self.value, headers = record
        self.topic, self.headers = topic, dict(headers)

    @property
    def lease_lost(self) -> bool:
        """Whether another worker may have the message, so that the work should be abandoned."""
        return bool(call(self._handle, "is_lost"))


def error_text(error: BaseException | str) -> str:
    text = "".join(traceback.format_exception_only(error)).strip() if isinstance(error, BaseException) else error
    return text.encode(errors="backslashreplace").decode()


def ack(self: BaseMessage) -> Request[None]:
    """Marks the message as done, and waits until that is durable."""
    return self._handle, "ack", None, nothing


def requeue(self: BaseMessage) -> Request[None]:
    """Makes the message ready again, without counting a failure."""
    return self._handle, "requeue", None, nothing


def retry(self: BaseMessage, error: BaseException | str = "", *, delay: Duration | None = None) -> Request[None]:
    """Counts a failure, and redelivers the message after `delay` or the group's backoff."""
    return self._handle, "retry", encode(error=error_text(error), delay=delay), nothing


def fail(self: BaseMessage, error: BaseException | str = "") -> Request[None]:
    """Dead-letters the message without further attempts."""
    return self._handle, "fail", encode(error=error_text(error)), nothing


class Message(BaseMessage):
    """A leased record. Its lease is extended until it is settled."""

    __slots__ = ()
    ack = blocking(ack)
    requeue = blocking(requeue)
    retry = blocking(retry)
    fail = blocking(fail)

    def wait_lost(self, timeout: Duration | None = None) -> bool:
        """Waits until the lease ends or the timeout passes, and returns whether the lease was lost."""
        try:
            return bool(call(self._handle, "lost", None, None if timeout is None else seconds(timeout)))
        except TimeoutError:
            return False


class AsyncMessage(BaseMessage):
    """`Message` for asyncio."""

    __slots__ = ()
    ack = awaitable(ack)
    requeue = awaitable(requeue)
    retry = awaitable(retry)
    fail = awaitable(fail)

    async def wait_lost(self) -> bool:
        """Waits until the lease ends, and returns whether it was lost."""
        return bool(await call_async(self._handle, "lost"))
