"""Every benchmark group, in the order of the table."""

from harness.groups import cluster, interfaces, peers, streams
from harness.groups.peers import SWEEP

__all__ = ["GROUPS", "SWEEP", "TARGETS"]

# The main targets of the write path.
TARGETS = (
    peers.PIPELINED,
    peers.LONE,
    streams.SYNCED,
    streams.INTERVAL,
    streams.PARTITIONS,
    streams.PARTITIONS_R3,
    streams.RESTART,
    streams.AMPLIFICATION,
    cluster.FAILOVER,
)
GROUPS = (*TARGETS, *peers.OTHERS, *streams.OTHERS, *cluster.OTHERS, *interfaces.GROUPS)
