//! Carries out the catalog's restore. Every stage can be repeated, so an attempt continues where the last one stopped.
//!
//! Topics are created first, then their group offsets are set, and then each partition's leader appends its records
//! through Raft. A topic takes requests only once all of that is done.

mod offsets;
mod partitions;
mod topics;

use lockgate_catalog::archive::{BackupAction, Restore};
use lockgate_catalog::{Command, TopicView, amqp, backup};
use lockgate_wire::{Error, ErrorKind};

use self::partitions::Loader;
pub(super) use self::topics::{creation, topics};
use super::port::Port;
use super::reader::Reader;
use crate::format::PointName;
use crate::store::Failure;

const RETRY_MS: u64 = 2_000;

/// Runs until the restore has ended.
pub(super) async fn run(port: Port, restore: Restore) {
    port.board().restore = (restore.id, Default::default());
    while let Err(error) = attempt(&port, &restore).await {
        let advice =
            if error.kind == ErrorKind::StorageFailed { "; `lockgate backup restore --cancel` gives up" } else { "" };
        port.board().restore.1.error = error.message + advice;
        port.clock.sleep(RETRY_MS).await;
    }
}

async fn attempt(port: &Port, restore: &Restore) -> Result<(), Error> {
    let reader = Reader { port, source: &restore.source };
    let point = PointName::parse(&restore.root).ok_or_else(|| Failure::malformed(&restore.root))?;
    let (root, catalog) = reader.contents(&point).await?;
    let (source, created) = (catalog.view(), || port.view().backups.running_restore().map(|one| one.topics.clone()));
    let earlier = created().unwrap_or_default();
    if restore.topic.is_empty() && earlier.is_empty() {
        let (set, time) = (source.settings.values.clone(), port.now().wall);
        port.propose(backup::restore_access(&catalog, time)).await?;
        port.propose(Command::ChangeSettings { set, if_version: None, time }).await?;
    }
    for topic in topics(restore, &root, &source).filter(|topic| !earlier.contains_key(&topic.id.0)) {
        let name = if restore.name.is_empty() { &topic.name } else { &restore.name };
        let oldest_ms = root.parts_of(topic.id).iter().map(|part| part.time_ms).fold(point.time.0, i64::min);
        topics::create(port, &source, topic, name, point.time.0.saturating_sub(oldest_ms)).await?;
    }
    let loader =
        Loader { reader, archive: point.archive, root: &root, source: &source, ids: created().unwrap_or_default() };
    offsets::restore(&loader).await?;
    loader.run().await?;
    // Last, or publishes to an existing exchange would wait for the queues that are being restored.
    let ids = created().unwrap_or_default();
    let is_restored = |topic: &TopicView| {
        ids.get(&topic.id.0).is_some_and(|id| *id != 0) && (restore.name.is_empty() || restore.name == topic.name)
    };
    let commands = amqp::restore_commands(&source, is_restored, restore.topic.is_empty(), port.now().wall);
    for command in commands {
        port.propose(command).await?;
    }
    port.log(format!(
        "the restore of point {} has ended; retention is on hold until `lockgate backup release`",
        point.id()
    ));
    port.change(BackupAction::EndRestore(())).await
}
