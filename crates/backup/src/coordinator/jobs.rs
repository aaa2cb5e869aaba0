//! The operator's requests. Each runs as a task that fills in its response.

use std::cell::RefCell;
use std::rc::Rc;

use lockgate_catalog::archive::{BackupAction, MAX_NOTES, Restore};
use lockgate_catalog::{Catalog, backup, plan};
use lockgate_wire::name::{TopicName, shown};
use lockgate_wire::{Error, ErrorKind, proto};

use super::points::last_point;
use super::port::Port;
use super::reader::Reader;
use super::{contents, invalid, losses, ownership, restore, verify};
use crate::format::{PointName, Root, marker_key};
use crate::store::{Failure, FailureKind};

/// The points in one response.
const LISTED_POINTS_MAX: usize = 5_000;
/// The archives that an error names.
const NAMED_ARCHIVES_MAX: usize = 10;

const NO_POINTS: &str = "the store has no backup points; check its URL";

pub(super) type Response = Rc<RefCell<proto::BackupOk>>;

pub(super) async fn run(port: Port, request: proto::Backup, response: Response) -> Result<(), Error> {
    let reader = Reader { port: &port, source: &request.from };
    let topic = Some(&request.topic).filter(|name| !name.is_empty()).map(|name| TopicName::parse(name)).transpose()?;
    let points = match request.action() {
        proto::BackupAction::Status => Vec::new(),
        proto::BackupAction::Create => {
            if request.claims {
                ownership::claim(&port).await?;
            }
            vec![describe(&port, &create(&port, request.is_full).await?)]
        }
        proto::BackupAction::List if request.topics_after.is_some() => {
            let point = choose(reader, &request, None).await?;
            let page = contents::page(reader, &point, request.topics_after()).await?;
            response.borrow_mut().contents = Some(page);
            vec![describe(&port, &point)]
        }
        proto::BackupAction::List => list(reader, topic.as_ref()).await?,
        proto::BackupAction::Verify => {
            // The listing would hide that its root is lost.
            let point = match last_point(&port).filter(|_| request.from.is_empty() && request.point.is_empty()) {
                Some(point) => point,
                None => choose(reader, &request, None).await?,
            };
            port.board().verified.push(point.key());
            let _pin = port.on_drop(|board| {
                let at = board.verified.iter().position(|root| *root == point.key());
                board.verified.swap_remove(at.expect("it was pinned"));
            });
            verify::run(reader, &point, &response).await?;
            vec![describe(&port, &point)]
        }
        proto::BackupAction::Restore => vec![describe(&port, &start_restore(reader, &request, topic.as_ref()).await?)],
        proto::BackupAction::Cancel => port.change(BackupAction::CancelRestore(())).await.map(|()| Vec::new())?,
        proto::BackupAction::Release => release(&port, topic.as_ref()).await.map(|()| Vec::new())?,
    };
    response.borrow_mut().points = points;
    Ok(())
}

fn describe(port: &Port, point: &PointName) -> proto::BackupPoint {
    let is_own = port.view().archive().is_some_and(|archive| archive.id == point.archive);
    proto::BackupPoint {
        id: point.id(),
        time_ms: point.time.0,
        is_manual: point.is_manual,
        is_own,
        ..Default::default()
    }
}

async fn create(port: &Port, is_full: bool) -> Result<PointName, Error> {
    if !port.settings.has_store {
        let message = "backups need an object store; set object_store.url and object_store.key_file on every node";
        return Err(Error::new(ErrorKind::NotSupported, message));
    }
    let request = {
        let mut board = port.board();
        (board.requested, board.wants_archive) = (board.requested + 1, board.wants_archive || is_full);
        board.waiting += 1;
        board.requested
    };
    // After a failure or an interrupt, a later automatic round must not change the archive unasked.
    let _withdrawal = port.on_drop(|board| {
        board.waiting -= 1;
        board.wants_archive &= board.waiting > 0;
    });
    port.until(None, || port.board().is_served(request)).await;
    let (_, result) = port.board().served.clone().expect("it was waited for");
    let point = result?;
    losses::check_new_point(port, &point).await?;
    Ok(point)
}

async fn list(reader: Reader<'_>, topic: Option<&TopicName>) -> Result<Vec<proto::BackupPoint>, Error> {
    let mut points: Vec<_> = reader.points().await?.into_iter().map(|(point, _)| point).collect();
    // A store reports a mistyped prefix as empty.
    if points.is_empty() && !reader.source.is_empty() {
        return Err(invalid(NO_POINTS.into()));
    }
    points.sort_by_key(|point| point.time);
    points.drain(..points.len().saturating_sub(LISTED_POINTS_MAX));
    // A wrong key should show now, and not when the backup is needed.
    if let Some(newest) = points.last() {
        reader.get(&marker_key(newest.archive)).await?;
    }
    let mut listed = Vec::new();
    for point in &points {
        let mut described = describe(reader.port, point);
        if let Some(topic) = topic {
            match find_topic(reader, point, topic).await {
                Ok(None) => continue,
                Err(failure) if failure.kind == FailureKind::Damaged => described.is_damaged = true,
                found => (described.topic_id, described.topic_bytes) = found?.unzip(),
            }
        }
        described.is_damaged |= reader.source.is_empty() && losses::is_damaged(reader.port, point).await?;
        listed.push(described);
    }
    Ok(listed)
}

/// A topic's id and size in a point.
async fn find_topic(reader: Reader<'_>, point: &PointName, name: &TopicName) -> Result<Option<(u64, u64)>, Failure> {
    let (root, catalog) = match reader.contents(point).await {
        // It has expired since it was listed.
        Err(failure) if failure.kind == FailureKind::Missing => return Ok(None),
        contents => contents?,
    };
    let parts = catalog.view().topic_by_name(name.as_str()).map_or(&[][..], |topic| root.parts_of(topic.id));
    Ok(parts.first().map(|first| (first.topic, parts.iter().map(|part| part.bytes).sum())))
}

/// The point that the request names, or else the newest that has the topic. The cluster's own archive comes first, except
/// for restoring a whole cluster. Among several others, only the operator can tell which is meant.
async fn choose(reader: Reader<'_>, request: &proto::Backup, topic: Option<&TopicName>) -> Result<PointName, Error> {
    let points: Vec<_> = reader.points().await?.into_iter().map(|(point, _)| point).collect();
    if !request.point.is_empty() {
        let unknown =
            || invalid(format!("the store has no point {}; see `lockgate backup list`", shown(&request.point)));
        return points.into_iter().find(|point| point.id() == request.point).ok_or_else(unknown);
    }
    let own = reader.port.view().archive().map(|archive| archive.id);
    let prefers_own = topic.is_some() || request.action() != proto::BackupAction::Restore;
    let (first, second): (Vec<_>, Vec<_>) = points
        .chunk_by(|one, next| one.archive == next.archive)
        .partition(|all| (Some(all[0].archive) == own) == prefers_own);
    for archives in [first, second] {
        let mut found = Vec::new();
        for archive in archives {
            found.extend(newest(reader, archive, topic).await?);
        }
        found.sort_by_key(|point| std::cmp::Reverse(point.time));
        match found[..] {
            [] => {}
            [point] => return Ok(point),
            _ => {
                let ids: Vec<_> = found.iter().take(NAMED_ARCHIVES_MAX).map(PointName::id).collect();
                return Err(invalid(format!(
                    "the store has {} archives; choose with --point. Their last points, newest first: {}",
                    found.len(),
                    ids.join(", ")
                )));
            }
        }
    }
    Err(invalid(match topic.filter(|_| !points.is_empty()) {
        Some(topic) => format!("none of the store's {} points has topic {topic}; check its name", points.len()),
        None => NO_POINTS.into(),
    }))
}

async fn newest(
    reader: Reader<'_>,
    archive: &[PointName],
    topic: Option<&TopicName>,
) -> Result<Option<PointName>, Error> {
    let Some(topic) = topic else { return Ok(archive.last().copied()) };
    for point in archive.iter().rev() {
        // An earlier point would silently lack data.
        let advise = |failure: Failure| match failure.kind {
            FailureKind::Damaged => {
                Failure { message: failure.message + "; or choose another with --point", ..failure }
            }
            _ => failure,
        };
        if find_topic(reader, point, topic).await.map_err(advise)?.is_some() {
            return Ok(Some(*point));
        }
    }
    Ok(None)
}

async fn start_restore(
    reader: Reader<'_>,
    request: &proto::Backup,
    topic: Option<&TopicName>,
) -> Result<PointName, Error> {
    let port = reader.port;
    let name = match topic {
        Some(_) if !request.name.is_empty() => TopicName::parse(&request.name)?.to_string(),
        None if !request.name.is_empty() => return Err(invalid("a new name needs the topic to restore".into())),
        topic => topic.map(ToString::to_string).unwrap_or_default(),
    };
    let topic_name = topic.map(ToString::to_string).unwrap_or_default();
    let mut wanted =
        Restore { id: request.job, source: request.from.clone(), topic: topic_name, name, ..Restore::default() };
    let latest = port.view().backups.restore.clone();
    // A repeated request follows the restore that it has started.
    if let Some(latest) = latest.filter(|latest| !latest.is_done || latest.id == request.job) {
        let is_same = (&latest.source, &latest.topic, &latest.name) == (&wanted.source, &wanted.topic, &wanted.name);
        let point =
            PointName::parse(&latest.root).filter(|point| request.point.is_empty() || point.id() == request.point);
        let point = point.filter(|_| is_same).ok_or_else(|| {
            invalid("another restore is running; see `lockgate backup status`, or end it with `--cancel`".into())
        })?;
        for object in restore::lost_objects(reader, &point, &latest, &request.skipped).await? {
            port.change(BackupAction::Skip(object)).await?;
        }
        return Ok(point);
    }
    let point = choose(reader, request, topic).await?;
    let (root, catalog) = reader.contents(&point).await?;
    (wanted.root, wanted.is_defined) = (point.key(), port.view().stages_restores().then_some(false));
    check_restore(port, &wanted, &root, &catalog)?;
    let lost = restore::lost_objects(reader, &point, &wanted, &request.skipped).await?;
    wanted.has_failed = !lost.is_empty();
    (wanted.skipped, wanted.notes) = lost.into_iter().map(|object| (object.key, object.note)).unzip();
    wanted.notes.truncate(MAX_NOTES);
    port.change(BackupAction::StartRestore(Box::new(wanted))).await?;
    Ok(point)
}

/// Rejects a restore that would overwrite something, or cannot create its topics.
fn check_restore(port: &Port, wanted: &Restore, root: &Root, source: &Catalog) -> Result<(), Error> {
    backup::check_features(&port.view(), &source.view())?;
    if wanted.topic.is_empty() {
        if let Some(what) = backup::obstacle(&port.catalog(), source) {
            return Err(invalid(format!(
                "this cluster is in use: it has the {what}; restore into a new one, or use --topic"
            )));
        }
        return restore::check_memory(port, wanted, root, &source.view());
    }
    let source = source.view();
    let Some(topic) = restore::topics(wanted, root, &source).next() else {
        return Err(invalid(format!("the point has no topic {}; see `lockgate backup list --topic`", wanted.topic)));
    };
    if port.view().topic_by_name(&wanted.name).is_some() {
        let message = format!("topic {} exists, and is never overwritten; choose another name with --as", wanted.name);
        return Err(Error::new(ErrorKind::TopicExists, message));
    }
    let (creation, _) = restore::creation(port, &source, topic, &wanted.name)?;
    restore::check_placement(port, &creation)?;
    plan::check_planned(&port.view(), &creation)
}

async fn release(port: &Port, name: Option<&TopicName>) -> Result<(), Error> {
    let Some(name) = name else { return port.change(BackupAction::Release(0)).await };
    match port.view().topic_by_name(name.as_str()).map(|topic| topic.id) {
        Some(id) if port.view().backups.is_restoring(id) => {
            Err(invalid(format!("topic {name} is still being restored; release it afterwards")))
        }
        Some(id) => port.change(BackupAction::Release(id.0)).await,
        None => Err(Error::new(ErrorKind::TopicNotFound, format!("topic {name} does not exist"))),
    }
}
