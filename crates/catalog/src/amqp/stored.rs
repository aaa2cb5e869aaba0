//! Exchanges and bindings in snapshots and in restores.

use std::collections::BTreeSet;

use lockgate_wire::proto::change_amqp::Change;
use lockgate_wire::{TopicId, WallMs};
use prost::Message;

use super::change::{AmqpChange, check_binding, check_exchange};
use super::definitions::{Binding, Exchange, stored_bytes};
use crate::{CatalogError, ClusterView, Command, TopicView};

/// A restore starts another command once one has this size.
const RESTORE_COMMAND_BYTES: usize = 256 << 10;

/// The stored form of exchanges and bindings.
#[derive(Clone, PartialEq, Message)]
pub struct StoredDefinitions {
    #[prost(uint64, tag = "1")]
    version: u64,
    #[prost(message, repeated, tag = "2")]
    exchanges: Vec<Exchange>,
    #[prost(message, repeated, tag = "3")]
    bindings: Vec<Binding>,
}

impl Eq for StoredDefinitions {}

impl StoredDefinitions {
    /// `None` until the first AMQP command, so that older builds read the snapshot.
    pub(crate) fn of(view: &ClusterView) -> Option<Self> {
        (view.amqp.version > 0).then(|| Self {
            version: view.amqp.version,
            exchanges: view.amqp.exchanges.values().map(|exchange| Exchange::clone(exchange)).collect(),
            bindings: view.amqp.bindings.values().map(|binding| Binding::clone(binding)).collect(),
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
        Ok(())
    }

    /// The changes that create them in another catalog.
    pub(crate) fn changes(&self) -> impl Iterator<Item = AmqpChange> {
        let exchanges = self.exchanges.iter().map(|one| Change::DeclareExchange(one.definition.clone()));
        let bindings = self.bindings.iter().map(|one| Change::Bind(one.definition.clone()));
        exchanges.chain(bindings).map(|change| AmqpChange { request: change.into(), ..AmqpChange::default() })
    }
}

/// The commands that add a backup's bindings to the queues that `is_restored` selects, with their source exchanges. With
/// `is_whole`, they also add the other exchanges and the bindings among those.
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
