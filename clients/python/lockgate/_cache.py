"""Caches."""

from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from typing import Any

from ._calls import Request, awaitable, blocking, call, call_async
from ._native import Handle
from ._options import Data, Duration, encode, seconds
from ._results import CacheChange, CacheEntry
from ._session import Session
from ._streams import AsyncStream, Stream


class Watcher(Stream[CacheChange]):
    """Iterates over a cache's changes, in order per partition."""

    def __init__(self, handle: Handle) -> None:
        self._handle = handle

    def receive(self, timeout: Duration | None = None) -> CacheChange | None:
        change = call(self._handle, "next", None, None if timeout is None else seconds(timeout))
        return CacheChange(*change) if change else None

    def close(self) -> None:
        call(self._handle, "close")


class AsyncWatcher(AsyncStream[CacheChange]):
    """`Watcher` for asyncio."""

    def __init__(self, handle: Handle) -> None:
        self._handle = handle

    async def receive(self) -> CacheChange | None:
        change = await call_async(self._handle, "next")
        return CacheChange(*change) if change else None

    async def close(self) -> None:
        await call_async(self._handle, "close")


class BaseCache:
    def __init__(self, session: Session, topic: str) -> None:
        self._session, self.topic = session, topic

    def _request[T](self, action: str, convert: Callable[[Any], T], **arguments: object) -> Request[T]:
        return self._session._handle(), f"cache.{action}", encode(topic=self.topic, **arguments), convert


def _entry(fields: Any) -> CacheEntry | None:
    if fields is None:
        return None
    value, version, ttl_ms = fields
    return CacheEntry(value, version, ttl_ms and ttl_ms / 1000)


def get(self: BaseCache, key: Data) -> Request[CacheEntry | None]:
    """Returns a key's entry, if it exists."""
    return self._request("get", _entry, key=key)


def get_many(self: BaseCache, keys: Iterable[Data]) -> Request[list[CacheEntry | None]]:
    """Returns the entries of several keys, in their order. It is not a snapshot across partitions."""
    return self._request("get_many", lambda entries: [_entry(entry) for entry in entries], keys=list(keys))


def put(
    self: BaseCache,
    key: Data,
    value: Data,
    *,
    ttl: Duration | None = None,
    if_absent: bool = False,
    if_version: int | None = None,
) -> Request[int]:
    """Stores a value and returns its version. A failed condition is a RefusedError of the kind `version_mismatch`."""
    return self._request("put", int, key=key, value=value, ttl=ttl, if_absent=if_absent, if_version=if_version)


def delete(self: BaseCache, key: Data, *, if_version: int | None = None) -> Request[bool]:
    """Deletes a key, and returns whether it existed."""
    return self._request("delete", bool, key=key, if_version=if_version)


def touch(self: BaseCache, key: Data, ttl: Duration | None) -> Request[bool]:
    """Sets or removes a key's time to live, and returns whether the key exists."""
    return self._request("touch", bool, key=key, ttl=ttl)


def incr(self: BaseCache, key: Data, by: int = 1, *, ttl: Duration | None = None) -> Request[int]:
    """Adds to an integer and returns the sum. A missing key counts as 0, and is created with `ttl`."""
    return self._request("incr", int, key=key, by=by, ttl=ttl)


def _page(self: BaseCache, prefix: Data, cursor: int) -> Request[tuple[Any, ...]]:
    return self._request("keys", tuple, prefix=prefix, cursor=cursor)


class Cache(BaseCache):
    """A cache topic. Operations are linearizable per key."""

    get = blocking(get)
    get_many = blocking(get_many)
    put = blocking(put)
    delete = blocking(delete)
    touch = blocking(touch)
    incr = blocking(incr)
    _page = blocking(_page)

    def keys(self, prefix: Data = b"") -> Iterator[bytes]:
        """Lists the keys with a prefix, in no particular order."""
        cursor = 0
        while cursor is not None:
            keys, cursor = self._page(prefix, cursor)
            yield from keys

    @blocking
    def watch(self, prefix: Data = b"") -> Request[Watcher]:
        """Reports every later change of the keys with a prefix."""
        return self._request("watch", Watcher, prefix=prefix)


class AsyncCache(BaseCache):
    """`Cache` for asyncio."""

    get = awaitable(get)
    get_many = awaitable(get_many)
    put = awaitable(put)
    delete = awaitable(delete)
    touch = awaitable(touch)
    incr = awaitable(incr)
    _page = awaitable(_page)

    async def keys(self, prefix: Data = b"") -> AsyncIterator[bytes]:
        cursor = 0
        while cursor is not None:
            keys, cursor = await self._page(prefix, cursor)
            for key in keys:
                yield key

    @awaitable
    def watch(self, prefix: Data = b"") -> Request[AsyncWatcher]:
        return self._request("watch", AsyncWatcher, prefix=prefix)
