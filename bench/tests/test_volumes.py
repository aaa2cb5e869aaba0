from types import SimpleNamespace

import pytest

from harness.groups import ALL, volumes
from harness.process import BenchError
from harness.volume import Counters, parse_stat


def test_requests_are_reads_and_writes():
    stat = "  7  1  56  3  100  20  4096  90  0  80  93  2  0  800  1  40  9\n"
    assert parse_stat(stat) == Counters(107, 4096 * 512)


def test_the_final_sync_counts_toward_the_time_and_the_bytes(monkeypatch):
    clock = [0]
    monkeypatch.setattr(volumes, "time", SimpleNamespace(monotonic=lambda: clock[0]))

    def sync_all(_):
        clock[0] += 2

    def volume(iops, bytes_per_second):
        return SimpleNamespace(counters=lambda: Counters(iops * clock[0], bytes_per_second * clock[0]))

    monkeypatch.setattr(volumes.volume, "sync_all", sync_all)
    meter = volumes.Meter([volume(100, 1_032_000), volume(300, 3_096_000)], 4_128_000)
    meter.start()
    clock[0] += 3
    result = meter.finish(records=5000)
    assert (result["share"], result["amplification"], result["iops"]) == (0.25, 2, 300)


def test_a_failure_in_the_background_is_raised():
    def fail():
        raise BenchError("rejected")

    with pytest.raises(BenchError, match="rejected"), volumes.repeating(fail, 1):
        pass


def test_rows_are_read_with_and_without_kafka():
    result = {"records_per_second": 60_000, "share": 0.5, "amplification": 2, "iops": 1200, "busy": 0.7}
    results = {"Lockgate": result | {"idle_set_ms": 4, "busy_set_ms": 160, "sets": 50}}
    report = {"warmth": "", volumes.CASE: results}
    rows = ALL["volume-200"].rows
    assert [figure and figure.value for figure in (row.read(report) for row in rows)] == [0.5, 2, 1200, None, 40]
    results["Kafka"] = result | {"share": 0.95}
    assert rows[0].read(report).note == "1,200 IOPS; Kafka 0.95"
