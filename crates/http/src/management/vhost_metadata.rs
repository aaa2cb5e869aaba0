//! The description and the tags of a virtual host. Like its default queue type, they are stored in an operator policy.

use lockgate_catalog::amqp::{DECLARATIONS, METADATA_KEYS, Policies};
use lockgate_client::{Client, ClientError};
use lockgate_wire::proto;
use serde_json::{Value, json};

pub(super) const POLICY: &str = "vhost-metadata";

/// In the order of [`METADATA_KEYS`]. The tags are separated by commas.
#[derive(PartialEq, Default)]
pub(super) struct Metadata([String; 2]);

impl Metadata {
    /// Reads the body of a request, or an entry of exported definitions.
    pub(super) fn parse(vhost: &Value) -> Self {
        let [description, tags] = METADATA_KEYS.map(|key| vhost.get(key).unwrap_or(&vhost["metadata"][key]));
        let lists = tags.as_array().map_or(std::slice::from_ref(tags), Vec::as_slice).iter().filter_map(Value::as_str);
        let tags = Vec::from_iter(lists.flat_map(|list| list.split(',')).map(str::trim).filter(|tag| !tag.is_empty()));
        Self([description.as_str().unwrap_or_default().into(), tags.join(",")])
    }

    pub(super) fn stored(policies: &Policies, namespace: &str) -> Self {
        Self(METADATA_KEYS.map(|key| policies.property(namespace, "", key).unwrap_or_default().into()))
    }

    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn to_json(&self) -> Value {
        let [description, tags] = &self.0;
        json!({ "description": description, "tags": Vec::from_iter(tags.split_terminator(',')) })
    }

    pub(super) async fn store(&self, client: &Client, namespace: &str) -> Result<(), ClientError> {
        if self.is_empty() {
            return client.amqp().delete_policy(namespace, POLICY, true).await.map(drop);
        }
        let policy = proto::AmqpPolicy {
            namespace: namespace.into(),
            name: POLICY.into(),
            is_operator: true,
            apply_to: DECLARATIONS.into(),
            definition: METADATA_KEYS
                .iter()
                .zip(&self.0)
                .map(|(key, text)| ((*key).into(), text.as_str().into()))
                .collect(),
            ..Default::default()
        };
        client.amqp().set_policy(policy).await.map(drop)
    }
}
