//! Exchanges, bindings and policies in snapshots and in restores.

use std::collections::BTreeSet;

use lockgate_wire::proto::change_amqp::Change;
use lockgate_wire::proto::{AmqpPolicy, ChangeAmqp};
use lockgate_wire::{TopicId, WallMs};
use prost::Message;

use super::change::{AmqpChange, check_binding, check_exchange};
use super::definitions::{Binding, Exchange, stored_bytes};
use super::policy::Policy;
use crate::{CatalogError, ClusterView, Command, TopicView};

/// A restore starts another command once one has this size.
const RESTORE_COMMAND_BYTES: usize = 256 << 10;

/// The stored form of exchanges, bindings and policies.
#[derive(Clone, PartialEq, Message)]
pub struct StoredDefinitions {
    #[prost(uint64, tag = "1")]
    version: u64,
    #[prost(message, repeated, tag = "2")]
    exchanges: Vec<Exchange>,
    #[prost(message, repeated, tag = "3")]
    bindings: Vec<Binding>,
    #[prost(message, repeated, tag = "4")]
    policies: Vec<StoredPolicy>,
    #[prost(message, repeated, tag = "5")]
    matches: Vec<StoredMatch>,
}

#[derive(Clone, PartialEq, Message)]
struct StoredPolicy {
    #[prost(message, required, tag = "1")]
    definition: AmqpPolicy,
    #[prost(uint64, tag = "2")]
    version: u64,
}

impl StoredPolicy {
    fn all(view: &ClusterView) -> impl Iterator<Item = Self> {
        view.amqp.policies.all.values().map(|one| Self { definition: one.definition.clone(), version: one.version })
    }
}

/// The names of a queue's policies, so that loading a snapshot matches no pattern.
#[derive(Clone, PartialEq, Message)]
struct StoredMatch {
    #[prost(uint64, tag = "1")]
    topic: u64,
    #[prost(string, tag = "2")]
    policy: String,
    #[prost(string, tag = "3")]
    operator_policy: String,
}

impl StoredMatch {
    fn of(topic: &TopicView) -> Option<Self> {
        let [policy, operator_policy] = topic.policies.as_ref()?.names();
        Some(Self { topic: topic.id.0, policy, operator_policy })
    }

    fn restore(&self, view: &ClusterView) -> Option<TopicView> {
        let topic = view.topic(TopicId(self.topic))?;
        let pair = [(false, &self.policy), (true, &self.operator_policy)]
            .map(|(is_operator, name)| view.amqp.policies.get(topic.namespace(), is_operator, name).cloned());
        Some(TopicView::clone(topic).with_policies(pair)).filter(|topic| Self::of(topic).as_ref() == Some(self))
    }
}

impl Eq for StoredDefinitions {}

impl StoredDefinitions {
    /// `None` until the first AMQP command, so that older builds read the snapshot.
    pub(crate) fn of(view: &ClusterView) -> Option<Self> {
        (view.amqp.version > 0).then(|| Self {
            version: view.amqp.version,
            exchanges: view.amqp.exchanges.values().map(|exchange| Exchange::clone(exchange)).collect(),
            bindings: view.amqp.bindings.values().map(|binding| Binding::clone(binding)).collect(),
            policies: StoredPolicy::all(view).collect(),
            matches: view.topics().filter_map(|topic| StoredMatch::of(topic)).collect(),
        })
    }

    /// Adds them to a view that has its topics.
    pub(crate) fn restore(self, view: &mut ClusterView) -> Result<(), CatalogError> {
        view.amqp.version = self.version;
        if !(1..=view.version).contains(&self.version) {
            return Err(CatalogError::invalid("AMQP version", self.version));
        }
        for Exchange { definition, version } in self.exchanges {
            if check_exchange(&definition).is_err()
                || view.amqp.exchange(&definition.namespace, &definition.name).is_some()
            {
                return Err(CatalogError::invalid("exchange", format_args!("{:?}", definition.name)));
            }
            view.amqp.add_exchange(definition, version);
        }
        for Binding { definition, version, queue } in self.bindings {
            let queue = queue.map(TopicId);
            let is_valid = check_binding(&definition).is_ok()
                && view.amqp.exchange(&definition.namespace, &definition.source).is_some()
                && AmqpChange::default().destination(view, &definition) == Ok(queue)
                && view.amqp.binding(&definition, queue).is_none();
            if !is_valid {
                return Err(CatalogError::invalid("binding", format_args!("to {:?}", definition.destination)));
            }
            view.amqp.add_binding(definition, queue, version);
        }
        for StoredPolicy { definition, version } in self.policies {
            view.amqp
                .policies
                .put(Policy::new(definition, version).map_err(|error| CatalogError::invalid("policy", error))?);
        }
        for stored in self.matches {
            let topic = stored.restore(view).ok_or_else(|| CatalogError::invalid("policy of topic", stored.topic))?;
            view.put_topic(topic);
        }
        Ok(())
    }

    /// The changes that create them in another catalog.
    pub(crate) fn changes(&self) -> impl Iterator<Item = AmqpChange> {
        let exchanges = self.exchanges.iter().map(|one| Change::DeclareExchange(one.definition.clone()));
        let bindings = self.bindings.iter().map(|one| Change::Bind(one.definition.clone()));
        let set =
            |one: &StoredPolicy| ChangeAmqp { set_policy: Some(one.definition.clone().into()), ..Default::default() };
        let requests = exchanges.chain(bindings).map(ChangeAmqp::from).chain(self.policies.iter().map(set));
        requests.map(|request| AmqpChange { request, ..AmqpChange::default() })
    }
}

/// The commands that add a backup's bindings to the queues that `is_restored` selects, with their source exchanges. With
/// `is_whole`, they also add the other exchanges, the bindings among those, and the policies.
pub fn restore_commands(
    source: &ClusterView,
    is_restored: impl Fn(&TopicView) -> bool,
    is_whole: bool,
    time: WallMs,
) -> Vec<Command> {
    let is_wanted = |binding: &Binding| match binding.queue {
        Some(id) => source.topic(TopicId(id)).is_some_and(|topic| is_restored(topic)),
        None => is_whole,
    };
    let bindings: Vec<&Binding> =
        source.amqp.bindings.values().map(|one| &**one).filter(|one| is_wanted(one)).collect();
    let used: BTreeSet<_> = bindings.iter().map(|one| (&one.definition.namespace, &one.definition.source)).collect();
    let mut batches = Batches::default();
    for exchange in source.amqp.exchanges.values() {
        let definition = &exchange.definition;
        // Nothing would delete an auto-delete exchange whose bindings are all left out.
        let is_orphan = definition.auto_delete && source.amqp.is_source(&definition.namespace, &definition.name);
        if used.contains(&(&definition.namespace, &definition.name)) || (is_whole && !is_orphan) {
            batches.with_space(stored_bytes(definition)).exchanges.push(Exchange::clone(exchange));
        }
    }
    for binding in bindings {
        batches.with_space(stored_bytes(&binding.definition)).bindings.push(binding.clone());
    }
    for policy in StoredPolicy::all(source).filter(|_| is_whole) {
        batches.with_space(stored_bytes(&policy.definition)).policies.push(policy);
    }
    batches.all.into_iter().map(|definitions| Command::RestoreAmqp { definitions, time }).collect()
}

#[derive(Default)]
struct Batches {
    all: Vec<StoredDefinitions>,
    last_bytes: usize,
}

impl Batches {
    fn with_space(&mut self, bytes: usize) -> &mut StoredDefinitions {
        if self.all.is_empty() || self.last_bytes >= RESTORE_COMMAND_BYTES {
            self.all.push(StoredDefinitions::default());
            self.last_bytes = 0;
        }
        self.last_bytes += bytes;
        self.all.last_mut().expect("one was just added if there was none")
    }
}
