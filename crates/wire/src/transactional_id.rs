//! What clients and brokers agree on about Kafka's transactional ids: their full form and their coordinator.

use crate::group::GROUPS_PARTITIONS;
use crate::name::{TopicName, shown};
use crate::partitioner::partition_of_key;
use crate::{Error, ErrorKind};

/// The longest id, without its tenant and namespace.
pub const MAX_ID_BYTES: usize = 1_024;
/// The most partitions of one transaction.
pub const MAX_PARTITIONS: usize = 50_000;

/// Checks the form `TENANT/NAMESPACE/ID`, where the id is any text.
pub fn check(full: &str) -> Result<(), Error> {
    let (namespace, id) = full.match_indices('/').nth(1).map_or((full, ""), |(at, _)| (&full[..at], &full[at + 1..]));
    if !(1..=MAX_ID_BYTES).contains(&id.len()) {
        let message = format!(
            "transactional id {} has {} bytes after TENANT/NAMESPACE/; use 1 to {MAX_ID_BYTES}",
            shown(full),
            id.len()
        );
        return Err(Error::new(ErrorKind::InvalidName, message).with_limit(MAX_ID_BYTES as u64));
    }
    TopicName::parse(&format!("{namespace}/x")).map(drop)
}

/// The partition of [`GROUPS_TOPIC`](crate::group::GROUPS_TOPIC) that coordinates an id in its full form.
pub fn coordinator_of(full: &str) -> u32 {
    partition_of_key(full.as_bytes(), GROUPS_PARTITIONS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_any_bounded_text_in_a_namespace() {
        for valid in ["t/n/a", "t/n/a/b: ö", &format!("t/n/{}", "x".repeat(MAX_ID_BYTES))] {
            assert_eq!(check(valid), Ok(()));
        }
        for invalid in ["a", "t/a", "t/n/", "t t/n/a", &format!("t/n/{}", "x".repeat(MAX_ID_BYTES + 1))] {
            assert_eq!(check(invalid).unwrap_err().kind, ErrorKind::InvalidName, "{invalid}");
        }
    }
}
