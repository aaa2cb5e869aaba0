//! What the coordinator's tasks tell each other and the operator, and the status that follows from it.

use std::collections::BTreeMap;

use lockgate_catalog::ClusterView;
use lockgate_catalog::archive::{Losses, Restore};
use lockgate_wire::{Error, PartitionId, TopicId, WallMs, proto};

use crate::BackupSettings;
use crate::format::{PointName, point_id};

/// The held topics that a status names.
const NAMED_MAX: usize = 100;

/// See the module.
#[derive(Default)]
pub(super) struct Board {
    /// Counts the requests for a manual point.
    pub(super) requested: u64,
    /// One of them wants a new archive.
    pub(super) wants_archive: bool,
    /// The last request that has a result, which earlier ones share.
    pub(super) served: Option<(u64, Result<PointName, Error>)>,
    /// The requests whose jobs still run.
    pub(super) waiting: usize,
    /// The roots of the points that are being verified.
    pub(super) verified: Vec<String>,
    pub(super) pending_partitions: u32,
    pub(super) point_error: Option<Error>,
    pub(super) collection_error: Option<String>,
    /// What the steps that are still being repeated have reported.
    pub(super) step_errors: BTreeMap<PartitionId, String>,
    /// The latest in this term. The catalog lacks them until its feature is finalized.
    pub(super) losses: Option<Losses>,
    /// Whether the archive's sites could be checked in this term. `None` before its first point.
    pub(super) is_located: Option<bool>,
    /// The progress of the restore with this id.
    pub(super) restore: (u64, proto::RestoreStatus),
}

impl Board {
    pub(super) fn is_served(&self, request: u64) -> bool {
        self.served.as_ref().map_or(0, |(last, _)| *last) >= request
    }

    /// Adds what only the coordinator knows.
    pub(super) fn complete(&self, view: &ClusterView, status: &mut proto::BackupStatus) {
        status.pending_partitions = self.pending_partitions;
        let step_error = |of_restore: bool| {
            let mut errors =
                self.step_errors.iter().filter(|(id, _)| view.backups.is_restoring(id.topic) == of_restore);
            errors.next().map(|(_, error)| error.clone())
        };
        let point_error = self.point_error.as_ref().map(|error| error.message.clone());
        status.error = step_error(false).or(point_error).or_else(|| self.lasting_error(view)).unwrap_or_default();
        if let Some(restore) = view.backups.restore.as_ref().filter(|restore| restore.id == self.restore.0) {
            let mut progress = self.restore.1.clone();
            progress.error = step_error(true).unwrap_or(progress.error);
            status.restore = Some(describe(restore, progress));
        }
    }

    /// A problem of the store that does not keep points from completing.
    pub(super) fn lasting_error(&self, view: &ClusterView) -> Option<String> {
        super::losses::warning(self, view).or_else(|| self.collection_error.clone())
    }
}

fn describe(restore: &Restore, progress: proto::RestoreStatus) -> proto::RestoreStatus {
    proto::RestoreStatus {
        point: PointName::parse(&restore.root).map(|point| point.id()).unwrap_or_default(),
        topic: restore.topic.clone(),
        name: restore.name.clone(),
        is_done: restore.is_done,
        has_failed: restore.has_failed,
        notes: restore.notes.clone(),
        error: if restore.is_done { String::new() } else { progress.error.clone() },
        ..progress
    }
}

/// Whether a point is of any use. A new cluster's would hide those that it is about to be restored from.
pub(super) fn wants_points(view: &ClusterView) -> bool {
    !is_being_restored(view) && (view.backups.last_point.is_some() || has_open_topic(view))
}

fn is_being_restored(view: &ClusterView) -> bool {
    view.backups.running_restore().is_some_and(|restore| restore.topic.is_empty())
}

fn has_open_topic(view: &ClusterView) -> bool {
    view.topics().any(|topic| !topic.is_system() && !view.backups.is_restoring(topic.id))
}

fn notices(view: &ClusterView) -> Vec<String> {
    let unprotected = "topics take writes, but are not backed up until the cluster's restore has ended";
    let first_point = "topics take writes, but are not backed up until the restored cluster's first point is complete";
    let is_restored = view.backups.restore.as_ref().is_some_and(|restore| restore.is_done && restore.topic.is_empty());
    let inherited = "this cluster may be a copy, because its earlier backups are from other hosts or paths, or from 0.4.0, \
                     so it deletes none of them; run `lockgate backup create --claim` if it has only moved or been \
                     upgraded, or `--full` if it is a copy";
    let unlocated = "expired backups are kept until the cluster feature \"staged restores\" is finalized";
    let all = [
        (view.archive().is_some() && !view.stages_restores(), unlocated),
        (is_being_restored(view) && has_open_topic(view), unprotected),
        (is_restored && has_open_topic(view) && view.backups.last_point.is_none(), first_point),
        (view.archive().is_some_and(|archive| archive.inherited.is_some()), inherited),
    ];
    all.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned()).collect()
}

/// What any node knows from its view. `uptime_ms` is that node's.
pub fn status(view: &ClusterView, settings: &BackupSettings, now: WallMs, uptime_ms: u64) -> proto::BackupStatus {
    let (backups, age_ms) = (&view.backups, |time_ms: i64| now.0.saturating_sub(time_ms).max(0).cast_unsigned());
    let last = backups.last_point;
    let unprotected_ms = || match last {
        Some(point) => age_ms(point.time_ms),
        None => {
            view.topics().find(|topic| !topic.is_system()).map_or(0, |topic| age_ms(topic.created.0).min(uptime_ms))
        }
    };
    let held = backups.holds.iter().filter(|(_, is_restoring)| !**is_restoring);
    let names = held.clone().filter_map(|(id, _)| Some(view.topic(TopicId(*id))?.name.clone()));
    proto::BackupStatus {
        is_enabled: settings.has_store,
        last_point: last.map(|point| proto::BackupPoint {
            id: point_id(point.archive, point.number),
            time_ms: point.time_ms,
            is_manual: point.is_manual,
            is_own: view.archive().is_some_and(|archive| archive.id == point.archive),
            ..Default::default()
        }),
        age_ms: last.map(|point| age_ms(point.time_ms)),
        cache_age_ms: last.filter(|point| point.cache_time_ms < point.time_ms).map(|point| age_ms(point.cache_time_ms)),
        is_overdue: settings.has_store
            && (wants_points(view) || has_open_topic(view))
            && unprotected_ms() > settings.overdue_ms(),
        restore: backups.restore.as_ref().map(|restore| describe(restore, Default::default())),
        notices: if settings.has_store { notices(view) } else { Vec::new() },
        held: held.count() as u32,
        held_topics: names.take(NAMED_MAX).collect(),
        ..Default::default()
    }
}
