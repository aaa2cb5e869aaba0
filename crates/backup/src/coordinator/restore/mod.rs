//! Carries out the catalog's restore. Every stage can be repeated, so an attempt continues where the last one stopped.
//!
//! First it creates the topics, the AMQP definitions and the group offsets, while the catalog reserves their names. Then
//! each partition's leader appends its records through Raft. A topic takes requests only once all of that is done.

mod lost;
mod offsets;
mod partitions;
mod topics;

use lockgate_catalog::archive::{BackupAction, Restore};
use lockgate_catalog::{Command, TopicView, amqp, backup};
use lockgate_wire::{Error, ErrorKind};

pub(super) use self::lost::lost_objects;
use self::partitions::Loader;
pub(super) use self::topics::{check_memory, check_placement, creation, topics};
use super::port::Port;
use super::reader::Reader;
use crate::format::PointName;
use crate::store::Failure;

const RETRY_MS: u64 = 2_000;
const STORAGE_ADVICE: &str = "; `lockgate backup verify` names all lost objects; repeat the command with `--skip-object KEY` \
     to go on without one, or give up with `lockgate backup restore --cancel`";

/// Runs until the restore has ended.
pub(super) async fn run(port: Port, restore: Restore) {
    port.board().restore = (restore.id, Default::default());
    while let Err(error) = attempt(&port, &restore).await {
        report(&port, &error);
        port.clock.sleep(RETRY_MS).await;
    }
}

fn report(port: &Port, error: &Error) {
    let is_of_store = matches!(error.kind, ErrorKind::StorageFailed | ErrorKind::InvalidRequest);
    port.board().restore.1.error = format!("{}{}", error.message, if is_of_store { STORAGE_ADVICE } else { "" });
}

async fn attempt(port: &Port, restore: &Restore) -> Result<(), Error> {
    let reader = Reader { port, source: &restore.source };
    let point = PointName::parse(&restore.root).ok_or_else(|| Failure::malformed(&restore.root))?;
    let (root, catalog) = reader.contents(&point).await?;
    let (source, current) = (catalog.view(), || port.view().backups.running_restore().cloned().unwrap_or_default());
    let earlier = current().topics;
    if restore.topic.is_empty() && earlier.is_empty() {
        let (set, time) = (source.settings.values.clone(), port.now().wall);
        port.propose(backup::restore_access(&catalog, time)).await?;
        port.propose(Command::ChangeSettings { set, if_version: None, time }).await?;
        if let Some(command) = backup::adopt_defaults(&port.view(), &source, time) {
            port.propose(command).await?;
        }
    }
    for topic in topics(restore, &root, &source).filter(|topic| !earlier.contains_key(&topic.id.0)) {
        let name = if restore.name.is_empty() { &topic.name } else { &restore.name };
        let oldest_ms = root.parts_of(topic.id).iter().map(|part| part.time_ms).fold(point.time.0, i64::min);
        topics::create(port, &source, topic, name, point.time.0.saturating_sub(oldest_ms)).await?;
    }
    let loader = Loader { reader, archive: point.archive, root: &root, source: &source, restore: current() };
    offsets::restore(&loader).await?;
    // A later attempt must not bring back a binding that a client has removed.
    if restore.topic.is_empty() && loader.restore.is_defined != Some(true) {
        bind(&loader).await?;
    }
    if loader.restore.is_defined == Some(false) {
        port.change(BackupAction::Defined(restore.id)).await?;
    }
    loader.run().await?;
    port.log(format!(
        "the restore of point {} has ended; retention is on hold until `lockgate backup release`",
        point.id()
    ));
    port.change(BackupAction::EndRestore(())).await
}

/// Adds the exchanges and the bindings, and waits until every broker routes by them.
async fn bind(Loader { reader, source, restore, .. }: &Loader<'_>) -> Result<(), Error> {
    let is_restored =
        |topic: &TopicView| restore.topics.get(&topic.id.0).is_some_and(|id| *id != 0) && restore.name == restore.topic;
    for command in amqp::restore_commands(source, is_restored, restore.topic.is_empty(), reader.port.now().wall) {
        reader.port.propose(command).await?;
    }
    Ok(())
}
