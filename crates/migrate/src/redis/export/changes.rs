//! Detects writes to a cache, also those that leave no difference, such as a job that is queued and taken.

use lockgate_client::Cache;

use crate::fault::Fault;
use crate::link::Link;

/// How often a partition's counters are read to get both from the same moment.
const ATTEMPTS: usize = 5;

/// A partition's version counts writes and expiries.
struct Mark {
    version: u64,
    /// This and the next: the leader's count of expiries just before and after the version was read.
    expired_before: u64,
    expired_after: u64,
}

impl Mark {
    async fn read(link: &Link, cache: &Cache, partition: u32) -> Result<Self, Fault> {
        let mut mark = Self { version: 0, expired_before: 0, expired_after: expired(link, cache, partition).await? };
        for _ in 0..ATTEMPTS {
            mark.expired_before = mark.expired_after;
            mark.version = link.version(cache, partition).await?;
            mark.expired_after = expired(link, cache, partition).await?;
            if mark.expired_before == mark.expired_after {
                break;
            }
        }
        Ok(mark)
    }
}

async fn expired(link: &Link, cache: &Cache, partition: u32) -> Result<u64, Fault> {
    Ok(link.totals_of(cache, partition).await?.usage.map_or(0, |usage| usage.expired))
}

/// The marks of all partitions at the start.
pub(super) struct Changes(Vec<Mark>);

impl Changes {
    pub(super) async fn start(link: &Link, cache: &Cache) -> Result<Self, Fault> {
        let mut marks = Vec::new();
        for partition in 0..cache.topic().partitions {
            marks.push(Mark::read(link, cache, partition).await?);
        }
        Ok(Self(marks))
    }

    /// A new leader restarts the count of expiries, so after a failover they can pass for writes.
    pub(super) async fn are_evident(&self, link: &Link, cache: &Cache) -> Result<bool, Fault> {
        let Self(current) = Self::start(link, cache).await?;
        Ok(current
            .iter()
            .zip(&self.0)
            .any(|(new, old)| new.version.abs_diff(old.version) > new.expired_after.saturating_sub(old.expired_before)))
    }
}
