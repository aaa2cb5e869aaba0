"""Requests and responses by the schemas in Kafka's client jar, which has the APIs that kafka-python lacks."""

import functools
import json
import os
import re
import struct
import zipfile
from pathlib import Path
from typing import Any

from kafka_api.probe import Fields
from support.consumer_protocol import NO_TAGS, Decoder, length
from support.wire import Wire

LAYOUTS = {"bool": "?", "int8": "b", "int16": "h", "int32": "i", "int64": "q", "float64": "d", "uuid": "16s"}


@functools.cache
def schema(name: str) -> Any:
    [jar] = Path(os.environ["LOCKGATE_KAFKA_JARS"]).glob("kafka-clients-*.jar")
    with zipfile.ZipFile(jar) as archive:
        return json.loads(re.sub(r"(?m)^\s*//.*", "", archive.read(f"common/message/{name}.json").decode()))


def includes(versions: str, version: int) -> bool:
    bounds = [int(bound) for bound in re.findall(r"\d+", versions)]
    return bool(bounds) and bounds[0] <= version and (versions.endswith("+") or version <= bounds[-1])


class Message:
    """One version of a request or response, without its tagged fields."""

    def __init__(self, name: str, version: int) -> None:
        self.root, self.version = schema(name) | {"type": name}, version
        self.is_flexible = includes(self.root["flexibleVersions"], version)
        self.tags: bytes = NO_TAGS if self.is_flexible else b""

    def members(self, field: Fields) -> list[Fields]:
        common = {one["name"]: one["fields"] for one in self.root.get("commonStructs", [])}
        fields = field["fields"] if "fields" in field else common[field["type"]]
        return [one for one in fields if includes(one["versions"], self.version) and "tag" not in one]

    def encode(self, field: Fields, values: Fields) -> bytes:
        """`values` applies by field name at every depth. An array has one item, unless its value is empty or None."""
        kind, default = field["type"], field.get("default")
        value = values.get(field["name"], None if default == "null" else ...)
        if kind in LAYOUTS:
            if value is ...:
                value = b"" if kind == "uuid" else default == "true" if kind == "bool" else int(str(default or 0), 0)
            return struct.pack(f">{LAYOUTS[kind]}", value)
        if kind[0].isupper():
            return b"".join(self.encode(member, values) for member in self.members(field)) + self.tags
        if value is None or value == []:
            count, data = -1 if value is None else 0, b""
        elif kind.startswith("[]"):
            count, data = 1, self.encode(field | {"type": kind[2:]}, values)
        else:
            data = b"" if value is ... else value.encode() if isinstance(value, str) else value
            count = len(data)
        size: bytes = length(count) if self.is_flexible else struct.pack(">h" if kind == "string" else ">i", count)
        return size + data

    def decode(self, field: Fields, data: Decoder, found: list[tuple[str, Any]]) -> None:
        """Appends the name and value of every scalar."""
        kind = field["type"]
        if kind in LAYOUTS:
            found.append((field["name"], data.number(LAYOUTS[kind])))
        elif kind[0].isupper():
            if includes(field.get("nullableVersions", ""), self.version) and data.number("b") < 0:
                return
            for member in self.members(field):
                self.decode(member, data, found)
            for _ in range(data.length() + 1 if self.is_flexible else 0):
                data.length()
                data.read(data.length() + 1)
        else:
            count = max(0, data.length() if self.is_flexible else data.number("h" if kind == "string" else "i"))
            if not kind.startswith("[]"):
                found.append((field["name"], data.read(count)))
                return
            for _ in range(count):
                self.decode(field | {"type": kind[2:], "nullableVersions": ""}, data, found)


def call(wire: Wire, api: str, version: int, values: Fields) -> list[tuple[str, Any]]:
    request, response = Message(f"{api}Request", version), Message(f"{api}Response", version)
    header = struct.pack(">hhih", request.root["apiKey"], version, 0, 4) + b"wire" + request.tags
    frame = header + request.encode(request.root, values)
    wire.socket.sendall(len(frame).to_bytes(4) + frame)
    received = wire.frame()
    assert received, f"the broker closed the connection instead of answering {api}"
    data = Decoder(received[4 + len(response.tags) :])
    found: list[tuple[str, Any]] = []
    response.decode(response.root, data, found)
    assert not data.read(), f"{api} has trailing bytes"
    return found
