//! The bounds of the catalog, each with its name. What happens at a bound is the same on every replica: the command is
//! refused and nothing changes.

use lockgate_wire::{NodeId, ProducerId};

/// Nodes of a cluster.
pub const MAX_NODES: usize = 1_000;
/// The highest node id: the ids of the catalog's replicas have 16 bits for it.
pub const MAX_NODE_ID: u32 = u16::MAX as u32;
/// Labels of a node.
pub const MAX_LABELS: usize = 32;
/// The longest region, label name or label value.
pub const MAX_LABEL_BYTES: usize = 253;
/// The weight of a node that has none configured.
pub const DEFAULT_WEIGHT: u32 = 100;
/// The highest weight of a node.
pub const MAX_WEIGHT: u32 = 10_000;
/// How long balancing leaves a partition alone after the operator has moved it.
pub const PIN_MS: i64 = 24 * 3_600_000;
/// Partition changes in one command.
pub const MAX_PARTITION_CHANGES: usize = 1_024;
/// Listeners of a node, and addresses of each.
pub const MAX_LISTENERS: usize = 64;
/// The longest name of a node's zone.
pub const MAX_ZONE_BYTES: usize = 63;
/// Topics of a cluster.
pub const MAX_TOPICS: usize = 100_000;
/// Partitions of all topics together.
pub const MAX_PARTITIONS: usize = 100_000;
/// Partitions of one topic.
pub const MAX_PARTITIONS_PER_TOPIC: u32 = 1024;
/// How often a topic may be given partitions. Each time is remembered with a fence for every partition there was.
pub const MAX_GROWTHS_PER_TOPIC: usize = 16;
/// Work groups of one topic.
pub const MAX_WORK_GROUPS: usize = 256;
/// Replicas of one partition.
pub const MAX_REPLICATION_FACTOR: u32 = 7;
/// Replicas of a partition when nobody says otherwise and there are brokers enough.
pub const DEFAULT_REPLICATION_FACTOR: u32 = 3;
/// Settings in one request.
pub const MAX_SETTINGS_PER_REQUEST: usize = 64;
/// Bytes of one setting's value: the longest topic name (three parts and two slashes) fits.
pub const MAX_SETTING_VALUE_BYTES: usize = 1024;
/// Producer ids of one second: no id is below the time, in seconds since 1970, at which it is given, times this. They stay within what a
/// double holds exactly, as some clients have no other numbers.
pub const PRODUCER_IDS_PER_SECOND: u64 = 1 << 21;
/// Once membership is enabled, the upper half of each second's producer ids belongs to the nodes: this many to each.
pub const LOCAL_PRODUCER_IDS_PER_SECOND: u64 = PRODUCER_IDS_PER_SECOND / 2 / (MAX_NODE_ID as u64 + 1);
/// Producer ids in one block.
pub const MAX_PRODUCER_IDS_PER_BLOCK: u32 = 65_536;
/// Users and API keys together.
pub const MAX_PRINCIPALS: usize = 100_000;
/// The PBKDF2 rounds of a SCRAM verifier. Kafka's tools default to the lowest.
pub const SCRAM_ITERATIONS: std::ops::RangeInclusive<u32> = 4_096..=60_000;
/// The salt of a verifier that a client supplies.
pub const MAX_SCRAM_SALT_BYTES: usize = 256;
/// Grants of one user or API key. Those with the longest names still fit one request.
pub const MAX_PRINCIPAL_GRANTS: usize = 1_000;
/// Grants of one role, and of a user or API key before the cluster feature "share groups".
pub const MAX_GRANTS: usize = 100;
/// Its `amqp` grants, which count apart: three for each virtual host.
pub const MAX_AMQP_GRANTS: usize = 3 * 256;
/// Roles of one user or API key. Authorization checks the grants of each.
pub const MAX_ASSUMED_ROLES: usize = 16;
/// Registered tenants.
pub const MAX_TENANTS: usize = 10_000;
/// Identity providers of one tenant.
pub const MAX_PROVIDERS: usize = 8;
/// Role mappings of one identity provider, and so the roles of a token.
pub const MAX_ROLE_MAPPINGS: usize = 64;
/// One identity provider as it is stored, with its key set. All of a tenant's fit into one response.
pub const MAX_PROVIDER_BYTES: usize = 24 << 10;
/// Signing keys of one tenant.
pub const MAX_SIGNING_KEYS: usize = 3;
/// The lifetimes that an identity provider may give to tokens.
pub const TOKEN_LIFETIME_MS: std::ops::RangeInclusive<u64> = 1_000..=86_400_000;
/// The lifetime if it gives none.
pub const DEFAULT_TOKEN_LIFETIME_MS: u64 = 900_000;
/// Registered namespaces of one tenant.
pub const MAX_NAMESPACES: usize = 1_000;
/// Roles of the cluster and all tenants together.
pub const MAX_ROLES: usize = 100_000;
/// Rules that map client certificates to principals.
pub const MAX_CERTIFICATE_RULES: usize = 10_000;
/// Declared AMQP exchanges of a cluster.
pub const MAX_EXCHANGES: usize = 100_000;
/// AMQP bindings of a cluster.
pub const MAX_BINDINGS: usize = 500_000;
/// Policies and operator policies of one namespace. A new queue is matched against all of them.
pub const MAX_NAMESPACE_POLICIES: usize = 2_000;
/// Those of a cluster.
pub const MAX_POLICIES: usize = 20_000;
/// The regular expression of a policy or a permission.
pub const MAX_PATTERN_BYTES: usize = 4_096;
/// The arguments of one exchange, queue or binding.
pub const MAX_ARGUMENT_BYTES: usize = 16 << 10;
/// The stored size of all exchanges, bindings and queue declarations: half of what a snapshot may have.
pub const MAX_AMQP_BYTES: usize = 32 << 20;
/// No counter of ids goes above this, so that adding to one never overflows, signed or not.
pub const MAX_ID: u64 = 1 << 62;
/// Room that a batch's frame and journal record need beside the batch itself.
pub const BATCH_HEADROOM_BYTES: u64 = 64 * 1024;

/// A node's own producer id with this number. It has [`LOCAL_PRODUCER_IDS_PER_SECOND`] numbers in each Unix second.
pub fn local_producer_id(node: NodeId, number: u64) -> ProducerId {
    let (second, serial) = (number / LOCAL_PRODUCER_IDS_PER_SECOND, number % LOCAL_PRODUCER_IDS_PER_SECOND);
    let in_second = PRODUCER_IDS_PER_SECOND / 2 + u64::from(node.0) * LOCAL_PRODUCER_IDS_PER_SECOND + serial;
    ProducerId((second * PRODUCER_IDS_PER_SECOND + in_second).cast_signed())
}

const _: () = assert!(MAX_SETTING_VALUE_BYTES >= 3 * 249 + 2);
const _: () = assert!(u32::MAX as u64 * PRODUCER_IDS_PER_SECOND < 1 << 53);
const _: () = assert!(MAX_PRODUCER_IDS_PER_BLOCK as u64 <= PRODUCER_IDS_PER_SECOND);
const _: () = assert!(DEFAULT_REPLICATION_FACTOR <= MAX_REPLICATION_FACTOR);
const _: () = assert!(MAX_ID < i64::MAX as u64 - MAX_PARTITIONS_PER_TOPIC as u64 * MAX_REPLICATION_FACTOR as u64);
