//! A store in memory, for tests and the simulator.

use std::collections::BTreeMap;

use bytes::Bytes;
use lockgate_wire::WallMs;

use super::{Entry, Failure, FailureKind, Member, Operation, Outcome, Response, SEAL_BYTES};

/// Small, so that listings have several pages.
const PAGE_ENTRIES: usize = 40;

/// See the module.
#[derive(Clone, Default)]
pub struct MemoryStore {
    /// The plaintext of each object, and when it was stored.
    pub objects: BTreeMap<String, (Bytes, WallMs)>,
    /// The last key of each page that was not the last.
    cursors: Vec<String>,
}

impl MemoryStore {
    /// Executes an operation at this time.
    pub fn execute(&mut self, operation: &Operation, now: WallMs) -> Outcome {
        match operation {
            Operation::Put { key, pieces } => drop(self.objects.insert(key.clone(), (pieces.concat().into(), now))),
            Operation::PutPack { key, members } => {
                let sealed = members.iter().flat_map(|(_, pieces)| [vec![0; SEAL_BYTES], pieces.concat()]);
                self.objects.insert(key.clone(), (sealed.flatten().collect(), now));
            }
            Operation::Get { key } => return self.get(key).map(Response::Object),
            Operation::List { directory, cursor } => return Ok(self.list(&format!("{directory}/"), *cursor)),
            Operation::Delete { keys } => keys.iter().for_each(|key| drop(self.objects.remove(key))),
        }
        Ok(Response::Done)
    }

    /// An object's content.
    pub fn get(&self, key: &str) -> Result<Bytes, Failure> {
        if let Some(Member { pack, range, .. }) = Member::parse(key) {
            return Ok(self.get(&pack)?.slice(range.start as usize + SEAL_BYTES..range.end as usize));
        }
        let missing = || Failure { kind: FailureKind::Missing, message: format!("object {key} is missing") };
        self.objects.get(key).map(|(bytes, _)| bytes.clone()).ok_or_else(missing)
    }

    fn list(&mut self, prefix: &str, cursor: Option<u64>) -> Response {
        let after = cursor.map_or(prefix, |cursor| &self.cursors[cursor as usize]).to_owned();
        let later = self.objects.range(after.clone()..).filter(|(key, _)| **key != after);
        let page = later.take_while(|(key, _)| key.starts_with(prefix)).take(PAGE_ENTRIES);
        let entries: Vec<_> =
            page.map(|(key, (_, modified))| Entry { key: key.clone(), modified: *modified }).collect();
        let cursor = entries.get(PAGE_ENTRIES - 1).map(|last| {
            self.cursors.push(last.key.clone());
            self.cursors.len() as u64 - 1
        });
        Response::Listing { entries, cursor }
    }
}
