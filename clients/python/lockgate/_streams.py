"""The iterator and context manager protocols of readers, workers and watchers."""

from abc import ABC, abstractmethod
from typing import Self

from ._options import Duration


class Stream[T](ABC):
    @abstractmethod
    def receive(self, timeout: Duration | None = None) -> T | None:
        """Returns the next item, or None at the end. Raises TimeoutError after `timeout`, and loses nothing."""

    @abstractmethod
    def close(self) -> object:
        """Ends the iteration, also in other threads."""

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        if (item := self.receive()) is None:
            raise StopIteration
        return item

    def __enter__(self) -> Self:
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        self.close()


class AsyncStream[T](ABC):
    @abstractmethod
    async def receive(self) -> T | None:
        """Returns the next item, or None at the end. A cancellation loses nothing."""

    @abstractmethod
    async def close(self) -> object:
        """Ends the iteration, also in other tasks."""

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        if (item := await self.receive()) is None:
            raise StopAsyncIteration
        return item

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, failure: object, *_: object) -> None:
        await self.close()
