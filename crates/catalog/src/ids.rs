//! The counters that ids come from. They only grow, they are part of the replicated state, and a refused command takes
//! nothing from them: the one who applies works on a copy and keeps it when all went well.

use lockgate_wire::{Error, ErrorKind, GroupId, ProducerId, ReplicaId, TopicId, WallMs};

use crate::limits::{MAX_ID, PRODUCER_IDS_PER_SECOND};

/// How many ids of each sort were handed out. Topics, groups and replicas count from 1 (0 is nobody, group 0 the
/// metadata), producers from the time at which they are given.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Ids {
    pub(crate) topics: u64,
    pub(crate) groups: u64,
    pub(crate) replicas: u64,
    pub(crate) producers: u64,
}

impl Ids {
    pub(crate) fn topic(&mut self) -> Result<TopicId, Error> {
        take(&mut self.topics, 1, "topic").map(|before| TopicId(before + 1))
    }

    pub(crate) fn group(&mut self) -> Result<GroupId, Error> {
        take(&mut self.groups, 1, "group").map(|before| GroupId(before + 1))
    }

    pub(crate) fn replica(&mut self) -> Result<ReplicaId, Error> {
        take(&mut self.replicas, 1, "replica").map(|before| ReplicaId(before + 1))
    }

    /// A block of producer ids: its first one.
    ///
    /// Producers outlive a catalog that begins anew, or is put back from a copy. Did it count from where that is, two of them would
    /// have one id, and what one sends would be taken for what the other has sent.
    pub(crate) fn producers(&mut self, count: u32, time: WallMs, skips_local: bool) -> Result<ProducerId, Error> {
        let seconds = u64::try_from(time.0 / 1_000).unwrap_or(0).min(u32::MAX.into());
        let mut counter = self.producers.max(seconds * PRODUCER_IDS_PER_SECOND);
        if skips_local && counter % PRODUCER_IDS_PER_SECOND + u64::from(count) > PRODUCER_IDS_PER_SECOND / 2 {
            counter = counter.next_multiple_of(PRODUCER_IDS_PER_SECOND);
        }
        let first = take(&mut counter, count.into(), "producer")?;
        self.producers = counter;
        Ok(ProducerId(i64::try_from(first).expect("no counter goes above MAX_ID, which fits")))
    }
}

/// Moves the counter on by `count` and returns where it stood.
fn take(counter: &mut u64, count: u64, what: &str) -> Result<u64, Error> {
    let before = *counter;
    let after = before.saturating_add(count);
    if after > MAX_ID {
        let message = format!("the cluster has run out of {what} ids: {before} of at most {MAX_ID} are allocated");
        return Err(Error::new(ErrorKind::LimitReached, message).with_limit(MAX_ID));
    }
    *counter = after;
    Ok(before)
}
