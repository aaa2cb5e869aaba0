"""Records, independent of the client that writes or reads them."""

import base64
from dataclasses import dataclass, field


@dataclass(frozen=True)
class Record:
    key: bytes | None = None
    value: bytes | None = None
    headers: tuple = ()
    timestamp: int | None = None
    partition: int | None = None
    offset: int | None = field(default=None, compare=False)

    def to_json(self):
        """The format of `lockgate produce --format json`, which the client programs use too."""
        headers = [{"name": name, **_encoded("value", value)} for name, value in self.headers]
        fields = {name: getattr(self, name) for name in ("timestamp", "partition") if getattr(self, name) is not None}
        return {**_encoded("key", self.key), **_encoded("value", self.value), "headers": headers, **fields}

    @classmethod
    def from_json(cls, fields):
        headers = tuple((header["name"], _decoded(header, "value")) for header in fields["headers"])
        position = [fields.get(name) for name in ("timestamp", "partition", "offset")]
        return cls(_decoded(fields, "key"), _decoded(fields, "value"), headers, *position)


def _encoded(name, data):
    return {name: None} if data is None else {f"{name}_base64": base64.b64encode(data).decode()}


def _decoded(fields, name):
    if fields.get(f"{name}_base64") is not None:
        return base64.b64decode(fields[f"{name}_base64"])
    return None if fields.get(name) is None else fields[name].encode()


def numbered(start, stop, padding=0):
    """Records with distinct keys, which every partitioner spreads."""
    return [Record(b"key-%d" % n, b"%06d" % n + b"." * padding) for n in range(start, stop)]


def values(records):
    return [record.value for record in records]
