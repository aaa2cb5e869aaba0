//! Partitions are added in two steps. The first makes them; then every old partition puts a fence into its log, behind which it
//! takes nothing that was partitioned under an older version. The second step knows all fences and opens the new version.

use lockgate_wire::name::TopicName;
use lockgate_wire::{Error, ErrorKind, NodeId, Offset, PartitionId, TopicId};

use super::topic::{assign, check_constraints, check_partitions_room, check_placement, find};
use crate::access::quota;
use crate::limits::{MAX_GROWTHS_PER_TOPIC, MAX_PARTITIONS_PER_TOPIC};
use crate::{Catalog, Growth, Outcome, TopicKind, TopicView};

impl Catalog {
    pub(crate) fn add_partitions(
        &mut self,
        name: &str,
        partitions: u32,
        placement: &[Vec<NodeId>],
        is_manual: bool,
    ) -> Result<Outcome, Error> {
        let topic = find(&self.view, &TopicName::parse(name)?)?.clone();
        check_growth(&topic, partitions)?;
        let before = topic.partitions.len() as u32;
        check_placement(&self.view, partitions - before, topic.replication_factor, placement)?;
        check_constraints(&self.view, &topic.config, placement)?;
        check_partitions_room(&self.view, placement.len())?;
        quota::check_partitions(&self.view, &topic.name, placement.len())?;
        let mut ids = self.ids;
        let mut grown = TopicView::clone(&topic);
        for (partition, nodes) in (before..).zip(placement) {
            grown.partitions.push(assign(&mut ids, PartitionId { topic: topic.id, partition }, nodes, is_manual)?);
        }
        self.ids = ids;
        grown.growths.push(Growth { version: topic.partitioning_version + 1, before, fences: Vec::new() });
        grown.version = self.applied.0;
        self.view.put_topic(grown);
        Ok(Outcome::PartitionsAdded { topic: topic.id })
    }

    pub(crate) fn open_partitions(&mut self, id: TopicId, version: u32, fences: &[Offset]) -> Result<Outcome, Error> {
        let refuse =
            |kind, why: &str| Err(Error::new(kind, format!("partitions of topic {id} cannot be opened: {why}")));
        let Some(topic) = self.view.topic(id) else { return refuse(ErrorKind::TopicNotFound, "it was deleted") };
        let mut grown = TopicView::clone(topic);
        match grown.growths.last_mut() {
            Some(growth)
                if (growth.version, growth.before as usize) == (version, fences.len()) && growth.fences.is_empty() =>
            {
                growth.fences = fences.to_vec();
            }
            _ => return refuse(ErrorKind::InvalidRequest, "no matching partition expansion is in progress"),
        }
        (grown.partitioning_version, grown.version) = (version, self.applied.0);
        self.view.put_topic(grown);
        Ok(Outcome::PartitionsOpened { topic: id })
    }
}

/// A topic may be given so many partitions now.
pub(crate) fn check_growth(topic: &TopicView, partitions: u32) -> Result<(), Error> {
    let (name, there) = (&topic.name, topic.partitions.len() as u32);
    if topic.kind == TopicKind::Cache {
        let message = format!("{name} is a cache, whose partition count is fixed; create another with more partitions");
        return Err(Error::new(ErrorKind::NotSupported, message));
    }
    if topic.growing().is_some() {
        let message = format!("a partition expansion of topic {name} is in progress; retry when it completes");
        return Err(Error::new(ErrorKind::Overloaded, message));
    }
    if partitions <= there || partitions > MAX_PARTITIONS_PER_TOPIC {
        let message = format!(
            "topic {name} cannot have {partitions} partitions: it has {there}, and the count can only increase, up to \
             {MAX_PARTITIONS_PER_TOPIC}"
        );
        return Err(Error::new(ErrorKind::InvalidRequest, message).with_limit(MAX_PARTITIONS_PER_TOPIC.into()));
    }
    if topic.growths.len() >= MAX_GROWTHS_PER_TOPIC {
        let message = format!(
            "topic {name} has reached the limit of {MAX_GROWTHS_PER_TOPIC} partition expansions; create a new topic"
        );
        return Err(Error::new(ErrorKind::InvalidRequest, message).with_limit(MAX_GROWTHS_PER_TOPIC as u64));
    }
    Ok(())
}
