"""Apache Kafka with a production JVM. That of the reference tests is tuned for start-up time."""

import contextlib
import os
import secrets
import tempfile
from collections.abc import Iterator
from pathlib import Path

from launcher import free_address
from reference.kafka import LOGGING, KafkaCluster, KafkaNode

from harness.process import BenchError, output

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


def java(*options: str) -> list[str]:
    """A command line up to the main class, with what `bench/install kafka` has installed."""
    installed = Path(os.environ["LOCKGATE_BENCH_TOOLS"], "kafka")
    return ["java", *options, "-cp", f"{installed}/jars/*:{installed}/classes"]


class Node(KafkaNode):
    def format(self) -> None:
        tool = [*java("-XX:TieredStopAtLevel=1"), "kafka.tools.StorageTool"]
        output([*tool, "format", "--cluster-id", self.cluster_id, "--config", self._configure()])

    def launch(self) -> None:
        self.spawn([*java(*JVM, f"-Dlog4j2.configurationFile={LOGGING}"), "kafka.Kafka", self._configure()])


@contextlib.contextmanager
def cluster(brokers: int) -> Iterator[KafkaCluster]:
    cluster_id, voters = secrets.token_hex(11), {node: free_address() for node in range(1, brokers + 1)}
    with tempfile.TemporaryDirectory(prefix="lockgate-kafka-") as directory, contextlib.ExitStack() as stack:
        nodes: dict[int, KafkaNode] = {
            node: Node(Path(directory, str(node)), cluster_id, node, voters, SETTINGS) for node in voters
        }
        for node in nodes.values():
            node.format()
        for node in nodes.values():
            stack.push(node)
            node.launch()
        try:
            for node in nodes.values():
                node.wait_ready()
        except AssertionError as error:
            raise BenchError(f"Kafka did not start: {error}") from None
        yield KafkaCluster(nodes)
