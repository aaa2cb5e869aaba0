#!/usr/bin/env python3
"""A minimal client: publishes one record to partition 0 and reads it back. Standard library only.

    lockgate topic create orders
    python3 examples/client.py 127.0.0.1:7400 orders "10 apples"

Any broker of a cluster will do: the client follows redirects to the partition's leader. It supports neither TLS nor
authentication. See docs/reference/protocol.md and crates/wire/proto/lockgate.proto.
"""

import socket
import struct
import sys
import time
from typing import Any

HELLO, TOPOLOGY, PUBLISH, FETCH = 1, 16, 32, 55
REQUEST, ERROR = 0, 3
RETRY, REDIRECT = 1, 2
MAX_ATTEMPTS, RETRY_DELAY_SECONDS = 50, 0.1

Fields = dict[int, Any]


def varint(number: int) -> bytes:
    """Encodes a protobuf varint."""
    encoded = bytearray()
    while number > 0x7F:
        encoded.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes(encoded + bytes([number]))


def read_varint(data: bytes, at: int) -> tuple[int, int]:
    """Decodes the varint at `at`; returns its value and the next position."""
    number = shift = 0
    while True:
        byte = data[at]
        number |= (byte & 0x7F) << shift
        at, shift = at + 1, shift + 7
        if byte < 0x80:
            return number, at


def message(fields: dict[int, int | str]) -> bytes:
    """Encodes a protobuf message of integers and strings, keyed by field number."""
    encoded = b""
    for field, value in fields.items():
        if isinstance(value, int):
            encoded += varint(field << 3) + varint(value)
        else:
            text = value.encode()
            encoded += varint(field << 3 | 2) + varint(len(text)) + text
    return encoded


def fields(data: bytes) -> Fields:
    """Decodes a protobuf message. A repeated field keeps its last value."""
    found: Fields = {}
    at = 0
    while at < len(data):
        key, at = read_varint(data, at)
        value, at = read_varint(data, at)
        if key & 7 == 2:
            found[key >> 3], at = data[at : at + value], at + value
        else:
            found[key >> 3] = value
    return found


class BrokerError(Exception):
    """The protocol's `Error` message."""

    def __init__(self, error: Fields) -> None:
        super().__init__(error[4].decode())
        self.advice: int = error.get(3, 0)
        self.leader_address: str = error.get(10, b"").decode()


class Connection:
    """A connection to one broker."""

    def __init__(self, address: str) -> None:
        host, port = address.rsplit(":", 1)
        with socket.create_connection((host.strip("[]"), int(port)), timeout=10) as connected:
            self.stream = connected.makefile("rwb")  # keeps the socket open
        self.last_id = 0
        self.call(HELLO, message({1: "client.py"}))

    def call(self, op: int, body: bytes, payload: bytes = b"") -> tuple[Fields, bytes]:
        """Sends a request and returns the response's fields and payload."""
        self.last_id += 1
        length = 15 + len(body) + len(payload)
        head = struct.pack("<IBBHQ", length, REQUEST, 0, op, self.last_id) + len(body).to_bytes(3, "little")
        self.stream.write(head + body + payload)
        self.stream.flush()
        while True:
            length, kind, _, _, request_id = struct.unpack("<IBBHQ", self.stream.read(16))
            rest = self.stream.read(length - 12)
            size = int.from_bytes(rest[:3], "little")
            response = fields(rest[3 : 3 + size])
            if kind == ERROR:
                raise BrokerError(response)
            if request_id == self.last_id:
                return response, rest[3 + size :]


class Client:
    """Follows redirects and retries. Both kinds of advice mean "not applied", so resending creates no duplicate."""

    def __init__(self, address: str) -> None:
        self.connection = Connection(address)

    def call(self, op: int, body: bytes, payload: bytes = b"") -> tuple[Fields, bytes]:
        for _ in range(MAX_ATTEMPTS - 1):
            try:
                return self.connection.call(op, body, payload)
            except BrokerError as error:
                if error.advice == REDIRECT and error.leader_address:
                    self.connection.stream.close()
                    self.connection = Connection(error.leader_address)
                elif error.advice in (RETRY, REDIRECT):
                    time.sleep(RETRY_DELAY_SECONDS)
                else:
                    raise
        return self.connection.call(op, body, payload)


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF


def batch(value: bytes) -> bytes:
    """Encodes a batch of one record without a key. Batch varints are zigzag-encoded: n is written as 2n."""
    record = b"\0\0\0\1" + varint(2 * len(value)) + value + b"\0"
    now = int(time.time() * 1000)
    checked = struct.pack(">hiqqqhii", 0, 0, now, now, -1, -1, -1, 1) + varint(2 * len(record)) + record
    return struct.pack(">qiibI", 0, 9 + len(checked), 0, 2, crc32c(checked)) + checked


def first_value(data: bytes) -> bytes:
    """Returns the value of the first record of an uncompressed batch."""
    _, at = read_varint(data, 61)
    at += 1  # attributes
    for _ in range(2):  # time and offset
        _, at = read_varint(data, at)
    key, at = read_varint(data, at)
    at += key // 2 if key % 2 == 0 else 0  # an odd one is negative: no key
    size, at = read_varint(data, at)
    return data[at : at + size // 2]


def main() -> None:
    _, address, topic, text = sys.argv
    client = Client(address)
    topology, _ = client.call(TOPOLOGY, message({1: topic}))
    described = fields(topology[3])
    if 2 in described:
        raise BrokerError(fields(described[2]))
    topic_id, version = described[3], described[5]
    published, _ = client.call(PUBLISH, message({1: topic_id, 2: 0, 4: version}), batch(text.encode()))
    offset = published.get(2, 0)
    _, payload = client.call(FETCH, message({1: topic_id, 2: 0, 3: offset}))
    print(f"{offset}: {first_value(payload).decode()}")


if __name__ == "__main__":
    try:
        main()
    except (BrokerError, OSError) as failure:
        sys.exit(f"error: {failure}")
