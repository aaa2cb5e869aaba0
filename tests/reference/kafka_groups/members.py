"""Consumers that send one request at a time, so that a scenario can stop them at any point."""

import io
import select
import struct
import uuid
from abc import ABC, abstractmethod
from dataclasses import dataclass
from typing import Any

from support.consumer_protocol import heartbeat
from support.wire import Wire

LOADING, REBALANCE_IN_PROGRESS, MEMBER_ID_REQUIRED = 14, 27, 79


@dataclass
class Topic:
    name: str
    id: uuid.UUID
    partitions: int


@dataclass
class Options:
    # consumer, eager or cooperative
    kind: str
    instance: str | None = None
    rebalance_timeout_ms: int = 60_000
    # Only classic members choose it.
    session_timeout_ms: int = 45_000


class Member(ABC):
    def __init__(self, address: str, group: str, topic: Topic, options: Options) -> None:
        self.wire, self.group, self.topic, self.options = Wire(address), group, topic, options
        self.id, self.epoch = "", 0
        self.owned: set[int] = set()
        # The error that ended its membership.
        self.error = 0
        # It keeps sending heartbeats, but omits this: "release" or "sync".
        self.omits = ""

    @abstractmethod
    def poll(self) -> None:
        """Takes one step, without waiting for other members."""

    @abstractmethod
    def leave(self) -> None:
        """Stops as Kafka's clients do."""

    def commit(self, offset: int) -> int:
        return int(self.wire.commit(self.group, self.topic.name, offset, 9, member=self.id, generation=self.epoch))

    def fail(self, error: int) -> None:
        self.error, self.owned = error, set()


class ConsumerMember(Member):
    def poll(self) -> None:
        self.id = self.id or str(uuid.uuid4())
        fields: dict[str, Any] = {"topics": [self.topic.name], "instance": self.options.instance}
        fields |= {"owned": {self.topic.id: sorted(self.owned)}, "timeout_ms": self.options.rebalance_timeout_ms}
        response = heartbeat(self.wire, self.group, self.id, self.epoch, **fields)
        if response["error_code"] == 0:
            self.epoch = response["epoch"]
            if response["assignment"] is not None:
                self.assigned = set(response["assignment"].get(self.topic.id, []))
            self.owned = self.assigned | (self.owned if self.omits else set())
        elif response["error_code"] != LOADING:
            self.fail(response["error_code"])

    def leave(self) -> None:
        instance = self.options.instance
        assert heartbeat(self.wire, self.group, self.id, -2 if instance else -1, instance=instance)["error_code"] == 0


def encode_name(topic: str) -> bytes:
    """An array of one topic, up to its name."""
    return struct.pack(">ih", 1, len(topic)) + topic.encode()


def encode_partitions(topic: str, partitions: set[int]) -> bytes:
    if not partitions:
        return bytes(4)
    return encode_name(topic) + struct.pack(f">{len(partitions) + 1}i", len(partitions), *sorted(partitions))


def decode_partitions(data: bytes) -> set[int]:
    stream = io.BytesIO(data)
    if not int.from_bytes(stream.read(4)):
        return set()
    stream.read(int.from_bytes(stream.read(2)))
    return {int.from_bytes(stream.read(4)) for _ in range(int.from_bytes(stream.read(4)))}


class ClassicMember(Member):
    next_api = "JoinGroup"
    in_flight: tuple[str, int, int] | None = None

    def poll(self) -> None:
        self.in_flight = self.in_flight or self.send()
        api = self.in_flight[0]
        if api == "Heartbeat" or select.select([self.wire.socket], [], [], 0.05)[0]:
            response, self.in_flight = self.wire.receive(*self.in_flight), None
            self.handle(api, response)

    def leave(self) -> None:
        if not self.options.instance:
            left = self.wire.call("LeaveGroup", group_id=self.group, members=[{"member_id": self.id}])
            assert left.members[0].error_code == 0

    def subscription_start(self) -> bytes:
        """Version 1, up to the owned partitions."""
        return b"\0\1" + encode_name(self.topic.name) + bytes(4)

    def send(self) -> Any:
        fields = {"group_id": self.group, "member_id": self.id, "group_instance_id": self.options.instance}
        if self.next_api == "JoinGroup" and self.omits != "release":
            if self.options.kind == "eager":
                self.owned = set()
            metadata = self.subscription_start() + encode_partitions(self.topic.name, self.owned)
            return self.wire.send(
                "JoinGroup",
                session_timeout_ms=self.options.session_timeout_ms,
                rebalance_timeout_ms=self.options.rebalance_timeout_ms,
                protocol_type="consumer",
                protocols=[{"name": "roundrobin", "metadata": metadata}],
                **fields,
            )
        if self.next_api == "SyncGroup" and self.omits != "sync":
            fields |= {"protocol_type": "consumer", "protocol_name": "roundrobin"}
            return self.wire.send("SyncGroup", generation_id=self.epoch, assignments=self.assignments, **fields)
        return self.wire.send("Heartbeat", generation_id=self.epoch, **fields)

    def handle(self, api: str, response: Any) -> None:
        if response.error_code == MEMBER_ID_REQUIRED:
            self.id = response.member_id
        elif response.error_code == REBALANCE_IN_PROGRESS:
            self.next_api = "JoinGroup"
        elif response.error_code == LOADING:
            pass
        elif response.error_code:
            self.fail(response.error_code)
        elif api == "JoinGroup":
            self.id, self.epoch, self.next_api = response.member_id, response.generation_id, "SyncGroup"
            self.assignments: list[dict[str, object]] = self.assign(response.members)
            self.assigned_partitions = self.topic.partitions if response.members else None
        elif api == "SyncGroup":
            assigned = decode_partitions(bytes(response.assignment)[2:])
            self.next_api, self.owned = "JoinGroup" if self.owned - assigned else "Heartbeat", assigned
        elif self.assigned_partitions not in (None, self.topic.partitions):
            # The leader watches the topic.
            self.next_api = "JoinGroup"

    def assign(self, members: list[Any]) -> list[dict[str, object]]:
        """Round robin. A partition that another member still reads waits for the next rebalance."""
        start = len(self.subscription_start())
        owners = {index: one.member_id for one in members for index in decode_partitions(bytes(one.metadata)[start:])}
        assignments = []
        for rank, member in enumerate(sorted(one.member_id for one in members)):
            share = range(rank, self.topic.partitions, len(members))
            free = {index for index in share if owners.get(index, member) == member}
            data = bytes(2) + encode_partitions(self.topic.name, free) + bytes(4)
            assignments.append({"member_id": member, "assignment": data})
        return assignments
