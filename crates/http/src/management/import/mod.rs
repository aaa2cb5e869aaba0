//! Imports the JSON that `rabbitmqctl export_definitions` writes. Every step is idempotent, so an import can be repeated.
//! An entry that cannot be expressed exactly is reported and left out.

mod audit;
mod binding_types;
mod extras;
mod report;
mod users;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use lockgate_catalog::amqp::{Place, is_known_argument, topic_name};
use lockgate_client::{Client, ClientError};
use lockgate_wire::amqp::namespace_of;
use lockgate_wire::name::shown;
use lockgate_wire::proto::{AmqpBinding, AmqpExchange, AmqpPolicy, AmqpQueue, WhoAmIOk};
use lockgate_wire::{Error, ErrorKind};
use serde_json::Value;

pub use self::extras::Extra;
use self::report::label;
pub use self::report::{Omission, Report};
use super::fields::{self, invalid, text, unexpected};
use super::vhosts;

pub(super) const LIMITS_REFUSAL: &str = "limits of users and virtual hosts are not supported; use a tenant's quotas";
pub(super) const PARAMETERS_REFUSAL: &str =
    "shovels, federation and other runtime parameters are not supported; run them on a RabbitMQ node";

const UNKNOWN_ARGUMENT: &str = "it is unknown and has no effect; check that no RabbitMQ plugin has read it";
const EXPECTED: &str = "expected the JSON of `rabbitmqctl export_definitions`";
const SECTIONS: [&str; 10] = [
    "exchanges",
    "queues",
    "bindings",
    "vhosts",
    "users",
    "permissions",
    "topic_permissions",
    "policies",
    "parameters",
    "global_parameters",
];
/// The declarations in flight.
const CONCURRENCY: usize = 32;

/// Where the definitions go.
#[derive(Clone, Copy, Debug)]
pub struct Target<'a> {
    /// The tenant whose namespaces the virtual hosts become.
    pub tenant: &'a str,
    /// For entries that name none, as in the export of one virtual host.
    pub vhost: &'a str,
    /// Leaves out users and permissions.
    pub skips_users: bool,
    /// Whether users, permissions, limits and parameters that are left out count as failed.
    pub is_strict: bool,
    /// Gives each new queue `suspend=limits` at once, before it can expire.
    pub suspends: bool,
}

/// A file of definitions.
#[derive(PartialEq, Eq)]
pub struct Export(Value);

impl Export {
    /// Checks the file's outline. The import checks its entries.
    ///
    /// # Errors
    /// Why the text is not such a file.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.trim().is_empty() {
            return Err(format!("the file is empty; {EXPECTED}"));
        }
        Self::new(serde_json::from_str(text).map_err(|error| format!("{error}; {EXPECTED}"))?)
    }

    /// As [`Self::parse`], for parsed JSON.
    ///
    /// # Errors
    /// Why it is not such a file.
    pub fn new(root: Value) -> Result<Self, String> {
        let present: Vec<&str> = SECTIONS.into_iter().filter(|name| !root[*name].is_null()).collect();
        if present.is_empty() {
            return Err(format!("the file has no queues, exchanges or bindings; {EXPECTED}"));
        }
        match present.into_iter().find(|name| !root[*name].is_array()) {
            Some(name) => Err(format!("`{name}` is not an array; {EXPECTED}")),
            None => Ok(Self(root)),
        }
    }

    /// Applies the definitions with the client's permissions. If the future is dropped, some of them stay applied.
    ///
    /// # Errors
    /// The cluster is unavailable. A refused entry is in the report instead.
    pub async fn import(&self, client: &Client, target: Target<'_>) -> Result<Report, ClientError> {
        let identity = client.access().who_am_i().await?;
        let listed = if target.suspends { Some(client.amqp().queues(None).await?) } else { None };
        let earlier_topics = listed.map(|queues| queues.into_iter().map(|queue| queue.topic).collect());
        let import = Import { export: self, client, target, identity, earlier_topics, parser: self.parser(target) };
        let mut report = Report::default();
        // Policies come first, so that no queue takes a message without them.
        import.set_vhost_properties(&mut report).await?;
        report.operator_policies = import.declare_all("parameters", "parameter", &mut report).await?;
        report.policies = import.declare_all("policies", "policy", &mut report).await?;
        report.exchanges = import.declare_all("exchanges", "exchange", &mut report).await?;
        report.queues = import.declare_all("queues", "queue", &mut report).await?;
        report.bindings = import.declare_all("bindings", "binding", &mut report).await?;
        let definitions = report.failed.len();
        import.register_vhosts(&mut report).await?;
        if !target.skips_users {
            Box::pin(users::import_all(&import, &mut report)).await?;
        }
        if !fields::is_empty(&self.0["limits"]) {
            report.fail("limits of the virtual host".to_owned(), LIMITS_REFUSAL);
        }
        self.note_global_parameters(&mut report);
        self.note_unknown_arguments(&mut report);
        binding_types::note(self, &mut report);
        if !target.is_strict {
            report.unsupported.extend(report.failed.drain(definitions..));
            report.unsupported.extend(report.failed.extract_if(.., |one| one.is_parameter()));
        }
        Ok(report)
    }

    fn note_global_parameters(&self, report: &mut Report) {
        for (at, entry) in self.section("global_parameters").iter().enumerate() {
            if !matches!(entry["name"].as_str(), Some("cluster_name" | "cluster_tags" | "internal_cluster_id")) {
                report.note(label("global parameter", entry, at), "global parameters are not stored");
            }
        }
    }

    /// Only a plugin can have given them a meaning in RabbitMQ.
    fn note_unknown_arguments(&self, report: &mut Report) {
        for (section, kind, place) in [("exchanges", "exchange", Place::Exchange), ("queues", "queue", Place::Queue)] {
            for (at, entry) in self.section(section).iter().enumerate() {
                let names = entry["arguments"].as_object().into_iter().flat_map(|arguments| arguments.keys());
                for name in names.filter(|name| !is_known_argument(place, name)) {
                    report.note(format!("argument `{}` of {}", shown(name), label(kind, entry, at)), UNKNOWN_ARGUMENT);
                }
            }
        }
    }

    fn section(&self, name: &str) -> &[Value] {
        self.0[name].as_array().map(Vec::as_slice).unwrap_or_default()
    }

    fn parser<'a>(&self, target: Target<'a>) -> Parser<'a> {
        let used = SECTIONS.iter().flat_map(|name| self.section(name)).map(|entry| &entry["vhost"]);
        let declared = self.section("vhosts").iter().map(|entry| &entry["name"]);
        let mut all: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for vhost in used.chain(declared).filter_map(Value::as_str).collect::<BTreeSet<_>>() {
            if let Ok(namespace) = namespace_of(vhost, target.tenant) {
                all.entry(namespace).or_default().insert(vhost.to_owned());
            }
        }
        Parser { target, spellings: all, has_lost_types: binding_types::are_lost(self) }
    }
}

#[derive(PartialEq)]
enum Definition {
    Policy(AmqpPolicy),
    Exchange(AmqpExchange),
    Queue(AmqpQueue),
    Binding(AmqpBinding),
}

/// Turns entries into definitions.
struct Parser<'a> {
    target: Target<'a>,
    /// The file's virtual hosts by namespace. `shop` and `/shop` differ only in RabbitMQ.
    spellings: BTreeMap<String, BTreeSet<String>>,
    has_lost_types: bool,
}

impl Parser<'_> {
    fn namespace(&self, entry: &Value) -> Result<String, Error> {
        self.namespace_of(text(entry, "vhost", Some(self.target.vhost))?)
    }

    /// Refuses to merge virtual hosts, whose permissions and policies would then apply to each other.
    fn namespace_of(&self, vhost: &str) -> Result<String, Error> {
        let namespace = namespace_of(vhost, self.target.tenant)?;
        let names = self.spellings.get(&namespace).filter(|names| names.len() > 1);
        match names.and_then(|names| names.iter().find(|other| *other != vhost)) {
            Some(other) => Err(invalid(format!(
                "vhost `{}` would also become namespace {namespace}; rename one of them",
                shown(other)
            ))),
            None => Ok(namespace),
        }
    }

    fn parse(&self, section: &str, entry: &Value) -> Result<Definition, Error> {
        let (namespace, name) = (self.namespace(entry)?, text(entry, "name", None));
        match (section, entry["component"].as_str()) {
            ("parameters", Some("operator_policy")) => {
                fields::policy(&entry["value"], namespace, name?, true).map(Definition::Policy)
            }
            ("parameters", Some("vhost-limits")) => Err(invalid(LIMITS_REFUSAL)),
            ("parameters", _) => Err(invalid(PARAMETERS_REFUSAL)),
            ("policies", _) => fields::policy(entry, namespace, name?, false).map(Definition::Policy),
            ("exchanges", _) => fields::exchange(entry, namespace, name?, true).map(Definition::Exchange),
            ("queues", _) => fields::queue(entry, namespace, name?, true).map(Definition::Queue),
            _ => binding(entry, namespace, self.has_lost_types).map(Definition::Binding),
        }
    }
}

struct Import<'a> {
    export: &'a Export,
    client: &'a Client,
    target: Target<'a>,
    identity: WhoAmIOk,
    /// Set if new queues are suspended.
    earlier_topics: Option<BTreeSet<String>>,
    parser: Parser<'a>,
}

impl Import<'_> {
    /// Returns how many of the section's entries exist now, without those that every virtual host has.
    async fn declare_all(&self, section: &str, kind: &str, report: &mut Report) -> Result<u64, ClientError> {
        let mut entries: Vec<_> = self
            .export
            .section(section)
            .iter()
            .enumerate()
            .filter(|(_, entry)| !is_predeclared(section, entry))
            .collect();
        // A weaker policy must not apply, and drop messages, until a stronger one arrives.
        let is_ordered = matches!(section, "policies" | "parameters");
        if is_ordered {
            entries.sort_by_cached_key(|(_, entry)| match self.parser.parse(section, entry) {
                Ok(Definition::Policy(policy)) => Reverse(policy.priority),
                _ => Reverse(i32::MIN),
            });
        }
        let mut declared = 0;
        for chunk in entries.chunks(if is_ordered { 1 } else { CONCURRENCY }) {
            let pending: Vec<_> =
                chunk.iter().map(|(_, entry)| self.declare(self.parser.parse(section, entry))).collect();
            let outcomes = join_all(pending).await;
            for ((at, entry), outcome) in chunk.iter().zip(outcomes) {
                declared += u64::from(report.record(label(kind, entry, *at), outcome)?);
            }
        }
        Ok(declared)
    }

    async fn declare(&self, definition: Result<Definition, Error>) -> Result<(), ClientError> {
        let amqp = self.client.amqp();
        match definition.map_err(ClientError::Refused)? {
            Definition::Policy(policy) => amqp.set_policy(policy).await,
            Definition::Exchange(exchange) => amqp.declare_exchange(exchange).await,
            Definition::Queue(queue) => {
                let topic = topic_name(&queue.namespace, &queue.name);
                amqp.declare_queue(queue).await?;
                if self.earlier_topics.as_ref().is_some_and(|earlier| !earlier.contains(&topic)) {
                    self.client.admin().alter_topic(&topic, [("suspend".into(), "limits".into())].into(), None).await?;
                }
                Ok(())
            }
            Definition::Binding(binding) => amqp.bind(binding).await,
        }
    }

    async fn set_vhost_properties(&self, report: &mut Report) -> Result<(), ClientError> {
        for (at, entry) in self.export.section("vhosts").iter().enumerate() {
            // The registration reports an invalid name.
            let Ok(namespace) = text(entry, "name", None).and_then(|name| self.parser.namespace_of(name)) else {
                continue;
            };
            if let Some(policy) = vhosts::default_policy(&namespace, vhosts::default_queue_type(entry)) {
                let outcome = self.client.amqp().set_policy(policy).await;
                report.record(label("default queue type of vhost", entry, at), outcome)?;
            }
            if let Some(metadata) = super::vhost_metadata::Metadata::stated(entry) {
                // Every export describes its default virtual host, and an import must not need a right or a finalized
                // upgrade only for that.
                let outcome = metadata.update(self.client, &namespace).await;
                if !matches!(outcome, Err(ClientError::Refused(_))) {
                    report.record(label("description of vhost", entry, at), outcome)?;
                }
            }
        }
        Ok(())
    }

    async fn register_vhosts(&self, report: &mut Report) -> Result<(), ClientError> {
        for (at, entry) in self.export.section("vhosts").iter().enumerate() {
            let what = label("vhost", entry, at);
            let outcome = match text(entry, "name", None).and_then(|name| self.parser.namespace_of(name)) {
                Ok(namespace) => vhosts::register(self.client, &namespace).await,
                Err(error) => Err(ClientError::Refused(error)),
            };
            // A namespace works without registration, which only lists it while it is empty.
            if !vhosts::fails_with(&outcome, ErrorKind::Forbidden) {
                report.record(what.clone(), outcome)?;
            }
            if !fields::is_empty(&entry["limits"]) {
                report.fail(format!("limits of {what}"), LIMITS_REFUSAL);
            }
        }
        Ok(())
    }
}

fn is_predeclared(section: &str, entry: &Value) -> bool {
    match section {
        "exchanges" => entry["name"].as_str().is_some_and(|name| name.is_empty() || name.starts_with("amq.")),
        "bindings" => entry["source"] == "",
        _ => false,
    }
}

fn binding(entry: &Value, namespace: String, has_lost_types: bool) -> Result<AmqpBinding, Error> {
    let to_exchange = match text(entry, "destination_type", Some("queue"))? {
        "queue" => false,
        "exchange" => true,
        other => return Err(unexpected("destination_type", &other.into(), "queue or exchange")),
    };
    Ok(AmqpBinding {
        namespace,
        source: text(entry, "source", None)?.to_owned(),
        destination: text(entry, "destination", None)?.to_owned(),
        to_exchange,
        routing_key: text(entry, "routing_key", Some(""))?.to_owned(),
        arguments: if has_lost_types { binding_types::restore(entry)? } else { fields::arguments(entry)? },
    })
}
