//! Configuration: defaults < `lockgate.toml` < `LOCKGATE_*` < flags. It is validated as a whole, and all errors are
//! reported together.
//!
//! Every setting is defined in [`table`]. I/O is separate from validation: [`Sources::gather`] reads the inputs, and
//! [`Config::load`] is a pure function of them.

mod backup;
mod cluster;
mod file;
#[cfg(test)]
mod joining_tests;
mod listener_table;
mod listeners;
pub(crate) mod memory;
mod metadata;
pub(crate) mod postgres_url;
mod profile;
mod relations;
mod schema_registry;
mod setting;
pub(crate) mod store_url;
pub mod table;
mod telemetry;
#[cfg(test)]
mod tests;
mod value;
mod values;
mod volume;
mod warnings;

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use lockgate_engine::WorkLimits;
use lockgate_engine::{
    AccessSettings, ClusterLimits, JournalSettings, Limits, MemoryBudget, NodeConfig, ResumeKey, RoutingLimits,
    ScrubSettings, Sharing,
};
use lockgate_wire::{HostPort, NodeId};

use crate::cpus::{Cpu, Placement, Topology};
use crate::data_dir::Identity;
use crate::tls::TlsFiles;

pub use backup::ObjectStoreConfig;
pub use cluster::ClusterConfig;
pub(crate) use cluster::is_loopback;
pub use listener_table::LISTENER_SETTINGS;
pub use listeners::{DEFAULT_LISTENER, ListenerConfig, MAX_LISTENERS, Protocol};
pub use metadata::Backend;
pub use postgres_url::UrlSource;
pub use schema_registry::SchemaRegistryConfig;
pub use table::{Applies, Preset, SETTINGS, Setting};
pub use telemetry::Telemetry;
pub use value::{Kind, Secret, Value};
pub(crate) use values::Values;

/// The default configuration file, which is read if it exists and no other file is named.
pub const DEFAULT_FILE: &str = "lockgate.toml";
/// The maximum size of a configuration file.
const MAX_FILE_BYTES: u64 = 1024 * 1024;

/// The inputs of a configuration.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    /// The file's path as the user gave it, and its text.
    pub file: Option<(String, String)>,
    /// The environment.
    pub environment: BTreeMap<String, String>,
    /// (setting, value) of the flags that were given.
    pub flags: Vec<(&'static str, String)>,
    /// The machine properties that defaults depend on.
    pub machine: Machine,
}

/// The machine properties that defaults depend on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Machine {
    /// The parallelism available to this process.
    pub cores: u64,
    /// The CPUs that the process may run on.
    pub topology: Topology,
    /// Memory, in bytes.
    pub memory_bytes: u64,
}

impl Default for Machine {
    fn default() -> Self {
        let cpu = Cpu { id: 0, core: 0, node: 0 };
        Self { cores: 1, topology: Topology { cpus: vec![cpu] }, memory_bytes: 1 << 30 }
    }
}

/// The origin of a value.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Origin {
    /// The table's default.
    Default,
    /// A line of the file.
    File {
        /// The file.
        path: String,
        /// The line, from 1; 0 for the file as a whole.
        line: usize,
    },
    /// An environment variable.
    Environment(String),
    /// A flag.
    Flag(String),
}

/// An invalid value or combination of values.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConfigError {
    /// The origin of the offending value.
    pub origin: Origin,
    /// The setting concerned, if any.
    pub setting: Option<String>,
    /// The problem and the allowed values.
    pub problem: String,
}

/// A validated configuration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Config {
    /// This node.
    pub node: NodeId,
    /// The data directory.
    pub data_dir: PathBuf,
    /// Whether the first start prints the administrator key.
    pub print_admin_key: bool,
    /// The client listeners: the default one (`listen`) first, then the others by name.
    pub listeners: Vec<ListenerConfig>,
    /// Where the dashboard, the HTTP API, probes and metrics are served.
    pub admin_listen: SocketAddr,
    /// File with the admin port's bearer token.
    pub admin_token_file: Option<PathBuf>,
    /// Whether metrics are served without the token.
    pub admin_public_metrics: bool,
    /// The admin port's certificate, if it serves HTTPS.
    pub admin_tls: Option<TlsFiles>,
    /// Connections to the admin port, if the open file limit allows that many.
    pub admin_max_connections: usize,
    /// Identity providers that may be reached at private addresses or without TLS.
    pub oidc_trusted_hosts: Vec<HostPort>,
    /// The cluster settings; `None` for a standalone node.
    pub cluster: Option<ClusterConfig>,
    /// The storage of the catalog's log.
    pub metadata: Backend,
    /// The object store for backups and tiered streams.
    pub object_store: ObjectStoreConfig,
    /// The schema registry of the HTTP API, if there is one.
    pub schema_registry: Option<SchemaRegistryConfig>,
    /// The certificate for client connections, if TLS is enabled.
    pub tls: Option<TlsFiles>,
    /// Origins whose web pages may open WebSockets.
    pub websocket_origins: Vec<String>,
    /// How Kafka clients are served.
    pub kafka: lockgate_kafka::Settings,
    /// The memory for Kafka's requests above the frame limit.
    pub kafka_request_memory_bytes: usize,
    /// The cache that Redis clients use, without its tenant and namespace.
    pub resp_topic: String,
    /// The maximum number of QUIC connections.
    pub quic_connections: usize,
    /// Shard threads.
    pub shards: u16,
    /// Whether shard 0 gets no client connections where there are other shards.
    pub skip_zero_for_clients: bool,
    /// The capacity of a shard's inbox, in messages.
    pub inbox_capacity: usize,
    /// The CPU placement of shards.
    pub placement: Placement,
    /// The I/O driver for client sockets.
    pub io_driver: IoDriver,
    /// Journal sizes.
    pub journal: JournalSettings,
    /// Background scrubbing of segments.
    pub scrub: ScrubSettings,
    /// The engine's limits.
    pub limits: Limits,
    /// How long the node keeps serving after SIGTERM, in milliseconds.
    pub pre_drain_ms: u64,
    /// How long shutdown waits for in-flight requests, in milliseconds.
    pub drain_timeout_ms: u64,
    /// The metrics export, if a collector is configured.
    pub telemetry: Option<Telemetry>,
    /// `error`, `warn`, `info` or `debug`.
    pub log_level: &'static str,
    /// `text` or `json`.
    pub log_format: &'static str,
    /// Every setting's value with its origin, in the table's order, for `config show`.
    pub origins: Vec<(String, Value, Origin)>,
    /// Probable mistakes that do not prevent startup.
    pub warnings: Vec<String>,
}

/// The kernel interface used for socket I/O.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub enum IoDriver {
    /// epoll with plain reads and writes; available everywhere.
    #[default]
    Epoll,
    /// `io_uring`, if the process is permitted to use it.
    Uring,
}

impl IoDriver {
    /// Parses the setting. `auto` selects epoll until measurements favor `io_uring`.
    fn of(word: &str) -> Self {
        if word == "uring" { Self::Uring } else { Self::Epoll }
    }

    /// The name used in the setting.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Epoll => "epoll",
            Self::Uring => "uring",
        }
    }
}

impl Sources {
    /// Reads the file, the environment and the machine's properties. A named file must exist; the default one need not.
    pub fn gather(file: Option<&str>, flags: Vec<(&'static str, String)>) -> Result<Self, ConfigError> {
        let path = file.unwrap_or(DEFAULT_FILE);
        let problem = |problem: String| ConfigError {
            origin: Origin::File { path: path.into(), line: 0 },
            setting: None,
            problem,
        };
        let text = match std::fs::metadata(path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound && file.is_none() => None,
            Ok(found) if found.len() > MAX_FILE_BYTES => {
                return Err(problem(format!(
                    "the configuration file is too large: {} bytes, at most {MAX_FILE_BYTES} are allowed",
                    found.len()
                )));
            }
            _ => {
                let text = std::fs::File::open(path).and_then(|file| lockgate_wire::text::read(file, MAX_FILE_BYTES));
                Some(text.map_err(|error| problem(format!("cannot be read: {error}")))?)
            }
        };
        Ok(Self {
            file: text.map(|text| (path.to_owned(), text)),
            environment: std::env::vars_os()
                .filter_map(|(k, v)| Some((k.into_string().ok()?, v.into_string().ok()?)))
                .collect(),
            flags,
            machine: Machine::here(),
        })
    }
}

impl Machine {
    /// Detects this machine's properties, with small fallbacks for those that are unavailable.
    pub fn here() -> Self {
        let assumed = Self::default();
        let cores = std::thread::available_parallelism().map_or(assumed.cores, |n| n.get() as u64);
        let memory_bytes = memory::available_bytes().unwrap_or(assumed.memory_bytes);
        Self { cores, topology: Topology::here(), memory_bytes }
    }
}

impl Config {
    /// Builds the configuration from its sources, or returns all errors in them.
    pub fn load(sources: &Sources) -> Result<Config, Vec<ConfigError>> {
        let mut errors = Vec::new();
        let mut values = Values::collect(sources, &mut errors);
        let placement = values.placement(&sources.machine.topology, &mut errors);
        volume::derive(&mut values);
        relations::check(&values, &mut errors);
        cluster::derive(&mut values);
        let cluster = ClusterConfig::of(&values, &mut errors);
        let metadata = Backend::of(&values, cluster.as_ref(), &mut errors);
        let object_store = ObjectStoreConfig::of(&values, &mut errors);
        let schema_registry = SchemaRegistryConfig::of(&values, &mut errors);
        let has_certificate = values.file("tls.cert_file").is_some();
        let mut listeners = vec![ListenerConfig {
            is_internal: false,
            excluded: Vec::new(),
            proxies: values.list("broker.proxies").iter().filter_map(|entry| value::network(entry)).collect(),
            name: DEFAULT_LISTENER.into(),
            bind: values.address("listen"),
            advertise: values.list("broker.advertise"),
            tls: has_certificate,
            quic: values.word("tls.quic") == "on",
        }];
        let mut taken = vec![("listen", listeners[0].bind), ("admin.listen", values.address("admin.listen"))];
        taken.extend(cluster.iter().map(|cluster| ("peer.listen", cluster.peer_listen)));
        listeners.extend(values.listeners.finish(has_certificate, &taken, &mut errors));
        if !errors.is_empty() {
            errors.sort_by(|a, b| a.origin.cmp(&b.origin));
            return Err(errors);
        }
        let mut warnings = warnings::collect(&values, &sources.environment);
        warnings.extend(metadata::warning(&values));
        Ok(Config {
            cluster,
            metadata,
            object_store,
            schema_registry,
            warnings,
            ..Config::from_values(values, &sources.machine, placement, listeners)
        })
    }

    /// Whether other machines can reach any of the listeners, directly or through a proxy.
    pub(crate) fn is_exposed(&self) -> bool {
        self.listeners.iter().any(|one| !one.bind.ip().is_loopback() || !one.proxies.is_empty())
    }

    /// The engine configuration that all shards of this incarnation share, without the peer settings. The cluster id is
    /// the one in the journals.
    pub(crate) fn for_node(&self, identity: &Identity, resume_key: ResumeKey) -> NodeConfig {
        NodeConfig {
            node: identity.node,
            cluster: identity.journal_cluster.unwrap_or(identity.cluster),
            shards: identity.shards,
            journals: identity.journals,
            incarnation: identity.incarnation,
            boot: 0,
            journal: self.journal,
            scrub: self.scrub,
            limits: self.limits.clone(),
            resume_key,
            access: AccessSettings {
                is_exposed: self.is_exposed(),
                admin_key: None,
                recovery_key: None,
                scram_iterations: self.kafka.scram_iterations,
            },
            peers: None,
            version: crate::version::get().into(),
            log_level: self.log_level,
            pre_drain_ms: self.pre_drain_ms,
            origins: self.runtime_origins(),
        }
    }

    /// The origins of the runtime settings that were set explicitly.
    fn runtime_origins(&self) -> BTreeMap<&'static str, String> {
        let given = self.origins.iter().filter(|(_, _, origin)| *origin != Origin::Default);
        let runtime = given.filter_map(|(name, _, origin)| {
            let setting = table::find(name).filter(|setting| setting.applies == Applies::Runtime)?;
            Some((setting.name, origin.to_string()))
        });
        runtime.collect()
    }

    fn from_values(values: Values, machine: &Machine, placement: Placement, listeners: Vec<ListenerConfig>) -> Config {
        let shards = values.number("shards.count");
        let drain_timeout_ms = values.number("shutdown.drain_timeout");
        let node = NodeId(values.number("node.id") as u32);
        let frame_bytes = values.number("limits.frame_bytes").min(values.number("limits.unanswered_bytes")) as u32;
        Config {
            node,
            data_dir: match values.get("data_dir") {
                Value::Directory(path) => path.clone(),
                other => unreachable!("data_dir is a directory, not {other}"),
            },
            listeners,
            print_admin_key: values.word("print_admin_key") == "on",
            admin_listen: values.address("admin.listen"),
            admin_token_file: values.file("admin.token_file").cloned(),
            admin_public_metrics: values.word("admin.public_metrics") == "on",
            admin_tls: values
                .tls_file("admin.tls_cert_file")
                .zip(values.tls_file("admin.tls_key_file"))
                .map(|(cert, key)| TlsFiles { cert, key, ca: None }),
            admin_max_connections: values.number("admin.max_connections") as usize,
            oidc_trusted_hosts: values
                .list("oidc.trusted_hosts")
                .iter()
                .filter_map(|host| HostPort::parse(host).ok())
                .collect(),
            cluster: None,
            metadata: Backend::Raft,
            object_store: ObjectStoreConfig::default(),
            schema_registry: None,
            warnings: Vec::new(),
            tls: values.tls(["tls.cert_file", "tls.key_file", "tls.client_ca_file"]),
            websocket_origins: values.list("websocket.origins"),
            kafka: lockgate_kafka::Settings {
                auto_create_topics: lockgate_kafka::Switch::named(values.word("kafka.auto_create_topics")),
                raise_replicas: lockgate_kafka::Switch::named(values.word("kafka.raise_replicas")),
                default_partitions: values.number("kafka.default_partitions") as u32,
                scram_iterations: Some(values.number("kafka.scram_iterations") as u32).filter(|count| *count > 0),
            },
            kafka_request_memory_bytes: values.number("kafka.request_memory_bytes") as usize,
            resp_topic: values.name("resp.topic"),
            quic_connections: values.number("limits.quic_connections") as usize,
            shards: shards as u16,
            skip_zero_for_clients: values.word("shards.skip_zero_for_clients") == "on",
            inbox_capacity: values.number("mesh.inbox_capacity") as usize,
            placement,
            io_driver: IoDriver::of(values.word("io.driver")),
            journal: JournalSettings {
                file_bytes: values.number("journal.file_bytes"),
                max_write_bytes: values.number("journal.max_write_bytes") as u32,
                max_bytes: values.number("journal.max_bytes"),
                external_min_bytes: values.number("journal.external_min_bytes"),
                allocates_on_demand: values.word("journal.allocation") == "on_demand",
                sharing: match values.word("journal.sharing") {
                    "always" => Sharing::Always,
                    "never" => Sharing::Never,
                    _ => Sharing::Auto,
                },
                is_paced: values.word("journal.pacing") == "on",
            },
            scrub: ScrubSettings {
                bytes_per_second: values.number("scrub.bytes_per_second"),
                every_ms: values.number("scrub.every"),
            },
            limits: Limits {
                connection_memory_bytes: values.number("limits.connection_memory_bytes"),
                cache_memory: MemoryBudget::new(values.number("cache.max_memory_bytes"), machine.memory_bytes),
                work: WorkLimits { script_timeout_ms: values.number("cache.script_timeout"), ..WorkLimits::default() },
                disk_min_free_bytes: values.number("disk.min_free_bytes"),
                compaction_bytes_per_second: values.number("compaction.bytes_per_second"),
                compaction_memory_bytes: values.number("compaction.memory_bytes"),
                connections_per_shard: values.number("limits.connections_per_shard") as u32,
                subscriptions_per_session: values.number("limits.subscriptions_per_session") as u32,
                unanswered_requests: values.number("limits.unanswered_requests") as u32,
                unanswered_bytes: values.number("limits.unanswered_bytes"),
                publish_bytes_per_shard: values.number("limits.publish_bytes") / shards,
                max_frame_bytes: frame_bytes,
                topics_per_request: values.number("limits.topics_per_request") as u32,
                cursors_per_partition: values.number("limits.cursors_per_partition") as u32,
                producers_per_partition: values.number("limits.producers_per_partition") as u32,
                transaction_timeout_ms: values.number("limits.transaction_timeout"),
                tail_bytes_per_shard: values.number("limits.tail_bytes_per_shard"),
                recent_records: values.unless_auto("limits.recent_records"),
                replicas_by_memory: values.unless_auto("limits.replicas_by_memory"),
                hello_timeout_ms: values.number("sessions.hello_timeout"),
                heartbeat_ms: values.number("sessions.heartbeat") as u32,
                reconnect_grace_ms: values.number("sessions.reconnect_grace"),
                group_expiry_ms: values.number("groups.expire_after"),
                expires_kafka_groups: values.unless_auto("groups.expire_kafka"),
                send_stall_ms: values.number("sessions.send_stall_timeout"),
                drain_ms: drain_timeout_ms,
                // Leaves space in the frame for the timestamps of ten thousand small batches.
                delivery_bytes: Limits::default().delivery_bytes.min(frame_bytes / 2),
                routing: RoutingLimits {
                    force_gateway: values.word("broker.force_gateway") == "on",
                    follower_reads: values.unless_auto("routing.follower_reads"),
                    max_upstream_sessions: values.number("routing.max_upstream_sessions") as u32,
                    max_upstream_sessions_per_owner: values.number("routing.max_upstream_sessions_per_owner") as u32,
                    max_inflight_forward_bytes: values.number("routing.max_inflight_forward_bytes"),
                    forward_timeout_ms: values.number("routing.forward_timeout_ms"),
                    upstream_connect_timeout_ms: values.number("routing.upstream_connect_timeout_ms"),
                    upstream_idle_close_ms: values.number("routing.upstream_idle_close_ms"),
                },
                cluster: ClusterLimits {
                    controllers: values.number("cluster.controllers") as u32,
                    doubt_wait_ms: values.number("cluster.doubt_wait"),
                    node_timeout_ms: values.number("cluster.node_timeout"),
                    balances: values.word("placement.balance") == "auto",
                    max_moves_per_node: values.number("placement.max_moves_per_node") as u32,
                    move_bytes_per_second: values.number("placement.move_bytes_per_second"),
                    move_throttle: values.number("placement.move_throttle"),
                    moves_paused: values.word("placement.moves") == "paused",
                    replace_after_ms: values.number("placement.replace_after"),
                },
                balances_shards: values.word("shards.balancing") == "auto",
                per_topic_metrics: values.word("metrics.per_topic") == "on",
                max_series: values.number("metrics.max_series") as u32,
                sample_interval_ms: values.number("metrics.sample_interval"),
                hold_features: values.word("cluster.finalize_features") == "manual",
                backup: backup::settings(&values),
                ..Limits::default()
            },
            pre_drain_ms: values.number("shutdown.pre_drain"),
            drain_timeout_ms,
            telemetry: values.list("telemetry.collector").into_iter().next().map(|collector| Telemetry {
                collector,
                every: Duration::from_millis(values.number("telemetry.every")),
                node,
            }),
            log_level: values.word("log.level"),
            log_format: values.word("log.format"),
            origins: SETTINGS
                .iter()
                .map(|s| (s.name.to_owned(), values.get(s.name).clone(), values.origin(s.name).clone()))
                .chain(values.listeners.origins())
                .collect(),
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::File { path, line: 0 } => write!(f, "{}", path.escape_debug()),
            Self::File { path, line } => write!(f, "{}:{line}", path.escape_debug()),
            Self::Environment(variable) => f.write_str(variable),
            Self::Flag(flag) => f.write_str(flag),
        }
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.setting {
            Some(setting) => write!(f, "{}: {}: {}", self.origin, setting.escape_debug(), self.problem),
            None => write!(f, "{}: {}", self.origin, self.problem),
        }
    }
}
impl std::error::Error for ConfigError {}
