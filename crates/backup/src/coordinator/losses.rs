//! The objects that the collector or a verification could not read. The catalog records them for later leaders.

use lockgate_catalog::ClusterView;
use lockgate_catalog::archive::{Archive, BackupAction, Losses, LostObject, MAX_LOSSES};
use lockgate_wire::Error;

use super::board::Board;
use super::invalid;
use super::inventory::Inventory;
use super::port::Port;
use super::reader::Reader;
use crate::format::{ObjectName, Part, PointName, Root, stored_key};
use crate::store::{Failure, FailureKind};

/// What becomes of a known loss after a check.
pub(super) enum Review {
    Keep,
    /// It ends if the object can be read.
    Read,
    Forget,
}

/// What one check has found.
#[derive(Default)]
pub(super) struct Findings(Vec<LostObject>);

impl Findings {
    /// Returns a failure that says nothing about the object.
    pub(super) fn add(&mut self, key: &str, failure: Failure) -> Result<(), Failure> {
        if !matches!(failure.kind, FailureKind::Missing | FailureKind::Damaged) {
            return Err(failure);
        }
        self.push(LostObject {
            key: key.into(),
            is_missing: failure.kind == FailureKind::Missing,
            message: failure.message,
        });
        Ok(())
    }

    fn push(&mut self, object: LostObject) {
        if !self.is_full() && self.0.iter().all(|other| other.key != object.key) {
            self.0.push(object);
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.0.len() >= MAX_LOSSES
    }

    /// Adds these to an archive's losses, and reviews the earlier ones.
    pub(super) async fn record(
        mut self,
        port: &Port,
        archive: u64,
        review: impl Fn(&LostObject) -> Review,
    ) -> Result<(), Error> {
        let view = port.view();
        let before = known(&port.board(), &view, archive);
        if view.archive().is_none_or(|own| own.id != archive && !view.stages_restores())
            || (self.0.is_empty() && before.is_empty())
        {
            return Ok(());
        }
        let mut ended = Vec::new();
        for object in before {
            // A check does not reach the objects behind a lost page.
            match review(&object) {
                Review::Forget => ended.push(object),
                Review::Read => match Reader::own(port).get(&object.key).await {
                    Ok(_) => ended.push(object),
                    Err(failure) => self.add(&object.key, failure)?,
                },
                Review::Keep => {}
            }
        }
        // Another check may have added some meanwhile.
        let latest = known(&port.board(), &view, archive);
        latest.into_iter().filter(|object| !ended.contains(object)).for_each(|object| self.push(object));
        let losses = Losses { archive, objects: self.0 };
        port.board().losses = Some(losses.clone());
        if view.stages_restores() { port.change(BackupAction::RecordLosses(losses)).await } else { Ok(()) }
    }
}

fn known(board: &Board, view: &ClusterView, archive: u64) -> Vec<LostObject> {
    let recorded = view.archive().into_iter().flat_map(Archive::all_losses);
    let latest = board.losses.iter().chain(recorded).find(|losses| losses.archive == archive);
    latest.map(|losses| losses.objects.clone()).unwrap_or_default()
}

pub(super) fn warning(board: &Board, view: &ClusterView) -> Option<String> {
    Some(format!(
        "backup points are damaged (see `lockgate backup list`): {}; put the object back and run `lockgate backup verify --point \
         ID`, or run `lockgate backup create --full`",
        known(board, view, view.archive()?.id).first()?.message
    ))
}

/// The part of a point that may consist of this object. It may have the same offsets under another page.
pub(super) fn part_with<'a>(root: &'a Root, key: &str) -> Option<&'a Part> {
    let (id, name) = ObjectName::parse(key)?;
    root.parts_of(id.topic).iter().filter(|part| part.id() == id).find(|part| match &name {
        ObjectName::State(snapshot) => *snapshot == part.snapshot,
        ObjectName::Extent { generation, range } => {
            *generation == part.generation && range.start.max(part.start) < range.end.min(part.end)
        }
    })
}

/// Whether a point in the cluster's own store needs a lost object. Without a known loss, it makes no request.
pub(super) async fn is_damaged(port: &Port, point: &PointName) -> Result<bool, Error> {
    let view = port.view();
    let keys = Vec::from_iter(known(&port.board(), &view, point.archive).into_iter().map(|object| object.key));
    if keys.is_empty() {
        return Ok(false);
    }
    match needs_any(Reader::own(port), point, &keys).await {
        Err(Failure { kind: FailureKind::Missing | FailureKind::Damaged, .. }) => Ok(true),
        result => Ok(result?),
    }
}

async fn needs_any(reader: Reader<'_>, point: &PointName, keys: &[String]) -> Result<bool, Failure> {
    let root = reader.root(point).await?;
    for (key, part) in keys.iter().filter_map(|key| Some((key, part_with(&root, key)?))) {
        let Some((_, ObjectName::Extent { range, .. })) = ObjectName::parse(key) else { return Ok(true) };
        let mut walk = reader.walk(point.archive, part, range.start).await?;
        walk.skipped = keys;
        if walk.next().await?.iter().any(|(key, _)| keys.contains(key)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Fails if a new point needs a lost object. It lists the archive only once one is known.
pub(super) async fn check_new_point(port: &Port, point: &PointName) -> Result<(), Error> {
    let lost = known(&port.board(), &port.view(), point.archive);
    if lost.is_empty() {
        return Ok(());
    }
    let (reader, mut inventory) = (Reader::own(port), Inventory::default());
    inventory.expect(&reader.root(point).await?);
    inventory.list(reader, point.archive, |key| lost.iter().all(|object| stored_key(&object.key) != key)).await?;
    let findings = inventory.check(reader, point.archive).await?;
    let Some(LostObject { message, .. }) = findings.0.first().cloned() else { return Ok(()) };
    findings.record(port, point.archive, |_| Review::Keep).await?;
    Err(invalid(format!(
        "point {} cannot be restored whole: {message}; put the object back, or repeat the command with --full",
        point.id()
    )))
}
