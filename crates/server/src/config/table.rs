//! The settings table. Validation, environment variable names, flags and the printed documentation derive from it.

use lockgate_engine::MAX_ZONE_BYTES;
use lockgate_engine::catalog_limits::{MAX_LABEL_BYTES, MAX_WEIGHT};
use lockgate_engine::limits::JOURNAL_WRITE_BYTES_MIN;
use lockgate_engine::settings::Plain;

pub use super::setting::{Applies, Preset, Setting};
use super::setting::{blocks, bytes, count, duration, runtime, setting, with_flag, with_preset};
use super::value::Kind;
use super::{backup, metadata, schema_registry};

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;
const GIB: u64 = 1024 * MIB;

/// Two shards are the minimum that exercises cross-shard traffic, as any larger count does.
pub const MIN_PRESET_SHARDS: u64 = 2;

/// The maximum number of shards per node.
pub const MAX_SHARDS: u16 = 256;

/// The maximum number of nodes that bootstrap a cluster, which equals the maximum number of catalog replicas.
pub const MAX_FOUNDERS: usize = 7;
/// The maximum number of addresses in `cluster.join`.
pub const MAX_SEEDS: usize = 32;

/// The setting with this name.
pub fn find(name: &str) -> Option<&'static Setting> {
    SETTINGS.iter().find(|setting| setting.name == name)
}

/// Every setting of a node, except those of [additional listeners](super::LISTENER_SETTINGS).
pub const SETTINGS: &[Setting] = &[
    with_flag("--data-dir", setting("data_dir", Kind::Directory, "./lockgate-data", "The node's data directory.")),
    setting(
        "print_admin_key",
        Kind::Plain(Plain::Choice(&["off", "on"])),
        "on",
        "Whether the first start prints the administrator key. Turn it off where standard output is logged.",
    ),
    with_flag(
        "--listen",
        setting(
            "listen",
            Kind::Address,
            "127.0.0.1:7400",
            "Address for client connections; port 0 selects a free port.",
        ),
    ),
    with_flag(
        "--admin",
        setting(
            "admin.listen",
            Kind::Address,
            "127.0.0.1:7480",
            "HTTP address of the dashboard, the API, health probes and metrics; port 0 selects a free port.",
        ),
    ),
    setting(
        "admin.token_file",
        Kind::File,
        "",
        "File with a bearer token that the admin port requires for metrics, events and probe details. Without it, they \
         are served only if admin.listen is a loopback address.",
    ),
    setting(
        "admin.public_metrics",
        Kind::Plain(Plain::Choice(&["off", "on"])),
        "off",
        "Whether /metrics is served without a token, on any address.",
    ),
    setting(
        "admin.tls_cert_file",
        Kind::File,
        "",
        "PEM certificate chain with which the admin port serves only HTTPS.",
    ),
    setting("admin.tls_key_file", Kind::File, "", "PEM private key of the admin port's certificate."),
    setting(
        "admin.max_connections",
        count(64, 100_000),
        "4096",
        "Connections to the admin port, at most an eighth of the open file limit. One more closes the oldest, \
         preferably one that has not authenticated.",
    ),
    setting(
        "kafka.auto_create_topics",
        Kind::Plain(Plain::Choice(&["auto", "off", "on"])),
        "auto",
        "Whether a Kafka client that may manage a topic creates it by asking for its metadata; auto is on, except in \
         clusters created before 0.4.0.",
    ),
    setting(
        "kafka.default_partitions",
        count(1, 1_024),
        "1",
        "Partitions of a topic that a Kafka client creates without a count.",
    ),
    setting(
        "kafka.raise_replicas",
        Kind::Plain(Plain::Choice(&["auto", "off", "on"])),
        "auto",
        "Whether a Kafka client that asks for one or two replicas gets three where they fit; auto is on, except in \
         clusters created before 0.4.0.",
    ),
    setting(
        "kafka.scram_iterations",
        count(0, 60_000),
        "0",
        "Rounds of a new password's SCRAM verifiers, at least 4096; 0 means 4096, or 60000 in clusters created before \
         0.5.0. Use one value on all nodes.",
    ),
    setting(
        "kafka.request_memory_bytes",
        bytes(128 * MIB, 64 * GIB),
        "256MiB",
        "Memory for Kafka Produce requests above 8MiB or limits.frame_bytes; further ones wait unread.",
    ),
    setting(
        "resp.topic",
        Kind::Name { max: 249 },
        "cache",
        "The cache that Redis clients use, within their principal's namespace.",
    ),
    setting(
        "oidc.trusted_hosts",
        Kind::Hosts { max: 64 },
        "",
        "Identity providers (host:port) whose keys may be fetched from private addresses or without TLS. Others must be \
         public HTTPS servers.",
    ),
    with_flag(
        "--node-id",
        setting(
            "node.id",
            count(1, u32::MAX as u64),
            "1",
            "The node's id, at most 65535 in a cluster; a data directory is permanently bound to one id.",
        ),
    ),
    setting(
        "cluster.nodes",
        Kind::Hosts { max: MAX_FOUNDERS },
        "",
        "Peer addresses of the nodes that create a cluster together: the same list on each of them, node 1 first.",
    ),
    with_flag(
        "--join",
        setting(
            "cluster.join",
            Kind::Hosts { max: MAX_SEEDS },
            "",
            "Peer addresses of any members of the running cluster to join. The flag sets cluster.nodes instead if its \
             list has an entry at position node.id, unless broker.peer_advertise differs from that entry.",
        ),
    ),
    with_flag(
        "--cluster-secret-file",
        setting(
            "cluster.secret_file",
            Kind::File,
            "",
            "File with the cluster secret or this node's credential, which authenticates nodes to each other. Without it, the node is standalone; with it alone, node 1 creates a cluster.",
        ),
    ),
    runtime("cluster.finalize_features"),
    runtime("cluster.controllers"),
    runtime("cluster.doubt_wait"),
    runtime("cluster.node_timeout"),
    metadata::BACKEND,
    metadata::URL,
    metadata::URL_FILE,
    runtime("placement.balance"),
    runtime("placement.moves"),
    runtime("placement.max_moves_per_node"),
    runtime("placement.move_bytes_per_second"),
    runtime("placement.move_throttle"),
    runtime("placement.replace_after"),
    with_flag(
        "--peer-listen",
        setting(
            "peer.listen",
            Kind::Address,
            "127.0.0.1:7401",
            "Address for connections from other nodes; used only in a cluster. If broker.peer_advertise is set, the default is that address, or its port on all interfaces for a host name.",
        ),
    ),
    setting(
        "node.zone",
        Kind::Name { max: MAX_ZONE_BYTES },
        "",
        "This node's failure domain, such as a rack or building; replicas of a partition are placed in different \
         zones. Used only in a cluster.",
    ),
    with_flag(
        "--roles",
        setting(
            "node.roles",
            Kind::Roles,
            "controller,broker",
            "A controller may vote on the catalog; a broker holds partitions. Used only in a cluster.",
        ),
    ),
    setting(
        "node.region",
        Kind::Name { max: MAX_LABEL_BYTES },
        "",
        "This node's region, for topics' constraints, routing.allowed_regions and metrics. Used only in a cluster.",
    ),
    setting("node.labels", Kind::Labels, "", "Labels that topics' constraints select. Used only in a cluster."),
    setting(
        "node.weight",
        count(1, MAX_WEIGHT as u64),
        "100",
        "This broker's share of the replicas, bytes and traffic, relative to the weights of the other brokers.",
    ),
    setting(
        "node.max_replicas",
        count(0, u32::MAX as u64),
        "0",
        "Maximum replicas that are placed on this broker in a cluster; 0 is unlimited.",
    ),
    setting(
        "peer.tls.cert_file",
        Kind::File,
        "",
        "Certificate chain that this node presents to its peers, in PEM. Enables TLS between nodes; set it on all \
         nodes or none. Reloaded on renewal.",
    ),
    setting("peer.tls.key_file", Kind::File, "", "Private key of the peer certificate, in PEM."),
    setting(
        "peer.tls.ca_file",
        Kind::File,
        "",
        "CA certificates for peers, in PEM; every node must present a certificate signed by one of them.",
    ),
    with_flag(
        "--advertise",
        setting(
            "broker.advertise",
            Kind::Hosts { max: 16 },
            "",
            "Addresses advertised to clients, if different from the listen address.",
        ),
    ),
    setting(
        "broker.proxies",
        Kind::Networks { max: 256 },
        "",
        "Load balancers whose connections must start with a PROXY protocol header, version 1 or 2. If it is set, clients \
         must authenticate even on loopback.",
    ),
    with_flag(
        "--visibility",
        setting(
            "broker.visibility",
            Kind::Plain(Plain::Choice(&["public", "private"])),
            "public",
            "Whether clients can reach this broker. A private broker's partitions are served through the public brokers.",
        ),
    ),
    with_flag(
        "--peer-advertise",
        setting(
            "broker.peer_advertise",
            Kind::Hosts { max: 1 },
            "",
            "The address that other nodes dial. Defaults to this node's entry in cluster.nodes, or else to peer.listen.",
        ),
    ),
    runtime("broker.force_gateway"),
    setting(
        "routing.allowed_regions",
        Kind::Names { max: 64 },
        "",
        "Regions, besides its own, to which this broker forwards and redirects clients; if empty, all regions.",
    ),
    runtime("routing.follower_reads"),
    runtime("routing.max_upstream_sessions"),
    runtime("routing.max_upstream_sessions_per_owner"),
    runtime("routing.max_inflight_forward_bytes"),
    runtime("metrics.max_series"),
    runtime("metrics.per_topic"),
    runtime("metrics.sample_interval"),
    runtime("routing.forward_timeout_ms"),
    runtime("routing.upstream_connect_timeout_ms"),
    runtime("routing.upstream_idle_close_ms"),
    with_flag(
        "--tls-cert",
        setting(
            "tls.cert_file",
            Kind::File,
            "",
            "The broker's certificate chain, in PEM; if set, clients must use TLS. Reloaded on renewal.",
        ),
    ),
    with_flag("--tls-key", setting("tls.key_file", Kind::File, "", "Private key of the broker's certificate, in PEM.")),
    with_flag(
        "--tls-ca",
        setting(
            "tls.client_ca_file",
            Kind::File,
            "",
            "CA certificates for clients, in PEM; if set, every client must present a certificate signed by one of them.",
        ),
    ),
    with_flag(
        "--quic",
        setting(
            "tls.quic",
            Kind::Plain(Plain::Choice(&["off", "on"])),
            "off",
            "Whether the default listener also accepts QUIC, on the same port number over UDP; requires a certificate.",
        ),
    ),
    setting(
        "websocket.origins",
        Kind::Origins { max: 64 },
        "",
        "Origins allowed to connect from a browser, such as https://shop.example; * allows all. If empty, only \
         non-browser clients may connect.",
    ),
    with_preset(
        Preset::Cores,
        setting(
            "shards.count",
            count(1, MAX_SHARDS as u64),
            "",
            "Number of shard threads, each with its own journal; after a change, the next start reshards the \
             partitions.",
        ),
    ),
    setting(
        "shards.cpu_allocation",
        Kind::Cpus,
        "all",
        "CPUs that shards run on; each shard is pinned to one CPU if there are as many CPUs as shards.",
    ),
    setting(
        "shards.skip_zero_for_clients",
        Kind::Plain(Plain::Choice(&["off", "on"])),
        "off",
        "Whether client connections avoid shard 0, which also hosts the catalog; they then do not follow their traffic.",
    ),
    setting(
        "shards.balancing",
        Kind::Plain(Plain::Choice(&["auto", "manual"])),
        "auto",
        "Whether new and busy partitions move to other shards automatically, or only on lockgate node rebalance.",
    ),
    setting(
        "mesh.inbox_capacity",
        count(1, 1 << 20),
        "1024",
        "Capacity of each shard's inbox for messages from other threads; when it is full, messages queue at the \
         sender.",
    ),
    setting(
        "io.driver",
        Kind::Plain(Plain::Choice(&["auto", "epoll", "uring"])),
        "auto",
        "I/O driver for client sockets; auto selects epoll, and uring requires Linux 6.1 and permission to use \
         io_uring.",
    ),
    setting(
        "journal.allocation",
        Kind::Plain(Plain::Choice(&["on_demand", "ahead"])),
        "on_demand",
        "on_demand keeps an idle journal small and frees old files on a full disk; ahead always has a full-size file \
         ready, so that the first burst after a start never waits for one.",
    ),
    setting(
        "journal.file_bytes",
        blocks(8 * MIB, 4 * GIB),
        "64MiB",
        "Size of a journal file; new files are zero-filled unless writes are large. The default shrinks with \
         journal.max_bytes.",
    ),
    setting(
        "journal.max_write_bytes",
        blocks(JOURNAL_WRITE_BYTES_MIN as u64, 64 * MIB),
        "4MiB",
        "Maximum size of one journal write; a larger batch or value gets a write of its own.",
    ),
    setting(
        "journal.max_bytes",
        bytes(32 * MIB, 1024 * GIB),
        "1GiB",
        "Maximum size of each of a shard's two journals, at least four files; at the limit, publishes are rejected \
         until files are freed. The default shrinks to a quarter of the volume, divided by the shards.",
    ),
    setting(
        "journal.external_min_bytes",
        bytes(64 * KIB, 64 * MIB),
        "128KiB",
        "Size of a bulk write; a record of up to a sixteenth of it is small. With fsync = interval, a partition uses the \
         synced journal while most batches are an eighth of this size and twice this size is in flight.",
    ),
    setting(
        "journal.sharing",
        Kind::Plain(Plain::Choice(&["auto", "always", "never"])),
        "auto",
        "When journal files stay on as the storage of their batches, which are then written once. auto does that while \
         the disk's bandwidth is the limit; never also copies existing shared batches into their segments.",
    ),
    setting(
        "journal.pacing",
        Kind::Plain(Plain::Choice(&["on", "off"])),
        "on",
        "Whether small records overtake bulk writes, which are paced while the disk's bandwidth is the limit.",
    ),
    setting(
        "limits.connections_per_shard",
        count(1, 1_000_000),
        "10000",
        "Maximum client connections per shard; further connections are closed immediately.",
    ),
    setting(
        "limits.quic_connections",
        count(1, 1_000_000),
        "1000",
        "Maximum QUIC connections per node, each using up to 6 MiB of memory; further connections are refused.",
    ),
    runtime("limits.subscriptions_per_session"),
    setting(
        "limits.unanswered_requests",
        count(1, 100_000),
        "2048",
        "Maximum in-flight requests per connection; at the limit, the broker stops reading from the connection. A \
         cache watcher or an HTTP long poll has one for each partition.",
    ),
    setting(
        "limits.unanswered_bytes",
        bytes(MIB, 4 * GIB),
        "64MiB",
        "Maximum bytes of in-flight requests and unsent responses per connection; at the limit, the broker stops \
         reading from the connection.",
    ),
    setting(
        "limits.connection_memory_bytes",
        bytes(0, 1024 * GIB),
        "0",
        "Memory for the unread responses of all clients; 0: 512MiB, or a quarter of the memory if that is less. Responses \
         shrink or wait as it fills, and at the limit the slowest connections are closed.",
    ),
    with_preset(
        Preset::QuarterOfMemory,
        setting(
            "limits.publish_bytes",
            bytes(64 * MIB, 1024 * GIB),
            "",
            "Maximum bytes of in-flight publishes in memory across all shards; at the limit, the broker stops reading \
             from publishers.",
        ),
    ),
    setting(
        "limits.frame_bytes",
        bytes(128 * KIB, 64 * MIB),
        "48MiB",
        "Maximum frame size after Hello; a larger one closes the connection. At most limits.unanswered_bytes.",
    ),
    runtime("limits.topics_per_request"),
    runtime("limits.cursors_per_partition"),
    runtime("limits.producers_per_partition"),
    runtime("limits.transaction_timeout"),
    setting(
        "limits.tail_bytes_per_shard",
        bytes(MIB, 64 * GIB),
        "64MiB",
        "Memory per shard for caching the tails of partition logs, which serves tailing readers.",
    ),
    runtime("limits.recent_records"),
    runtime("limits.replicas_by_memory"),
    runtime("cache.max_memory_bytes"),
    runtime("cache.script_timeout"),
    runtime("disk.min_free_bytes"),
    runtime("compaction.bytes_per_second"),
    runtime("compaction.memory_bytes"),
    runtime("groups.expire_after"),
    runtime("groups.expire_kafka"),
    runtime("scrub.bytes_per_second"),
    runtime("scrub.every"),
    backup::URL,
    backup::KEY_FILE,
    backup::ENDPOINT,
    backup::REGION,
    backup::CACHE_BYTES,
    backup::INTERVAL,
    backup::CACHE_INTERVAL,
    backup::RETENTION,
    schema_registry::URL,
    schema_registry::CREDENTIALS,
    schema_registry::CREDENTIALS_FILE,
    schema_registry::CA_FILE,
    schema_registry::TIMEOUT,
    schema_registry::TENANTS,
    runtime("sessions.hello_timeout"),
    setting(
        "sessions.heartbeat",
        duration(100, 300_000),
        "5s",
        "Default session heartbeat interval, unless the client requests another; three missed heartbeats close the \
         connection.",
    ),
    runtime("sessions.send_stall_timeout"),
    runtime("shutdown.pre_drain"),
    runtime("shutdown.drain_timeout"),
    setting(
        "telemetry.collector",
        Kind::Hosts { max: 1 },
        "",
        "Host and port of an OTLP/HTTP metrics collector, such as localhost:4318; if unset, nothing is exported.",
    ),
    setting("telemetry.every", duration(1_000, 3_600_000), "15s", "Interval between exports to the collector."),
    with_flag("--quiet", runtime("log.level")),
    setting(
        "sessions.reconnect_grace",
        duration(0, 600_000),
        "5s",
        "How long a session can be resumed after its connection is lost; 0 ends the session with the connection.",
    ),
    with_flag(
        "--json",
        setting(
            "log.format",
            Kind::Plain(Plain::Choice(&["text", "json"])),
            "text",
            "Format of log lines on standard error.",
        ),
    ),
];
