import os
import threading
import time

import pytest

from harness import process, servers, threads
from harness.groups import ALL, shard_loads, shards, valkey_shards
from harness.metrics import Metrics
from harness.model import Figure, Report
from harness.process import BenchError
from harness.threads import Thread


def figures(group: str, report: Report) -> list[Figure]:
    return [figure for row in ALL[group].rows if (figure := row.read(report))]


def test_cpu_time_before_the_first_sample_is_ignored() -> None:
    samples = [{1: Thread("main", 9), 2: Thread("shard", 1)}, {1: Thread("main", 10), 2: Thread("shard", 3)}]
    assert threads.busiest(samples) == Thread("shard", 2)


def test_a_thread_that_starts_and_exits_can_be_the_busiest() -> None:
    samples = [{1: Thread("shard", 0)}, {1: Thread("shard", 1), 2: Thread("helper", 3)}, {1: Thread("shard", 2)}]
    assert threads.busiest(samples) == Thread("helper", 3)


def test_a_sample_agrees_with_the_thread_clock() -> None:
    before = time.thread_time()
    sampled = threads.sample(os.getpid())[threading.get_native_id()].cpu_seconds
    assert before - 0.02 <= sampled <= time.thread_time()


def test_metrics_are_selected_by_whole_name_or_series() -> None:
    metrics = Metrics('# TYPE a gauge\na{shard="0"} 1\na{shard="1"} 2\na_b 7\n')
    assert [metrics.total(name) for name in ("a", 'a{shard="1"}', "a_b")] == [3, 2, 7]
    with pytest.raises(BenchError, match="exports no b"):
        metrics.total("b")


@pytest.mark.parametrize(("leaders", "expected"), [([1, 1], True), ([2, 1], True), ([2, 0], False), ([1, 0], False)])
def test_balance_needs_every_leader_and_an_even_spread(leaders: list[float], expected: bool) -> None:
    assert shards.is_balanced(leaders, 2) == expected


def test_each_partition_gets_a_key() -> None:
    assert len(set(shard_loads.partition_keys(16))) == 16
    # Where the broker puts this hash tag.
    assert shard_loads.partition_keys(4)[3] == "1"


def test_shard_rows_divide_the_cpu_time_of_the_process() -> None:
    few = shards.Pass(1, 1000, 100, 0, cpu_seconds=1, busiest=Thread("shard-0", 0.5), leaders=[1, 1])
    many = shards.Pass(1, 2000, 100, 500, cpu_seconds=3, busiest=Thread("admin", 0.25), leaders=[2, 0] * 8)
    parallelism, overhead, *_ = figures("shards", {load.protocol: {2: few, 16: many} for load in shard_loads.LOADS})
    assert parallelism == Figure(12, "admin: 0.25 of 3 s")
    assert overhead.value == 1.5
    assert overhead.detail.startswith("8 of 16 shards lead: 2,000/s, 20 per round, CPU 1,500 µs and 0.25 mesh frames")


def test_cache_rates_are_relative_to_two_shards() -> None:
    passes = {count: {"rate": rate, "p99_ms": 1, "cpu_us": 9} for count, rate in {2: 100, 4: 90, 16: 50}.items()}
    report = {load.label: passes for load in valkey_shards.APPENDFSYNC}
    assert [figure.value for figure in figures("valkey-shards", report)] == [0.9, 0.5] * 2


def test_a_broker_has_two_shards_unless_its_group_chooses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LOCKGATE_SHARDS_COUNT", "7")
    assert process.environment(None)["LOCKGATE_SHARDS_COUNT"] == "2"
    assert process.environment(servers.exact_shards(16))["LOCKGATE_SHARDS_COUNT"] == "16"


def test_compared_shard_counts_cannot_be_overridden(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(process.overrides, "LOCKGATE_SHARDS_COUNT", "3")
    with pytest.raises(BenchError, match="remove --set"):
        servers.exact_shards(16)
