//! A cluster whose nodes all start at a new site may be a copy. It deletes no object that the store had by then.

use std::collections::BTreeSet;

use super::Verdict;

/// The invariant's name.
pub const NAME: &str = "copies_keep_inherited_objects";

/// Checks a deletion. No workload claims the archive.
pub fn check(inherited: &BTreeSet<String>, deleted: &[String]) -> Verdict {
    let found = deleted.iter().find(|key| inherited.contains(*key));
    found.map_or(Ok(()), |key| Err(format!("{key} is deleted, but was written at another site")))
}
