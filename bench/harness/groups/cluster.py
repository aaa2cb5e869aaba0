"""Failover, forwarding, placement and metadata."""

from harness import servers
from harness.context import Context
from harness.model import Figure, Group, Report, Row, at_least, at_most, below, number, per_second


def stall(report: Report) -> Figure:
    stalls = report["publish_stall_ms"]
    return Figure(stalls["p99"], f"Median {stalls['p50']} ms over {report['stops']} stops")


def forwarded(comparison: Report) -> Figure:
    measured, baseline = comparison["records_per_second"], comparison["baseline_records_per_second"]
    return Figure(comparison["ratio"], f"{per_second(measured)} against {per_second(baseline)}")


def added_sockets(report: Report) -> Figure:
    return Figure(report["idle_sessions"]["peer_sockets_after"] - report["idle_sessions"]["peer_sockets_before"])


def moves_p99(report: Report) -> Figure:
    return Figure(report["p99_ratio"], f"Settled in {report['seconds']:.0f} s")


def imbalance(report: Report) -> Figure:
    replicas, leaders = (report["after_join"][name]["deviation_percent"] for name in ("replicas", "leaders"))
    return Figure(max(replicas, leaders), f"Replicas {number(replicas)}%, leaders {number(leaders)}%")


def moved(report: Report) -> Figure:
    return Figure(report["after_join"]["moved_ratio"])


def planning(report: Report) -> Figure:
    return Figure(report["plan_ms"]["max"], f"{number(report['plan_ms']['settled'])} ms when settled")


def view(report: Report) -> Figure:
    memory, update, links = report["view_memory_bytes"] / 1e6, report["update_us"], report["peer_links"]
    detail = f"{memory:.0f} MB in memory, {update:.0f} µs per change, {links:,} peer links"
    return Figure(report["snapshot_bytes"] / 1e6, detail)


def metadata(context: Context) -> Report:
    with servers.postgres() as url_file:
        return context.bench("metadata", "--postgres-url-file", url_file)


FAILOVER = Group(
    "failover",
    lambda context: context.bench("failover", "--kills", context.kills),
    (Row("Write stall, leader killed: p99", stall, at_most(441, floor=500), "ms"),),
)
GROUPS = (
    FAILOVER,
    Group(
        "shutdown",
        lambda context: context.bench("failover", "--planned", "--kills", context.kills),
        (Row("Write stall, graceful shutdown: p99", stall, below(100), "ms"),),
    ),
    Group(
        "forward",
        lambda context: context.bench("forward"),
        (
            Row(
                "Through a gateway against direct: publishing",
                lambda run: forwarded(run["publish"]),
                at_least(0.6, floor=0.55),
            ),
            Row("… consuming", lambda run: forwarded(run["consume"]), at_least(0.6, floor=0.42)),
            Row(
                "Forwarded publishing beside a client that stops reading, against without",
                lambda run: forwarded(run["publish_with_stalled_subscriber"]),
                at_least(floor=0.6),
            ),
            Row(
                "Memory per idle forwarded session, both brokers",
                lambda run: Figure(run["idle_sessions"]["forwarding_bytes_per_session"] / 1024),
                at_most(20, floor=8),
                "KiB",
            ),
            Row(
                "Sockets between brokers added by 5,000 forwarded sessions",
                added_sockets,
                at_most(0),
                "",
            ),
        ),
    ),
    Group(
        "rebalance",
        lambda context: context.bench("rebalance"),
        (
            Row("Imbalance after a join, 3 to 4 nodes", imbalance, at_most(10), "%"),
            Row("… replicas moved, against the necessary moves", moved, at_most(1.2)),
            Row("Publish p99 during a rebalance, against before it", moves_p99, at_most(2, floor=6)),
        ),
    ),
    Group(
        "rebalance-slow",
        lambda context: context.bench("rebalance", "--max-moves", 2, "--move-rate", "16MiB"),
        (Row("… the same with 2 moves per node at 16 MiB/s", moves_p99, at_most(2, floor=3)),),
    ),
    Group(
        "placement",
        lambda context: context.bench("placement"),
        (
            Row("Imbalance after a join, 200 to 201 nodes", imbalance, at_most(10), "%"),
            Row("… replicas moved, against the necessary moves", moved, at_most(1.2)),
            Row("… longest planning time, 100,000 partitions", planning, below(1000, floor=500), "ms"),
            Row("… size of the encoded view", view, at_most(floor=4.5), "MB"),
        ),
    ),
    Group(
        "placement-uneven",
        lambda context: context.bench("placement", "--uneven"),
        (
            Row(
                "Longest planning time with constraints and uneven sizes and disks",
                planning,
                below(1000, floor=500),
                "ms",
            ),
        ),
    ),
    Group(
        "metadata",
        metadata,
        (
            Row(
                "Metadata change on local PostgreSQL, against Raft: median",
                lambda run: Figure(run["change_ratio"], f"{number(run['postgres']['change_ms']['p50'])} ms"),
                at_most(3, floor=4.5),
            ),
            Row(
                "Controller failover on PostgreSQL, longest of five",
                lambda run: Figure(run["postgres"]["failover_ms"]["max"] / 1000),
                below(3),
                "s",
            ),
        ),
        ("postgres",),
    ),
)
