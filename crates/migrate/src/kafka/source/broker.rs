//! Reads the configuration of one of the source's brokers.

use std::collections::BTreeMap;

use kafka_protocol::ResponseError;
use kafka_protocol::messages::DescribeConfigsRequest;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use lockgate_client::HostPort;

use super::{Source, metadata};
use crate::fault::{Fault, Result};

const BROKER_RESOURCE: i8 = 4;

/// Kafka lists a plugin's key, such as `super.users`, only if it is set, and hides its value.
pub(crate) struct BrokerConfig(BTreeMap<String, Option<String>>);

impl BrokerConfig {
    /// Asks the first broker that responds. `None` if it does not reveal its configuration.
    pub(crate) async fn read(source: &Source) -> Result<Option<Self>> {
        let mut brokers = Vec::from_iter(
            metadata::request(source)
                .await?
                .brokers
                .iter()
                .map(|one| (one.node_id.0, HostPort { host: one.host.to_string(), port: one.port as u16 })),
        );
        brokers.sort_by_key(|(id, address)| (source.failures(address), *id));
        let mut result = Err(Fault::transient("the source lists no brokers"));
        for (id, address) in brokers {
            result = Self::read_from(source, id, &address).await;
            if result.is_ok() {
                break;
            }
        }
        result
    }

    async fn read_from(source: &Source, id: i32, address: &HostPort) -> Result<Option<Self>> {
        let resource = DescribeConfigsResource::default()
            .with_resource_type(BROKER_RESOURCE)
            .with_resource_name(id.to_string().into())
            .with_configuration_keys(None);
        let request = |_| DescribeConfigsRequest::default().with_resources(vec![resource]);
        let Some(result) = source.call(address, 1..=4, request).await?.results.pop() else { return Ok(None) };
        let entries = result.configs.iter().map(|one| (one.name.to_string(), one.value.as_deref().map(Into::into)));
        match ResponseError::try_from_code(result.error_code) {
            None => Ok(Some(Self(entries.collect()))),
            Some(error) if error.is_retriable() => {
                Err(Fault::transient(format!("the source failed to describe broker {id}: {error:?}")))
            }
            Some(_) => Ok(None),
        }
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name)?.as_deref()
    }

    pub(crate) fn number(&self, name: &str) -> Option<i64> {
        self.text(name)?.parse().ok()
    }
}
