//! A topic is given partitions: records that are not appended go where their keys are now.
//!
//! Under the old partitioning the broker takes nothing more, and says so. Nothing new is sent until it is clear of everything
//! that was sent whether it was appended; then all that was not is sent over in the order in which it came, so that the records
//! of a key keep theirs.

use lockgate_wire::MonoTime;
use lockgate_wire::batch::{MAX_DECOMPRESSED_BYTES, Record, decode};
use lockgate_wire::partitioner::partition_of_key;

use super::Producer;
use super::batch::ReadyBatch;
use super::partition::Partition;
use crate::core::call::Calls;
use crate::core::context::Context;
use crate::core::ids::BatchId;
use crate::core::{Output, Ticket, Topic};
use crate::error::ClientError;

impl Producer {
    /// The topic has these partitions now.
    pub(in crate::core) fn grow(&mut self, context: &mut Context, calls: &mut Calls, topic: &Topic) {
        if topic.partitioning_version > self.terms.topic.partitioning_version {
            self.grown = Some(topic.clone());
            self.terms.is_growing = true;
            self.send_over(context, calls);
        }
    }

    /// Goes over to the new partitions, if there are any and everything that was sent is accounted for.
    pub(super) fn send_over(&mut self, context: &mut Context, calls: &mut Calls) {
        let is_clear = |partition: &Partition| partition.is_clear(&self.terms);
        if self.grown.is_none() || !self.partitions.iter().all(is_clear) {
            return;
        }
        let Some(topic) = self.grown.take() else { return };
        let mut batches: Vec<(u32, ReadyBatch)> = Vec::new();
        for (number, partition) in (0..).zip(&mut self.partitions) {
            batches.extend(partition.take_back(context).into_iter().map(|batch| (number, batch)));
        }
        batches.sort_by_key(|(_, ready)| ready.batch.id);
        self.partitions.extend((self.terms.topic.partitions..topic.partitions).map(Partition::new));
        (self.terms.topic, self.terms.is_growing) = (topic, false);
        batches.into_iter().for_each(|(from, batch)| self.move_batch(context, from, batch));
        // What a flush waits for may be in the newest batch.
        let newest = self.unresolved.last().copied();
        self.flushes.iter_mut().for_each(|(_, last)| *last = newest);
        for partition in 0..self.terms.topic.partitions {
            if !self.flushes.is_empty() {
                self.partitions[partition as usize].close_open();
            }
            self.pump(context, calls, partition);
        }
    }

    /// Takes the records of a batch anew. Those without a key, and those that were sent to a partition by its number, stay.
    fn move_batch(&mut self, context: &mut Context, from: u32, ready: ReadyBatch) {
        let ReadyBatch { batch, contents } = ready;
        self.unresolved.remove(&batch.id);
        let decoded = decode(contents.encode(None), MAX_DECOMPRESSED_BYTES).expect("this producer made the batch");
        let mut to = Vec::with_capacity(decoded.records.len());
        for (index, (_, record)) in (0..).zip(&decoded.records) {
            let is_directed = batch.directed.binary_search(&index).is_ok();
            let partition = match record.routing_key() {
                Some(key) if !is_directed => partition_of_key(key, self.terms.topic.partitions),
                _ => from,
            };
            let ticket = self.put(context, (partition, is_directed), batch.created, record);
            to.push(ticket.expect("a record that was taken fits a batch"));
        }
        context.output(Output::BatchMoved { batch: batch.id, to });
    }

    /// Puts a record into its partition, as if it had come `since`.
    pub(super) fn put(
        &mut self,
        context: &mut Context,
        (partition, is_directed): (u32, bool),
        since: MonoTime,
        record: &Record,
    ) -> Result<Ticket, ClientError> {
        let unresolved = &mut self.unresolved;
        let new_id = || {
            let id = BatchId(context.new_id());
            unresolved.insert(id);
            id
        };
        let place = &mut self.partitions[partition as usize];
        place.push(&self.terms, since, record, is_directed, new_id)
    }
}
