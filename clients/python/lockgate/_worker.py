"""Workers, and the loops that run their handlers."""

import asyncio
import contextlib
import inspect
import logging
import queue
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from typing import Any, Self

from ._calls import Request, call, call_async
from ._errors import invalid
from ._message import AsyncMessage, BaseMessage, Message, error_text
from ._native import Handle
from ._options import Duration, WorkerOptions, encode, seconds
from ._results import WorkerReport
from ._sigterm import on_sigterm
from ._streams import AsyncStream, Stream

MAX_CONCURRENCY = 65_535
DEFAULT_GRACE_SECONDS = 25
HEALTH_CHECK_SECONDS = 2
log = logging.getLogger("lockgate")
# The workers that are inside `run`.
_running: set[BaseWorker] = set()


class BaseWorker:
    def __init__(self, client: Handle, handle: Handle, topic: str, concurrency: int, grace: float) -> None:
        self._handle, self.topic, self._concurrency, self._grace = handle, topic, concurrency, grace
        self._client, self._is_unavailable = client, False

    @classmethod
    def _open(cls, client: Handle, topic: str, options: WorkerOptions) -> Request[Self]:
        concurrency, grace = options.pop("concurrency", 1), seconds(options.pop("grace", DEFAULT_GRACE_SECONDS))
        if not isinstance(concurrency, int) or not 1 <= concurrency <= MAX_CONCURRENCY:
            raise invalid(f"concurrency is {concurrency!r}, it must be 1 to {MAX_CONCURRENCY}")
        if not grace >= 0:
            raise invalid(f"grace is {grace!r}, it must be 0 or more")
        options.setdefault("prefetch", concurrency)
        grace = min(grace, threading.TIMEOUT_MAX / 2)
        arguments = encode(topic=topic, **options)
        return client, "worker", arguments, lambda handle: cls(client, handle, topic, concurrency, grace)

    @classmethod
    def _running_on(cls, client: Handle) -> list[Self]:
        return [worker for worker in _running.copy() if isinstance(worker, cls) and worker._client is client]

    @contextlib.contextmanager
    def _registered(self, drained: threading.Event | asyncio.Event) -> Iterator[None]:
        try:
            _running.add(self)
            yield
        finally:
            _running.discard(self)
            drained.set()

    def _retry(self, message: BaseMessage, error: BaseException) -> None:
        call(message._handle, "background.retry", encode(error=error_text(error)))
        place = self.topic, message.partition, message.offset, message.attempt
        log.error("%s: partition %d offset %d, attempt %d: the handler failed", *place, exc_info=error)

    def _note_health(self, problem: str | None) -> None:
        if problem and not self._is_unavailable:
            log.warning("%s: %s; retrying", self.topic, problem)
        self._is_unavailable = bool(problem)

    def _report(self, counts: Any) -> WorkerReport:
        report = WorkerReport(*counts)
        if unconfirmed := report.lease_lost + report.failed:
            log.warning("%s: %d settles were not confirmed; their messages may be redelivered", self.topic, unconfirmed)
        return report


class Worker(BaseWorker, Stream[Message]):
    """A member of a work group. Call `run`, or iterate over its messages and settle each."""

    def __init__(self, client: Handle, handle: Handle, topic: str, concurrency: int, grace: float) -> None:
        super().__init__(client, handle, topic, concurrency, grace)
        # Unlike an Event, this queue is safe to use in a signal handler.
        self._endings: queue.SimpleQueue[BaseException | None] = queue.SimpleQueue()
        self._is_stopping = False
        self._drained = threading.Event()
        self._own_threads: set[threading.Thread] = set()

    @classmethod
    def _wait_for_drains(cls, client: Handle) -> None:
        """The grace and the client's timeout bound a drain. A worker's own threads would wait for themselves."""
        for worker in cls._running_on(client):
            if worker._is_stopping and threading.current_thread() not in worker._own_threads:
                worker._drained.wait()

    def receive(self, timeout: Duration | None = None) -> Message | None:
        fields = call(self._handle, "next", None, None if timeout is None else seconds(timeout))
        return Message(self.topic, fields) if fields else None

    def stop(self) -> None:
        """Makes `run` drain and return. Any thread, handler or signal handler may call it."""
        self._is_stopping = True
        self._endings.put(None)

    def close(self) -> WorkerReport:
        """Waits for pending settles and unsubscribes. Unsettled messages are requeued."""
        return self._report(call(self._handle, "close"))

    def run(self, handler: Callable[[Message], object]) -> WorkerReport:
        """Runs the handler on `concurrency` threads until `stop`, SIGTERM or Ctrl-C, then drains and closes."""
        turn, threads = threading.Lock(), []
        self._own_threads.add(threading.current_thread())
        with self._registered(self._drained), on_sigterm(self.stop):
            try:
                for _ in range(self._concurrency):
                    thread = threading.Thread(target=self._serve, args=(handler, turn), name="lockgate", daemon=True)
                    self._own_threads.add(thread)
                    thread.start()
                    threads.append(thread)
                self._supervise()
            finally:
                report = self._drain(threads)
        return report

    def _supervise(self) -> None:
        while True:
            try:
                ending = self._endings.get(timeout=HEALTH_CHECK_SECONDS)
            except queue.Empty:
                self._note_health(call(self._handle, "unavailable"))
                continue
            if ending is not None:
                raise ending
            return

    def _drain(self, threads: list[threading.Thread]) -> WorkerReport:
        try:
            call(self._handle, "stop")
            deadline = time.monotonic() + self._grace
            for thread in threads:
                thread.join(max(0, deadline - time.monotonic()))
        finally:
            report = self.close()
        return report

    def _serve(self, handler: Callable[[Message], object], turn: threading.Lock) -> None:
        while True:
            # Reporting under the lock keeps an error ahead of the plain end that the other threads then see.
            with turn:
                try:
                    if self._is_stopping or (message := self.receive()) is None:
                        return self.stop()
                except Exception as error:
                    return self._endings.put(error)
            try:
                result = handler(message)
            except BaseException as error:
                self._retry(message, error)
                if not isinstance(error, Exception):
                    return self._endings.put(error)
            else:
                if result is not None and inspect.isawaitable(result):
                    return self._endings.put(invalid("the handler is asynchronous; use AsyncClient"))
                call(message._handle, "background.ack")


async def _defer_cancellation(drain: asyncio.Task[WorkerReport]) -> WorkerReport:
    """A web server cancels its tasks on the same SIGTERM that has started the drain, and some cancel repeatedly."""
    cancellation = None
    while not drain.done():
        try:
            await asyncio.wait([drain])
        except asyncio.CancelledError as error:
            cancellation = error
    report = drain.result()
    if cancellation:
        raise cancellation
    return report


class AsyncWorker(BaseWorker, AsyncStream[AsyncMessage]):
    """`Worker` for asyncio."""

    def __init__(self, client: Handle, handle: Handle, topic: str, concurrency: int, grace: float) -> None:
        super().__init__(client, handle, topic, concurrency, grace)
        self._loop = asyncio.get_running_loop()
        self._stopped = asyncio.Event()
        self._is_stopping = False
        self._drained = asyncio.Event()
        self._runner: asyncio.Task[Any] | None = None
        self._earlier_cancellations = 0
        self._handlers: set[asyncio.Task[None]] = set()

    @classmethod
    async def _wait_for_drains(cls, client: Handle) -> None:
        for worker in cls._running_on(client):
            is_draining = worker._is_stopping or worker._cancellations() > worker._earlier_cancellations
            can_wait = worker._loop is asyncio.get_running_loop() and asyncio.current_task() not in worker._handlers
            if is_draining and can_wait:
                await worker._drained.wait()

    def _cancellations(self) -> int:
        """Includes a cancellation that `run` has not received yet."""
        return self._runner.cancelling() if self._runner else 0

    async def receive(self) -> AsyncMessage | None:
        fields = await call_async(self._handle, "next")
        return AsyncMessage(self.topic, fields) if fields else None

    def stop(self) -> None:
        """Makes `run` drain and return. Any thread, handler or signal handler may call it."""
        self._is_stopping = True
        self._loop.call_soon_threadsafe(self._stopped.set)

    async def close(self) -> WorkerReport:
        return self._report(await call_async(self._handle, "close"))

    async def run(self, handler: Callable[[AsyncMessage], Awaitable[object]]) -> WorkerReport:
        """Runs up to `concurrency` handlers until `stop`, SIGTERM or a cancellation, then drains and closes."""
        self._runner, running = asyncio.current_task(), self._handlers
        self._earlier_cancellations = self._cancellations()
        tasks = asyncio.create_task(self._dispatch(handler, running)), asyncio.create_task(self._stopped.wait())
        with self._registered(self._drained), on_sigterm(self.stop):
            try:
                while not any(task.done() for task in tasks):
                    self._note_health(await call_async(self._handle, "unavailable"))
                    await asyncio.wait(tasks, timeout=HEALTH_CHECK_SECONDS, return_when=asyncio.FIRST_COMPLETED)
                if tasks[0].done():
                    tasks[0].result()
            finally:
                for task in tasks:
                    task.cancel()
                report = await _defer_cancellation(asyncio.create_task(self._drain(running)))
        return report

    async def _drain(self, running: set[asyncio.Task[None]]) -> WorkerReport:
        try:
            await call_async(self._handle, "stop")
            if running:
                await asyncio.wait(running, timeout=self._grace)
        finally:
            for task in running:
                task.cancel()
            report = await self.close()
        return report

    async def _dispatch(self, handler: Callable[[AsyncMessage], object], running: set[asyncio.Task[None]]) -> None:
        slots = asyncio.Semaphore(self._concurrency)

        def finished(task: asyncio.Task[None]) -> None:
            running.discard(task)
            slots.release()

        while await slots.acquire() and not self._is_stopping and (message := await self.receive()):
            task = asyncio.create_task(self._serve(handler, message))
            running.add(task)
            task.add_done_callback(finished)

    async def _serve(self, handler: Callable[[AsyncMessage], object], message: AsyncMessage) -> None:
        try:
            if inspect.isawaitable(result := handler(message)):
                await result
        except (Exception, asyncio.CancelledError) as error:
            # A handler that awaits a cancelled future has failed. One that is cancelled itself has not.
            if (task := asyncio.current_task()) and task.cancelling() and not isinstance(error, Exception):
                call(message._handle, "background.requeue")
                raise
            self._retry(message, error)
        else:
            call(message._handle, "background.ack")
