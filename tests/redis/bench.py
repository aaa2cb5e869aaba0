"""Measures Lockgate and Redis under redis-benchmark, for bench/run. A pair has Lockgate's figure first.

Both servers sync every write before its reply. They take turns, and a result is the round with the median ratio.
"""

import argparse
import contextlib
import csv
import json
import re
import selectors
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from timeouts import bound

from harness.caches import Cache, default_cache
from harness.reference import redis_server
from harness.resp import code, encode
from harness.runaways import RUNAWAYS, SCRIPT_TIMEOUT
from support import brokers

SUBSCRIBERS = 10
# A round's messages stay below the backlog at which either server disconnects a subscriber.
FAN_OUT_BYTES = 8 << 20
# The keys of each type, and their elements.
SHAPES = {"small": (50_000, 10), "large": (2, 250_000)}
ADDERS = ("HSET", "RPUSH", "SADD", "ZADD")
# Commands, and the depths of their pipelines.
WRITES = {"SET": (16,), "HSET": (1, 16), "LPUSH": (1, 16), "ZADD": (1, 16)}
MEMORY_KEYS = 1_000_000
KEYSPACE = 100_000
# The format of redis-benchmark's random keys.
KEY = b"key:%012d"
STEP_SECONDS = bound(120)
# Time for a checkpoint in progress to release its copy of the keys.
SETTLE_SECONDS = 5


@dataclass(frozen=True)
class Server:
    cache: Cache
    pid: int

    def resident_bytes(self) -> int:
        return int(re.findall(r"VmRSS:\s*(\d+)", Path(f"/proc/{self.pid}/status").read_text())[0]) << 10

    def fill(self, keys: int, size: int) -> None:
        with self.cache.connect() as connection:
            for first in range(0, keys, 1000):
                connection.store({KEY % number: b"x" * size for number in range(first, min(first + 1000, keys))})
            if (stored := connection.call("DBSIZE")) != keys:
                raise RuntimeError(f"{self.cache.address} holds {stored} keys instead of {keys}")

    def add(self, command: str, keys: Sequence[str], elements: int) -> None:
        """Gives each key this many elements."""

        def words(first: int) -> Iterator[bytes | int]:
            for number in range(first, min(first + 1000, elements)):
                member = KEY % number
                if command in ("HSET", "ZADD"):
                    yield number if command == "ZADD" else member
                yield member

        with self.cache.connect() as connection:
            for first in range(0, elements, 1000):
                arguments = list(words(first))
                if errors := list(filter(code, connection.pipeline((command, key, *arguments) for key in keys))):
                    raise RuntimeError(f"{command} failed on {self.cache.address}: {errors[0]}")

    def fan_out(self, size: int) -> float:
        """Deliveries per second, until every subscriber has every message."""
        payload, messages = "x" * size, max(1, FAN_OUT_BYTES // (size + 40) // 800) * 800
        with contextlib.ExitStack() as stack:
            selector = stack.enter_context(selectors.DefaultSelector())
            for _ in range(SUBSCRIBERS):
                subscriber = stack.enter_context(self.cache.connect())
                subscriber.call("SUBSCRIBE", "news")
                selector.register(subscriber.socket, selectors.EVENT_READ, subscriber.socket)
            left, buffer = SUBSCRIBERS * messages * len(encode("message", "news", payload)), bytearray(1 << 20)
            start, pool = time.monotonic(), stack.enter_context(ThreadPoolExecutor(1))
            publishing = pool.submit(self.measure, f"PUBLISH news {payload}", 16, messages, size)
            while left > 0:
                counts = [key.data.recv_into(buffer) for key, _ in selector.select(STEP_SECONDS)]
                if not counts or not all(counts):
                    publishing.result()
                    raise RuntimeError(f"a subscriber of {self.cache.address} was disconnected or missed messages")
                left -= sum(counts)
            rate = SUBSCRIBERS * messages / (time.monotonic() - start)
            publishing.result()
        return rate

    def measure(self, command: str, depth: int, requests: int, size: int, keyspace: int = KEYSPACE) -> float:
        """Requests per second of a test of redis-benchmark, or a command with arguments. An error reply fails it."""
        options = {"-h": self.cache.host, "-p": self.cache.port, "-P": depth, "-n": requests}
        options |= {"-r": keyspace, "-d": size}
        arguments = ["redis-benchmark", "--csv", *(str(part) for option in options.items() for part in option)]
        arguments += command.split() if " " in command else ["-t", command]
        result = subprocess.run(arguments, capture_output=True, text=True, timeout=STEP_SECONDS)
        rows = [row for row in csv.reader(result.stdout.splitlines()) if row[:1] == [command]]
        if result.returncode or not rows:
            raise RuntimeError(f"{' '.join(arguments)} failed: {result.stderr}{result.stdout}")
        return float(rows[0][1])


@contextlib.contextmanager
def start_servers(options: argparse.Namespace) -> Iterator[dict[str, Server]]:
    with (
        tempfile.TemporaryDirectory() as path,
        brokers.single(
            Path(path), shards_count=options.shards, journal_file_bytes="64MiB", cache_script_timeout=SCRIPT_TIMEOUT
        ) as cluster,
        redis_server(Path(path, "redis"), appendonly="yes", appendfsync="always") as (reference, process),
    ):
        lockgate = Server(default_cache(cluster, options.partitions), cluster.nodes[1].process.pid)
        yield {"lockgate": lockgate, "redis": Server(reference, process.pid)}


def in_turns(rounds: int, names: Sequence[str], measure: Callable[[str], float]) -> list[float]:
    """The two measurements of the round with the median ratio."""
    results = [{name: measure(name) for name in names[:: -1 if number % 2 else 1]} for number in range(rounds)]
    pairs = [[one[name] for name in names] for one in results]
    return sorted(pairs, key=lambda pair: pair[0] / pair[1])[rounds // 2]


def compare(servers: dict[str, Server], command: str, depth: int, options: argparse.Namespace) -> list[float]:
    # A warm-up, which also finds the number of requests that takes each server the requested time.
    warm = {name: server.measure(command, depth, 5000 * depth, options.size) for name, server in servers.items()}
    requests = {name: max(1000 * depth, int(rate * options.seconds / options.shrink)) for name, rate in warm.items()}
    return in_turns(
        options.rounds, list(servers), lambda name: servers[name].measure(command, depth, requests[name], options.size)
    )


def writes(options: argparse.Namespace) -> Iterator[tuple[str, object]]:
    for command, depths in WRITES.items():
        with start_servers(options) as servers:
            if command == "SET":
                # Every SET is an overwrite.
                for server in servers.values():
                    server.fill(KEYSPACE, options.size)
            for depth in depths:
                yield f"{command} -P {depth}", compare(servers, command, depth, options)


def fan_out(options: argparse.Namespace) -> Iterator[tuple[str, object]]:
    with start_servers(options) as servers:
        yield "deliveries", in_turns(options.rounds, list(servers), lambda name: servers[name].fan_out(options.size))


def growth_bytes(options: argparse.Namespace, fill: Callable[[Server], None]) -> list[int]:
    """The growth of the resident sets of new servers."""
    with start_servers(options) as servers:
        before = {name: server.resident_bytes() for name, server in servers.items()}
        for server in servers.values():
            fill(server)
        time.sleep(SETTLE_SECONDS)
        return [server.resident_bytes() - before[name] for name, server in servers.items()]


def add_collections(keys: int, elements: int, server: Server) -> None:
    for command in ADDERS:
        server.add(command, [f"{command}:{number}" for number in range(keys)], elements)


def memory(options: argparse.Namespace) -> Iterator[tuple[str, object]]:
    """Bytes per key beyond the key and the value, and the MiB of each shape of collections."""
    count = MEMORY_KEYS // options.shrink
    grown = growth_bytes(options, lambda server: server.fill(count, options.size))
    yield "key_overhead", [size / count - len(KEY % 0) - options.size for size in grown]
    for shape, (keys, elements) in SHAPES.items():
        fill = partial(add_collections, max(1, keys // options.shrink), elements)
        yield shape, [size / 2**20 for size in growth_bytes(options, fill)]


def scaling(options: argparse.Namespace) -> Iterator[tuple[str, object]]:
    """Every ZADD moves an existing member. They are pipelined, so that the disk's sync does not hide their cost."""
    sizes = {"million": 1_000_000 // options.shrink, "thousand": 1000}
    with start_servers(options) as servers:
        server = servers["lockgate"]
        for key, size in sizes.items():
            server.add("ZADD", [key], size)

        def microseconds(key: str) -> float:
            command = f"ZADD {key} __rand_int__ key:__rand_int__"
            return 1e6 / server.measure(command, 16, 100_000 // options.shrink, options.size, sizes[key])

        yield "zadd", in_turns(options.rounds, list(sizes), microseconds)


def runaways(options: argparse.Namespace) -> Iterator[tuple[str, object]]:
    """Milliseconds until the error of each script that exceeds a bound, in the slowest round."""
    slowest = dict.fromkeys(RUNAWAYS, 0.0)
    with start_servers(options) as servers, servers["lockgate"].cache.connect() as connection:
        for name, script in [*RUNAWAYS.items()] * options.rounds:
            # The broker pauses transactions for as long as the last one ran.
            connection.call("EVAL", "return 1", 1, "k")
            start = time.monotonic()
            if code(reply := connection.call("EVAL", script, 1, "k")) != "ERR":
                raise RuntimeError(f"the script {name} returned {reply!r:.200} instead of an error")
            slowest[name] = max(slowest[name], (time.monotonic() - start) * 1000)
    yield from slowest.items()


PARTS = {"writes": writes, "fan-out": fan_out, "memory": memory, "scaling": scaling, "runaways": runaways}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("part", choices=PARTS)
    parser.add_argument("--size", type=int, default=64, help="bytes per value")
    parser.add_argument("--rounds", type=int, default=3, help="measurements per server and workload")
    parser.add_argument("--seconds", type=float, default=1, help="approximate duration of a measurement")
    parser.add_argument("--shrink", type=int, default=1, help="divides the sizes, for a smoke test")
    parser.add_argument("--shards", type=int, default=1, help="Lockgate's shards; Redis runs commands on one thread")
    parser.add_argument("--partitions", type=int, default=1, help="partitions of the cache")
    options = parser.parse_args()
    for name, value in vars(options).items():
        if type(value) in (int, float) and value <= 0:
            parser.error(f"--{name} is {value}; it must be positive")
    print(json.dumps(dict(PARTS[options.part](options))))


if __name__ == "__main__":
    main()
