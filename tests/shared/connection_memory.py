"""Watches a broker's memory for unread responses."""

import contextlib
import socket
from http.client import HTTPConnection

from launcher import BrokerProcess

BUDGET, BUDGET_BYTES = "32MiB", 32 << 20
# Without a budget, these would hold more than it allows on every protocol.
SLOW_CLIENTS = 12
METRIC = "lockgate_connection_memory_bytes"


def stall(connection: socket.socket, requests: bytes = b"") -> None:
    """Shrinks the receive buffer, sends any requests, and waits for the start of a response without reading it."""
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65_536)
    connection.sendall(requests)
    assert connection.recv(1, socket.MSG_PEEK), "the broker closed the connection"


def held_within_budget(broker: BrokerProcess) -> int:
    """Returns the unread bytes. Fails if they exceed the budget, or if it took closing connections to keep it."""
    with contextlib.closing(HTTPConnection(broker.url.removeprefix("http://"), timeout=broker.timeout)) as http:
        http.request("GET", "/metrics")
        lines = http.getresponse().read().decode().splitlines()
    [held] = [int(line.split()[-1]) for line in lines if line.startswith(METRIC)]
    assert held <= BUDGET_BYTES, f"{METRIC} is {held}, and the budget is {BUDGET_BYTES}"
    assert "closing slow connections" not in broker.log(), broker.log()
    return held
