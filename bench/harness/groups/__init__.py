"""Every benchmark group."""

from harness.groups import (
    bandwidth,
    cache_memory,
    cluster,
    http,
    interfaces,
    kafka,
    peers,
    queue_latency,
    quotas,
    search,
    streams,
    workers,
)
from harness.groups.peers import SWEEP

__all__ = ["GROUPS", "SWEEP", "TARGETS"]

ALL = {
    group.name: group
    for module in (
        peers,
        streams,
        bandwidth,
        cluster,
        http,
        interfaces,
        kafka,
        cache_memory,
        search,
        quotas,
        queue_latency,
        workers,
    )
    for group in module.GROUPS
}
# The groups of the page, in the order of its table. The others are internal budgets.
PUBLISHED = (
    "kafka-single",
    "kafka-catch-up",
    "kafka-wide",
    "kafka-wide-10k",
    "kafka-replicated",
    "kafka-partitions",
    "kafka-latency",
    "redis",
    "rabbitmq",
    "rabbitmq-latency",
    "failover",
)
TARGETS = tuple(ALL[name] for name in PUBLISHED)
GROUPS = (*TARGETS, *(group for name, group in ALL.items() if name not in PUBLISHED))
