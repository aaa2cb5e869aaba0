//! The exchanges, the bindings and the owners of exclusive queues, in maps that successive views share.
//!
//! A binding's key is its source, the words of its routing key, its destination and a hash of its arguments. The
//! separators cannot occur in UTF-8. So the bindings of one exchange, of one routing key, and of all routing keys that
//! start with the same words are each adjacent, and the map serves as the trie of a topic exchange.

use std::sync::{Arc, LazyLock};

use lockgate_wire::proto::{AmqpBinding, AmqpConnection, AmqpExchange};
use lockgate_wire::{NodeId, TopicId};
use prost::Message;
use sha2::{Digest, Sha256};

use super::policy::Policies;
use super::queue::QueueDeclaration;
use crate::paged_map::PagedMap;

/// Follows the full name of an exchange.
pub(super) const NAME_END: u8 = 0xff;
/// Follows the last word of a routing key.
pub(super) const KEY_END: u8 = 0xfe;
/// Follows each word of a routing key.
pub(super) const WORD_END: u8 = 0xfd;
/// What a snapshot needs for a definition besides its encoding.
const STORED_OVERHEAD_BYTES: usize = 16;

/// The types of exchange.
pub(super) const KINDS: [&str; 6] = ["direct", "fanout", "topic", "headers", CONSISTENT_HASH, DELAYED];
pub(super) const CONSISTENT_HASH: &str = "x-consistent-hash";
pub(super) const DELAYED: &str = "x-delayed-message";

/// Whether its type needs the cluster feature "amqp policies".
pub(super) fn is_plugin(exchange: &AmqpExchange) -> bool {
    matches!(exchange.kind.as_str(), CONSISTENT_HASH | DELAYED)
}

/// The exchanges that every namespace has, besides the default one.
static PREDECLARED: LazyLock<[Exchange; 5]> = LazyLock::new(|| {
    let all = [
        ("amq.direct", "direct"),
        ("amq.fanout", "fanout"),
        ("amq.topic", "topic"),
        ("amq.headers", "headers"),
        ("amq.match", "headers"),
    ];
    all.map(|(name, kind)| Exchange {
        definition: AmqpExchange { name: name.into(), kind: kind.into(), durable: true, ..AmqpExchange::default() },
        version: 0,
    })
});

/// An exchange. This is also its stored form.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Exchange {
    #[prost(message, required, tag = "1")]
    pub(crate) definition: AmqpExchange,
    /// The log index of its creation.
    #[prost(uint64, tag = "2")]
    pub(crate) version: u64,
}

/// A binding. This is also its stored form.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Binding {
    #[prost(message, required, tag = "1")]
    pub(crate) definition: AmqpBinding,
    /// The log index of its creation.
    #[prost(uint64, tag = "2")]
    pub(crate) version: u64,
    /// The destination's topic id. `None`: the destination is an exchange.
    #[prost(uint64, optional, tag = "3")]
    pub(crate) queue: Option<u64>,
}

/// A connection's node, incarnation, shard and id, and one of its queues.
type Ownership = (u32, u64, u32, u64, TopicId);

/// See the module. Cloning it copies no definition.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Definitions {
    /// The log index of the last AMQP command.
    pub version: u64,
    /// The policies and operator policies.
    pub policies: Policies,
    /// By `tenant/namespace/name`.
    pub(super) exchanges: PagedMap<Arc<[u8]>, Arc<Exchange>>,
    pub(super) bindings: PagedMap<Arc<[u8]>, Arc<Binding>>,
    /// The same bindings, by their destination followed by their key.
    inbound: PagedMap<Arc<[u8]>, Arc<Binding>>,
    owners: PagedMap<Ownership, AmqpConnection>,
    /// The stored size of the exchanges, bindings and queue declarations.
    bytes: usize,
}

impl Definitions {
    /// The declared exchanges of all namespaces.
    pub fn exchange_count(&self) -> usize {
        self.exchanges.values().len()
    }

    /// The bindings of all namespaces.
    pub fn binding_count(&self) -> usize {
        self.bindings.values().len()
    }

    /// The stored size of all definitions.
    pub fn bytes(&self) -> usize {
        self.bytes + self.policies.bytes
    }

    /// Whether some definition needs the cluster feature "amqp policies".
    pub(crate) fn needs_policies_feature(&self) -> bool {
        self.policies.bytes > 0 || self.exchanges.values().any(|exchange| is_plugin(&exchange.definition))
    }

    /// The exclusive queues of one connection.
    pub fn queues_of(&self, owner: AmqpConnection) -> impl Iterator<Item = TopicId> {
        let from = self.owners.entries_from(&ownership(owner, TopicId(0)));
        from.take_while(move |(_, other)| *other == owner).map(|(key, _)| key.4)
    }

    /// The exclusive queues of a node's connections.
    pub fn queues_on(&self, node: NodeId) -> impl Iterator<Item = (AmqpConnection, TopicId)> {
        let from = self.owners.entries_from(&(node.0, 0, 0, 0, TopicId(0)));
        from.take_while(move |(key, _)| key.0 == node.0).map(|(key, owner)| (*owner, key.4))
    }

    /// The connections that have an exclusive queue which they lacked in an earlier view. The cost follows the change.
    pub fn new_owners<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = AmqpConnection> {
        let candidates = self.owners.unshared(&before.owners);
        candidates.filter(move |(key, _)| before.owners.get(key).is_none()).map(|(_, owner)| *owner)
    }

    /// Whether an exchange is declared or predeclared.
    pub fn has_exchange(&self, namespace: &str, name: &str) -> bool {
        self.exchange(namespace, name).is_some()
    }

    pub(super) fn exchange(&self, namespace: &str, name: &str) -> Option<&Exchange> {
        match self.exchanges.get(&exchange_key(namespace, name)[..]) {
            Some(declared) => Some(&**declared),
            None => PREDECLARED.iter().find(|exchange| exchange.definition.name == name),
        }
    }

    pub(super) fn binding(&self, definition: &AmqpBinding, queue: Option<TopicId>) -> Option<&Arc<Binding>> {
        self.bindings.get(&binding_key(definition, queue.map(|id| id.0))[..])
    }

    /// Whether an exchange is the source of a binding.
    pub(super) fn is_source(&self, namespace: &str, name: &str) -> bool {
        with_prefix(&self.bindings, &source_key(namespace, name)).next().is_some()
    }

    pub(crate) fn add_exchange(&mut self, definition: AmqpExchange, version: u64) {
        self.bytes += stored_bytes(&definition);
        let key = exchange_key(&definition.namespace, &definition.name);
        let former = self.exchanges.insert(key.into(), Arc::new(Exchange { definition, version }));
        assert!(former.is_none(), "an exchange is declared twice");
    }

    pub(crate) fn add_binding(&mut self, definition: AmqpBinding, queue: Option<TopicId>, version: u64) {
        self.bytes += stored_bytes(&definition);
        let binding = Arc::new(Binding { definition, version, queue: queue.map(|id| id.0) });
        let (key, inbound) = binding.keys();
        self.inbound.insert(inbound.into(), binding.clone());
        let former = self.bindings.insert(key.into(), binding);
        assert!(former.is_none(), "a binding is added twice");
    }

    pub(crate) fn add_queue(&mut self, id: TopicId, declaration: &QueueDeclaration) {
        self.bytes += declared_bytes(declaration);
        if let Some(owner) = declaration.owner {
            self.owners.insert(ownership(owner, id), owner);
        }
    }

    /// Removes what refers to a deleted topic.
    pub(crate) fn remove_queue(&mut self, id: TopicId, declaration: Option<&QueueDeclaration>) {
        self.bytes -= declaration.map_or(0, declared_bytes);
        if let Some(owner) = declaration.and_then(|declaration| declaration.owner) {
            self.owners.remove(&ownership(owner, id));
        }
        let bindings = with_prefix(&self.inbound, &queue_destination(id.0)).cloned().collect();
        self.remove_bindings(bindings);
    }

    pub(crate) fn unbind(&mut self, definition: &AmqpBinding, queue: Option<TopicId>) {
        let bindings = self.binding(definition, queue).cloned().into_iter().collect();
        self.remove_bindings(bindings);
    }

    pub(crate) fn delete_exchange(&mut self, namespace: &str, name: &str) {
        let bindings = self.take_exchange(namespace, name);
        self.remove_bindings(bindings);
    }

    /// Removes the exchanges, bindings and policies of a tenant or of a full namespace.
    pub(crate) fn remove_scope(&mut self, scope: &str) {
        let prefix = format!("{scope}/");
        let policies: Vec<_> = with_prefix(&self.policies.all, prefix.as_bytes()).cloned().collect();
        policies.iter().for_each(|policy| self.policies.remove(&policy.definition));
        let bindings = with_prefix(&self.bindings, prefix.as_bytes()).cloned().collect();
        self.remove_bindings(bindings);
        let exchanges: Vec<_> = with_prefix(&self.exchanges, prefix.as_bytes()).cloned().collect();
        for exchange in exchanges {
            self.delete_exchange(&exchange.definition.namespace, &exchange.definition.name);
        }
    }

    /// Also deletes the auto-delete exchanges that lose their last binding, and so on, without recursion.
    fn remove_bindings(&mut self, mut pending: Vec<Arc<Binding>>) {
        while let Some(binding) = pending.pop() {
            let (key, inbound) = binding.keys();
            if self.bindings.remove(&key[..]).is_none() {
                continue;
            }
            self.inbound.remove(&inbound[..]);
            self.bytes -= stored_bytes(&binding.definition);
            let AmqpBinding { namespace, source, .. } = &binding.definition;
            if self.exchange(namespace, source).is_some_and(|exchange| exchange.definition.auto_delete)
                && !self.is_source(namespace, source)
            {
                pending.extend(self.take_exchange(namespace, source));
            }
        }
    }

    /// Removes an exchange, and returns the bindings from and to it.
    fn take_exchange(&mut self, namespace: &str, name: &str) -> Vec<Arc<Binding>> {
        let Some(exchange) = self.exchanges.remove(&exchange_key(namespace, name)[..]) else { return Vec::new() };
        self.bytes -= stored_bytes(&exchange.definition);
        let (source, destination) = (source_key(namespace, name), exchange_destination(namespace, name));
        with_prefix(&self.bindings, &source).chain(with_prefix(&self.inbound, &destination)).cloned().collect()
    }
}

impl Binding {
    /// Its keys among all bindings and among the inbound ones.
    fn keys(&self) -> (Vec<u8>, Vec<u8>) {
        let key = binding_key(&self.definition, self.queue);
        let mut inbound = destination_key(&self.definition, self.queue);
        inbound.extend_from_slice(&key);
        (key, inbound)
    }
}

pub(super) fn stored_bytes(definition: &impl Message) -> usize {
    definition.encoded_len() + STORED_OVERHEAD_BYTES
}

/// Without the part that changes later.
fn declared_bytes(declaration: &QueueDeclaration) -> usize {
    stored_bytes(&QueueDeclaration { ttl_history: None, ..declaration.clone() })
}

/// The values whose keys start with a prefix.
pub(super) fn with_prefix<'m, V: Clone>(map: &'m PagedMap<Arc<[u8]>, V>, prefix: &[u8]) -> impl Iterator<Item = &'m V> {
    map.entries_from(prefix).take_while(move |(key, _)| key.starts_with(prefix)).map(|(_, value)| value)
}

/// An empty routing key has no words.
pub(super) fn words(routing_key: &str) -> impl Iterator<Item = &str> {
    routing_key.split('.').filter(move |_| !routing_key.is_empty())
}

/// Appends a whole routing key to the key of a source.
pub(super) fn push_routing_key(key: &mut Vec<u8>, routing_key: &str) {
    for word in words(routing_key) {
        key.extend_from_slice(word.as_bytes());
        key.push(WORD_END);
    }
    key.push(KEY_END);
}

/// The prefix of an exchange's bindings.
pub(super) fn source_key(namespace: &str, name: &str) -> Vec<u8> {
    [namespace.as_bytes(), b"/", name.as_bytes(), &[NAME_END]].concat()
}

fn exchange_key(namespace: &str, name: &str) -> Vec<u8> {
    [namespace.as_bytes(), b"/", name.as_bytes()].concat()
}

fn binding_key(definition: &AmqpBinding, queue: Option<u64>) -> Vec<u8> {
    let mut key = source_key(&definition.namespace, &definition.source);
    push_routing_key(&mut key, &definition.routing_key);
    key.extend(destination_key(definition, queue));
    if !definition.arguments.is_empty() {
        let arguments = AmqpBinding { arguments: definition.arguments.clone(), ..AmqpBinding::default() };
        key.extend(Sha256::digest(arguments.encode_to_vec()).iter());
    }
    key
}

fn destination_key(definition: &AmqpBinding, queue: Option<u64>) -> Vec<u8> {
    queue.map_or_else(|| exchange_destination(&definition.namespace, &definition.destination), queue_destination)
}

fn queue_destination(id: u64) -> Vec<u8> {
    std::iter::once(b'q').chain(id.to_be_bytes()).collect()
}

fn exchange_destination(namespace: &str, name: &str) -> Vec<u8> {
    std::iter::once(b'e').chain(source_key(namespace, name)).collect()
}

fn ownership(owner: AmqpConnection, queue: TopicId) -> Ownership {
    (owner.node_id, owner.incarnation, owner.shard, owner.connection_id, queue)
}
