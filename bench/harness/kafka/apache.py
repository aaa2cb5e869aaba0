"""Apache Kafka with a production JVM. That of the reference tests is tuned for start-up time."""

import contextlib
import os
import secrets
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, ResourceType
from launcher import free_address
from reference.kafka import LOGGING, KafkaNode

from harness.kafka.topics import WAIT_SECONDS
from harness.process import BenchError, output
from harness.volume import Volume

# The heap and collector settings of kafka-server-start.sh.
JVM = (
    "-Xms1G",
    "-Xmx1G",
    "-XX:+UseG1GC",
    "-XX:MaxGCPauseMillis=20",
    "-XX:InitiatingHeapOccupancyPercent=35",
    "-XX:+ExplicitGCInvokesConcurrent",
)
# By default, the files of a deleted topic would stay for a minute.
SETTINGS = {"log.segment.delete.delay.ms": 500, "log.initial.task.delay.ms": 500}
# Kafka creates no partition in a cordoned log directory.
CORDONED = "cordoned.log.dirs"


def java(*options: str) -> list[str]:
    """A command line up to the main class, with what `bench/install kafka` has installed."""
    installed = Path(os.environ["LOCKGATE_BENCH_TOOLS"], "kafka")
    return ["java", *options, "-cp", f"{installed}/jars/*:{installed}/classes"]


class Node(KafkaNode):
    def log_directory(self, is_on_volume: bool) -> Path:
        return self.directory / ("volume/data" if is_on_volume else "data")

    def attach(self, volume: Volume) -> None:
        """Adds a second log directory, so that one warm JVM serves passes on both kinds of disk."""
        (self.directory / "volume").symlink_to(volume.directory)
        self.settings["log.dirs"] = f"{self.log_directory(False)},{self.log_directory(True)}"

    def format(self) -> None:
        tool = [*java("-XX:TieredStopAtLevel=1"), "kafka.tools.StorageTool"]
        output([*tool, "format", "--cluster-id", self.cluster_id, "--config", self._configure()])

    def launch(self) -> None:
        self.spawn([*java(*JVM, f"-Dlog4j2.configurationFile={LOGGING}"), "kafka.Kafka", self._configure()])


@dataclass
class Cluster:
    # In the order of their ids, which start at 1.
    nodes: list[Node]
    # One per node, or none.
    volumes: list[Volume]
    is_on_volumes: bool | None = None

    def place_logs(self, is_on_volumes: bool) -> None:
        """Chooses the disks of new partitions."""
        if not self.volumes or is_on_volumes == self.is_on_volumes:
            return
        admin = AdminClient({"bootstrap.servers": self.nodes[0].address})
        for node_id, node in enumerate(self.nodes, 1):
            unused = str(node.log_directory(not is_on_volumes))
            change = ConfigEntry(CORDONED, unused, incremental_operation=AlterConfigOpType.SET)
            resource = ConfigResource(ResourceType.BROKER, str(node_id), incremental_configs=[change])
            admin.incremental_alter_configs([resource])[resource].result(WAIT_SECONDS)
        self.is_on_volumes = is_on_volumes


@contextlib.contextmanager
def cluster(brokers: int, volumes: Sequence[Volume]) -> Iterator[Cluster]:
    cluster_id, voters = secrets.token_hex(11), {node: free_address() for node in range(1, brokers + 1)}
    with tempfile.TemporaryDirectory(prefix="lockgate-kafka-") as directory, contextlib.ExitStack() as stack:
        nodes = [Node(Path(directory, str(node)), cluster_id, node, voters, SETTINGS) for node in voters]
        for node, volume in zip(nodes, volumes, strict=False):
            node.attach(volume)
        for node in nodes:
            node.format()
        for node in nodes:
            stack.push(node)
            node.launch()
        try:
            for node in nodes:
                node.wait_ready()
        except AssertionError as error:
            raise BenchError(f"Kafka did not start: {error}") from None
        yield Cluster(nodes, list(volumes))
