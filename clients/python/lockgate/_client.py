"""The blocking and the asyncio client."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Self, Unpack

from . import _admin
from ._cache import AsyncCache, Cache
from ._calls import Request, awaitable, blocking, call, call_async, nothing
from ._message import AsyncMessage, Message
from ._options import ConsumeOptions, Data, PublishOptions, ReadOptions, WorkerOptions, encode
from ._outbox import Destination, Sent, outbox
from ._reader import AsyncReader, OnEvent, Reader
from ._results import Receipt, WorkerReport
from ._session import Session
from ._worker import AsyncWorker, Worker


class Delivery:
    """A buffered record. Discarding the delivery does not cancel the record, and its failure is then logged."""

    def __init__(self, sent: Sent) -> None:
        self._sent = sent

    def result(self) -> Receipt:
        """Waits until the record is acknowledged, or raises its error."""
        with self._sent as handle:
            return Receipt(*call(handle, "result"))


class AsyncDelivery:
    """`Delivery` for asyncio."""

    def __init__(self, sent: Sent) -> None:
        self._sent = sent

    async def result(self) -> Receipt:
        with self._sent as handle:
            return Receipt(*await call_async(handle, "result"))


def connect(self: Session) -> Request[None]:
    """Connects now instead of on first use, to check the address and the credentials."""
    return self._handle(), "connect", None, nothing


def publish(self: Session, topic: str, value: Data | None, **options: Unpack[PublishOptions]) -> Request[Receipt]:
    """Publishes a record to a stream or a queue, and waits until it is acknowledged."""
    return self._handle(), "publish", encode(topic=topic, value=value, **options), lambda fields: Receipt(*fields)


def _send[T](
    self: Session, topic: str, value: Data | None, options: PublishOptions, delivery: Callable[[Sent], T]
) -> Request[T]:
    destination = Destination(self._handle(), topic, self._timeout)
    arguments = encode(topic=topic, value=value, **options)
    return destination.client, "send", arguments, lambda handle: delivery(outbox.add(destination, handle))


def flush(self: Session) -> Request[None]:
    """Waits until every buffered record is acknowledged or has failed. A failure is logged, not raised."""
    return self._handle(), "flush", None, lambda _: outbox.sweep()


class Client(Session):
    """A blocking client. It is thread-safe, reconnects automatically, and can be used after a fork."""

    connect = blocking(connect)
    publish = blocking(publish)
    flush = blocking(flush)
    create_topic = blocking(_admin.create_topic)
    delete_topic = blocking(_admin.delete_topic)
    list_topics = blocking(_admin.list_topics)
    describe_topic = blocking(_admin.describe_topic)
    alter_topic = blocking(_admin.alter_topic)
    add_partitions = blocking(_admin.add_partitions)
    queue_stats = blocking(_admin.queue_stats)
    purge_queue = blocking(_admin.purge_queue)
    delete_queue_if_empty = blocking(_admin.delete_queue_if_empty)
    cancel_message = blocking(_admin.cancel_message)

    @blocking
    def send(self, topic: str, value: Data | None, **options: Unpack[PublishOptions]) -> Request[Delivery]:
        """Like `publish`, but waits only for buffer space, so that many records can be in flight."""
        return _send(self, topic, value, options, Delivery)

    def read(self, topic: str, *, on_event: OnEvent | None = None, **options: Unpack[ReadOptions]) -> Reader:
        """Reads all records of a stream, in order per partition."""
        return Reader(call(self._handle(), "read", encode(topic=topic, **options)), on_event)

    def consume(
        self,
        topics: str | Sequence[str],
        *,
        group: str,
        on_event: OnEvent | None = None,
        **options: Unpack[ConsumeOptions],
    ) -> Reader:
        """Joins a consumer group. A record counts as consumed when the next one is requested."""
        return Reader(call(self._handle(), "consume", encode(topics=topics, group=group, **options)), on_event)

    @blocking
    def worker(self, topic: str, **options: Unpack[WorkerOptions]) -> Request[Worker]:
        """Joins a work group, and creates the group if necessary."""
        return Worker._open(self._handle(), topic, options)

    def work(self, topic: str, handler: Callable[[Message], object], **options: Unpack[WorkerOptions]) -> WorkerReport:
        """Calls the handler for each message until SIGTERM or Ctrl-C. Returning acknowledges, and raising retries."""
        return self.worker(topic, **options).run(handler)

    def cache(self, topic: str) -> Cache:
        """Returns a handle for a cache topic, without a request."""
        return Cache(self, topic)

    def close(self) -> None:
        """Waits for draining workers, flushes, and closes the connections. Close readers and other workers first."""
        Worker._wait_for_drains(self._handle())
        call(self._handle(), "close")
        outbox.sweep()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class AsyncClient(Session):
    """`Client` for asyncio. A write that is cancelled may still be applied."""

    connect = awaitable(connect)
    publish = awaitable(publish)
    flush = awaitable(flush)
    create_topic = awaitable(_admin.create_topic)
    delete_topic = awaitable(_admin.delete_topic)
    list_topics = awaitable(_admin.list_topics)
    describe_topic = awaitable(_admin.describe_topic)
    alter_topic = awaitable(_admin.alter_topic)
    add_partitions = awaitable(_admin.add_partitions)
    queue_stats = awaitable(_admin.queue_stats)
    purge_queue = awaitable(_admin.purge_queue)
    delete_queue_if_empty = awaitable(_admin.delete_queue_if_empty)
    cancel_message = awaitable(_admin.cancel_message)

    @awaitable
    def send(self, topic: str, value: Data | None, **options: Unpack[PublishOptions]) -> Request[AsyncDelivery]:
        return _send(self, topic, value, options, AsyncDelivery)

    async def read(self, topic: str, *, on_event: OnEvent | None = None, **options: Unpack[ReadOptions]) -> AsyncReader:
        return AsyncReader(await call_async(self._handle(), "read", encode(topic=topic, **options)), on_event)

    async def consume(
        self,
        topics: str | Sequence[str],
        *,
        group: str,
        on_event: OnEvent | None = None,
        **options: Unpack[ConsumeOptions],
    ) -> AsyncReader:
        arguments = encode(topics=topics, group=group, **options)
        return AsyncReader(await call_async(self._handle(), "consume", arguments), on_event)

    @awaitable
    def worker(self, topic: str, **options: Unpack[WorkerOptions]) -> Request[AsyncWorker]:
        return AsyncWorker._open(self._handle(), topic, options)

    async def work(
        self, topic: str, handler: Callable[[AsyncMessage], Awaitable[object]], **options: Unpack[WorkerOptions]
    ) -> WorkerReport:
        return await (await self.worker(topic, **options)).run(handler)

    def cache(self, topic: str) -> AsyncCache:
        return AsyncCache(self, topic)

    async def close(self) -> None:
        """Waits for draining workers, flushes, and closes the connections. Close readers and other workers first."""
        await AsyncWorker._wait_for_drains(self._handle())
        await call_async(self._handle(), "close")
        outbox.sweep()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
