"""Bindings, which connections share through a cache. Its keys are exchanges, and its values JSON lists of bindings."""

import json
import logging
from collections.abc import Callable
from typing import NamedTuple

from .._client import Client
from .._errors import NotFoundError, RefusedError, UnavailableError

CACHE = "lockgate.celery.bindings"
MAX_UPDATE_ATTEMPTS = 100
log = logging.getLogger("lockgate")


class Binding(NamedTuple):
    exchange_type: str
    key: str
    queue: str

    def matches(self, routing_key: str) -> bool:
        """In a topic exchange, `*` matches one word, and `#` matches zero or more."""
        if self.exchange_type != "topic":
            return self.key == routing_key
        words = _words(routing_key)
        # The numbers of words that the key can have matched so far.
        ends = {0}
        for part in _words(self.key):
            if part == "#" and ends:
                ends = set(range(min(ends), len(words) + 1))
            else:
                ends = {end + 1 for end in ends if end < len(words) and part in ("*", words[end])}
        return len(words) in ends


def _words(key: str) -> list[str]:
    return key.split(".") if key else []


def implied_binding(exchange: str) -> Binding:
    """Celery's default for every queue. It is not stored, so only custom routing needs the cache."""
    return Binding("direct", exchange, exchange)


class SharedBindings:
    """A refusal is not an error, because a principal may have grants only for its queues."""

    def __init__(self, client: Client, topic: str) -> None:
        self._client, self._cache = client, client.cache(topic)
        self._has_warned = False

    def get(self, exchange: str) -> set[Binding]:
        try:
            return self._read(exchange)[0]
        except RefusedError as error:
            if error.kind != "forbidden":
                raise
            self._warn(error)
            return set()

    def add(self, exchange: str, binding: Binding) -> None:
        if binding != implied_binding(exchange):
            self._update(exchange, lambda bindings: bindings | {binding})

    def remove(self, exchange: str, queue: str, key: str) -> None:
        self._update(exchange, lambda bindings: {one for one in bindings if (one.queue, one.key) != (queue, key)})

    def _read(self, exchange: str) -> tuple[set[Binding], int | None]:
        try:
            entry = self._cache.get(exchange)
        except NotFoundError:
            entry = None
        return ({Binding(*fields) for fields in json.loads(entry.value)}, entry.version) if entry else (set(), None)

    def _update(self, exchange: str, change: Callable[[set[Binding]], set[Binding]]) -> None:
        for _ in range(MAX_UPDATE_ATTEMPTS):
            try:
                old, version = self._read(exchange)
                if (new := change(old)) != old:
                    self._write(exchange, new, version)
                return
            except RefusedError as error:
                if error.kind != "version_mismatch":
                    return self._warn(error)
        raise UnavailableError("unavailable", f"exchange {exchange}: {MAX_UPDATE_ATTEMPTS} conflicting binding updates")

    def _write(self, exchange: str, bindings: set[Binding], version: int | None) -> None:
        value = json.dumps(sorted(bindings))
        try:
            self._cache.put(exchange, value, if_absent=version is None, if_version=version)
        except NotFoundError:
            self._client.create_topic(self._cache.topic, kind="cache", exist_ok=True)
            self._cache.put(exchange, value, if_absent=True)

    def _warn(self, error: RefusedError) -> None:
        if not self._has_warned:
            log.warning("%s: %s; bindings are not shared, so publishers need task_queues", self._cache.topic, error)
        self._has_warned = True
