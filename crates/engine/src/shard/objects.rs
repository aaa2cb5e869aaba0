//! Results from object stores and reads of logs, dispatched to the components that wait for them.

use lockgate_backup::store::{Outcome, Response};
use lockgate_wire::PartitionId;

use super::Shard;
use crate::api::mesh::Message;
use crate::api::output::{FileToken, ObjectToken};
use crate::config::placement::METADATA_SHARD;
use crate::log::Fetched;
use crate::objects::Packed;
use crate::partition::Completion;
use crate::runtime::{FileOwner, ObjectOwner};

impl Shard {
    pub(super) fn object_done(&mut self, token: ObjectToken, outcome: Outcome) {
        self.objects.log_failure(&self.env, &mut self.outbox, &outcome);
        let metrics = &mut self.outbox.metrics.backup;
        metrics.failures += u64::from(outcome.is_err());
        if let Ok(Response::Object(bytes)) = &outcome {
            metrics.downloaded_bytes += bytes.len() as u64;
        }
        self.dispatch_object(token, outcome);
    }

    pub(super) fn dispatch_object(&mut self, token: ObjectToken, outcome: Outcome) {
        let Some((owner, sent_bytes)) = self.outbox.objects.complete(token) else {
            return self.outbox.bug("an object store request finished that was never started");
        };
        self.outbox.metrics.backup.uploaded_bytes += if outcome.is_ok() { sent_bytes } else { 0 };
        match owner {
            ObjectOwner::Marker => {
                let before = self.env.archive();
                self.objects.marker.done(&mut self.env, outcome);
                if self.env.archive() != before {
                    self.replicas.wake(|partition| partition.replica.is_serving());
                }
            }
            ObjectOwner::Coordinator => {
                self.metadata
                    .iter_mut()
                    .zip([outcome])
                    .for_each(|(one, outcome)| one.backups.object_done(token, outcome));
            }
            ObjectOwner::Partition(id) => self.complete(id, Completion::Object(token, outcome)),
            ObjectOwner::Reads => self.objects.reads.downloaded(&self.env, token, outcome),
            ObjectOwner::Packer => {
                let members = self.objects.packer.uploaded(token, &outcome);
                self.respond_to_members(members);
            }
        }
    }

    fn respond_to_members(&mut self, members: Vec<Packed>) {
        members.into_iter().for_each(|(shard, token, outcome)| self.notify(shard, Message::Packed(token, outcome)));
    }

    pub(super) fn tick_objects(&mut self) {
        if self.objects.deadline(&self.env, &self.outbox).is_some_and(|at| at <= self.env.now.mono) {
            self.run_objects();
        }
        self.with_metadata(|metadata, cx| metadata.tick_backups(cx));
    }

    #[cold]
    fn run_objects(&mut self) {
        for member in std::mem::take(&mut self.outbox.objects.members) {
            self.notify(METADATA_SHARD, Message::Pack(member));
        }
        let returned = self.objects.packer.run(&self.env, &mut self.outbox);
        self.respond_to_members(returned);
        self.objects.marker.run(&self.env, &mut self.outbox);
        for (token, owner, result) in self.objects.reads.run(&self.env, &mut self.outbox) {
            self.read_done(token, owner, Fetched::Remote(result));
        }
    }

    pub(super) fn read_done(&mut self, token: FileToken, owner: FileOwner, result: Fetched) {
        match owner {
            FileOwner::Read(id, reader) => self.complete(id, Completion::Read(reader, token, result)),
            FileOwner::Messages(id) => self.complete(id, Completion::ServiceRead(token, result)),
            FileOwner::Upload(id) => self.complete(id, Completion::UploadRead(token, result)),
            _ => self.outbox.bug("a log was read for a component that reads none"),
        }
    }

    pub(super) fn complete(&mut self, id: PartitionId, result: Completion) {
        self.replicas.complete(&self.env, &mut self.outbox, &mut self.raft, id, result);
    }
}
