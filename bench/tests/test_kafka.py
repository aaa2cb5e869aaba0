from harness.groups import ALL, kafka
from harness.kafka.warmup import Round, is_steady, warm


def result(p99):
    return {"records_per_second": 2000, "p99_ms": p99, "broker_cpu_us": 7, "client_cpu_us": 3, "resident_mib": 90}


def test_a_rising_rate_is_not_steady():
    assert not is_steady([Round(rate, 0) for rate in range(100, 160, 10)])


def test_a_plateau_with_busy_compilers_is_not_steady():
    assert not is_steady([Round(100, 0.4)] * 6)


def test_warming_ends_at_a_steady_rate():
    rates = iter([20, 50, 100, 98, 101, 70, 102, 999])
    assert warm(lambda: Round(next(rates), 0.01), 600).endswith(" s, steady")
    assert list(rates) == [999]


def test_warming_reports_reaching_its_bound():
    assert warm(lambda: Round(100, 0), 0).endswith("not steady")


def test_latency_rows_use_their_own_baselines():
    report = {
        "warmth": "warmed for 9 s, not steady",
        "12 partitions": {kafka.KAFKA: result(16), kafka.DIRECT: result(8), kafka.GATEWAY: result(10)},
        "1,000 partitions": {kafka.KAFKA: result(12), kafka.DIRECT: result(24), kafka.GATEWAY: result(70)},
    }
    figures = [row.read(report) for row in ALL["kafka-latency"].rows]
    assert [figure.value for figure in figures] == [0.5, 2, 3, 7]
    assert figures[0].detail.endswith(
        "Kafka: 2,000/s, p99 16 ms, CPU 7 µs per record (client 3), 90 MiB; JVMs warmed for 9 s, not steady"
    )
