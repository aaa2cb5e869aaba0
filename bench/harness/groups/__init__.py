"""Every benchmark group."""

from harness.groups import (
    backup,
    bandwidth,
    cache_memory,
    cluster,
    compaction,
    faults,
    http,
    interfaces,
    isolation,
    kafka,
    migration,
    peers,
    perftest,
    queue_latency,
    quotas,
    redis,
    search,
    shards,
    streams,
    valkey,
    valkey_shards,
    valkey_streams,
    volumes,
    workers,
    zones,
)
from harness.groups.peers import SWEEP

__all__ = ["GROUPS", "SETS", "SWEEP", "TARGETS"]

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
        volumes,
        valkey,
        valkey_streams,
        perftest,
        backup,
        redis,
        compaction,
        migration,
        faults,
        isolation,
        shards,
        valkey_shards,
        zones,
    )
    for group in module.GROUPS
}
# The groups of the page, in the order of its table. The others are internal budgets.
# kafka-partitions needs the longest warm-up, so it follows the other groups that load Kafka.
PUBLISHED = (
    "volume-12",
    "volume-200",
    "volume-r3-12",
    "volume-r3-200",
    "kafka-single",
    "kafka-catch-up",
    "kafka-replicated",
    "kafka-partitions",
    "valkey-get",
    "valkey-interval",
    "valkey-always",
    "perftest",
    "backup-objects",
)
TARGETS = tuple(ALL[name] for name in PUBLISHED)
GROUPS = (*TARGETS, *(group for name, group in ALL.items() if name not in PUBLISHED))
# The groups of the soak stage `benchmarks`. None needs a warm-up of Kafka, a volume or a further build.
SOAK = (
    "synced",
    "interval-sink",
    "single",
    "tailing",
    "cold",
    "partitions",
    "idle",
    "busy",
    "sustained",
    "restart",
    "replicas",
    "amplification",
    "failover",
    "forward",
    "zones",
    "queue",
    "cache-native",
    "compaction",
    "placement",
    "placement-uneven",
    "rebalance",
    "kafka",
    "valkey-get",
    "valkey-always",
    "redis-writes",
    "redis-fan-out",
    "redis-memory",
    "redis-scaling",
    "redis-runaways",
    "perftest",
    "perftest-r3",
    "perftest-classic",
    "amqp-churn",
    "backup-publish",
    "backup-transfer",
    "backup-idle",
    "migration",
)
# The names that --only accepts for several groups.
SETS = {"targets": TARGETS, "soak": tuple(ALL[name] for name in SOAK), "faults": faults.FAULTS}
