"""Results. The fields are in the order of the native module's."""

import json
from dataclasses import dataclass
from typing import Any, Literal

TopicKind = Literal["stream", "queue", "cache"]


@dataclass(slots=True, eq=False)
class Record:
    """A received record. Of headers with the same name, the last is kept."""

    topic: str
    partition: int
    offset: int
    timestamp_ms: int
    key: bytes | None
    value: bytes | None
    headers: dict[str, bytes | None]

    def text(self) -> str:
        """The value as UTF-8. A null value is empty."""
        return (self.value or b"").decode()

    def json(self) -> Any:
        """The value as JSON."""
        return json.loads(self.text())


@dataclass(slots=True)
class Receipt:
    """The position of a published record. For a duplicate, it is that of the first copy."""

    partition: int
    offset: int
    duplicate: bool


@dataclass(frozen=True)
class Event:
    """A change in a reader's state, such as `assigned` or `revoked`. Each partition is a topic and a number."""

    kind: str
    partitions: tuple[tuple[str, int], ...]
    detail: str


@dataclass(frozen=True)
class WorkerReport:
    """The outcomes of a worker's acknowledgements and other settles."""

    settled: int
    lease_lost: int
    failed: int


@dataclass(slots=True)
class CacheEntry:
    """A stored value. `ttl` is the remaining time to live in seconds."""

    value: bytes
    version: int
    ttl: float | None


@dataclass(slots=True)
class CacheChange:
    """A change of a key. `resync` has no key, and means that changes of the partition were missed."""

    kind: Literal["put", "delete", "expire", "evict", "touch", "resync"]
    partition: int
    key: bytes
    value: bytes
    version: int


@dataclass(frozen=True)
class TopicSummary:
    name: str
    kind: TopicKind
    partitions: int
    replicas: int
    may_be_stale: bool = False
    """The broker could not confirm its metadata with the controller."""


@dataclass(frozen=True)
class PartitionDescription:
    """`error` is set if the partition is unavailable. Without a leader, the offsets are unknown and must be ignored."""

    partition: int
    leader: int | None
    earliest: int
    high_watermark: int
    error: str | None


@dataclass(frozen=True)
class TopicDescription:
    name: str
    kind: TopicKind
    replicas: int
    settings: dict[str, str]
    partitions: list[PartitionDescription]
    may_be_stale: bool = False
    """The broker could not confirm its metadata with the controller."""


@dataclass(frozen=True)
class QueueStats:
    """A work group's messages over all partitions. The last three are totals since its creation."""

    ready: int
    delayed: int
    leased: int
    blocked: int
    dead: int
    acked: int
    dead_lettered: int
    dropped: int
