"""Logins, and what a user without permissions is told. The user `ann` may only read topics whose names start with r."""

from support.wire import Wire

from . import groups, records, topics
from .probe import TOPIC, Probe, new_topic

PASSWORD = "correct-horse-battery"
MODULE = "org.apache.kafka.common.security.plain.PlainLoginModule"
KAFKA_SETTINGS = {
    "listener.security.protocol.map": "PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
    "inter.broker.listener.name": "PLAINTEXT",
    "sasl.enabled.mechanisms": "PLAIN",
    "sasl.mechanism.inter.broker.protocol": "PLAIN",
    "listener.name.plaintext.plain.sasl.jaas.config": (
        f'{MODULE} required username="root" password="{PASSWORD}" user_root="{PASSWORD}" user_ann="{PASSWORD}";'
    ),
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:root;User:ANONYMOUS",
}
GROUP, PREFIXED, READ, DESCRIBE_CONFIGS, ALLOW = 3, 4, 3, 10, 3


def grant_on_kafka(wire: Wire) -> None:
    """The equivalent of `subscribe:topic:r*`."""
    acl = {"resource_name": "r", "resource_pattern_type": PREFIXED, "principal": "User:ann", "host": "*"}
    creations = [
        {"resource_type": kind, "operation": operation, "permission_type": ALLOW, **acl}
        for kind, operation in [(TOPIC, READ), (TOPIC, DESCRIBE_CONFIGS), (GROUP, READ)]
    ]
    assert not any(result.error_code for result in wire.call("CreateAcls", creations=creations).results)


def logins(p: Probe) -> None:
    for mechanism in ("PLAIN", "UNKNOWN"):
        with Wire(p.address) as wire:
            p.call("SaslHandshake", mechanism, wire, mechanism=mechanism)
    messages = {"valid": f"\0ann\0{PASSWORD}", "wrong": "\0ann\0no", "as-other": f"root\0ann\0{PASSWORD}", "short": "a"}
    for label, message in messages.items():
        with Wire(p.address) as wire:
            wire.call("SaslHandshake", mechanism="PLAIN")
            p.call("SaslAuthenticate", label, wire, auth_bytes=message.encode())


def denied_transactions(p: Probe, topic: str) -> None:
    caller, group = {"transactional_id": "denied", "producer_id": 1, "producer_epoch": 0}, p.prefix + "readers"
    added = caller | {"topics": [{"name": topic, "partitions": [0]}]}
    offsets = [{"name": topic, "partitions": [{"partition_index": 0, "committed_offset": 0}]}]
    p.call("InitProducerId", "denied", transactional_id="denied", transaction_timeout_ms=1000)
    p.call("AddPartitionsToTxn", "denied", **{f"v3_and_below_{name}": value for name, value in added.items()})
    p.call("AddOffsetsToTxn", "denied", group_id=group, **caller)
    p.call("TxnOffsetCommit", "denied", group_id=group, topics=offsets, **caller)
    data = [{"index": 0, "records": records.plain(producer=(1, 0), sequence=0, transactional=True)}]
    written = [{"name": topic, "topic_id": p.ids[topic], "partition_data": data}]
    p.call("Produce", "denied", transactional_id="denied", acks=-1, timeout_ms=30_000, topic_data=written)
    p.call("EndTxn", "denied", committed=True, **caller)
    p.call("DescribeTransactions", "denied", transactional_ids=["denied"])
    p.call("ListTransactions", "denied")
    p.call("DescribeProducers", "denied", topics=[{"name": "hidden", "partition_indexes": [0]}])


def permissions(p: Probe) -> None:
    topic = p.topic("readable")
    own = {"principal_filter": "User:ann", "resource_type_filter": TOPIC, "operation": READ}
    topics.describe_acls(p, "own", **own)
    topics.describe_acls(p, "matching", resource_name_filter=topic, pattern_type_filter=2, **own)
    topics.describe_acls(p, "nobody", principal_filter="User:nobody")
    with Wire(p.address) as p.wire:
        assert p.wire.login("ann", PASSWORD).error_code == 0
        topics.describe_acls(p, "denied")
        denied_transactions(p, topic)
        topics.metadata(p, "denied", [topic, "hidden"], include_topic_authorized_operations=True)
        topics.metadata(p, "denied-creation", [p.prefix + "absent"], create=True)
        for label, name in [("read-only", topic), ("hidden", "hidden")]:
            records.produce(p, label, name, {0: records.plain()})
            records.fetch(p, label, name, {0: 0})
            records.list_offsets(p, label, name, {0: records.LATEST})
            records.delete_records(p, label, name, {0: 0})
            groups.commit(p, label, p.prefix + "readers", name, {0: 0})
            groups.committed(p, label, p.prefix + "readers", name)
            topics.describe_configs(p, label, name, ["cleanup.policy"])
            p.call("DeleteTopics", label, topic_names=[name], topics=[{"name": name}], timeout_ms=30_000)
            for mode, dry in [(f"{label}.validate", True), (f"{label}.apply", False)]:
                options = {"validate_only": dry, "timeout_ms": 30_000}
                p.call("CreateTopics", mode, topics=[new_topic(name + "-2")], **options)
                p.call("CreatePartitions", mode, topics=[{"name": name, "count": 2, "assignments": None}], **options)
                for api in ("AlterConfigs", "IncrementalAlterConfigs"):
                    topics.alter(p, api, mode, name, {"retention.ms": "60000"}, dry=dry)
