"""Runs native calls by blocking or on an event loop.

Native code never blocks. Waiting is a read from an ordinary socket, so signal handlers run and Ctrl-C works.
"""

import asyncio
import contextlib
import functools
import itertools
import os
import socket
import threading
import time
import weakref
from collections.abc import Callable, Coroutine
from typing import Any

from ._errors import from_native
from ._native import Calls, Handle

# The target, the operation, its arguments and the conversion of its result.
type Request[T] = tuple[Handle, str, object, Callable[[Any], T]]

# A signal that the kernel delivers to another thread does not interrupt the main thread's read.
SIGNAL_CHECK_SECONDS = 0.5
# How long calls that complete at once may keep the event loop from other tasks.
TURN_SECONDS = 0.005
# How often a call in a signal handler polls the call that it has interrupted.
NESTED_POLL_SECONDS = 0.005
MAX_IDLE_POLLERS = 16


def unwrap(outcome: tuple[bool, Any]) -> Any:
    if outcome[0]:
        return outcome[1]
    raise from_native(*outcome[1])


def nothing(_: object) -> None:
    """The conversion for an operation without a result."""


def _release(end: socket.socket, owner: int) -> None:
    """A forked daemon may have closed the descriptor and reused its number."""
    if owner == os.getpid():
        end.close()
    else:
        end.detach()


class Poller:
    """Pending calls, and the socket that announces their progress."""

    def __init__(self) -> None:
        self.calls, descriptor = Calls.open()
        self.socket, self.pid = socket.socket(fileno=descriptor), os.getpid()
        weakref.finalize(self, _release, self.socket, self.pid).atexit = False
        # The outcome of a blocking call that finished during a nested one.
        self.outcome: tuple[bool, Any] | None = None

    def wait(self, seconds: float) -> list[int]:
        """Returns the ids of the calls to poll."""
        self.socket.settimeout(max(0, min(seconds, SIGNAL_CHECK_SECONDS)))
        with contextlib.suppress(TimeoutError, BlockingIOError):
            self.socket.recv(4096)
        return self.calls.woken()


class _Active(threading.local):
    """A thread's blocking calls. A signal handler can start one during another."""

    def __init__(self) -> None:
        self.pollers: list[Poller] = []


_active = _Active()
_idle: list[Poller] = []


def _idle_poller() -> Poller:
    try:
        while (poller := _idle.pop()).pid != os.getpid():
            pass
    except IndexError:
        poller = Poller()
    return poller


def peek(target: Handle, operation: str) -> tuple[bool, Any] | None:
    """Returns the outcome of an operation, or cancels it if it would wait."""
    poller = _idle_poller()
    try:
        # A signal handler's call may need what this one holds.
        _active.pollers.append(poller)
        poller.outcome = None
        outcome = poller.calls.start(0, target, operation, None)
    finally:
        poller.calls.cancel(0)
        _active.pollers.remove(poller)
    if len(_idle) < MAX_IDLE_POLLERS:
        _idle.append(poller)
    return outcome


def call(target: Handle | None, operation: str, arguments: object = None, timeout: float | None = None) -> Any:
    poller = _idle_poller()
    poller.outcome, active = None, _active.pollers
    try:
        active.append(poller)
        if (outcome := poller.calls.start(0, target, operation, arguments)) is None:
            outcome = _finish(poller, float("inf") if timeout is None else timeout)
    except BaseException:
        # The poller is not reused, because it may have been interrupted between the steps of a wait.
        poller.calls.cancel(0)
        raise
    finally:
        active.remove(poller)
    if len(_idle) < MAX_IDLE_POLLERS:
        _idle.append(poller)
    return unwrap(outcome)


def _finish(poller: Poller, timeout: float) -> tuple[bool, Any]:
    deadline = time.monotonic() + timeout
    while True:
        interrupted = [other for other in _active.pollers if other is not poller]
        # An interrupted call may hold what this one needs, such as the reader that it closes.
        for other in interrupted:
            other.outcome = other.outcome or other.calls.poll(0)
        poller.wait(NESTED_POLL_SECONDS if interrupted else deadline - time.monotonic())
        if outcome := poller.calls.poll(0) or poller.outcome:
            return outcome
        if not time.monotonic() < deadline:
            raise TimeoutError("nothing was received within the timeout")


class LoopPoller(Poller):
    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__()
        self.waiting: dict[int, asyncio.Future[None]] = {}
        self.ids = itertools.count()
        self.turn_ends = 0.0
        loop.add_reader(self.socket, self.wake)

    def wake(self) -> None:
        for number in self.wait(0):
            if (future := self.waiting.get(number)) and not future.done():
                future.set_result(None)


_loops: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, LoopPoller] = weakref.WeakKeyDictionary()


async def call_async(target: Handle, operation: str, arguments: object = None) -> Any:
    loop = asyncio.get_running_loop()
    if (poller := _loops.get(loop)) is None or poller.pid != os.getpid():
        poller = _loops[loop] = LoopPoller(loop)
    # A publish does not yield before it starts, because a later one could overtake it.
    if operation == "next" and time.monotonic() > poller.turn_ends:
        await asyncio.sleep(0)
        poller.turn_ends = time.monotonic() + TURN_SECONDS
    number = next(poller.ids)
    try:
        outcome = poller.calls.start(number, target, operation, arguments)
        # The task itself polls, so a cancellation cannot discard a result.
        while outcome is None:
            poller.waiting[number] = woken = loop.create_future()
            await woken
            outcome = poller.calls.poll(number)
    except BaseException:
        poller.calls.cancel(number)
        raise
    finally:
        poller.waiting.pop(number, None)
    return unwrap(outcome)


def blocking[**P, T](request: Callable[P, Request[T]]) -> Callable[P, T]:
    """Makes a blocking method of a function that describes a request."""

    @functools.wraps(request)
    def method(*args: P.args, **kwargs: P.kwargs) -> T:
        target, operation, arguments, convert = request(*args, **kwargs)
        return convert(call(target, operation, arguments))

    return method


def awaitable[**P, T](request: Callable[P, Request[T]]) -> Callable[P, Coroutine[Any, Any, T]]:
    """Makes a coroutine method of a function that describes a request."""

    @functools.wraps(request)
    async def method(*args: P.args, **kwargs: P.kwargs) -> T:
        target, operation, arguments, convert = request(*args, **kwargs)
        return convert(await call_async(target, operation, arguments))

    return method
