"""The Python client for Lockgate: streams, work queues and caches, blocking or with asyncio."""

from ._cache import AsyncCache, AsyncWatcher, Cache, Watcher
from ._client import AsyncClient, AsyncDelivery, Client, Delivery
from ._errors import (
    ClosedError,
    InvalidArgumentError,
    LeaseLostError,
    LockgateError,
    NotAppliedError,
    NotFoundError,
    OutcomeUnknownError,
    RefusedError,
    UnavailableError,
)
from ._message import AsyncMessage, Message
from ._native import VERSION
from ._reader import AsyncReader, Reader
from ._results import (
    CacheChange,
    CacheEntry,
    Event,
    PartitionDescription,
    QueueStats,
    Receipt,
    Record,
    TopicDescription,
    TopicSummary,
    WorkerReport,
)
from ._worker import AsyncWorker, Worker

__version__ = VERSION
__all__ = [
    "AsyncCache",
    "AsyncClient",
    "AsyncDelivery",
    "AsyncMessage",
    "AsyncReader",
    "AsyncWatcher",
    "AsyncWorker",
    "Cache",
    "CacheChange",
    "CacheEntry",
    "Client",
    "ClosedError",
    "Delivery",
    "Event",
    "InvalidArgumentError",
    "LeaseLostError",
    "LockgateError",
    "Message",
    "NotAppliedError",
    "NotFoundError",
    "OutcomeUnknownError",
    "PartitionDescription",
    "QueueStats",
    "Reader",
    "Receipt",
    "Record",
    "RefusedError",
    "TopicDescription",
    "TopicSummary",
    "UnavailableError",
    "Watcher",
    "Worker",
    "WorkerReport",
]
