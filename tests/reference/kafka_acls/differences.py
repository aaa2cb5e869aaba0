"""The intended differences from Kafka's authorizer: each sentence of the manual's list, with the results it covers.

A pattern has the form `MODE:RESOURCE:OPERATION REQUEST`.
"""


def each(cases: str, requests: str) -> list[str]:
    return [f"{case} {request}" for case in cases.split() for request in requests.split()]


# The modes `only` and `with`.
ALLOW = "[ow]*"

DIFFERENCES = {
    "Every ACL that allows something on a topic also allows describing it, its offsets, settings and producers.": [
        *each(
            f"{ALLOW}:topic:Create {ALLOW}:topic:*Configs",
            "Metadata* ListOffsets OffsetForLeaderEpoch OffsetFetch* ConsumerGroupDescribe ShareGroupHeartbeat "
            "DescribeShareGroupOffsets",
        ),
        *each(f"{ALLOW}:topic:*", "DescribeConfigs/topic DescribeProducers"),
        "deny:topic:Read DescribeProducers",
    ],
    "Unless it is denied, any login may read the brokers' configuration, its own quotas, "
    "and the log directories and reassignments of the topics that it may describe.": each(
        f"{ALLOW} deny:[tg]*", "DescribeConfigs/broker DescribeClientQuotas DescribeLogDirs ListPartitionReassignments"
    ),
    "Changing the brokers' configuration, apart from the reassignment throttle, "
    "is `INVALID_REQUEST` for every login.": ["* *AlterConfigs/broker"],
    "No ACL allows changing quotas or placement; that needs `manage:cluster:*`.": [
        *each("only:cluster:All only:cluster:AlterConfigs deny:cluster:[!A]* deny:cluster:Alter", "AlterClientQuotas"),
        *each(
            "only:cluster:All only:cluster:Alter deny:cluster:[!A]* deny:cluster:AlterConfigs",
            "ElectLeaders AlterPartitionReassignments AlterReplicaLogDirs",
        ),
    ],
    "Denying Describe on a topic denies everything with it. "
    "Denying DescribeConfigs also prevents Kafka clients from changing its settings.": [
        *each(
            "deny:topic:Describe",
            "Produce Fetch DescribeProducers *OffsetCommit OffsetDelete AddPartitionsToTxn *Configs/topic Create[TP]* "
            "DeleteRecords ShareFetch ShareAcknowledge AlterShareGroupOffsets DeleteShareGroupOffsets",
        ),
        "deny:topic:DescribeConfigs *AlterConfigs/topic",
    ],
    "A Deny on a topic or a group also overrides Create and Describe on the cluster.": [],
    "A consumer with `group.protocol=consumer` that may not read a topic fails when it subscribes, "
    "not when it fetches.": each(
        "with:topic:Describe with:topic:Write with:topic:Delete with:topic:Alter deny:topic:Read",
        "ConsumerGroupHeartbeat",
    ),
    "A producer whose topics are all denied gets a producer id, and fails when it writes.": each(
        "deny:topic:Write deny:topic:All", "InitProducerId/idempotent"
    ),
    "A Deny on creating, changing or deleting a topic also prevents deleting a share group's offsets in it.": each(
        "deny:topic:Create deny:topic:Delete deny:topic:Alter deny:topic:AlterConfigs", "DeleteShareGroupOffsets"
    ),
    "All on the cluster does not allow deleting topics.": ["only:cluster:All DeleteTopics"],
    "DeleteAcls needs Describe on the cluster, and Alter only if an ACL matches.": each(
        "only:cluster:Describe deny:cluster:Alter deny:cluster:Describe", "DeleteAcls"
    ),
    "No ACL allows aborting a transaction with WriteTxnMarkers; that needs a `manage` grant.": ["* WriteTxnMarkers"],
    "No ACL on the cluster allows OffsetForLeaderEpoch; that needs Describe on the topic.": each(
        "only:cluster:All only:cluster:ClusterAction", "OffsetForLeaderEpoch"
    ),
}
