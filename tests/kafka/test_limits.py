"""Hostile input affects only the connection that sends it."""

import contextlib
import gzip
import socket
import struct

import lz4.frame
import pytest
import zstandard
from crc32c import crc32c
from kafka.protocol.api_key import ApiKey

from support import brokers
from support.wire import CODECS, SCHEMAS, Wire, batch, values_in

HEADER_BYTES = 61
BOMB_BYTES = 512 << 20
MAX_GROWTH = 192 << 20
CORRUPT_MESSAGE, MESSAGE_TOO_LARGE, INVALID_RECORD = 2, 10, 87
HUGE_COUNTS = [b"\x7f\xff\xff\xff", b"\xff\xff\xff\xff\x07"]


@pytest.fixture(scope="module")
def target(tmp_path_factory):
    with brokers.single(tmp_path_factory.mktemp("target")) as cluster:
        yield cluster


@pytest.fixture
def topic(target):
    """Afterwards, the topic must be empty and work on an older connection, and memory must not have grown much."""
    topic, broker = target.topic(max_batch_bytes="3MiB"), target.nodes[1]
    with Wire(target.address) as bystander:
        before = broker.peak_memory()
        yield topic
        assert bystander.produce(topic, batch([b"unaffected"])).error_code == 0
        assert values_in(bystander.fetch(topic)) == [b"unaffected"]
    assert broker.peak_memory() - before < MAX_GROWTH


def forged(payload, codec="none", count=1):
    """A batch with a valid header and checksum around any payload."""
    data = bytearray(batch([b"v"])[:HEADER_BYTES] + payload)
    struct.pack_into(">i", data, 8, len(data) - 12)
    struct.pack_into(">hi", data, 21, CODECS.index(codec), count - 1)
    struct.pack_into(">i", data, 57, count)
    struct.pack_into(">I", data, 17, crc32c(data[21:]))
    return bytes(data)


def varint(number):
    number, data = number << 1, bytearray()
    while number > 127:
        data.append(number & 127 | 128)
        number >>= 7
    return bytes([*data, number])


def bomb(codec):
    """One well-formed record whose value is BOMB_BYTES of zeros."""
    if codec == "snappy":
        # Snappy expands too little, but it declares its size.
        return varint(1 << 30) + b"\0\0"
    fields = bytes(4) + varint(BOMB_BYTES)
    head, chunk = varint(len(fields) + BOMB_BYTES + 1) + fields, bytes(1 << 20)
    if codec == "gzip":
        return gzip.compress(head) + gzip.compress(chunk) * (BOMB_BYTES >> 20) + gzip.compress(b"\0")
    if codec == "zstd":
        compressor, start = zstandard.ZstdCompressor(level=1).compressobj(), b""
    else:
        compressor = lz4.frame.LZ4FrameCompressor(block_size=lz4.frame.BLOCKSIZE_MAX4MB)
        start = compressor.begin()
    parts = [head, *[chunk] * (BOMB_BYTES >> 20), b"\0"]
    return start + b"".join(map(compressor.compress, parts)) + compressor.flush()


@pytest.mark.parametrize("codec", CODECS[1:])
def test_a_decompression_bomb_is_rejected(target, topic, codec):
    with Wire(target.address) as wire:
        result = wire.produce(topic, forged(bomb(codec), codec))
    assert result.error_code in (CORRUPT_MESSAGE, MESSAGE_TOO_LARGE, INVALID_RECORD)


def test_malformed_batches_are_rejected(target, topic):
    valid = batch([b"v"])
    record = valid[HEADER_BYTES:]
    malformed = {
        "checksum": valid[:-2] + b"w\0",
        "truncated": valid[:-1],
        "empty": b"",
        "huge count": forged(record, count=2**31 - 1),
        "missing compressed record": forged(gzip.compress(record), "gzip", count=2),
        "compressed garbage": forged(gzip.compress(b"\xff" * 100), "gzip"),
        "not compressed": forged(record, "zstd"),
    }
    with Wire(target.address) as wire:
        codes = {name: wire.produce(topic, data).error_code for name, data in malformed.items()}
    assert set(codes.values()) <= {CORRUPT_MESSAGE, INVALID_RECORD}, codes


@pytest.mark.usefixtures("topic")
@pytest.mark.parametrize("size", [2**31 - 1, -1, 0])
def test_an_impossible_frame_size_closes_the_connection(target, size):
    with Wire(target.address) as wire:
        wire.socket.sendall(struct.pack(">ihhi", size, 3, 1, 1))
        assert wire.frame() is None


@pytest.mark.usefixtures("topic")
def test_a_huge_count_anywhere_in_a_request_affects_only_its_connection(target):
    schemas = {key.value: SCHEMAS.get(f"{key.name}Request") for key in ApiKey}
    with Wire(target.address) as wire:
        advertised = {key: api for key, api in wire.advertised.items() if schemas[key]}
    closed = 0
    for key, api in advertised.items():
        for version in {api.min_version, api.max_version}:
            request = schemas[key](version=version)
            request.with_header(1, "wire")
            data = request.encode(header=True)
            huge = HUGE_COUNTS[request.flexible_version_q(version)]
            for position in range(len(data) - len(request.encode()), len(data)):
                frame = data[:position] + huge + data[position + len(huge) :]
                with brokers.connect(target.address) as connection, contextlib.suppress(ConnectionResetError):
                    connection.sendall(len(frame).to_bytes(4) + frame)
                    # The position may hold a timeout or acks=0, so the test does not insist on a response.
                    connection.shutdown(socket.SHUT_WR)
                    closed += connection.recv(1) == b""
    assert closed > len(advertised)


@pytest.mark.usefixtures("topic")
@pytest.mark.parametrize(("version", "body"), [(1, HUGE_COUNTS[0]), (12, b"\0" + HUGE_COUNTS[1])])
def test_a_huge_topic_count_closes_the_connection(target, version, body):
    frame = struct.pack(">hhih", 3, version, 1, -1) + body
    with Wire(target.address) as wire:
        wire.socket.sendall(len(frame).to_bytes(4) + frame)
        assert wire.frame() is None
