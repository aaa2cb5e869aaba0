"""Sends every request under each set of ACLs, and records whether the broker authorizes it.

A case is named `MODE:RESOURCE:OPERATION`. In the mode `only`, the user has that one ACL. In `with`, it also has All on
the other resources except the cluster. In `deny`, it has All on the same resources and this one, and a Deny.
"""

import functools
from collections.abc import Callable, Iterator
from typing import Any

from kafka_api.probe import Fields, new_topic
from kafka_api.security import PASSWORD
from kafka_api.transcript import wait_ready
from support.waiting import until
from support.wire import Wire

from . import codec
from .requests import requests

ANY, DENY, ALLOW, LITERAL, PREFIXED = 1, 2, 3, 3, 4
TYPES = {"topic": 2, "group": 3, "cluster": 4, "transaction": 5}
CODES = {"All": 2, "Read": 3, "Write": 4, "Create": 5, "Delete": 6, "Alter": 7, "Describe": 8, "ClusterAction": 9}
CODES |= {"DescribeConfigs": 10, "AlterConfigs": 11, "IdempotentWrite": 12}
CONFIGS = ["DescribeConfigs", "AlterConfigs"]
OPERATIONS = {
    "topic": ["All", "Describe", "Read", "Write", "Create", "Delete", "Alter", *CONFIGS],
    "group": ["All", "Describe", "Read", "Delete", *CONFIGS],
    "transaction": ["All", "Describe", "Write"],
    "cluster": ["All", "Describe", "Create", "Alter", "ClusterAction", "IdempotentWrite", *CONFIGS],
}
REJECTIONS = {29: "topic", 30: "group", 31: "cluster", 53: "transaction"}
# The administrator sends these first, so that there is something to list, describe and delete.
PREPARATION = ["Produce", "OffsetCommit", "InitProducerId", "ConsumerGroupHeartbeat", "AlterShareGroupOffsets"]
# These continue the producer's transaction.
TRANSACTIONAL = ["AddOffsetsToTxn", "TxnOffsetCommit", "EndTxn"]
Acl = tuple[str, str, int]


def cases() -> Iterator[tuple[str, list[Acl]]]:
    yield "only:nothing:None", []
    for kind, operations in OPERATIONS.items():
        others = [(other, "All", ALLOW) for other in TYPES if other not in (kind, "cluster")]
        for operation in operations:
            yield f"only:{kind}:{operation}", [(kind, operation, ALLOW)]
            if kind != "cluster":
                yield f"with:{kind}:{operation}", [(kind, operation, ALLOW), *others]
            yield f"deny:{kind}:{operation}", [(kind, operation, DENY), (kind, "All", ALLOW), *others]


def replace_acls(root: Wire, prefix: str, acls: list[Acl]) -> None:
    resources = {"resource_type_filter": ANY, "resource_name_filter": None, "pattern_type_filter": ANY}
    entries = {"principal_filter": "User:ann", "host_filter": None, "operation": ANY, "permission_type": ANY}
    [deleted] = root.call("DeleteAcls", filters=[resources | entries]).filter_results
    assert not any(one.error_code for one in [deleted, *deleted.matching_acls]), deleted
    for kind, operation, permission in acls:
        name, pattern = ("kafka-cluster", LITERAL) if kind == "cluster" else (prefix, PREFIXED)
        acl = {"resource_type": TYPES[kind], "resource_name": name, "resource_pattern_type": pattern, "host": "*"}
        acl |= {"principal": "User:ann", "operation": CODES[operation], "permission_type": permission}
        [created] = root.call("CreateAcls", creations=[acl]).results
        assert created.error_code == 0, created


def errors(response: list[tuple[str, Any]]) -> set[int]:
    return {value for name, value in response if name.endswith("ErrorCode") and value}


def verdict(label: str, prefix: str, response: list[tuple[str, Any]]) -> str:
    """Any other error counts as allowed, because both brokers authorize a request before they execute it."""
    if rejected := sorted(REJECTIONS[code] for code in errors(response) if code in REJECTIONS):
        return f"rejected for the {' and '.join(rejected)}"
    if not label.endswith("/list"):
        return "allowed"
    field = {"ListGroups/list": "GroupId", "ListTransactions/list": "TransactionalId"}.get(label, "Name")
    return (
        "listed" if any(name == field and value.startswith(prefix.encode()) for name, value in response) else "hidden"
    )


def run(address: str, versions: dict[str, int], settle: Callable[[], None]) -> Iterator[tuple[str, object]]:
    def send(wire: Wire, label: str, values: Fields) -> list[tuple[str, Any]]:
        api = label.split("/")[0]
        return codec.call(wire, api, versions[api], values)

    def succeeds(label: str, values: Fields) -> bool:
        return not errors(send(root, label, values))

    with Wire(address) as root:
        assert root.login("root", PASSWORD).error_code == 0
        root.coordinator("group")
        wait_ready(root)
        for number, (case, acls) in enumerate(cases()):
            prefix = f"c{number}-"
            [topic] = root.call("CreateTopics", topics=[new_topic(prefix + "topic")], timeout_ms=30_000).topics
            replace_acls(root, prefix, acls)
            settle()
            by_label = requests(prefix, topic.topic_id)
            for label in ["FindCoordinator/transaction", *PREPARATION]:
                until(functools.partial(succeeds, label, by_label[label]), label.__str__)
            with Wire(address) as wire:
                assert wire.login("ann", PASSWORD).error_code == 0
                producer: Fields = {}
                for label, values in by_label.items():
                    response = send(wire, label, values | producer if label in TRANSACTIONAL else values)
                    if label == "InitProducerId" and not errors(response):
                        producer = {name: value for name, value in response if name.startswith("Producer")}
                    yield f"{case} {label}", verdict(label, prefix, response)
