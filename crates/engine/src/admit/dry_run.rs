//! CheckTopic: plans a change of a topic on this node's view, and discards the plan.

use lockgate_catalog::access::Action;
use lockgate_catalog::manual::with_assignment;
use lockgate_catalog::plan::{self, NewTopic};
use lockgate_engine_base::admission::{Admission, has_large_values, invalid};
use lockgate_wire::proto::check_topic::Change;
use lockgate_wire::{Error, proto};

use super::check_assignment;

pub(super) fn check_topic(admission: &Admission<'_>, body: &proto::CheckTopic) -> Result<(), Error> {
    let view = admission.view;
    let time = admission.time;
    let limits = admission.node.topic_limits(has_large_values(admission));
    let command = match body.change.clone().ok_or_else(|| invalid("the request has no change"))? {
        Change::Create(topic) => {
            check_assignment(admission, &topic.assignment)?;
            let name = admission.named(&topic.name, Action::Create)?;
            let kind = topic.kind();
            let proto::CreateTopic { partitions, replication_factor, settings, assignment, .. } = topic;
            let topic = NewTopic { name, kind, partitions, replication_factor, settings };
            with_assignment(view, plan::create_topic(view, &limits, topic, time)?, &assignment)
        }
        Change::Alter(topic) => {
            plan::alter_topic(view, &limits, &admission.named(&topic.name, Action::Configure)?, topic.set, None, time)
        }
        Change::Expand(topic) => {
            check_assignment(admission, &topic.assignment)?;
            let name = admission.named(&topic.name, Action::Alter)?;
            with_assignment(view, plan::add_partitions(view, &name, topic.partitions, time)?, &topic.assignment)
        }
    };
    plan::check_planned(view, &command?)
}
