"""A silent broker delays only its own partitions."""

import contextlib
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.endpoint import Lockgate, binary
from harness.migration import Migration
from support import brokers
from support.records import Record
from support.waiting import until

PARTITIONS = 60


@contextlib.contextmanager
def three_brokers(directory: Path) -> Iterator[brokers.Cluster]:
    """The tests' own clients use node 1, so that they do not wait for a silent one."""
    with brokers.direct(directory, placement_balance="off") as cluster:
        yield brokers.Cluster(cluster.nodes, cluster.nodes[1].address)


def holders(cluster: brokers.Cluster, topic: str) -> list[int]:
    """Reduces a topic to one replica, and returns the node of each partition."""
    cluster.cli("topic", "alter", topic, "--replicas", 1)
    until(lambda: all(len(partition["replicas"]) == 1 for partition in cluster.partitions(topic)))
    return [partition["replicas"][0] for partition in cluster.partitions(topic)]


@pytest.mark.parametrize("silent", ["source", "target"])
def test_other_partitions_continue(tmp_path: Path, target: Lockgate, silent: str) -> None:
    with three_brokers(tmp_path) as three:
        sides = (Lockgate(three), target) if silent == "source" else (target, Lockgate(three))
        source, mirror = (side.cluster for side in sides)
        with Migration(tmp_path, *sides) as move:
            # Node 3 gets more partitions than the copier works on at a time.
            topic = move.prefix + "wide"
            source.cli("topic", "create", topic, "--partitions", PARTITIONS, "--replicas", 1)
            source.write(topic, binary(PARTITIONS, PARTITIONS))
            move.run("copy")
            nodes = holders(three, topic)
            healthy, stuck = nodes.index(1), nodes.count(3)
            if silent == "source":
                # It is also the broker that the copier asks for metadata.
                move.url = f"kafka://{three.nodes[3].address}"
            copier = move.start("copy", "--follow", "--timeout", "10m")
            copier.until(lambda: "lag 0" in copier.output())
            three.nodes[3].freeze()
            if silent == "target":
                source.write(topic, binary(PARTITIONS, PARTITIONS))
                # The records that the waiting turns have yet to copy.
                copier.until(lambda: f"last known lag {stuck}\n" in copier.output())
            copier.until(lambda: "lag may be outdated" in copier.output())
            source.write(topic, [Record(value=b"late", partition=healthy)])
            copier.until(lambda: mirror.read(topic, "--partition", healthy)[-1].value == b"late")
            assert three.nodes[3].process
            three.nodes[3].process.send_signal(signal.SIGCONT)
            move.finish()
            move.assert_same(topic)


def test_a_silent_target_is_reported(tmp_path: Path, lockgate: Lockgate, target: Lockgate) -> None:
    with Migration(tmp_path, lockgate, target) as move:
        move.topic()
        copier = move.start("copy", "--follow", "--timeout", "10m")
        copier.until(lambda: "lag 0" in copier.output())
        target.server.freeze()
        copier.until(lambda: "last known lag" in copier.output())
        target.server.kill()


def test_the_lag_is_unknown_before_a_leader_responds(tmp_path: Path, target: Lockgate) -> None:
    with three_brokers(tmp_path) as three, Migration(tmp_path, Lockgate(three), target) as move:
        topic = move.topic(partitions=6)
        assert 3 in holders(three, topic)
        three.nodes[3].freeze()
        copier = move.start("copy", "--follow", "--timeout", "10m")
        copier.until(lambda: "; lag " in copier.output())
        assert "lag unknown" in copier.output()
        assert not copier.stop().topic(topic)["lag_known"]
