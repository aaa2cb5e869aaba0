//! The objects that the operator gives up, and what a restore loses with each.

use lockgate_catalog::archive::{Restore, SkippedObject};
use lockgate_wire::Error;
use lockgate_wire::name::shown;

use crate::coordinator::invalid;
use crate::coordinator::reader::Reader;
use crate::format::{ObjectName, Part, PointName, archive_directory, is_among, pack_key, parse_pack_key};
use crate::store::{Failure, FailureKind};

/// Checks that each of these keys names an object that the restore needs and cannot read.
pub(in crate::coordinator) async fn lost_objects(
    reader: Reader<'_>,
    point: &PointName,
    restore: &Restore,
    keys: &[String],
) -> Result<Vec<SkippedObject>, Error> {
    if keys.is_empty() || restore.is_done {
        return Ok(Vec::new());
    }
    let ((root, catalog), mut lost) = (reader.contents(point).await?, Vec::new());
    let source = catalog.view();
    let describe = |key: &str| {
        if let Some(pack) = parse_pack_key(key).filter(|pack| pack_key(point.archive, *pack) == key) {
            let emptied = root.parts.iter().filter(|part| part.location.is_some_and(|one| one.pack == pack)).count();
            return Some(match emptied {
                0 => "each partition lacks the records that it had in this pack".to_owned(),
                _ => format!("{emptied} partitions of the point lack all their data"),
            });
        }
        let (id, name) = ObjectName::parse(key).filter(|_| key.starts_with(&archive_directory(point.archive)))?;
        let (topic, part) = (source.topic(id.topic)?, root.parts_of(id.topic).get(id.partition as usize)?);
        let what = loss(point.archive, part, key, &name)?;
        if topic.is_system() {
            return Some("some consumer groups' offsets are lost".to_owned());
        }
        let is_wanted = restore.topic.is_empty() || restore.topic == topic.name;
        is_wanted.then(|| format!("partition {} of topic {} lacks {what}", id.partition, topic.name))
    };
    for key in keys.iter().filter(|key| !restore.skipped.contains(key)) {
        let unknown =
            || format!("this restore needs no object {}; `lockgate backup verify` names lost ones", shown(key));
        let note = format!("skipped object {key}: {}", describe(key).ok_or_else(|| invalid(unknown()))?);
        match reader.get(key).await {
            // A pack as a whole never passes authentication.
            Err(Failure { kind: FailureKind::Damaged, .. }) if parse_pack_key(key).is_some() => {
                return Err(invalid(format!(
                    "pack {key} exists; skip only the members that `lockgate backup verify` names"
                )));
            }
            Err(Failure { kind: FailureKind::Missing | FailureKind::Damaged, .. }) => {}
            Err(failure) => return Err(failure.into()),
            Ok(_) => return Err(invalid(format!("object {key} can be read; restore without skipping it"))),
        }
        lost.push(SkippedObject { key: key.clone(), note });
    }
    Ok(lost)
}

/// `None`: the object is not one of this part.
fn loss(archive: u64, part: &Part, key: &str, name: &ObjectName) -> Option<String> {
    match name {
        ObjectName::Extent { generation, range } => {
            let (start, end) = (range.start.max(part.start), range.end.min(part.end));
            (*generation == part.generation && start < end).then(|| format!("offsets {start} to {}", end - 1))
        }
        ObjectName::State(_) => lacks_state(archive, part, &[key.to_owned()]).then(|| "all its data".to_owned()),
    }
}

/// Whether a piece of the state is skipped. The others alone would give truncated collections, and wrong settlements and
/// transaction outcomes.
pub(super) fn lacks_state(archive: u64, part: &Part, skipped: &[String]) -> bool {
    (0..part.pieces).any(|number| is_among(skipped, &part.piece_key(archive, number)))
}
