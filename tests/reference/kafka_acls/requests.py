"""A request for every API, about the topics, groups and transactional ids that start with one prefix."""

import struct
import uuid

from kafka_api.probe import BROKER, TOPIC, Fields
from support.wire import batch

GROUP_CONFIG = 32
# They precede the login, so no ACL applies.
HANDSHAKE = {"ApiVersions", "SaslHandshake", "SaslAuthenticate"}


def requests(prefix: str, topic_id: uuid.UUID) -> dict[str, Fields]:
    """Field values by `API` or `API/variant`, in the order of sending. Deletions come last."""
    name = prefix + "topic"
    topic = {"Name": name, "TopicName": name, "TopicId": topic_id.bytes, "TimeoutMs": 30_000}
    unread = {"ForgottenTopicsData": [], "MaxBytes": 1 << 20, "PartitionMaxBytes": 1 << 20}
    group = {"GroupId": prefix + "offsets"}
    classic = {"GroupId": prefix + "classic", "MemberId": "unknown"}
    member = {"MemberId": "AAAAAAAAAAAAAAAAAAAAAw", "SubscribedTopicNames": name}
    share = topic | member | unread | {"GroupId": prefix + "share"}
    idle_share = topic | {"GroupId": prefix + "idle"}
    transaction = {"TransactionalId": prefix + "id", "ProducerId": 1 << 40, "TransactionTimeoutMs": 60_000}
    subscription = struct.pack(f">hih{len(name)}si", 0, 1, len(name), name.encode(), -1)
    join = {"GroupId": prefix + "classic", "SessionTimeoutMs": 30_000, "RebalanceTimeoutMs": 30_000}
    join |= {"ProtocolType": "consumer", "Name": "range", "Metadata": subscription}
    acl = {"ResourceType": TOPIC, "ResourceName": "other", "Principal": "User:other", "Host": "*"}
    acl |= {f"{field}Filter": value for field, value in acl.items()} | {"Operation": 3, "PermissionType": 3}
    scram = {"Name": "other", "Mechanism": 1, "Iterations": 4096, "Salt": b"salt", "SaltedPassword": bytes(32)}
    configs = {
        "topic": {"ResourceType": TOPIC, "ResourceName": name, "Name": "retention.ms"},
        "group": {"ResourceType": GROUP_CONFIG, "ResourceName": prefix + "idle", "Name": "share.session.timeout.ms"},
        "broker": {"ResourceType": BROKER, "ResourceName": "", "Name": "log.retention.ms"},
    }
    change = {"ConfigurationKeys": None, "Value": "50000", "ValidateOnly": True}
    creation = {"NumPartitions": 1, "ReplicationFactor": 1, "Assignments": [], "Configs": [], "timeoutMs": 30_000}
    return {
        "Metadata": {"Name": name, "AllowAutoTopicCreation": False},
        "Metadata/list": {"Topics": None, "AllowAutoTopicCreation": False},
        "ListGroups/list": {"StatesFilter": [], "TypesFilter": []},
        "ListTransactions/list": {"StateFilters": [], "ProducerIdFilters": []},
        "OffsetFetch/list": group | {"Topics": None},
        "DescribeCluster": {},
        "DescribeLogDirs": {"Topic": name},
        "DescribeClientQuotas": {"Components": []},
        "Produce": topic | {"Acks": -1, "Records": batch([b"value"])},
        "Fetch": topic | unread | {"MaxWaitMs": 5_000, "MinBytes": 1},
        "ListOffsets": topic | {"ReplicaId": -1, "Timestamp": -1},
        "OffsetForLeaderEpoch": {"Topic": name, "ReplicaId": -1},
        "DescribeProducers": topic,
        "FindCoordinator/group": {"CoordinatorKeys": prefix + "offsets"},
        "FindCoordinator/transaction": {"CoordinatorKeys": prefix + "id", "KeyType": 1},
        "OffsetCommit": topic | group,
        "OffsetFetch": topic | group,
        "DescribeGroups": {"Groups": prefix + "offsets"},
        "JoinGroup": join,
        "JoinGroup/static": join | {"GroupId": prefix + "static", "GroupInstanceId": "one"},
        "SyncGroup": classic | {"Assignments": [], "ProtocolType": "consumer", "ProtocolName": "range"},
        "Heartbeat": classic,
        "LeaveGroup": classic,
        "ConsumerGroupDescribe": {"GroupIds": prefix + "consumer"},
        "ConsumerGroupHeartbeat": member
        | {"GroupId": prefix + "consumer", "RebalanceTimeoutMs": 30_000, "TopicPartitions": []},
        "ShareGroupDescribe": {"GroupIds": prefix + "idle"},
        "ShareGroupHeartbeat": share,
        "ShareFetch": share | {"AcknowledgementBatches": [], "MaxRecords": 1, "BatchSize": 1, "MaxWaitMs": 100},
        "ShareAcknowledge": share | {"ShareSessionEpoch": 1, "AcknowledgeTypes": 1},
        "DescribeShareGroupOffsets": idle_share,
        "AlterShareGroupOffsets": idle_share,
        "DeleteShareGroupOffsets": idle_share,
        "InitProducerId/idempotent": {"TransactionalId": None},
        "InitProducerId": transaction | {"ProducerId": -1},
        "AddPartitionsToTxn": topic | {f"V3AndBelow{field}": value for field, value in transaction.items()},
        "AddOffsetsToTxn": transaction | group,
        "TxnOffsetCommit": topic | transaction | group,
        "EndTxn": transaction,
        "DescribeTransactions": {"TransactionalIds": prefix + "id"},
        "WriteTxnMarkers": topic | transaction,
        **{
            f"{api}/{kind}": resource | change
            for api in ("DescribeConfigs", "AlterConfigs", "IncrementalAlterConfigs")
            for kind, resource in configs.items()
        },
        "AlterClientQuotas": {"EntityType": "user", "EntityName": "other", "Ops": [], "ValidateOnly": True},
        "ElectLeaders": {"Topic": name},
        "AlterPartitionReassignments": topic | {"Replicas": None},
        "ListPartitionReassignments": topic,
        "AlterReplicaLogDirs": topic | {"Path": "/missing"},
        "CreateAcls": acl,
        "DescribeAcls": acl,
        "DeleteAcls": acl,
        "AlterUserScramCredentials": scram | {"Deletions": []},
        "DescribeUserScramCredentials": scram,
        "CreateTopics": creation | {"Name": prefix + "new"},
        "CreatePartitions": topic | {"Count": 2, "Assignments": None, "ValidateOnly": True},
        "OffsetDelete": topic | group,
        "DeleteGroups": {"GroupsNames": prefix + "offsets"},
        "DeleteRecords": topic,
        "DeleteTopics": {"Name": name, "TimeoutMs": 30_000},
    }
