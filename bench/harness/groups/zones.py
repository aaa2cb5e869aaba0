"""Consumers behind a gateway that has a replica, in three zones."""

from collections.abc import Callable

from harness.context import Context
from harness.model import Figure, Group, Report, Row, at_least, at_most, number, per_second


def measure(context: Context) -> Report:
    return context.script("tests/kafka/run", "--bench-zones", "--megabytes", 512 // context.shrink)


def share(load: str) -> Callable[[Report], Figure]:
    def read(report: Report) -> Figure:
        on, off = (
            max(report[setting][f"{protocol}_{load}"] for protocol in ("native", "kafka"))
            for setting in ("cross_zone_percent", "cross_zone_percent_when_off")
        )
        return Figure(on, f"{number(off)}% without follower reads")

    return read


def rate(protocol: str) -> Callable[[Report], Figure]:
    def read(report: Report) -> Figure:
        gateway, direct = (report[f"{protocol}_rate"][path] for path in ("gateway", "direct"))
        return Figure(gateway / direct, f"{per_second(gateway)} against {per_second(direct)}")

    return read


def added_latency(report: Report) -> Figure:
    gateway, direct = (report["latency_ms"][path] for path in ("gateway", "direct"))
    return Figure(gateway - direct, f"{number(gateway)} ms against {number(direct)} ms")


GROUPS = (
    Group(
        "zones",
        measure,
        (
            Row(
                "Bytes between zones, against those that a consumer of a backlog reads",
                share("backlog"),
                at_most(5),
                "%",
            ),
            Row("… a consumer of new records", share("live"), at_most(5), "%"),
            Row("Through a gateway with a replica against direct: native consumer", rate("native"), at_least(0.9)),
            Row("… librdkafka", rate("kafka"), at_least(0.9)),
            Row("… added median end-to-end latency", added_latency, at_most(2), "ms"),
        ),
    ),
)
