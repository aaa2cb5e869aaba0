//! DescribeConfigs, AlterConfigs and IncrementalAlterConfigs.

use std::collections::BTreeMap;

use bytes::BufMut;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
};
use kafka_protocol::messages::{
    AlterConfigsResponse, DescribeConfigsResponse, IncrementalAlterConfigsResponse, alter_configs_response,
    incremental_alter_configs_response,
};
use lockgate_catalog::access::Action;
use lockgate_catalog::features::BACKUPS;
use lockgate_catalog::limits::DEFAULT_REPLICATION_FACTOR;
use lockgate_catalog::settings::{self, SETTINGS, TopicLimits};
use lockgate_wire::group::{OFFSETS_TOPIC, TIMEOUT_MS};
use lockgate_wire::name::shown;
use lockgate_wire::proto::check_topic::Change;
use lockgate_wire::{ErrorKind, proto};

use super::config_table::{CLEANUP_POLICY, Config, Entry, RECORD, to_entries, to_settings, untier_rejected};
use super::offsets_topic;
use super::operations::check_not_denied;
use super::placement::throttle;
use super::share;
use super::topic_admin::validate;
use crate::context::{Cx, has_compaction};
use crate::errors::{Code, Failure, Fatal, NativeResult, Outcome, Result, code, confirmed, message};
use crate::framing::MAX_PRODUCE_BYTES;
use crate::reader::Reader;
use crate::response::{Body, Writer, encode, text};
use crate::topics;

/// Kafka's resource types.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const GROUP: i8 = 32;
/// Kafka's source of a group's own value.
const GROUP_SOURCE: i8 = 8;
/// Kafka's operations on a configuration.
const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;
/// Resources in one description.
const MAX_DESCRIBED: usize = 10_000;
/// Attempts at a change that races with others.
const MAX_ATTEMPTS: usize = 5;

/// The broker's names for the defaults of topic configurations.
const BROKER_DEFAULTS: &[(&str, &str)] = &[
    ("log.cleanup.policy", CLEANUP_POLICY),
    ("log.retention.ms", "retention.ms"),
    ("log.retention.bytes", "retention.bytes"),
    ("log.segment.bytes", "segment.bytes"),
    ("log.cleaner.delete.retention.ms", "delete.retention.ms"),
    ("log.cleaner.min.compaction.lag.ms", "min.compaction.lag.ms"),
    ("log.cleaner.max.compaction.lag.ms", "max.compaction.lag.ms"),
    ("log.cleaner.min.cleanable.ratio", "min.cleanable.dirty.ratio"),
    ("log.message.timestamp.type", "message.timestamp.type"),
    ("message.max.bytes", "max.message.bytes"),
    ("compression.type", "compression.type"),
    ("min.insync.replicas", "min.insync.replicas"),
    ("unclean.leader.election.enable", "unclean.leader.election.enable"),
];

/// The native changes, as far as every node of the cluster understands them.
pub(super) fn changes(cx: &Cx, configs: &[Config], current: &[proto::Setting]) -> Outcome<BTreeMap<String, String>> {
    let mut set = to_settings(configs, current)?;
    if !has_compaction(&cx.view()) {
        for setting in SETTINGS.iter().filter(|setting| setting.feature != 0) {
            let has_effect = |value: String| match setting.name {
                RECORD => value.contains("message.timestamp."),
                _ if setting.feature == BACKUPS => false,
                _ => !value.is_empty() && value != setting.default,
            };
            if set.remove(setting.name).is_some_and(has_effect) {
                let message = format!("{} needs the cluster feature \"compaction\"; upgrade every node", setting.name);
                return Err(Failure::new(Code::InvalidConfig, message));
            }
        }
    }
    Ok(set)
}

/// Validates settings, and returns all that a new topic with them would have.
pub(super) fn preview(kind: proto::TopicKind, set: &BTreeMap<String, String>) -> Outcome<Vec<proto::Setting>> {
    let config = settings::parse(kind, set, &TopicLimits::WIDEST).map_err(Failure::of_admin)?;
    let setting = |one: settings::SettingView| proto::Setting {
        name: one.name.into(),
        value: one.value,
        origin: one.origin as i32,
        ..Default::default()
    };
    Ok(settings::describe(kind, &config).into_iter().map(setting).collect())
}

pub(super) fn default_replication_factor(cx: &Cx) -> u32 {
    (cx.view().lasting_brokers().count() as u32).clamp(1, DEFAULT_REPLICATION_FACTOR)
}

async fn describe_topic(cx: &Cx, resource_type: i8, name: &str) -> Outcome<proto::DescribeTopicOk> {
    if resource_type != TOPIC {
        return Err(Failure::new(
            Code::InvalidRequest,
            "this is supported only for topics and share groups; see `lockgate settings`",
        ));
    }
    offsets_topic::check_writable(name)?;
    let name = topics::full_name(cx, name).await.map_err(Failure::of_admin)?;
    cx.call(proto::DescribeTopic { name }).await.and_then(confirmed).map_err(Failure::of_admin)
}

/// Applications read these defaults and limits before they create topics, so any login may.
async fn describe_broker(cx: &Cx, id: &str) -> Outcome<Vec<Entry>> {
    cx.call::<_, proto::WhoAmIOk>(proto::WhoAmI {}).await.map_err(Failure::of_cluster)?;
    check_not_denied(cx, Action::Inspect).await?;
    // This asks for the cluster's dynamic overrides.
    if id.is_empty() {
        return Ok(Vec::new());
    }
    let (own, replicas) = (cx.environment.settings, default_replication_factor(cx));
    let defaults = to_entries(&preview(proto::TopicKind::Stream, &BTreeMap::new())?, replicas);
    let defaults = BROKER_DEFAULTS.iter().filter_map(|&(name, of_topic)| {
        Some(Entry { name, is_read_only: true, ..defaults.iter().find(|entry| entry.name == of_topic)?.clone() })
    });
    let others = [
        Entry::fixed("broker.id", &id),
        Entry::fixed("auto.create.topics.enable", &own.auto_create_topics.is_on(&cx.view())),
        Entry::fixed("num.partitions", &own.default_partitions),
        Entry::fixed("default.replication.factor", &replicas),
        Entry::fixed("delete.topic.enable", &true),
        Entry::fixed("log.cleaner.enable", &has_compaction(&cx.view())),
        Entry::fixed("socket.request.max.bytes", &MAX_PRODUCE_BYTES),
        Entry::fixed("group.coordinator.rebalance.protocols", &"classic"),
        Entry::fixed("group.min.session.timeout.ms", TIMEOUT_MS.start()),
        Entry::fixed("group.max.session.timeout.ms", TIMEOUT_MS.end()),
    ];
    Ok(defaults.chain(others).collect())
}

pub(crate) async fn describe(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let resources = request.structs(|one| Ok((one.i8()?, one.string()?, one.array(Reader::string)?)))?;
    if resources.len() > MAX_DESCRIBED {
        return Err(Fatal(format!("it names {} resources; at most {MAX_DESCRIBED} are allowed", resources.len())));
    }
    let has_synonyms = request.since(1, Reader::bool)?;
    let (version, mut response) = (request.version, DescribeConfigsResponse::default());
    for (resource_type, name, keys) in resources {
        let outcome = match resource_type {
            BROKER => describe_broker(cx, &name).await,
            GROUP => share::configs::describe(cx, &name).await,
            TOPIC if name == OFFSETS_TOPIC => offsets_topic::configuration(cx).await,
            _ => describe_topic(cx, resource_type, &name)
                .await
                .map(|topic| to_entries(&topic.settings, topic.replication_factor)),
        };
        let result =
            DescribeConfigsResult::default().with_error_code(code(&outcome)).with_error_message(message(&outcome));
        let wanted =
            outcome.into_iter().flatten().filter(|entry| keys.is_empty() || keys.iter().any(|key| key == entry.name));
        let configs = wanted.map(|entry| {
            let source = if resource_type == GROUP && entry.is_set { GROUP_SOURCE } else { entry.source() };
            let synonym = has_synonyms.then(|| {
                let synonym = DescribeConfigsSynonym::default().with_name(entry.name.into());
                synonym.with_value(Some(text(&entry.value))).with_source(source)
            });
            DescribeConfigsResourceResult::default()
                .with_synonyms(Vec::from_iter(synonym))
                .with_documentation(None)
                .with_name(entry.name.into())
                // Version 0 has `is_default` in this place.
                .with_config_source(if version == 0 { (!entry.is_set).into() } else { source })
                .with_read_only(entry.is_read_only)
                .with_config_type(entry.type_code)
                .with_value(Some(text(entry.value)))
        });
        response.results.push(
            result.with_resource_type(resource_type).with_resource_name(text(name)).with_configs(configs.collect()),
        );
    }
    if version > 0 {
        return encode(&response, version);
    }
    let mut out = Writer::unthrottled(false);
    out.structs(response.results, |out, result| {
        out.bytes.put_i16(result.error_code);
        out.string(&result.error_message.unwrap_or_default());
        out.bytes.put_i8(result.resource_type);
        out.string(&result.resource_name);
        out.structs(result.configs, |out, config| {
            out.string(&config.name);
            out.string(&config.value.unwrap_or_default());
            out.bytes.put_slice(&[config.read_only.into(), config.config_source as u8, config.is_sensitive.into()]);
        });
    });
    Ok(out.finish())
}

/// A configuration's name, an operation and its operand.
type Operation = (String, i8, Option<String>);

pub(super) fn no_value(code: Code, name: &str) -> Failure {
    Failure::new(code, format!("{} has no value; give it one, or omit it", shown(name)))
}

fn resolve(current: &[Entry], (name, operation, value): Operation) -> Outcome<Config> {
    let policy = current.iter().find(|entry| entry.name == CLEANUP_POLICY).map_or("", |entry| &entry.value);
    let operand = value.as_deref().unwrap_or_default();
    let value = match (operation, name.as_str()) {
        (DELETE, _) => None,
        _ if value.is_none() => return Err(no_value(Code::InvalidRequest, &name)),
        (SET, _) => value,
        (APPEND, CLEANUP_POLICY) => Some(format!("{policy},{operand}")),
        (SUBTRACT, CLEANUP_POLICY) => {
            let kept = policy.split(',').filter(|word| operand.split(',').all(|removed| removed.trim() != *word));
            Some(Vec::from_iter(kept).join(","))
        }
        _ => return Err(Failure::new(Code::InvalidConfig, format!("{} can only be set or deleted", shown(&name)))),
    };
    Ok((name, value))
}

async fn submit(cx: &Cx, alter: proto::AlterTopic, validate_only: bool) -> NativeResult<()> {
    if validate_only || alter.set.is_empty() {
        return validate(cx, Change::Alter(alter)).await;
    }
    cx.call::<_, proto::AlterTopicOk>(alter).await.map(drop)
}

/// With `replaces`, the configurations that are not named return to their defaults.
async fn change(
    cx: &Cx,
    (resource_type, name): (i8, &str),
    operations: &[Operation],
    replaces: bool,
    validate_only: bool,
) -> Outcome<()> {
    let configs = || operations.iter().map(|operation| resolve(&[], operation.clone())).collect::<Outcome<Vec<_>>>();
    match resource_type {
        GROUP => return share::configs::alter(cx, name, configs()?, replaces, validate_only).await,
        BROKER if !replaces => return throttle::alter(cx, &configs()?, validate_only).await,
        _ => {}
    }
    for _ in 0..MAX_ATTEMPTS {
        let topic = describe_topic(cx, resource_type, name).await?;
        let current = to_entries(&topic.settings, 1);
        let reset = current.iter().filter(|entry| replaces && entry.is_set);
        let named = operations.iter().map(|operation| resolve(&current, operation.clone()));
        let configs = reset.map(|entry| Ok((entry.name.to_owned(), None))).chain(named).collect::<Outcome<Vec<_>>>()?;
        let set = changes(cx, &configs, &topic.settings)?;
        let mut alter = proto::AlterTopic { name: topic.name, set, if_version: Some(topic.version) };
        let mut result = submit(cx, alter.clone(), validate_only).await;
        if result.as_ref().is_err_and(|error| untier_rejected(&mut alter.set, &topic.settings, error)) {
            result = submit(cx, alter, validate_only).await;
        }
        match result {
            Err(error) if error.kind == ErrorKind::VersionMismatch => {}
            altered => return altered.map_err(Failure::of_admin),
        }
    }
    Err(Failure::new(Code::RequestTimedOut, "the topic is being changed concurrently; retry"))
}

pub(crate) async fn alter(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let config = |config: &mut Reader| Ok((config.string()?, SET, config.nullable_string()?));
    let resources = request.structs(|one| Ok((one.i8()?, one.string()?, one.structs(config)?)))?;
    let (validate_only, mut response) = (request.bool()?, AlterConfigsResponse::default());
    for (resource_type, name, configs) in resources {
        let outcome = change(cx, (resource_type, &name), &configs, true, validate_only).await;
        let result = alter_configs_response::AlterConfigsResourceResponse::default().with_resource_type(resource_type);
        response.responses.push(
            result.with_resource_name(text(name)).with_error_code(code(&outcome)).with_error_message(message(&outcome)),
        );
    }
    encode(&response, request.version)
}

pub(crate) async fn alter_incrementally(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let operation = |config: &mut Reader| Ok((config.string()?, config.i8()?, config.nullable_string()?));
    let resources = request.structs(|one| Ok((one.i8()?, one.string()?, one.structs(operation)?)))?;
    let (validate_only, mut response) = (request.bool()?, IncrementalAlterConfigsResponse::default());
    for (resource_type, name, operations) in resources {
        let outcome = change(cx, (resource_type, &name), &operations, false, validate_only).await;
        let result = incremental_alter_configs_response::AlterConfigsResourceResponse::default()
            .with_resource_type(resource_type);
        response.responses.push(
            result.with_resource_name(text(name)).with_error_code(code(&outcome)).with_error_message(message(&outcome)),
        );
    }
    encode(&response, request.version)
}
