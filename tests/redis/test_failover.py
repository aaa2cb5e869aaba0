"""Brokers are killed while all three clients increment shared counters, with commands and with scripts."""

import contextlib
import threading
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.caches import default_cache
from harness.clients import CLIENTS, ClientError, RedisCli
from support.brokers import LAYOUTS
from support.waiting import PATIENCE, until

pytestmark = pytest.mark.full
PARTITIONS = 4
# Enough for every partition to have some.
COUNTERS = [f"counter-{number}" for number in range(24)]
# Without spaces and quotes, for redis-cli.
INCREMENT = "return(redis.call([[incr]],KEYS[1]))"
COMMANDS = [("INCR", key) if at % 6 else ("EVAL", INCREMENT, 1, key) for at, key in enumerate(COUNTERS)]
MAX_ROUNDS = 20_000


class Load:
    """Two connections of each client, so that a round-robin proxy spreads them over its brokers."""

    def __init__(self, cache):
        self.cache, self.done, self.workers = cache, threading.Event(), []
        self.replies, self.errors, self.rounds = [], [], Counter()

    def work(self, client):
        for _ in range(MAX_ROUNDS):
            if self.done.is_set():
                return
            try:
                replies = client.run(COMMANDS)
            except ClientError as error:
                self.errors.append((client, str(error)))
                self.done.wait(0.05)
            else:
                self.replies += zip(COUNTERS, map(int, replies), strict=True)
                self.rounds[client] += 1

    def wait_for_progress(self):
        before = self.rounds.copy()

        def progressed():
            for worker in self.workers:
                assert not worker.done(), worker.result()
            return all(self.rounds[client] >= before[client] + 3 for client in self.clients)

        until(progressed, lambda: f"{self.rounds}\n{self.errors[-5:]}")

    def run(self, fault):
        with contextlib.ExitStack() as stack:
            self.clients = [stack.enter_context(kind(self.cache)) for kind in CLIENTS for _ in range(2)]
            for client in self.clients:
                assert client.call("ECHO", "connected") == "connected"
            pool = stack.enter_context(ThreadPoolExecutor(len(self.clients)))
            stack.callback(self.done.set)
            self.workers = [pool.submit(self.work, client) for client in self.clients]
            self.wait_for_progress()
            fault()
            self.wait_for_progress()
        for worker in self.workers:
            worker.result()

    def outcomes(self):
        """For each counter, the values that clients were told in ascending order, and its final value."""
        told = defaultdict(list)
        for key, value in self.replies:
            told[key].append(value)
        with self.cache.connect() as connection:
            return [(sorted(told[key]), int(connection.call("GET", key))) for key in COUNTERS]

    def assert_exactly_once(self):
        assert self.errors == []
        for told, final in self.outcomes():
            assert told == list(range(1, final + 1))

    def assert_nothing_lost(self):
        """A client that resends may increment twice. A lost increment would have its value returned again."""
        # redis-cli reports a lost connection instead of resending.
        assert [(client, error) for client, error in self.errors if not isinstance(client, RedisCli)] == []
        for told, final in self.outcomes():
            assert len(set(told)) == len(told)
            assert final >= told[-1]


def leaders(cluster):
    return [partition["leader"] for partition in cluster.partitions("cache")]


@pytest.mark.parametrize("layout", ["direct", "proxied"])
def test_killing_a_leader_causes_no_error_and_counts_exactly(tmp_path, layout):
    with LAYOUTS[layout](tmp_path) as cluster:
        # Clients are connected to node 1 or 2.
        load = Load(default_cache(cluster, PARTITIONS))

        def kill():
            until(lambda: 3 in leaders(cluster))
            assert all(partition["keys"] for partition in cluster.json("cache", "stats", "cache")["partitions"])
            cluster.nodes[3].kill()

        load.run(kill)
        load.assert_exactly_once()


def test_clients_recover_when_their_broker_behind_the_proxy_is_killed(tmp_path):
    with LAYOUTS["proxied"](tmp_path) as cluster:
        load = Load(default_cache(cluster, PARTITIONS))
        load.run(cluster.nodes[1].kill)
        load.assert_nothing_lost()


@pytest.mark.parametrize("stop", ["kill", "terminate"])
def test_counts_stay_exact_while_the_other_brokers_restart_in_turn(tmp_path, stop):
    with LAYOUTS["direct"](tmp_path, shutdown_pre_drain="0ms") as cluster:
        load = Load(default_cache(cluster, PARTITIONS))

        def restart():
            for broker in [cluster.nodes[2], cluster.nodes[3]] * 2:
                getattr(broker.process, stop)()
                broker.process.wait(PATIENCE)
                load.wait_for_progress()
                broker.launch()
                broker.wait_ready()
                load.wait_for_progress()

        load.run(restart)
        load.assert_exactly_once()


def test_without_a_majority_a_write_fails_and_says_whether_it_may_apply(tmp_path):
    with LAYOUTS["direct"](tmp_path) as cluster, default_cache(cluster).connect() as connection:
        assert connection.call("INCR", "counter") == 1
        for node in (2, 3):
            cluster.nodes[node].kill()
        error = connection.call("INCR", "counter").text
        assert error.startswith(("TRYAGAIN", "ERR outcome unknown"))
        cluster.nodes[2].launch()
        until(lambda: isinstance(connection.call("GET", "counter"), bytes))
        assert connection.call("INCR", "counter") in ([2] if error.startswith("TRYAGAIN") else [2, 3])
