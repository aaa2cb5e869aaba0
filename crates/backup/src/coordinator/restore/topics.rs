//! Creates a point's topics, fitted to this cluster's brokers.

use std::collections::BTreeMap;
use std::sync::Arc;

use lockgate_catalog::amqp::QueueDeclaration;
use lockgate_catalog::archive::{BackupAction, Fences, Restore, RestoredTopic};
use lockgate_catalog::capacity::added_replicas;
use lockgate_catalog::features::{LEVEL_1, POLICY_CHANGES};
use lockgate_catalog::limits::DEFAULT_REPLICATION_FACTOR;
use lockgate_catalog::plan::{self, NewTopic};
use lockgate_catalog::work_group::WorkGroup;
use lockgate_catalog::{ClusterView, Command, TopicView};
use lockgate_wire::{Error, ErrorKind};

use crate::coordinator::port::Port;
use crate::format::Root;

/// The settings by which a copy would publish to the live topics.
const DEAD_LETTER_SETTINGS: [&str; 3] = ["dead_letter", "dead_letter_exchange", "dead_letter_routing_key"];

/// Returns whether there were any.
fn remove_dead_letters(settings: &mut BTreeMap<String, String>) -> bool {
    DEAD_LETTER_SETTINGS.iter().filter_map(|name| settings.remove(*name)).count() > 0
}

/// The topics of the point that a restore is for.
pub(in crate::coordinator) fn topics<'a>(
    restore: &'a Restore,
    root: &'a Root,
    source: &'a ClusterView,
) -> impl Iterator<Item = &'a Arc<TopicView>> {
    let wanted = source.topics().filter(|topic| restore.topic.is_empty() || topic.name == restore.topic);
    // An exclusive queue ends with its connection.
    wanted.filter(|topic| {
        !topic.is_system() && topic.owner().is_none() && root.parts_of(topic.id).len() == topic.partitions.len()
    })
}

fn replication_factor(view: &ClusterView, source: &ClusterView, topic: &TopicView) -> u32 {
    // A source with one or two brokers had no choice.
    let was_limited = topic.replication_factor as usize >= source.lasting_brokers().count();
    let wanted = topic.max_replicas().max(if was_limited { DEFAULT_REPLICATION_FACTOR } else { 1 });
    wanted.min(view.lasting_brokers().count() as u32).max(1)
}

/// Fails if the brokers together have too little memory for a restore's topics.
pub(in crate::coordinator) fn check_memory(
    port: &Port,
    restore: &Restore,
    root: &Root,
    source: &ClusterView,
) -> Result<(), Error> {
    let world = port.world.borrow();
    let mut partitions = 0;
    let mut replicas = 0;
    for topic in topics(restore, root, source) {
        partitions += topic.partitions.len() as u64;
        replicas += topic.partitions.len() as u64 * u64::from(replication_factor(&world.view, source, topic));
    }
    world.capacity.check_restore(&world.view, partitions, replicas)
}

/// Fails if a broker has too little memory for its part of a [`creation`].
pub(in crate::coordinator) fn check_placement(port: &Port, creation: &Command) -> Result<(), Error> {
    port.world.borrow().capacity.check(&added_replicas(creation))
}

/// The command that creates a topic's copy, and notes on what differs.
pub(in crate::coordinator) fn creation(
    port: &Port,
    source: &ClusterView,
    topic: &TopicView,
    name: &str,
) -> Result<(Command, Vec<String>), Error> {
    let world = port.world.borrow();
    let mut view = ClusterView::clone(&world.view);
    view.away.clone_from(&world.avoided);
    let (mut settings, mut notes) = (topic.own_config().own_settings(), Vec::new());
    let replication_factor = replication_factor(&view, source, topic);
    if replication_factor != topic.replication_factor {
        notes.push(format!("topic {name}: replicas changed from {} to {replication_factor}", topic.replication_factor));
    }
    if topic.partitions.iter().any(|partition| partition.manual.is_some()) {
        notes.push(format!("topic {name}: dropped its replica assignments, so balancing places it"));
    }
    if view.brokers_for(&topic.config).count() < replication_factor as usize
        && let Some(selector) = settings.remove("require")
    {
        notes.push(format!("topic {name}: dropped require = {selector}, which too few brokers match"));
    }
    if topic.config.is_tiered() && !port.settings.has_store {
        settings.retain(|setting, _| !setting.starts_with("local_retention_"));
        notes.push(format!("topic {name}: all records are local, because this cluster has no object store"));
    }
    if name != topic.name && remove_dead_letters(&mut settings) {
        notes.push(format!("topic {name}: dropped its dead-letter settings, so that the copy feeds no live topic"));
    }
    let is_single = view.backups.restore.as_ref().is_some_and(|restore| !restore.topic.is_empty());
    let policies = topic.policies.iter().flat_map(|applied| applied.names());
    for policy in policies.filter(|policy| is_single && !policy.is_empty()) {
        notes.push(format!("topic {name}: this cluster's current policies apply instead of the backup's {policy:?}"));
    }
    let (kind, partitions) = (topic.kind, topic.partitions.len() as u32);
    loop {
        let new = NewTopic { name: name.into(), kind, partitions, replication_factor, settings: settings.clone() };
        let creation = plan::create_topic(&view, &world.limits, new, world.now.wall)?;
        // The placement spreads replicas evenly, so a broker with little memory has to be left out of it.
        let avoided = view.away.len();
        view.away.extend(world.capacity.overfilled(&added_replicas(&creation)));
        if view.away.len() == avoided {
            return Ok((creation, notes));
        }
    }
}

/// A single queue gets this cluster's policies, but its messages keep the time to live that they had.
fn declaration(port: &Port, topic: &TopicView) -> Option<QueueDeclaration> {
    let world = port.world.borrow();
    let is_single = world.view.backups.restore.as_ref().is_some_and(|restore| !restore.topic.is_empty());
    let backed_up = topic.amqp.as_deref()?;
    let changes_ttl = is_single && (world.view.nodes.len() <= 1 || world.view.has_features(POLICY_CHANGES));
    if changes_ttl {
        topic.declaration_after_ttl_change(!world.view.uses_features(LEVEL_1))
    } else {
        Some(backed_up.clone())
    }
}

/// Creates a topic's copy, or records why it is left out. Its data is `stale_ms` older than the point.
pub(super) async fn create(
    port: &Port,
    source: &ClusterView,
    topic: &TopicView,
    name: &str,
    stale_ms: i64,
) -> Result<(), Error> {
    let propose = async |topic| port.change(BackupAction::CreateTopic(Box::new(topic))).await;
    let leave_out = async |error: Error| {
        let notes = vec![format!("topic {name} was left out: {}", error.message)];
        propose(RestoredTopic { source: topic.id.0, notes, ..RestoredTopic::default() }).await
    };
    let result = match creation(port, source, topic, name) {
        Ok((command, mut notes)) => {
            // Waiting for memory would keep every other topic of the restore from being loaded.
            if let Err(error) = check_placement(port, &command) {
                return leave_out(error).await;
            }
            let seconds = stale_ms.unsigned_abs().div_ceil(1_000);
            notes.extend(
                (stale_ms > 0).then(|| format!("cache {name} is {seconds} s older than the rest of the point")),
            );
            let mut work_groups = topic.restored_groups();
            for (group, WorkGroup { overrides, .. }) in &mut work_groups {
                if name != topic.name && remove_dead_letters(overrides) {
                    notes.push(format!("topic {name}: dropped the dead-letter topic of work group {group}"));
                }
            }
            let fences = topic.growths.iter().map(|growth| growth.fences.iter().map(|fence| fence.0).collect());
            let (creation, expansions) = (command.encode().into(), fences.map(|offsets| Fences { offsets }).collect());
            propose(RestoredTopic {
                source: topic.id.0,
                creation,
                expansions,
                work_groups,
                // Under another name it is an ordinary queue.
                amqp: declaration(port, topic).filter(|_| name == topic.name),
                notes,
            })
            .await
        }
        Err(error) => Err(error),
    };
    match result {
        Err(error)
            if matches!(error.kind, ErrorKind::TopicExists | ErrorKind::InvalidSetting | ErrorKind::InvalidRequest) =>
        {
            leave_out(error).await
        }
        result => result.map_err(|error| Error::new(error.kind, format!("topic {name}: {}", error.message))),
    }
}
