"""The topics of one pass."""

import secrets
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import KafkaError, KafkaException, NewTopic
from launcher import ServerProcess
from timeouts import bound

from harness.process import BenchError
from harness.volume import Volume

WAIT_SECONDS = bound(300)
# A Lockgate topic has at most 1,024 partitions.
TOPIC_PARTITIONS = 1000


@dataclass(frozen=True)
class Topics:
    address: str
    broker_pids: list[int]
    # Partition counts by topic name.
    sizes: dict[str, int]
    replicas: int
    # One per broker, or none on the ordinary disk.
    volumes: Sequence[Volume] = ()

    @property
    def partitions(self) -> list[tuple[str, int]]:
        return [(name, index) for name, size in self.sizes.items() for index in range(size)]


def wait_until(condition: Callable[[], bool], description: str) -> None:
    deadline = time.monotonic() + WAIT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise BenchError(f"timed out after {WAIT_SECONDS:g} s waiting for {description}")
        time.sleep(0.1)


def create(
    address: str, brokers: Iterable[ServerProcess], partitions: int, replicas: int, only_node: int | None = None
) -> Topics:
    admin, prefix = AdminClient({"bootstrap.servers": address}), f"bench-{secrets.token_hex(4)}"
    sizes = {
        f"{prefix}-{first}": min(TOPIC_PARTITIONS, partitions - first)
        for first in range(0, partitions, TOPIC_PARTITIONS)
    }
    for name, size in sizes.items():
        if only_node is None:
            topic = NewTopic(name, size, replicas)
        else:
            topic = NewTopic(name, size, replica_assignment=[[only_node]] * size)
        admin.create_topics([topic], request_timeout=WAIT_SECONDS)[name].result(WAIT_SECONDS)

    def is_ready() -> bool:
        known = admin.list_topics(timeout=WAIT_SECONDS).topics
        states = [state for name in sizes if name in known for state in known[name].partitions.values()]
        return sum(state.leader >= 0 and len(state.isrs) > 0 for state in states) == partitions

    wait_until(is_ready, f"the leaders of {partitions} partitions")
    return Topics(address, [broker.process.pid for broker in brokers if broker.process], sizes, replicas)


def delete(topics: Topics) -> None:
    admin = AdminClient({"bootstrap.servers": topics.address})
    for deletion in admin.delete_topics(list(topics.sizes), request_timeout=WAIT_SECONDS).values():
        try:
            deletion.result(WAIT_SECONDS)
        except KafkaException as error:
            # A resent request finds the topic gone. The caller waits until its logs are.
            if error.args[0].code() != KafkaError.UNKNOWN_TOPIC_OR_PART:
                raise
