"""A native client that sends any request as it is. It takes its messages and operations from the protocol's sources."""

import re
import struct
from pathlib import Path

from support.brokers import connect
from support.waiting import until

WIRE = Path(__file__).parents[3] / "crates/wire"
HEADER = struct.Struct("<IBBHQ")
RESPONSE, ERROR = 1, 3
RETRIABLE = (1, 2)
ALWAYS_FORWARD, ACCEPTS_GAPS = 1, 2


def read_messages():
    """The type and the number of each message's fields, by name."""
    text = re.sub("//.*", "", "".join(path.read_text() for path in WIRE.glob("proto/*.proto")))
    field = re.compile(r"(map<[^>]+>|\w+) (\w+) = (\d+)")
    return {
        message: {name: (kind, int(number)) for kind, name, number in field.findall(body)}
        for message, body in re.findall(r"message (\w+) \{((?:[^{}]|\{[^{}]*\})*)\}", text)
    }


MESSAGES = read_messages()
OPERATIONS = {name: int(number) for name, number in re.findall(r"(\w+) = (\d+),", (WIRE / "src/op.rs").read_text())}


class Refused(Exception):
    """The broker has responded with an error, in any protocol."""


def varint(number):
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + varint(number >> 7)


def encode_field(kind, number, value):
    if isinstance(value, list):
        return b"".join(encode_field(kind, number, item) for item in value)
    if kind.startswith("map<"):
        item_kind = kind[:-1].split()[-1]
        entries = [encode_field("string", 1, key) + encode_field(item_kind, 2, item) for key, item in value.items()]
        return encode_field("bytes", number, entries)
    if kind == "fixed64":
        return varint(number << 3 | 1) + struct.pack("<Q", value)
    if isinstance(value, int):
        return varint(number << 3) + varint(value << kind.startswith("sint"))
    data = encode(kind, value) if isinstance(value, dict) else value.encode() if isinstance(value, str) else value
    return varint(number << 3 | 2) + varint(len(data)) + data


def encode(message, fields):
    return b"".join(encode_field(*MESSAGES[message][name], value) for name, value in fields.items())


def read_varint(data, at):
    value = shift = 0
    while data[at] & 0x80:
        value, shift, at = value | (data[at] & 0x7F) << shift, shift + 7, at + 1
    return value | data[at] << shift, at + 1


class Message:
    """An attribute is a field's value, and an item the list of its values. Strings stay bytes."""

    def __init__(self, name, data):
        self._fields, self._values, at = MESSAGES[name], {}, 0
        while at < len(data):
            tag, at = read_varint(data, at)
            size = {1: 8, 5: 4}.get(tag & 7)
            if size is None:
                value, at = read_varint(data, at)
                size = value if tag & 7 == 2 else None
            if size is not None:
                value, at = data[at : at + size], at + size
            self._values.setdefault(tag >> 3, []).append(value)

    def raw(self, field):
        return self._values.get(self._fields[field][1], [])

    def __getitem__(self, field):
        kind = self._fields[field][0]
        return [Message(kind, value) if kind in MESSAGES else value for value in self.raw(field)]

    def __getattr__(self, field):
        return next(iter(self[field]), 0)


class Native:
    def __init__(self, address, key):
        self.socket, self.requests, self.received = connect(address), 0, bytearray()
        self.reader = self.socket.makefile("rb")
        # It sends no heartbeats, and is idle while other logins try their routes.
        self.call("Hello", features=ALWAYS_FORWARD | ACCEPTS_GAPS, heartbeat_ms=300_000)
        self.call("Auth", api_key=key)

    def close(self):
        self.reader.close()
        self.socket.close()

    def read_frame(self):
        length, kind, _, _, request_id = HEADER.unpack(self.reader.read(HEADER.size))
        rest = self.reader.read(length + 4 - HEADER.size)
        self.received += rest
        return kind, request_id, rest[3 : 3 + int.from_bytes(rest[:3], "little")]

    def call(self, operation, payload=b"", /, **fields):
        """Repeats the request while its error is transient."""
        body, errors = encode(operation, fields), []
        rest = len(body).to_bytes(3, "little") + body + payload

        def attempt():
            self.requests += 1
            header = HEADER.pack(HEADER.size - 4 + len(rest), 0, 0, OPERATIONS[operation], self.requests)
            self.socket.sendall(header + rest)
            while (frame := self.read_frame())[:2] not in [(RESPONSE, self.requests), (ERROR, self.requests)]:
                pass
            if frame[0] == RESPONSE:
                return Message(f"{operation}Ok", frame[2])
            error = Message("Error", frame[2])
            errors.append(f"{operation}: {error.message.decode()}")
            if error.advice not in RETRIABLE:
                raise Refused(errors[-1])

        return until(attempt, lambda: errors[-1])
