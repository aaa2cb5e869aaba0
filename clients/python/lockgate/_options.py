"""Keyword arguments and their native encoding. The native module validates them, and treats None as the default."""

import os
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, Literal, TypedDict

# Strings are encoded as UTF-8.
Data = bytes | bytearray | memoryview | str
# Seconds.
Duration = float | timedelta
# Unix time in milliseconds.
Time = int | datetime
File = str | os.PathLike[str]
Settings = Mapping[str, str | int | float | bool]


class ClientOptions(TypedDict, total=False):
    api_key: str | None
    api_key_file: File | None
    user: str | None
    password: str | None
    password_file: File | None
    tls: bool | None
    tls_ca: File | None
    tls_cert: File | None
    tls_key: File | None
    tls_server_name: str | None
    quic: bool | None
    # Streams are read from a broker with this `node.zone` where one has a replica.
    zone: str | None
    client_id: str
    timeout: Duration
    connect_timeout: Duration


class PublishOptions(TypedDict, total=False):
    key: Data | None
    headers: Mapping[str, Data | None] | None
    partition: int | None
    timestamp: Time | None
    dedup_id: Data | None
    delay: Duration | None
    ttl: Duration | None
    # From 0 to 255. A queue with `max_priority` delivers higher ones first.
    priority: int | None
    # Each combination of the following has its own producer, and order is kept within a producer.
    ack: Literal["quorum", "leader"]
    compression: Literal["none", "gzip", "snappy", "lz4", "zstd"]
    linger: Duration
    batch_bytes: int
    buffer_bytes: int


class StartOptions(TypedDict, total=False):
    start: Literal["earliest", "latest"]
    since: Time
    last: int
    stop_at_end: bool
    filter: Mapping[str, str]


class ReadOptions(StartOptions, total=False):
    cursor: str
    positions: Mapping[int, int]
    partitions: Sequence[int]


class ConsumeOptions(StartOptions, total=False):
    auto_commit: bool
    member_id: str
    session_timeout: Duration
    release_timeout: Duration
    skip_deleted: bool


class WorkerOptions(TypedDict, total=False):
    group: str
    concurrency: int
    prefetch: int
    extend_for: Duration
    grace: Duration


def seconds(duration: Duration) -> float:
    return duration.total_seconds() if isinstance(duration, timedelta) else duration


def _milliseconds(duration: object) -> object:
    return seconds(duration) * 1000.0 if isinstance(duration, int | float | timedelta) else duration


def _time(time: Time) -> int:
    return round(time.timestamp() * 1000) if isinstance(time, datetime) else time


def _pairs(mapping: object) -> object:
    return list(mapping.items()) if isinstance(mapping, Mapping) else mapping


def _settings(settings: Settings) -> object:
    return [(name, str(value).lower() if isinstance(value, bool) else str(value)) for name, value in settings.items()]


_ENCODERS: dict[str, Callable[[Any], object]] = {
    **dict.fromkeys(["timeout", "connect_timeout", "session_timeout", "release_timeout"], _milliseconds),
    **dict.fromkeys(["delay", "ttl", "linger", "extend_for"], _milliseconds),
    **dict.fromkeys(["api_key_file", "password_file", "tls_ca", "tls_cert", "tls_key"], os.path.abspath),
    **dict.fromkeys(["headers", "filter", "positions"], _pairs),
    **dict.fromkeys(["timestamp", "since"], _time),
    "settings": _settings,
    "partitions": lambda value: list(value) if isinstance(value, Sequence) else value,
    "server": lambda value: value if isinstance(value, str) else ",".join(value),
    "topics": lambda value: [value] if isinstance(value, str) else list(value),
}


def encode(**options: object) -> list[tuple[str, object]]:
    return [
        (name, _ENCODERS[name](value) if name in _ENCODERS and value is not None else value)
        for name, value in options.items()
    ]
