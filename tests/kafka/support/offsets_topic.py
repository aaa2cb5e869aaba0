"""Decodes `__consumer_offsets`, and reads it with single requests."""

import io
import struct
from dataclasses import dataclass, field

from .wire import batches

TOPIC = "__consumer_offsets"
NOT_LEADER_OR_FOLLOWER = 6


@dataclass(frozen=True)
class Commit:
    offset: int
    metadata: str = ""
    committed_ms: int = field(default=0, compare=False)


@dataclass(frozen=True)
class Member:
    id: str
    instance_id: str | None
    client_id: str
    host: str
    rebalance_timeout_ms: int
    session_timeout_ms: int
    subscription: bytes
    assignment: bytes

    def partitions(self):
        data = Decoder(self.assignment[2:])
        return dict(data.array(lambda: (data.string(), data.array(lambda: data.number("i")))))


@dataclass(frozen=True)
class Roster:
    protocol_type: str
    generation: int
    protocol: str | None
    leader: str | None
    changed_ms: int = field(compare=False)
    members: list[Member]


class Decoder(io.BytesIO):
    def number(self, layout):
        return struct.unpack(f">{layout}", self.read(struct.calcsize(layout)))[0]

    def string(self):
        size = self.number("h")
        return None if size < 0 else self.read(size).decode()

    def array(self, item):
        return [item() for _ in range(self.number("i"))]

    def member(self):
        names = [self.string() for _ in range(4)]
        timeouts = [self.number("i") for _ in range(2)]
        return Member(*names, *timeouts, *(self.read(self.number("i")) for _ in range(2)))

    def commit(self):
        offset, _leader_epoch = self.number("q"), self.number("i")
        return Commit(offset, self.string(), self.number("q"))

    def roster(self):
        header = self.string(), self.number("i"), self.string(), self.string(), self.number("q")
        return Roster(*header, self.array(self.member))


def decode(key, value):
    """A key is a group, or a group with a topic and a partition. A tombstone's value is None."""
    key, data = Decoder(key), Decoder(value or b"")
    is_commit = {1: True, 2: False}[key.number("h")]
    name = (key.string(), key.string(), key.number("i")) if is_commit else key.string()
    assert value is None or data.number("h") == 3
    decoded = None if value is None else data.commit() if is_commit else data.roster()
    assert key.read() == data.read() == b""
    return name, decoded


def group_of(key):
    return key if isinstance(key, str) else key[0]


class Reader:
    """Keeps its positions across connections, and checks that offsets only grow."""

    def __init__(self, wire, **options):
        self.wire, self.options, self.records = wire, options, []
        self.positions = [0] * len(wire.topic(TOPIC, create=True).partitions)
        self.ends = list(self.positions)
        # Those that have had a record.
        self.partitions = set()

    def send(self, max_wait_ms=0):
        return self.wire.send_fetch(TOPIC, self.positions, max_wait_ms=max_wait_ms, **self.options)

    def receive(self, sent):
        """Returns whether every partition is at its end."""
        [topic] = self.wire.receive(*sent).responses
        for one in topic.partitions:
            index = one.partition_index
            assert one.error_code in (0, NOT_LEADER_OR_FOLLOWER), one
            assert one.high_watermark == -1 or one.high_watermark >= self.ends[index], one
            self.ends[index] = max(self.ends[index], one.high_watermark)
            for batch in batches(one.records):
                assert batch.validate_crc()
                for record in batch:
                    assert self.positions[index] <= record.offset < one.high_watermark
                    self.positions[index] = record.offset + 1
                    if not batch.is_control_batch:
                        self.records.append(decode(record.key, record.value))
                        self.partitions.add(index)
        return [one.high_watermark for one in topic.partitions] == self.positions

    def poll(self, max_wait_ms=0):
        return self.receive(self.send(max_wait_ms))

    def state(self, *groups):
        """Fetches once, and returns the latest value of each key of these groups, or of all."""
        self.poll()
        return {key: value for key, value in self.records if not groups or group_of(key) in groups}
