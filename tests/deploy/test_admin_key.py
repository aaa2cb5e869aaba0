"""A first start keeps the administrator key out of logs."""

import os
import pty
import socket
from pathlib import Path

import pytest
from launcher import BINARY, BrokerProcess

from support import chart, image
from support.tools import DEPLOY, PATIENCE, until


class Broker(BrokerProcess):
    def __init__(self, directory: Path, environment: dict[str, str]) -> None:
        super().__init__(directory, PATIENCE)
        self.environment = environment

    def server_command(self) -> list[str]:
        return [BINARY, "server", "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0"]

    def server_environment(self) -> dict[str, str]:
        return {**self.environment, "LOCKGATE_SHARDS_COUNT": "1"}


def channel(kind: str, directory: Path) -> tuple[int, int]:
    """Returns the descriptors for reading and for writing."""
    if kind == "file":
        writer = os.open(directory / "channel", os.O_WRONLY | os.O_CREAT)
        return os.open(directory / "channel", os.O_RDONLY), writer
    if kind == "socket":
        first, second = socket.socketpair()
        return first.detach(), second.detach()
    return pty.openpty() if kind == "terminal" else os.pipe()


def prints_key(directory: Path, kind: str, environment: dict[str, str]) -> bool:
    reader, writer = channel(kind, directory)
    os.set_blocking(reader, False)
    broker = Broker(directory, environment)
    output = bytearray()
    with open(reader, "rb", buffering=0) as source, open(writer, "wb") as sink:
        broker.launch(stdout=sink, stderr=sink)

        def has_named_the_file() -> bool:
            output.extend(source.read(1 << 16) or b"")
            assert broker.is_running(), output
            return b"\n" in output.partition(b"data/admin-key")[2]

        try:
            until(has_named_the_file)
        finally:
            broker.kill()
    return (directory / "data/admin-key").read_bytes().strip() in output


def test_the_key_is_printed_by_default(tmp_path: Path) -> None:
    assert prints_key(tmp_path, "file", {})


@pytest.mark.parametrize("kind", ["pipe", "terminal"])
def test_the_image_never_prints_the_key(tmp_path: Path, kind: str) -> None:
    """Container engines log both. The Compose file uses this image."""
    assert not prints_key(tmp_path, kind, image.ENVIRONMENT)


def test_the_chart_never_prints_the_key_whatever_the_image(tmp_path: Path) -> None:
    (container,) = chart.pods(chart.render({}))["lockgate-broker-1"]["spec"]["containers"]
    assert not prints_key(tmp_path, "pipe", {one["name"]: one["value"] for one in container["env"] if "value" in one})


def test_the_systemd_unit_never_prints_the_key(tmp_path: Path) -> None:
    lines = (DEPLOY / "systemd" / "lockgate.service").read_text().splitlines()
    variables = [line.split("=", 2)[1:] for line in lines if line.startswith("Environment=")]
    assert not prints_key(tmp_path, "socket", dict(variables))
