"""Compares Lockgate with Redis under redis-benchmark. Run it with `run --bench` and a release build.

Both servers sync every write before its reply. They take turns, and a result is the median of the rounds' ratios.
Memory overhead is the growth of a new server's resident set per key, less the bytes of the key and the value.
`--runaways` instead measures how soon a script that exceeds a bound gets its error.
`--collections` instead measures collections and Pub/Sub, in about three minutes, or only the parts that follow it.
"""

import argparse
import contextlib
import csv
import json
import os
import re
import selectors
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from timeouts import bound

from harness.caches import Cache, default_cache
from harness.reference import redis_server
from harness.resp import code, encode
from harness.runaways import RUNAWAYS, SCRIPT_TIMEOUT
from support import brokers

# Lockgate's throughput as a multiple of Redis's.
TARGETS = {"SET": 1.5, "GET": 0.8}
MAX_OVERHEAD_BYTES = 100
# Scripts are stopped after SCRIPT_TIMEOUT of CPU time.
MAX_RUNAWAY_MS = 1200
MIN_COLLECTION_RATIO = 0.9
MAX_MEMORY_RATIO = 1.5
# The time of a ZADD to a million members, as a multiple of that to a thousand.
MAX_SCALING_RATIO = 2
SUBSCRIBERS = 10
# A round's messages stay below the backlog at which either server disconnects a subscriber.
FAN_OUT_BYTES = 8 << 20
# The keys of each type, and their elements.
SHAPES = {"small": (50_000, 10), "large": (2, 250_000)}
ADDERS = ("HSET", "RPUSH", "SADD", "ZADD")
DEPTHS = (1, 16)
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

    def cpu_seconds(self) -> float:
        ticks = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()[11:13]
        return sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")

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

    def measure(self, command: str, depth: int, requests: int, size: int, keyspace: int = KEYSPACE) -> dict[str, float]:
        """`command` is a test of redis-benchmark, or has arguments. redis-benchmark fails at the first error reply."""
        options = {"-h": self.cache.host, "-p": self.cache.port, "-P": depth, "-n": requests}
        options |= {"-r": keyspace, "-d": size}
        arguments = ["redis-benchmark", "--csv", *(str(part) for option in options.items() for part in option)]
        arguments += command.split() if " " in command else ["-t", command]
        cpu_seconds = self.cpu_seconds()
        result = subprocess.run(arguments, capture_output=True, text=True, timeout=STEP_SECONDS)
        rows = [row for row in csv.reader(result.stdout.splitlines()) if row[:1] == [command]]
        if result.returncode or not rows:
            raise RuntimeError(f"{' '.join(arguments)} failed: {result.stderr}{result.stdout}")
        return {
            "rate": float(rows[0][1]),
            "p99_ms": float(rows[0][6]),
            "cpu_us": (self.cpu_seconds() - cpu_seconds) * 1e6 / requests,
            "resident_mib": self.resident_bytes() / 2**20,
        }


@contextlib.contextmanager
def start_servers(shards: int, partitions: int) -> Iterator[dict[str, Server]]:
    with (
        tempfile.TemporaryDirectory() as path,
        brokers.single(
            Path(path), shards_count=shards, journal_file_bytes="64MiB", cache_script_timeout=SCRIPT_TIMEOUT
        ) as cluster,
        redis_server(Path(path, "redis"), appendonly="yes", appendfsync="always") as (reference, process),
    ):
        lockgate = Server(default_cache(cluster, partitions), cluster.nodes[1].process.pid)
        yield {"lockgate": lockgate, "redis": Server(reference, process.pid)}


def compare(servers: dict[str, Server], command: str, depth: int, options: argparse.Namespace) -> dict[str, float]:
    # A warm-up, which also finds the number of requests that takes each server the requested time.
    warm = {name: server.measure(command, depth, 5000 * depth, options.size) for name, server in servers.items()}
    requests = {name: max(1000 * depth, int(one["rate"] * options.seconds)) for name, one in warm.items()}
    rounds = []
    for number in range(options.rounds):
        order = sorted(servers, reverse=number % 2 == 1)
        rounds.append({name: servers[name].measure(command, depth, requests[name], options.size) for name in order})
    ratios = [one["lockgate"]["rate"] / one["redis"]["rate"] for one in rounds]
    medians = {
        name if field == "rate" else f"{name}_{field}": statistics.median(one[name][field] for one in rounds)
        for name in servers
        for field in warm[name]
    }
    return {**medians, "ratio": statistics.median(ratios), "min": min(ratios), "max": max(ratios)}


def overhead(server: Server, keys: int, size: int) -> float:
    before = server.resident_bytes()
    server.fill(keys, size)
    time.sleep(SETTLE_SECONDS)
    return (server.resident_bytes() - before) / keys - len(KEY % 0) - size


@dataclass(frozen=True)
class Result:
    name: str
    figures: dict[str, float]
    ratio: float
    target: float
    is_cost: bool = False

    def is_met(self) -> bool:
        return self.ratio <= self.target if self.is_cost else self.ratio >= self.target

    def __str__(self) -> str:
        figures = ", ".join(f"{name} {value:,.1f}" for name, value in self.figures.items())
        target = f"{'at most' if self.is_cost else 'at least'} {self.target}{'' if self.is_met() else ': missed'}"
        return f"{self.name:<38}{figures}: ratio {self.ratio:.2f}, target {target}"


def in_turns(rounds: int, names: Sequence[str], measure: Callable[[str], float]) -> tuple[dict[str, float], float]:
    """The medians of two measurements, and the median ratio of the first to the second."""
    results = [{name: measure(name) for name in names[:: -1 if number % 2 else 1]} for number in range(rounds)]
    medians = {name: statistics.median(one[name] for one in results) for name in names}
    return medians, statistics.median(one[names[0]] / one[names[1]] for one in results)


def collection_writes(options: argparse.Namespace) -> Iterator[Result]:
    for command in ("HSET", "LPUSH", "ZADD"):
        with start_servers(options.shards, options.partitions) as servers:
            for depth in DEPTHS:
                row = compare(servers, command, depth, options)
                rates = {name: row[name] for name in servers}
                yield Result(f"{command} -P {depth}, requests/s", rates, row["ratio"], MIN_COLLECTION_RATIO)


def pubsub(options: argparse.Namespace) -> Iterator[Result]:
    with start_servers(options.shards, options.partitions) as servers:
        rates, ratio = in_turns(options.rounds, list(servers), lambda name: servers[name].fan_out(options.size))
    yield Result(f"Fan-out to {SUBSCRIBERS}, deliveries/s", rates, ratio, MIN_COLLECTION_RATIO)


def collection_memory(options: argparse.Namespace) -> Iterator[Result]:
    for shape, (keys, elements) in SHAPES.items():
        with start_servers(options.shards, options.partitions) as servers:
            before = {name: server.resident_bytes() for name, server in servers.items()}
            for server in servers.values():
                for command in ADDERS:
                    server.add(command, [f"{command}:{number}" for number in range(keys)], elements)
            time.sleep(SETTLE_SECONDS)
            growth = {name: (server.resident_bytes() - before[name]) / 2**20 for name, server in servers.items()}
        ratio = growth["lockgate"] / growth["redis"]
        yield Result(f"Memory of {shape} collections, MiB", growth, ratio, MAX_MEMORY_RATIO, is_cost=True)


def scaling(options: argparse.Namespace) -> Iterator[Result]:
    """Every ZADD moves an existing member. They are pipelined, so that the disk's sync does not hide their cost."""
    sizes = {"million": 1_000_000, "thousand": 1000}
    with start_servers(options.shards, options.partitions) as servers:
        server = servers["lockgate"]
        for key, size in sizes.items():
            server.add("ZADD", [key], size)

        def microseconds(key: str) -> float:
            command = f"ZADD {key} __rand_int__ key:__rand_int__"
            return 1e6 / server.measure(command, 16, 100_000, options.size, sizes[key])["rate"]

        times, ratio = in_turns(options.rounds, list(sizes), microseconds)
    yield Result("ZADD by members, µs", times, ratio, MAX_SCALING_RATIO, is_cost=True)


PARTS = {"writes": collection_writes, "pubsub": pubsub, "memory": collection_memory, "scaling": scaling}


def measure_collections(options: argparse.Namespace) -> int:
    results = []
    for part in options.collections or PARTS:
        for result in PARTS[part](options):
            results.append(result)
            if not options.json:
                print(result, flush=True)
    if options.json:
        print(json.dumps({**vars(options), "results": list(map(vars, results))}))
    return int(not all(result.is_met() for result in results))


def time_runaways(options: argparse.Namespace) -> int:
    slowest = dict.fromkeys(RUNAWAYS, 0.0)
    with (
        start_servers(options.shards, options.partitions) as servers,
        servers["lockgate"].cache.connect() as connection,
    ):
        for name, script in [*RUNAWAYS.items()] * options.rounds:
            # The broker pauses transactions for as long as the last one ran.
            connection.call("EVAL", "return 1", 1, "k")
            start = time.monotonic()
            if code(reply := connection.call("EVAL", script, 1, "k")) != "ERR":
                raise RuntimeError(f"the script {name} returned {reply!r:.200} instead of an error")
            slowest[name] = max(slowest[name], (time.monotonic() - start) * 1000)
    if options.json:
        print(json.dumps({"rounds": options.rounds, "runaway_ms": slowest}))
    else:
        print(f"Time until the error: the slowest of {options.rounds} rounds, target {MAX_RUNAWAY_MS} ms")
        for name, milliseconds in slowest.items():
            print(f"{name:<18}{milliseconds:6.1f} ms")
    return int(max(slowest.values()) > MAX_RUNAWAY_MS)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--size", type=int, default=64, help="bytes per value")
    parser.add_argument("--rounds", type=int, default=5, help="measurements per server and workload")
    parser.add_argument("--seconds", type=float, default=1.5, help="approximate duration of a measurement")
    parser.add_argument("--keys", type=int, default=1_000_000, help="keys for the memory measurement")
    parser.add_argument("--shards", type=int, default=1, help="Lockgate's shards; Redis runs commands on one thread")
    parser.add_argument("--partitions", type=int, default=1, help="partitions of the cache")
    parser.add_argument("--runaways", action="store_true", help="time the errors of runaway scripts instead")
    parser.add_argument("--collections", nargs="*", choices=PARTS, help="measure collections and Pub/Sub instead")
    parser.add_argument("--json", action="store_true", help="print the result as JSON")
    options = parser.parse_args()
    for name, value in vars(options).items():
        if type(value) in (int, float) and value <= 0:
            parser.error(f"--{name} is {value}; it must be positive")
    if options.runaways:
        return time_runaways(options)
    if options.collections is not None:
        return measure_collections(options)

    with start_servers(options.shards, options.partitions) as servers:
        # Every GET is a hit.
        for server in servers.values():
            server.fill(KEYSPACE, options.size)
        rows = {(name, depth): compare(servers, name, depth, options) for name in TARGETS for depth in DEPTHS}
    with start_servers(options.shards, options.partitions) as servers:
        memory = {name: overhead(server, options.keys, options.size) for name, server in servers.items()}

    if options.json:
        throughput = [{"command": name, "pipeline": depth, **row} for (name, depth), row in rows.items()]
        print(json.dumps({**vars(options), "throughput": throughput, "overhead_bytes_per_key": memory}))
    else:
        print(f"Requests per second: 50 clients, {options.size}-byte values, {options.rounds} rounds")
        line = "Lockgate {lockgate:9,.0f}, Redis {redis:9,.0f}: ratio {ratio:.2f} ({min:.2f} to {max:.2f})"
        for (name, depth), row in rows.items():
            print(f"{name} -P {depth:<2}  {line.format(**row)}, target {TARGETS[name]}")
        line = "Lockgate {lockgate:.0f} bytes, Redis {redis:.0f} bytes"
        print(f"Overhead per key, {options.keys:,} keys: {line.format(**memory)}, target {MAX_OVERHEAD_BYTES}")
    is_slow = any(row["ratio"] < TARGETS[name] for (name, _), row in rows.items())
    return int(is_slow or memory["lockgate"] > MAX_OVERHEAD_BYTES)


if __name__ == "__main__":
    sys.exit(main())
