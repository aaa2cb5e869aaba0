"""Quotas, elections and reassignments on one broker. test_kafka_tools.py moves replicas between several."""

from .probe import Fields, Probe

PREFERRED, UNCLEAN = 0, 1
EXACT_NAME = 0


def quotas(p: Probe) -> None:
    user = p.prefix + "ann"

    def alter(label: str, key: str, value: float, remove: bool = False, validate_only: bool = False) -> None:
        operations = [{"key": key, "value": value, "remove": remove}]
        entry = {"entity": [{"entity_type": "user", "entity_name": user}], "ops": operations}
        p.call("AlterClientQuotas", label, entries=[entry], validate_only=validate_only)
        p.settle()
        component = {"entity_type": "user", "match_type": EXACT_NAME, "match": user}
        p.call("DescribeClientQuotas", label, components=[component], strict=True)

    alter("validated", "producer_byte_rate", 1_000_000, validate_only=True)
    alter("set", "producer_byte_rate", 1_000_000)
    alter("negative", "producer_byte_rate", -5)
    alter("unknown-key", "no_such_rate", 1)
    alter("removed", "producer_byte_rate", 0, remove=True)


def elections(p: Probe) -> None:
    topic = p.topic("elected")
    cases = {"needless": (topic, 0), "no-partition": (topic, 7), "no-topic": ("missing", 0)}
    for label, (name, index) in cases.items():
        partitions = [{"topic": name, "partitions": [index]}]
        p.call("ElectLeaders", label, election_type=PREFERRED, topic_partitions=partitions, timeout_ms=30_000)
    if p.version("ElectLeaders") > 0:
        partitions = [{"topic": topic, "partitions": [0]}]
        p.call("ElectLeaders", "unclean", election_type=UNCLEAN, topic_partitions=partitions, timeout_ms=30_000)


def reassignments(p: Probe) -> None:
    topic = p.topic("reassigned")
    cases: dict[str, tuple[str, int, list[int] | None]] = {
        "unchanged": (topic, 0, [1]),
        "idle-cancel": (topic, 0, None),
        "no-broker": (topic, 0, [99]),
        "no-replica": (topic, 0, []),
        "twice": (topic, 0, [1, 1]),
        "no-partition": (topic, 7, [1]),
        "no-topic": ("missing", 0, [1]),
    }
    for label, (name, index, replicas) in cases.items():
        topics: list[Fields] = [{"name": name, "partitions": [{"partition_index": index, "replicas": replicas}]}]
        p.call("AlterPartitionReassignments", label, timeout_ms=30_000, topics=topics)
    p.call("ListPartitionReassignments", "all", timeout_ms=30_000, topics=None)
    named = [{"name": name, "partition_indexes": [0, 7]} for name in (topic, "missing")]
    p.call("ListPartitionReassignments", "named", timeout_ms=30_000, topics=named)
    directory = {"path": "/missing", "topics": [{"name": topic, "partitions": [0]}]}
    p.call("AlterReplicaLogDirs", "no-directory", dirs=[directory])
