"""The requests for administering topics and queues."""

from typing import Any

from ._calls import Request, nothing
from ._options import Settings, encode
from ._results import PartitionDescription, QueueStats, TopicDescription, TopicKind, TopicSummary
from ._session import Session


def create_topic(
    self: Session,
    topic: str,
    *,
    kind: TopicKind = "stream",
    partitions: int = 1,
    replicas: int | None = None,
    settings: Settings | None = None,
    exist_ok: bool = False,
) -> Request[bool]:
    """Returns whether the topic was created. With `exist_ok`, an existing topic is left as it is."""
    spec = encode(topic=topic, kind=kind, partitions=partitions, replicas=replicas, settings=settings)
    return self._handle(), "topic.create", spec + encode(exist_ok=exist_ok), bool


def delete_topic(self: Session, topic: str) -> Request[None]:
    """Deletes a topic and its data."""
    return self._handle(), "topic.delete", encode(topic=topic), nothing


def list_topics(self: Session) -> Request[list[TopicSummary]]:
    """Lists the topics by their full names."""
    return self._handle(), "topic.list", None, lambda topics: [TopicSummary(*topic) for topic in topics]


def describe_topic(self: Session, topic: str) -> Request[TopicDescription]:
    """Returns a topic's settings and partitions."""

    def convert(fields: Any) -> TopicDescription:
        name, kind, replicas, settings, rows, may_be_stale = fields
        partitions = [PartitionDescription(*row) for row in rows]
        return TopicDescription(name, kind, replicas, dict(settings), partitions, may_be_stale)

    return self._handle(), "topic.describe", encode(topic=topic), convert


def alter_topic(self: Session, topic: str, settings: Settings) -> Request[None]:
    """Changes settings. An empty string restores the default."""
    return self._handle(), "topic.alter", encode(topic=topic, settings=settings), nothing


def add_partitions(self: Session, topic: str, total: int) -> Request[None]:
    """Raises the number of partitions to `total`."""
    return self._handle(), "topic.expand", encode(topic=topic, partitions=total), nothing


def queue_stats(self: Session, topic: str, *, group: str = "default") -> Request[QueueStats]:
    """Counts a work group's messages."""
    return self._handle(), "queue.stats", encode(topic=topic, group=group), lambda counts: QueueStats(*counts)


def purge_queue(self: Session, topic: str, *, group: str = "default") -> Request[int]:
    """Removes a work group's unsettled messages, including leased ones, and returns their number."""
    return self._handle(), "queue.purge", encode(topic=topic, group=group), int


def delete_queue_if_empty(self: Session, topic: str, *, group: str = "default") -> Request[bool]:
    """Deletes a queue unless this work group has an unsettled message, and returns whether it did."""
    return self._handle(), "queue.delete_if_empty", encode(topic=topic, group=group), bool


def cancel_message(self: Session, topic: str, partition: int, offset: int, *, group: str = "default") -> Request[bool]:
    """Removes a message, and returns whether it was unsettled. Its worker loses the lease."""
    return self._handle(), "queue.cancel", encode(topic=topic, partition=partition, offset=offset, group=group), bool
