"""Enough of the native protocol to publish to a queue and work on it. Field numbers are those of lockgate.proto."""

import runpy
import select
import socket
import struct
import time
from collections import defaultdict, deque
from pathlib import Path

from .waiting import PATIENCE

EXAMPLE = runpy.run_path(str(Path(__file__).parents[3] / "examples/client.py"))
varint, read_varint, crc32c = EXAMPLE["varint"], EXAMPLE["read_varint"], EXAMPLE["crc32c"]
HELLO, AUTH, TOPOLOGY, PUBLISH, SUBSCRIBE, DELIVER, SETTLE, EXTEND, DISCARD = 1, 2, 16, 32, 48, 49, 65, 66, 69
PUSH, ERROR = 2, 3


class RefusedError(Exception):
    """Its arguments are the error's code and kind."""


def encode(fields):
    """A value is an integer, a string, a message, a list of those, None, or the eight bytes of a fixed64."""
    encoded = b""
    for field, values in fields.items():
        for value in values if isinstance(values, list) else [values]:
            if isinstance(value, int):
                encoded += varint(field << 3) + varint(value)
            elif isinstance(value, bytes):
                encoded += varint(field << 3 | 1) + value
            elif value is not None:
                data = encode(value) if isinstance(value, dict) else value.encode()
                encoded += varint(field << 3 | 2) + varint(len(data)) + data
    return encoded


class Fields:
    """A decoded message. Indexing returns a field's last value, or 0."""

    def __init__(self, data):
        self.all, at = defaultdict(list), 0
        while at < len(data):
            key, at = read_varint(data, at)
            value, at = (8, at) if key & 7 == 1 else read_varint(data, at)
            if key & 7:
                value, at = data[at : at + value], at + value
            self.all[key >> 3].append(value)

    def __getitem__(self, field):
        return (self.all[field] or [0])[-1]

    def packed(self, field):
        data, at, numbers = b"".join(self.all[field]), 0, []
        while at < len(data):
            number, at = read_varint(data, at)
            numbers.append(number)
        return numbers


def batch(records):
    """Encodes records, each a key, a value and a dictionary of headers."""

    def sized(text):
        return b"\1" if text is None else varint(2 * len(text.encode())) + text.encode()

    now = int(time.time() * 1000)
    checked = struct.pack(">hiqqqhii", 0, len(records) - 1, now, now, -1, -1, -1, len(records))
    for index, (key, value, headers) in enumerate(records):
        record = b"\0\0" + varint(2 * index) + sized(key) + sized(value) + varint(2 * len(headers))
        record += b"".join(sized(name) + sized(text) for name, text in headers.items())
        checked += varint(2 * len(record)) + record
    return struct.pack(">qiibI", 0, 9 + len(checked), 0, 2, crc32c(checked)) + checked


class Connection:
    def __init__(self, broker):
        host, port = broker.address.rsplit(":", 1)
        self.socket = socket.create_connection((host, int(port)), timeout=PATIENCE)
        self.last_id, self.deliveries = 0, deque()
        self.call(HELLO, {1: "contract"})
        self.call(AUTH, {1: broker.key})

    def call(self, op, fields, payload=b""):
        self.last_id += 1
        body = encode(fields)
        head = struct.pack("<IBBHQ", 15 + len(body) + len(payload), 0, 0, op, self.last_id)
        self.socket.sendall(head + len(body).to_bytes(3, "little") + body + payload)
        while (response := self._receive()) is None:
            pass
        return response

    def delivery(self, seconds):
        """Returns the next Deliver, or None if none arrives in time."""
        deadline = time.monotonic() + seconds
        while not self.deliveries and select.select([self.socket], [], [], max(0, deadline - time.monotonic()))[0]:
            self._receive()
        return self.deliveries.popleft() if self.deliveries else None

    def _receive(self):
        """Reads a frame, and returns it if it is the response to the last request."""
        length, kind, _, op, request = struct.unpack("<IBBHQ", self._read(16))
        rest = self._read(length - 12)
        end = 3 + int.from_bytes(rest[:3], "little")
        body = Fields(rest[3:end])
        body.payload = rest[end:]
        if kind == ERROR:
            raise RefusedError(body[1], body[2].decode())
        if (kind, op) == (PUSH, DELIVER):
            self.deliveries.append(body)
        return body if request == self.last_id else None

    def _read(self, count):
        data = b""
        while len(data) < count:
            chunk = self.socket.recv(count - len(data))
            assert chunk, "the broker closed the connection"
            data += chunk
        return data
