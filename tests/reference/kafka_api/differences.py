"""The intended differences from Apache Kafka: each "Responses" row of the manual, with the fields that it covers.

A pattern has the form API.LABEL.FIELD, where the scenario has chosen the label. Versions may precede it.
"""

DEFAULTS = [
    *("file.delete.delay.ms", "flush.messages", "flush.ms", "max.message.bytes", "message.timestamp.after.max.ms"),
    *("min.insync.replicas", "segment.bytes", "segment.ms"),
]
REMOVED_IN_KAFKA_4 = ["message.downconversion.enable", "message.format.version", "message.timestamp.difference.max.ms"]

DIFFERENCES = {
    "Only the [supported](#support) APIs, features and SASL mechanisms are offered.": [
        "ApiVersions.*.api_keys.*",
        "ApiVersions.*_features*",
        "SaslHandshake.*.mechanisms.*",
        "*.config-unsupported.*",
    ],
    "A request without a leader epoch gets none. An epoch from the future is no error, and is not returned as a "
    "committed one.": [
        "v[4-8] Fetch.*.leader_epoch",
        "*.no-leader.*.leader_epoch",
        "*.future-leader.*",
        "OffsetForLeaderEpoch.future-epoch.*",
        "OffsetFetch.future-epoch.*.committed_leader_epoch",
    ],
    "Configurations have Lockgate's defaults and bounds, keep Kafka 3's names, and lack help texts. "
    "Those of brokers are read-only.": [
        *(f"*.configs.{name}.default.*" for name in DEFAULTS),
        *(f"*.configs.{name}.*" for name in REMOVED_IN_KAFKA_4),
        "*.config-lenient.*",
        "DescribeConfigs.help.*.documentation",
        "DescribeConfigs.broker.*.read_only",
    ],
    "The Metadata request that creates a topic already returns it.": ["Metadata.auto-creating.topics.*"],
    "A partition that does not know an idempotent producer returns one retriable error and then accepts it. "
    "After an expiry or eviction, a resent batch can thus be stored twice.": ["Produce.unknown-producer.*"],
    "A rejected batch gets no log start offset or per-record errors, and a resent one no timestamp. "
    "A wrong checksum is `INVALID_RECORD`.": [
        "Produce.invalid-*.log_start_offset",
        "Produce.invalid-*.record_errors*",
        "Produce.resent*.log_append_time_ms",
        "Produce.invalid-checksum.*.error_code",
    ],
    "Fetch reads ahead, so its log start offset can be old. "
    "A client that keeps fetching within 100 ms, or whose leader is slow, "
    "can get records that were deleted since its previous request. "
    "Each partition's first batch may exceed that partition's limit. Aborted transactions are empty, never null.": [
        "Fetch.read-ahead.*.log_start_offset",
        "Fetch.oversized.*.partitions.[123].records*",
        "Fetch.*.aborted_transactions",
    ],
    "A partition that Fetch does not reach has no error and its last known offsets, "
    "or -1 if its leader has not reported any within 100 ms.": [],
    "Until a rebalance completes, the previous generation may still commit.": [
        "OffsetCommit.behind-unassigned.*.error_code",
    ],
    "A group without members has the type `consumer`. "
    "A member's commit to a missing group, or without a generation, is `UNKNOWN_MEMBER_ID`.": [
        "*Groups.memberless*.protocol_type",
        "OffsetCommit.no-group.*.error_code",
        "OffsetCommit.no-generation.*.error_code",
    ],
    "A restarted static leader is asked for an assignment, which is ignored.": [
        f"JoinGroup.restarted.{field}" for field in ("leader", "members*", "skip_assignment")
    ],
    "A [group id](#consumer-groups) such as `a/b/c` is a full name, and a very long one is listed in a short form.": [
        "OffsetCommit.full-name.*.error_code",
        "ListGroups.memberless-long-id.*",
    ],
    "Log directories do not report the volume's size.": ["DescribeLogDirs.*_bytes"],
    "The broker removes aborted batches for `read_committed`, and may return a marker in their place. "
    "A commit after the same epoch's abort is `PRODUCER_FENCED`. A producer has a coordinator epoch only in a "
    "transaction.": ["EndTxn.abort-reversed.error_code", "DescribeProducers.*.coordinator_epoch"],
}
# A path starts with its round and version.
PATTERNS = [f"r??-{one}" if " " in one else f"r??-v* {one}" for patterns in DIFFERENCES.values() for one in patterns]
