//! DescribeConfigs, AlterConfigs and IncrementalAlterConfigs: Kafka's topic configurations as native settings.

use std::collections::BTreeMap;

use kafka_protocol::messages::describe_configs_response::{DescribeConfigsResourceResult, DescribeConfigsResult};
use kafka_protocol::messages::{
    AlterConfigsResponse, DescribeConfigsResponse, IncrementalAlterConfigsResponse, alter_configs_response,
    incremental_alter_configs_response,
};
use lockgate_wire::name::shown;
use lockgate_wire::proto::{self, SettingOrigin};
use lockgate_wire::value;

use crate::context::Cx;
use crate::errors::{Code, Failure, Fatal, Outcome, Result, code, message};
use crate::reader::Reader;
use crate::response::{Body, encode, text};
use crate::topics;

/// Kafka's resource types.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;
/// Kafka's sources of a value.
const SET_ON_TOPIC: i8 = 1;
const DEFAULT: i8 = 5;
/// Resources in one description.
const MAX_DESCRIBED: usize = 10_000;

/// A name and a value; without a value, the default applies.
pub(super) type Config = (String, Option<String>);

#[derive(Clone, Copy)]
enum Unit {
    Milliseconds,
    Bytes,
    TimestampType,
}

/// Kafka's name, the native name, and the unit.
const MAPPED: &[(&str, &str, Unit)] = &[
    ("retention.ms", "retention_ms", Unit::Milliseconds),
    ("retention.bytes", "retention_bytes", Unit::Bytes),
    ("segment.bytes", "segment_bytes", Unit::Bytes),
    ("max.message.bytes", "max_batch_bytes", Unit::Bytes),
    ("message.timestamp.type", "timestamps", Unit::TimestampType),
];
/// Configurations that have only one value here.
const FIXED: &[(&str, &str)] = &[("cleanup.policy", "delete"), ("compression.type", "producer")];
/// Accepted with any value, because every acknowledgement for `acks=all` needs a majority.
const MIN_IN_SYNC: &str = "min.insync.replicas";

impl Unit {
    fn to_native(self, value: &str) -> Option<String> {
        Some(match (self, value) {
            (Self::TimestampType, "CreateTime") => "create".into(),
            (Self::TimestampType, "LogAppendTime") => "append".into(),
            (Self::TimestampType, _) => return None,
            (_, "-1") => "none".into(),
            (Self::Milliseconds, _) => format!("{}ms", value.parse::<u64>().ok()?),
            (Self::Bytes, _) => value.parse::<u64>().ok()?.to_string(),
        })
    }

    fn to_kafka(self, native: &str) -> String {
        let number = match self {
            Self::TimestampType => return if native == "append" { "LogAppendTime" } else { "CreateTime" }.into(),
            Self::Milliseconds => value::duration_ms(native),
            Self::Bytes => value::size(native),
        };
        number.map_or("-1".into(), |number| number.to_string())
    }
}

/// An empty value restores the default.
pub(super) fn to_settings(configs: &[Config]) -> Outcome<BTreeMap<String, String>> {
    let mut settings = BTreeMap::new();
    for (name, value) in configs {
        let invalid = |why: String| {
            Failure::new(
                Code::InvalidConfig,
                format!("{}={}: {why}", shown(name), shown(value.as_deref().unwrap_or_default())),
            )
        };
        if let Some((_, setting, unit)) = MAPPED.iter().find(|(kafka, ..)| kafka == name) {
            let native = value.as_deref().map_or(Some(String::new()), |value| unit.to_native(value.trim()));
            settings.insert((*setting).to_owned(), native.ok_or_else(|| invalid("the value is invalid".into()))?);
        } else if let Some((_, only)) = FIXED.iter().find(|(kafka, _)| kafka == name) {
            if value.as_deref().is_some_and(|value| value != *only) {
                return Err(invalid(format!("Lockgate supports only {only}")));
            }
        } else if name != MIN_IN_SYNC {
            let supported: Vec<&str> = MAPPED.iter().map(|(kafka, ..)| *kafka).collect();
            return Err(invalid(format!("Lockgate supports only {}", supported.join(", "))));
        }
    }
    Ok(settings)
}

async fn describe_topic(cx: &Cx, resource_type: i8, name: &str) -> Outcome<proto::DescribeTopicOk> {
    if resource_type != TOPIC {
        return Err(Failure::new(
            Code::InvalidRequest,
            "only topics have Kafka configurations; see `lockgate settings`",
        ));
    }
    let name = topics::full_name(cx, name).await.map_err(Failure::of_admin)?;
    cx.call(proto::DescribeTopic { name }).await.map_err(Failure::of_admin)
}

fn to_configs(topic: &proto::DescribeTopicOk) -> Vec<DescribeConfigsResourceResult> {
    let config = |name: &str, value: String, source| {
        DescribeConfigsResourceResult::default()
            .with_name(text(name))
            .with_value(Some(text(value)))
            .with_config_source(source)
    };
    let mapped = MAPPED.iter().filter_map(|(name, native, unit)| {
        let setting = topic.settings.iter().find(|setting| setting.name == *native)?;
        let source = if setting.origin() == SettingOrigin::Topic { SET_ON_TOPIC } else { DEFAULT };
        Some(config(name, unit.to_kafka(&setting.value), source))
    });
    let majority = (MIN_IN_SYNC, (topic.replication_factor / 2 + 1).to_string());
    let fixed = FIXED.iter().map(|(name, value)| (*name, (*value).to_owned())).chain([majority]);
    mapped.chain(fixed.map(|(name, value)| config(name, value, DEFAULT).with_read_only(true))).collect()
}

pub(crate) async fn describe(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let resources = request.structs(|one| Ok((one.i8()?, one.string()?, one.array(Reader::string)?)))?;
    if resources.len() > MAX_DESCRIBED {
        return Err(Fatal(format!("it names {} resources; at most {MAX_DESCRIBED} are allowed", resources.len())));
    }
    let mut response = DescribeConfigsResponse::default();
    for (resource_type, name, keys) in resources {
        let outcome = match resource_type {
            BROKER => Ok(Vec::new()),
            _ => describe_topic(cx, resource_type, &name).await.map(|topic| to_configs(&topic)),
        };
        let result =
            DescribeConfigsResult::default().with_error_code(code(&outcome)).with_error_message(message(&outcome));
        let mut configs = outcome.unwrap_or_default();
        configs.retain(|config| keys.is_empty() || keys.iter().any(|key| key == config.name.as_str()));
        response
            .results
            .push(result.with_resource_type(resource_type).with_resource_name(text(name)).with_configs(configs));
    }
    encode(&response, request.version)
}

/// With `replaces`, the configurations that are not named return to their defaults.
async fn change(
    cx: &Cx,
    (resource_type, name): (i8, &str),
    configs: &[Config],
    replaces: bool,
    validate_only: bool,
) -> Outcome<()> {
    let topic = describe_topic(cx, resource_type, name).await?;
    let mut set = to_settings(configs)?;
    let is_mapped = |setting: &&proto::Setting| MAPPED.iter().any(|(_, native, _)| *native == setting.name);
    for setting in
        topic.settings.iter().filter(is_mapped).filter(|setting| replaces && setting.origin() == SettingOrigin::Topic)
    {
        set.entry(setting.name.clone()).or_default();
    }
    if !validate_only && !set.is_empty() {
        let alter = cx.call::<_, proto::AlterTopicOk>(proto::AlterTopic { name: topic.name, set, if_version: None });
        alter.await.map_err(Failure::of_admin)?;
    }
    Ok(())
}

pub(crate) async fn alter(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let config = |config: &mut Reader| Ok((config.string()?, config.nullable_string()?));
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
        let configs = operations.into_iter().map(|(name, operation, value)| match operation {
            0 => Ok((name, value)),
            1 => Ok((name, None)),
            _ => Err(Failure::new(Code::InvalidConfig, format!("{} can only be set or deleted", shown(&name)))),
        });
        let outcome = async {
            change(cx, (resource_type, &name), &configs.collect::<Outcome<Vec<_>>>()?, false, validate_only).await
        }
        .await;
        let result = incremental_alter_configs_response::AlterConfigsResourceResponse::default()
            .with_resource_type(resource_type);
        response.responses.push(
            result.with_resource_name(text(name)).with_error_code(code(&outcome)).with_error_message(message(&outcome)),
        );
    }
    encode(&response, request.version)
}
