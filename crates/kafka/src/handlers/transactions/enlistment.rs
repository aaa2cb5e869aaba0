//! Adds partitions to a transaction at their first write, as clients expect since KIP-890.

use std::collections::{BTreeMap, BTreeSet};

use lockgate_wire::proto::TopicPartitions;

use super::Caller;
use crate::context::Cx;
use crate::errors::{Code, Failure, Outcome};

/// The partitions that this connection has added to a transaction. Each transaction has its own epoch.
#[derive(Default)]
pub(crate) struct Enlistment {
    caller: Option<Caller>,
    partitions: BTreeSet<(u64, u32)>,
}

impl Enlistment {
    /// A partition has rejected a write as outside its transaction. The client's retry then asks the coordinator.
    pub(crate) fn forget(&mut self) {
        *self = Self::default();
    }
}

/// The failure is in the form that a write's response takes.
pub(crate) async fn enlist(cx: &Cx, caller: &Caller, mut partitions: BTreeSet<(u64, u32)>) -> Outcome<()> {
    let mut known = cx.enlistment.take();
    if known.caller.as_ref() != Some(caller) {
        known = Enlistment { caller: Some(caller.clone()), partitions: BTreeSet::new() };
    }
    partitions.retain(|partition| !known.partitions.contains(partition));
    let mut topics = BTreeMap::<u64, Vec<u32>>::new();
    partitions.iter().for_each(|(topic, partition)| topics.entry(*topic).or_default().push(*partition));
    if !topics.is_empty() {
        let topics = topics.into_iter().map(|(topic_id, partitions)| TopicPartitions { topic_id, partitions });
        caller.add(cx, topics.collect()).await.map_err(|Failure { code, message }| match code {
            Code::ProducerFenced => Failure::new(Code::InvalidProducerEpoch, message),
            Code::NotCoordinator | Code::CoordinatorLoadInProgress | Code::ConcurrentTransactions => {
                Failure::new(Code::NotEnoughReplicas, message)
            }
            code => Failure { code, message },
        })?;
    }
    known.partitions.extend(partitions);
    cx.enlistment.replace(known);
    Ok(())
}
