//! Finds out whether the losses that INFO reveals concern the keys that a pattern selects.

use std::collections::BTreeSet;

use bytes::Bytes;
use lockgate_wire::cache::DATABASES;

use super::client::{Redis, Reply, word};
use super::info::Info;
use super::job::Selection;
use super::keys::SourceScan;
use crate::fault::Fault;
use crate::{Finding, Severity};

/// The databases in which a selected key would lose data.
#[derive(Default)]
pub(super) struct Losses(BTreeSet<u32>);

impl Losses {
    /// Scans only the databases that are in doubt.
    pub(super) async fn find(source: &mut Redis, info: &Info, selection: &Selection) -> Result<Self, Fault> {
        let mut affected = BTreeSet::new();
        for (database, _) in info.losses(selection).into_iter().filter(|(_, finding)| !finding.is_error()) {
            let mut scan = SourceScan::new(vec![database], selection);
            while let Some((_, names)) = scan.next(source).await? {
                if !names.is_empty() && (database >= DATABASES || has_field_ttls(source, &names).await?) {
                    affected.insert(database);
                    break;
                }
            }
        }
        Ok(Self(affected))
    }

    pub(super) fn findings(&self, info: &Info, selection: &Selection) -> Vec<Finding> {
        let rate = |(database, finding)| match self.0.contains(&database) {
            true => Finding { severity: Severity::Error, ..finding },
            false => finding,
        };
        info.losses(selection).into_iter().map(rate).collect()
    }
}

async fn has_field_ttls(source: &mut Redis, names: &[Bytes]) -> Result<bool, Fault> {
    let mut cursors = Vec::from_iter(names.iter().map(|name| (name.clone(), word(0))));
    while !cursors.is_empty() {
        let scans =
            Vec::from_iter(cursors.drain(..).map(|(name, cursor)| vec![word("HSCAN"), name, cursor, word("NOVALUES")]));
        let mut reads = Vec::new();
        for (scan, reply) in scans.iter().zip(source.pipeline(&scans).await?) {
            let Some(reply) = source.unless_gone(reply)? else { continue };
            let Reply::Array(page) = &reply else { return Err(source.unexpected(&reply)) };
            let [Reply::Text(cursor), Reply::Array(fields)] = &page[..] else { return Err(source.unexpected(&reply)) };
            cursors.extend((cursor != "0").then(|| (scan[1].clone(), cursor.clone())));
            let head = [word("HPTTL"), scan[1].clone(), word("FIELDS"), word(fields.len())];
            reads.extend(
                (!fields.is_empty()).then(|| head.into_iter().chain(fields.iter().filter_map(Reply::text)).collect()),
            );
        }
        for reply in source.pipeline(&reads).await? {
            if let Some(Reply::Array(ttls)) = source.unless_gone(reply)?
                && ttls.iter().any(|ttl| matches!(ttl, Reply::Integer(0..)))
            {
                return Ok(true);
            }
        }
    }
    Ok(false)
}
