//! AMQP's exchanges, bindings, queue declarations and policies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lockgate_wire::proto::AmqpPolicy;
use lockgate_wire::{Error, NodeId, TopicId};

use super::membership::invalid;
use crate::amqp::{AmqpChange, Effect, Policy, QueueDeclaration, StoredDefinitions, topic_name};
use crate::features::CONTINUITY;
use crate::{Catalog, Command, NodeView, Outcome, TopicKind, TopicView};

impl Catalog {
    pub(crate) fn change_amqp(&mut self, change: &AmqpChange) -> Result<Outcome, Error> {
        self.apply_effect(change, change.effect_in_log(&self.view)?)
    }

    fn apply_effect(&mut self, change: &AmqpChange, effect: Effect<'_>) -> Result<Outcome, Error> {
        let version = self.applied.0;
        match effect {
            Effect::Unchanged { .. } => {}
            Effect::CreateExchange(exchange) => self.view.amqp.add_exchange(exchange.clone(), version),
            Effect::DeleteExchange(exchange) => self.view.amqp.delete_exchange(&exchange.namespace, &exchange.name),
            Effect::CreateQueue(queue) => {
                let owner = change.connection.filter(|_| queue.exclusive);
                self.create_declared(&change.creation, QueueDeclaration::new(queue.clone(), owner))?;
            }
            Effect::DeleteQueues(queues) => queues.into_iter().for_each(|id| self.view.delete_topic(id)),
            Effect::Bind(binding, queue) => self.view.amqp.add_binding(binding.clone(), queue, version),
            Effect::Unbind(binding, queue) => self.view.amqp.unbind(binding, queue),
            Effect::SetPolicy(policy) => {
                self.view.amqp.policies.put(Policy::new(policy.clone(), version)?);
                self.follow_policy(policy, change);
            }
            Effect::DeletePolicy(policy) => {
                self.view.amqp.policies.remove(policy);
                self.follow_policy(policy, change);
            }
        }
        self.view.amqp.version = version;
        Ok(Outcome::AmqpChanged)
    }

    fn follow_policy(&mut self, changed: &AmqpPolicy, change: &AmqpChange) {
        for mut topic in self.view.amqp.policies.affected_by(changed, &self.view) {
            if let Some(former) = self.view.topic(topic.id)
                && change.spares_messages
                && former.policy_ttl_ms() != topic.policy_ttl_ms()
            {
                topic.amqp = former.declaration_after_ttl_change(!change.precedes_messages).map(Arc::new);
            }
            self.view.put_topic(TopicView { version: self.applied.0, ..topic });
        }
    }

    /// Skips what this catalog refuses, such as an exchange that it has with another type.
    pub(crate) fn restore_amqp(&mut self, definitions: &StoredDefinitions) -> Outcome {
        for change in definitions.changes() {
            drop(change.effect_in_restore(&self.view).and_then(|effect| self.apply_effect(&change, effect)));
        }
        Outcome::AmqpChanged
    }

    fn create_declared(&mut self, creation: &[u8], declaration: QueueDeclaration) -> Result<(), Error> {
        let wanted = topic_name(&declaration.queue.namespace, &declaration.queue.name);
        let is_planned = |command: &Command| matches!(command, Command::CreateTopic { name, kind: TopicKind::Queue, .. } if *name == wanted);
        let Some(creation) = Command::decode(creation).ok().filter(is_planned) else {
            return Err(invalid(format!("the declaration lacks the command that creates topic {wanted}")));
        };
        let Outcome::TopicCreated { topic: id } = self.create_topic(&creation)? else {
            unreachable!("that is its only outcome")
        };
        let topic = TopicView::clone(self.view.topic(id).expect("it was just created"));
        self.view.put_topic(self.view.amqp.policies.apply_to(TopicView { amqp: Some(Arc::new(declaration)), ..topic }));
        Ok(())
    }

    /// Deletes the exclusive queues whose connections have ended since these were the nodes, and those that have lost
    /// their replicas. Either would hold up the publishers of their exchanges.
    pub(crate) fn release_lost_connections(&mut self, before: &BTreeMap<NodeId, NodeView>) {
        let mut lost = BTreeSet::<TopicId>::new();
        for (node, earlier) in before {
            // It is about to close its connections, and may exit before it has deleted their queues.
            let begins_shutdown =
                |known: &NodeView| known.is_stopping() && !earlier.is_stopping() && self.view.has_features(CONTINUITY);
            let running = self.view.nodes.get(node).filter(|known| known.is_running() && !begins_shutdown(known));
            // A node may serve before it has registered, and its connections are then newer than its entry.
            if running.is_none_or(|known| known.incarnation != earlier.incarnation) {
                let incarnation = running.map(|known| known.incarnation);
                let queues = self.view.amqp.queues_on(*node);
                lost.extend(queues.filter(|(owner, _)| Some(owner.incarnation) != incarnation).map(|(_, id)| id));
            }
        }
        let view = &self.view;
        let has_stopped = |(node, earlier): (&NodeId, &NodeView)| {
            earlier.is_running() && !view.nodes.get(node).is_some_and(NodeView::is_running)
        };
        if view.has_features(CONTINUITY) && before.iter().any(has_stopped) {
            let queues =
                view.nodes.keys().flat_map(|node| view.amqp.queues_on(*node)).filter_map(|(_, id)| view.topic(id));
            let unavailable = queues.filter(|queue| queue.partitions.iter().any(|one| view.lacks_majority(one)));
            lost.extend(unavailable.map(|queue| queue.id));
        }
        lost.into_iter().for_each(|id| self.view.delete_topic(id));
    }
}
