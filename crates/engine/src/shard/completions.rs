//! Results from object stores and reads of logs, dispatched to the components that wait for them.

use lockgate_backup::store::{Outcome, Response};
use lockgate_wire::PartitionId;

use super::Core;
use crate::api::mesh::Message;
use crate::api::output::{FileToken, ObjectToken};
use crate::config::placement::METADATA_SHARD;
use crate::log::Fetched;
use crate::objects::{Objects, Packed};
use crate::partition::Completion;
use crate::runtime::{FileOwner, ObjectOwner};

pub(super) fn object_done(core: &mut Core, objects: &mut Objects, token: ObjectToken, outcome: Outcome) {
    objects.log_failure(&core.env, &mut core.outbox, &outcome);
    let metrics = &mut core.outbox.metrics.backup;
    metrics.failures += u64::from(outcome.is_err());
    if let Ok(Response::Object(bytes)) = &outcome {
        metrics.downloaded_bytes += bytes.len() as u64;
    }
    dispatch_object(core, objects, token, outcome);
}

pub(super) fn dispatch_object(core: &mut Core, objects: &mut Objects, token: ObjectToken, outcome: Outcome) {
    let Some((owner, sent_bytes)) = core.outbox.objects.complete(token) else {
        return core.outbox.bug("an object store request finished that was never started");
    };
    core.outbox.metrics.backup.uploaded_bytes += if outcome.is_ok() { sent_bytes } else { 0 };
    match owner {
        ObjectOwner::Marker => {
            let before = core.env.archive();
            objects.marker.done(&mut core.env, outcome);
            if core.env.archive() != before {
                core.replicas.wake(|partition| partition.replica.is_serving());
            }
        }
        ObjectOwner::Coordinator => {
            core.metadata.iter_mut().zip([outcome]).for_each(|(one, outcome)| one.backups.object_done(token, outcome));
        }
        ObjectOwner::Partition(id) => complete(core, id, Completion::Object(token, outcome)),
        ObjectOwner::Reads => objects.reads.downloaded(&core.env, token, outcome),
        ObjectOwner::Packer => {
            let members = objects.packer.uploaded(token, &outcome);
            respond_to_members(core, objects, members);
        }
    }
}

fn respond_to_members(core: &mut Core, objects: &mut Objects, members: Vec<Packed>) {
    for (shard, token, outcome) in members {
        if shard == core.env.shard {
            dispatch_object(core, objects, token, outcome);
        } else {
            core.outbox.send_mesh(shard, Message::Packed(token, outcome));
        }
    }
}

pub(super) fn tick_objects(core: &mut Core, objects: &mut Objects) {
    if objects.deadline(&core.env, &core.outbox).is_some_and(|at| at <= core.env.now.mono) {
        run_objects(core, objects);
    }
    core.with_metadata(|metadata, cx| metadata.tick_backups(cx));
}

#[cold]
fn run_objects(core: &mut Core, objects: &mut Objects) {
    for member in std::mem::take(&mut core.outbox.objects.members) {
        if core.env.shard == METADATA_SHARD {
            objects.packer.add(&core.env, METADATA_SHARD, member);
        } else {
            core.outbox.send_mesh(METADATA_SHARD, Message::Pack(member));
        }
    }
    let returned = objects.packer.run(&core.env, &mut core.outbox);
    respond_to_members(core, objects, returned);
    objects.marker.run(&core.env, &mut core.outbox);
    for (token, owner, result) in objects.reads.run(&core.env, &mut core.outbox) {
        read_done(core, token, owner, Fetched::Remote(result));
    }
}

pub(super) fn read_done(core: &mut Core, token: FileToken, owner: FileOwner, result: Fetched) {
    match owner {
        FileOwner::Read(id, reader) => complete(core, id, Completion::Read(reader, token, result)),
        FileOwner::Messages(id) => complete(core, id, Completion::ServiceRead(token, result)),
        FileOwner::Upload(id) => complete(core, id, Completion::UploadRead(token, result)),
        _ => core.outbox.bug("a log was read for a component that reads none"),
    }
}

pub(super) fn complete(core: &mut Core, id: PartitionId, result: Completion) {
    core.replicas.complete(&core.env, &mut core.outbox, &mut core.raft, id, result);
}
