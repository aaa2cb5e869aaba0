"""ConsumerGroupHeartbeat and ConsumerGroupDescribe, for which kafka-python has no schemas."""

import io
import struct
import uuid

HEARTBEAT, DESCRIBE = 68, 69
NULL = NO_TAGS = b"\0"


def length(count):
    """A compact length: one more than the count, as a varint."""
    rest, encoded = count + 1, b""
    while rest > 0x7F:
        rest, encoded = rest >> 7, encoded + bytes([rest & 0x7F | 0x80])
    return encoded + bytes([rest])


def string(text):
    return NULL if text is None else length(len(text.encode())) + text.encode()


def array(items, encode):
    return NULL if items is None else length(len(items)) + b"".join(map(encode, items))


class Decoder(io.BytesIO):
    def number(self, layout):
        return struct.unpack(f">{layout}", self.read(struct.calcsize(layout)))[0]

    def length(self):
        value, shift = 0, 0
        while (byte := self.number("B")) & 0x80:
            value, shift = value | (byte & 0x7F) << shift, shift + 7
        return (value | byte << shift) - 1

    def string(self):
        size = self.length()
        return None if size < 0 else self.read(size).decode()

    def array(self, item):
        return [item() for _ in range(self.length())]

    def end(self, value):
        """Ends the structure that `value` was read from."""
        assert self.read(1) == NO_TAGS
        return value

    def assignment(self, by_name):
        def topic():
            topic_id = uuid.UUID(bytes=self.read(16))
            return self.end((self.string() if by_name else topic_id, sorted(self.array(lambda: self.number("i")))))

        return self.end(dict(self.array(topic)))


def call(wire, api_key, version, body):
    request = struct.pack(">hhih", api_key, version, 0, 4) + b"wire" + NO_TAGS + body + NO_TAGS
    wire.socket.sendall(len(request).to_bytes(4) + request)
    # After the header and the throttle time.
    return Decoder(wire.frame()[9:])


def heartbeat(
    wire,
    group,
    member,
    epoch,
    version=1,
    instance=None,
    topics=None,
    pattern=None,
    assignor=None,
    owned=None,
    timeout_ms=30_000,
):
    """`owned` and the response's assignment have partition numbers by topic id."""

    def topic(topic_id):
        return topic_id.bytes + array(owned[topic_id], struct.Struct(">i").pack) + NO_TAGS

    body = string(group) + string(member) + struct.pack(">i", epoch) + string(instance) + NULL
    body += struct.pack(">i", timeout_ms if epoch == 0 else -1) + array(topics, string)
    body += (string(pattern) if version else b"") + string(assignor) + array({} if epoch == 0 else owned, topic)
    data = call(wire, HEARTBEAT, version, body)
    response = {"error_code": data.number("h"), "error_message": data.string(), "member_id": data.string()}
    response |= {"epoch": data.number("i"), "interval_ms": data.number("i")}
    response["assignment"] = data.assignment(by_name=False) if data.number("b") > 0 else None
    assert data.read() == NO_TAGS
    return response


def describe(wire, group, version=1):
    data = call(wire, DESCRIBE, version, array([group], string) + b"\0")

    def member():
        fields = {"id": data.string(), "instance": data.string(), "rack": data.string(), "epoch": data.number("i")}
        fields |= {"client_id": data.string(), "host": data.string()}
        fields |= {"topics": sorted(data.array(data.string)), "pattern": data.string()}
        fields |= {"assignment": data.assignment(by_name=True), "target": data.assignment(by_name=True)}
        return data.end(fields | ({"type": data.number("b")} if version else {}))

    assert data.length() == 1
    response = {"error_code": data.number("h"), "error_message": data.string(), "id": data.string()}
    response |= {"state": data.string(), "epoch": data.number("i"), "assignment_epoch": data.number("i")}
    response |= {"assignor": data.string(), "members": data.array(member), "operations": data.number("i")}
    assert data.read() == NO_TAGS * 2
    return response
