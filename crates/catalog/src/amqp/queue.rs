//! AMQP queues as topics: their names, and what their declarations add to a topic.

use std::sync::Arc;

use lockgate_wire::name::TopicName;
use lockgate_wire::proto::{AmqpConnection, AmqpQueue};
use prost::Message;
use sha2::{Digest, Sha256};

use super::ttl_history::TtlHistory;
use crate::{ClusterView, TopicKind, TopicView};

/// How much of an AMQP name a derived topic name keeps, so that grants by prefix cover it.
const READABLE_CHARS: usize = 200;
/// The bytes of the hash in a derived topic name.
const HASH_BYTES: usize = 10;
const _: () = assert!(READABLE_CHARS + 1 + 2 * HASH_BYTES <= lockgate_wire::name::MAX_NAME_BYTES);

/// How a queue was declared. This is also its stored form.
#[derive(Clone, PartialEq, Message)]
pub struct QueueDeclaration {
    /// Its AMQP name, flags and arguments.
    #[prost(message, required, tag = "1")]
    pub queue: AmqpQueue,
    /// The connection of an exclusive queue.
    #[prost(message, optional, tag = "2")]
    pub owner: Option<AmqpConnection>,
    /// Set once its policies have changed their time to live. Needs the feature "policy changes".
    #[prost(message, optional, tag = "3")]
    pub ttl_history: Option<TtlHistory>,
}

impl Eq for QueueDeclaration {}

impl QueueDeclaration {
    /// That of a new queue.
    pub fn new(queue: AmqpQueue, owner: Option<AmqpConnection>) -> Self {
        Self { queue, owner, ttl_history: None }
    }
}

impl TopicView {
    /// Its `tenant/namespace`.
    pub fn namespace(&self) -> &str {
        self.name.rsplit_once('/').map_or("", |(namespace, _)| namespace)
    }

    /// The name by which AMQP clients know it.
    pub fn amqp_name(&self) -> &str {
        match &self.amqp {
            Some(declaration) => &declaration.queue.name,
            None => self.name.rsplit_once('/').map_or("", |(_, name)| name),
        }
    }

    /// The connection to which it is exclusive.
    pub fn owner(&self) -> Option<AmqpConnection> {
        self.amqp.as_ref()?.owner
    }
}

/// The full topic name for an AMQP name in a full namespace. A valid topic name stays as it is. Any other has its
/// invalid characters replaced and its hash appended. Grants on exchanges use the same names.
pub fn topic_name(namespace: &str, name: &str) -> String {
    let full = format!("{namespace}/{name}");
    if TopicName::parse(&full).is_ok_and(|topic| !topic.is_system() && topic.topic() == name) {
        return full;
    }
    let readable = |c: char| if c.is_ascii_alphanumeric() || matches!(c, '.' | '-') { c } else { '_' };
    let readable: String = name.chars().take(READABLE_CHARS).map(readable).collect();
    let hash = Sha256::digest(name.as_bytes());
    let hash = hash.iter().take(HASH_BYTES).fold(0_u128, |hash, byte| (hash << 8) | u128::from(*byte));
    format!("{namespace}/{readable}-{hash:0width$x}", width = 2 * HASH_BYTES)
}

/// The queue with this AMQP name. Comparing the stored name keeps two names from ever sharing a topic.
pub fn find_queue<'v>(view: &'v ClusterView, namespace: &str, name: &str) -> Option<&'v Arc<TopicView>> {
    let topic = view.topic_by_name(&topic_name(namespace, name))?;
    (topic.kind == TopicKind::Queue && topic.amqp_name() == name).then_some(topic)
}
