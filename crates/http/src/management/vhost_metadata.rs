//! The description and the tags of a virtual host. Like its default queue type, they are stored in an operator policy.

use lockgate_catalog::amqp::{DECLARATIONS, METADATA_KEYS, METADATA_POLICY, Policies};
use lockgate_client::{Client, ClientError};
use lockgate_wire::proto;
use serde_json::{Value, json};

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

    /// As [`Self::parse`]. `None`: the entry says nothing about it, as in the exports of older releases.
    pub(super) fn stated(vhost: &Value) -> Option<Self> {
        let is_stated = |key: &&str| vhost.get(key).or(vhost["metadata"].get(key)).is_some();
        METADATA_KEYS.iter().any(is_stated).then(|| Self::parse(vhost))
    }

    /// As [`Self::stored`], for a client.
    pub(super) async fn read(client: &Client, namespace: &str) -> Result<Self, ClientError> {
        let policies = client.amqp().policies(Some(namespace)).await?;
        let own = policies.iter().find(|one| one.is_operator && one.name == METADATA_POLICY);
        Ok(Self(METADATA_KEYS.map(|key| own.and_then(|own| own.definition.get(key)?.as_text()).unwrap_or("").into())))
    }

    /// Stores it unless it is unchanged, which needs no right.
    pub(super) async fn update(&self, client: &Client, namespace: &str) -> Result<(), ClientError> {
        if *self == Self::read(client, namespace).await? { Ok(()) } else { self.store(client, namespace).await }
    }

    fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn to_json(&self) -> Value {
        let [description, tags] = &self.0;
        json!({ "description": description, "tags": Vec::from_iter(tags.split_terminator(',')) })
    }

    pub(super) async fn store(&self, client: &Client, namespace: &str) -> Result<(), ClientError> {
        if self.is_empty() {
            return client.amqp().delete_policy(namespace, METADATA_POLICY, true).await.map(drop);
        }
        let policy = proto::AmqpPolicy {
            namespace: namespace.into(),
            name: METADATA_POLICY.into(),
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
