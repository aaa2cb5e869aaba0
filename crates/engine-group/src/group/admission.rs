//! Admission of requests about consumer groups. The topics that a request names are authorized here. Those that only
//! the group's state names are authorized by the coordinator.

use lockgate_catalog::TopicKind;
use lockgate_catalog::access::{Action, Principal};
use lockgate_catalog::features::{
    CONSUMER_PROTOCOL, KAFKA, LEVEL_1, NEGATIVE_OFFSETS, OFFSETS_TOPIC as OFFSETS_FEATURE, TRANSACTIONS,
};
use lockgate_catalog::view::TopicView;
use lockgate_engine_base::admission::{
    Admission, Admitted, Source, at_most, check_feature, check_mirror, check_open, find_partition, invalid, page,
};
use lockgate_engine_base::api::{GroupOp, GroupRequest, Heartbeat, PartitionRequest, ServiceRequest};
use lockgate_wire::group::{
    DEFAULT_RELEASE_TIMEOUT_MS, DEFAULT_SESSION_TIMEOUT_MS, GROUPS_TOPIC, JOIN_EPOCH, MAX_CLASSIC_TOPICS,
    MAX_HEARTBEAT_WAIT_MS, MAX_METADATA_BYTES, MAX_PATTERN_BYTES, MAX_TOPICS, OFFSETS_TOPIC, SUSPEND_EPOCH, TIMEOUT_MS,
    coordinator_among, coordinator_of,
};
use lockgate_wire::name::{MAX_NAME_BYTES, TopicName, check_member_id, shown};
use lockgate_wire::proto::classic_group::Step;
use lockgate_wire::{Error, ErrorKind, PartitionId, TopicId, proto};

/// The protocols that a member of a classic group offers.
const MAX_PROTOCOLS: u64 = 32;
/// The records in one response to `FetchGroups`, which the shard has to generate.
const MAX_FETCH_BYTES: usize = 1 << 20;

type Result<T = Admitted<'static>> = std::result::Result<T, Error>;

pub(super) fn group_name(name: &str) -> Result<TopicName> {
    TopicName::parse(name)
        .map_err(|error| Error::new(error.kind, error.message.replacen("topic name", "group name", 1)))
}

/// `at` is the partition of `__groups` that the client has named.
pub(super) fn admit(admission: &Admission<'_>, at: (u64, u32), group: String, op: GroupOp) -> Result {
    let Some(topic) = admission.view.topic_by_name(GROUPS_TOPIC).filter(|topic| topic.id.0 == at.0) else {
        let message = format!("topic {} is not {GROUPS_TOPIC}; OpenGroups creates that", at.0);
        return Err(Error::new(ErrorKind::TopicNotFound, message));
    };
    let request = GroupRequest { group, principal: admission.identity.principal().cloned(), op };
    Ok(Admitted::Partition(
        find_partition(topic, at.1)?,
        PartitionRequest::Service(ServiceRequest::Group(Box::new(request))),
    ))
}

/// Checked before the group's existence, which would otherwise show in the response.
fn authorize(admission: &Admission<'_>, group: &TopicName, action: Action) -> Result<()> {
    if let Some(principal) = admission.identity.principal().filter(|own| own.is_foreign_to(&group.to_string())) {
        let message = format!("{principal} cannot use group {group} of another tenant; use TENANT/NAMESPACE/GROUP");
        return Err(Error::new(ErrorKind::Forbidden, message));
    }
    admission.identity.check_group_not_denied(group.as_str(), action)?;
    if let Some(principal) = admission.identity.principal().filter(|own| !own.may_on_group(action, group)) {
        let message = format!(
            "{principal} has no permission to {action} group {group}; grant {action}:group:{group}, or subscribe on a \
             topic in its namespace"
        );
        return Err(Error::new(ErrorKind::Forbidden, message));
    }
    Ok(())
}

/// What an operation needs on its group.
pub(super) fn permission(op: &GroupOp) -> Action {
    match op {
        GroupOp::Describe(_) | GroupOp::Leave { .. } => Action::View,
        GroupOp::Delete | GroupOp::DeleteOffsets(_) => Action::Delete,
        GroupOp::Share(request) => match request.step() {
            proto::ShareStep::Describe => Action::View,
            proto::ShareStep::Delete => Action::Delete,
            proto::ShareStep::ReadConfigs => Action::Inspect,
            proto::ShareStep::Configure => Action::Configure,
            _ => Action::Read,
        },
        _ => Action::Read,
    }
}

/// Whether it moves or deletes offsets from outside the group.
fn is_reset(op: &GroupOp) -> bool {
    match op {
        GroupOp::Commit { member, producer, offsets, .. } => {
            member.is_empty() && producer.is_none() && offsets.iter().all(|offset| offset.copy_number == 0)
        }
        GroupOp::DeleteOffsets(_) => true,
        _ => false,
    }
}

/// Like [`permission`], except that a principal with `reset:group` uses that grant for a reset.
pub(super) fn permission_of(principal: Option<&Principal>, group: &str, op: &GroupOp) -> Action {
    let uses_reset = is_reset(op) && principal.is_some_and(|own| own.has_group_grant(Action::Reset, group));
    if uses_reset { Action::Reset } else { permission(op) }
}

/// A reset is forbidden by a Deny rule against `reset`, and by one against the action that `reset` stands in for.
fn authorize_op(admission: &Admission<'_>, group: &TopicName, op: &GroupOp) -> Result<()> {
    let action = permission_of(admission.identity.principal().map(|own| &**own), group.as_str(), op);
    authorize(admission, group, action)?;
    if is_reset(op) {
        admission.identity.check_group_not_denied(group.as_str(), permission(op))?;
        admission.identity.check_group_not_denied(group.as_str(), Action::Reset)?;
    }
    Ok(())
}

pub(super) fn admit_for(admission: &Admission<'_>, at: (u64, u32), group: &TopicName, op: GroupOp) -> Result {
    authorize_op(admission, group, &op)?;
    let partitions = admission.view.topic_by_name(GROUPS_TOPIC).map(|topic| topic.partitions.len() as u32);
    let coordinator = partitions.map_or(at.1, |count| coordinator_among(group, count));
    // Clients up to 0.5.0 assume the smallest count.
    if at.1 != coordinator && at.1 != coordinator_of(group) {
        return Err(invalid(format!("group {group} is coordinated by partition {coordinator}, not {}", at.1)));
    }
    admit(admission, (at.0, coordinator), group.to_string(), op)
}

/// A stream or queue of the group's namespace on which the session has the `needed` right.
fn topic<'a>(admission: &mut Admission<'a>, group: &TopicName, id: u64, needed: Action) -> Result<&'a TopicView> {
    let topic = check_open(admission.view, admission.identity.topic(admission.view, id, needed)?)?;
    let name = TopicName::parse(&topic.name)?;
    if (name.tenant(), name.namespace()) != (group.tenant(), group.namespace()) {
        let namespace = format!("{}/{}", name.tenant(), name.namespace());
        return Err(invalid(format!(
            "group {group} cannot read topic {name} of another namespace; use a group in {namespace}"
        )));
    }
    if topic.kind == TopicKind::Cache {
        return Err(invalid(format!("topic {name} is a cache, and has no records")));
    }
    Ok(topic)
}

/// The same for a Kafka consumer, which may also read `__consumer_offsets`.
fn kafka_topic<'a>(admission: &mut Admission<'a>, group: &TopicName, id: u64, needed: Action) -> Result<&'a TopicView> {
    match admission.view.topic(TopicId(id)).filter(|topic| topic.is_system()) {
        Some(system) => {
            check_offsets_topic(admission, &format!("{}/{}", group.tenant(), group.namespace()))?;
            Ok(system)
        }
        None => topic(admission, group, id, needed),
    }
}

/// What an operation that changes offsets needs on their topics.
fn needed_on_topics(admission: &Admission<'_>, group: &TopicName, op: &GroupOp) -> Action {
    match permission_of(admission.identity.principal().map(|own| &**own), group.as_str(), op) {
        Action::Reset => Action::View,
        _ => Action::Subscribe,
    }
}

/// A principal that may not read a topic has another way to reset its offsets.
fn suggest_reset_grant(mut error: Error, group: &TopicName, op: &GroupOp, needed: Action) -> Error {
    if error.kind == ErrorKind::Forbidden && needed == Action::Subscribe && is_reset(op) {
        error.message = format!("{}; to change only the group's offsets, grant reset:group:{group}", error.message);
    }
    error
}

/// Returns its full name.
fn check_offsets_topic(admission: &Admission<'_>, namespace: &str) -> Result<TopicName> {
    let name = TopicName::parse(&format!("{namespace}/{OFFSETS_TOPIC}"))?;
    if let Some(principal) = admission.identity.principal().filter(|own| !own.may_read_offsets_topic(name.as_str())) {
        let message = format!("{principal} cannot read {name}: it is of another tenant, or a Deny rule covers it");
        return Err(Error::new(ErrorKind::Forbidden, message));
    }
    check_feature(admission, OFFSETS_FEATURE).map(|()| name)
}

/// The coordinator authorizes each record.
pub fn fetch(admission: &Admission<'_>, body: &proto::FetchGroups) -> Result {
    let name = check_offsets_topic(admission, &body.namespace)?;
    let max_bytes = admission.long_poll(body.max_bytes, body.max_wait_ms)?.min(MAX_FETCH_BYTES) as u32;
    let op = GroupOp::Fetch(proto::FetchGroups { max_bytes: body.offset.map_or(0, |_| max_bytes), ..body.clone() });
    admit(admission, (body.topic_id, body.partition), format!("{}/{}/", name.tenant(), name.namespace()), op)
}

fn timeout(name: &str, ms: u32, default: u32) -> Result<u32> {
    let ms = if ms == 0 { default } else { ms };
    let (min, max) = TIMEOUT_MS.into_inner();
    if TIMEOUT_MS.contains(&ms) {
        return Ok(ms);
    }
    Err(invalid(format!("a {name} timeout of {ms} ms is not between {min} and {max}")).with_limit(max.into()))
}

pub fn heartbeat(admission: &mut Admission<'_>, body: &proto::GroupHeartbeat) -> Result {
    let group = group_name(&body.group)?;
    check_member_id(&body.member)?;
    if body.instance == 0 || body.topics.is_empty() {
        return Err(invalid("a heartbeat needs a random instance other than 0, and at least one topic"));
    }
    at_most("topics of one member", body.topics.len() as u64, MAX_TOPICS as u64)?;
    for id in &body.topics {
        if let TopicView { kind: TopicKind::Queue, name, .. } = topic(admission, &group, *id, Action::Subscribe)? {
            return Err(invalid(format!(
                "topic {name} is a queue; read it with a work group, such as by `lockgate queue take`"
            )));
        }
    }
    let mut topics = body.topics.clone();
    topics.sort_unstable();
    topics.dedup();
    let owned = body.owned.iter().flat_map(|owned| {
        owned.partitions.iter().map(|&partition| PartitionId { topic: TopicId(owned.topic_id), partition })
    });
    let heartbeat = Heartbeat {
        host: String::new(),
        member: body.member.clone(),
        instance: body.instance,
        epoch: body.epoch,
        topics,
        owned: owned.collect(),
        session_timeout_ms: timeout("session", body.session_timeout_ms, DEFAULT_SESSION_TIMEOUT_MS)?,
        release_timeout_ms: timeout("release", body.release_timeout_ms, DEFAULT_RELEASE_TIMEOUT_MS)?,
        max_wait_ms: body.max_wait_ms.min(MAX_HEARTBEAT_WAIT_MS),
    };
    admit_for(admission, (body.topic_id, body.partition), &group, GroupOp::Heartbeat(heartbeat))
}

/// The secret instance authorizes it.
pub fn leave(admission: &Admission<'_>, body: &proto::LeaveGroup) -> Result {
    check_member_id(&body.member)?;
    let op = GroupOp::Leave { member: body.member.clone(), instance: body.instance };
    admit_for(admission, (body.topic_id, body.partition), &group_name(&body.group)?, op)
}

pub fn commit(admission: &mut Admission<'_>, body: &proto::CommitOffsets) -> Result {
    let group = group_name(&body.group)?;
    let is_kafka_member = body.instance == 0 && is_consumer_id(&body.member);
    if !body.member.is_empty() && !is_kafka_member {
        check_member_id(&body.member)?;
    }
    if body.offsets.is_empty() {
        return Err(invalid("a commit needs at least one offset"));
    }
    let proto::CommitOffsets { member, instance, epoch, offsets, producer, is_kafka, .. } = body.clone();
    let op = GroupOp::Commit { member, instance, epoch, offsets, producer, is_kafka };
    let needed = needed_on_topics(admission, &group, &op);
    for offset in &body.offsets {
        let found = kafka_topic(admission, &group, offset.topic_id, needed);
        find_partition(found.map_err(|error| suggest_reset_grant(error, &group, &op, needed))?, offset.partition)?;
        if offset.copy_number > 0 {
            check_mirror(admission.identity.topic(admission.view, offset.topic_id, Action::Configure)?)?;
            if !body.member.is_empty() || body.producer.is_some() {
                return Err(invalid("a copied offset has no member or producer"));
            }
        }
        at_most("bytes of offset metadata", offset.metadata.len() as u64, MAX_METADATA_BYTES as u64)?;
        at_most("as an offset", offset.offset, i64::MAX.cast_unsigned())?;
        if offset.leader_epoch.is_some() {
            check_feature(admission, LEVEL_1)?;
        }
        match (offset.negative, offset.offset) {
            (0, _) => {}
            (..0, 0) => check_feature(admission, NEGATIVE_OFFSETS)?,
            _ => return Err(invalid("`negative` must be below 0, and replaces `offset`")),
        }
    }
    if body.producer.is_some() {
        check_feature(admission, TRANSACTIONS)?;
    }
    admit_for(admission, (body.topic_id, body.partition), &group, op)
}

pub fn describe(admission: &Admission<'_>, body: &proto::DescribeGroup) -> Result {
    let op = GroupOp::Describe(body.offsets_from.unwrap_or_default());
    admit_for(admission, (body.topic_id, body.partition), &group_name(&body.group)?, op)
}

pub fn delete(admission: &Admission<'_>, body: &proto::DeleteGroup) -> Result {
    admit_for(admission, (body.topic_id, body.partition), &group_name(&body.group)?, GroupOp::Delete)
}

pub fn list(admission: &Admission<'_>, body: &proto::ListGroups) -> Result {
    admit(admission, (body.topic_id, body.partition), body.after.clone(), GroupOp::List { limit: page(body.limit) })
}

pub fn delete_offsets(admission: &mut Admission<'_>, body: &proto::DeleteOffsets) -> Result {
    let group = group_name(&body.group)?;
    let op = GroupOp::DeleteOffsets(body.offsets.clone());
    authorize_op(admission, &group, &op)?;
    let needed = needed_on_topics(admission, &group, &op);
    for offsets in &body.offsets {
        let found = kafka_topic(admission, &group, offsets.topic_id, needed);
        found.map_err(|error| suggest_reset_grant(error, &group, &op, needed))?;
    }
    check_feature(admission, KAFKA)?;
    admit_for(admission, (body.topic_id, body.partition), &group, op)
}

pub fn rewind_offsets(admission: &Admission<'_>, body: &proto::RewindOffsets) -> Result {
    if admission.source != Source::Broker {
        return Err(Error::new(ErrorKind::Forbidden, "only brokers send RewindOffsets; use CommitOffsets"));
    }
    admit(admission, (body.topic_id, body.partition), String::new(), GroupOp::Rewind(*body))
}

pub fn classic(admission: &mut Admission<'_>, body: &proto::ClassicGroup) -> Result {
    let group = group_name(&body.group)?;
    let mut request = body.clone();
    authorize(admission, &group, Action::Read)?;
    check_feature(admission, KAFKA)?;
    match request.step.as_mut().ok_or_else(|| invalid("the request has no step"))? {
        Step::Join(join) => {
            check_member_id(&body.member)?;
            at_most("topics of one member", join.topics.len() as u64, MAX_CLASSIC_TOPICS as u64)?;
            join.topics.iter().try_for_each(|id| kafka_topic(admission, &group, *id, Action::Subscribe).map(drop))?;
            join.topics.sort_unstable();
            join.topics.dedup();
            join.session_timeout_ms = timeout("session", join.session_timeout_ms, DEFAULT_SESSION_TIMEOUT_MS)?;
            let profile = join.profile.get_or_insert_default();
            at_most("protocols", profile.protocols.len() as u64, MAX_PROTOCOLS)?;
            if profile.protocols.len() != profile.metadata.len() {
                return Err(invalid("a member needs metadata for each of its protocols"));
            }
            profile.instance_id.clone_from(&body.instance_id);
        }
        Step::Sync(_) | Step::Heartbeat(_) | Step::Leave(_) => {}
    }
    admit_for(admission, (body.topic_id, body.partition), &group, GroupOp::Classic(request))
}

/// Kafka's consumers choose their own ids, and librdkafka's contain `+` and `/`.
pub(super) fn is_consumer_id(id: &str) -> bool {
    (1..=MAX_NAME_BYTES).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_graphic())
}

/// The coordinator authorizes the subscription, because most heartbeats do not repeat it.
pub fn consumer_heartbeat(admission: &Admission<'_>, body: &proto::ConsumerHeartbeat) -> Result {
    let group = group_name(&body.group)?;
    let mut beat = body.clone();
    authorize(admission, &group, Action::Read)?;
    check_feature(admission, CONSUMER_PROTOCOL)?;
    if !is_consumer_id(&beat.member) {
        let id = shown(&beat.member);
        return Err(invalid(format!("member id `{id}` is not 1 to {MAX_NAME_BYTES} printable ASCII characters")));
    }
    match beat.epoch {
        ..SUSPEND_EPOCH => {
            return Err(invalid(format!("member epoch {} is below the lowest, {SUSPEND_EPOCH}", beat.epoch)));
        }
        SUSPEND_EPOCH if beat.instance_id.is_empty() => {
            return Err(invalid(format!("member epoch {SUSPEND_EPOCH} needs an instance id; leave with epoch -1")));
        }
        JOIN_EPOCH if beat.topics.is_none() && beat.pattern.is_none() => {
            return Err(invalid("a join needs topic names or a pattern"));
        }
        JOIN_EPOCH if beat.owned.iter().flat_map(|owned| &owned.topics).any(|one| !one.partitions.is_empty()) => {
            return Err(invalid("a joining member cannot own partitions; give them up first"));
        }
        _ => {}
    }
    let names = beat.topics.iter().flat_map(|topics| &topics.names);
    at_most("topics of one member", names.clone().count() as u64, MAX_CLASSIC_TOPICS as u64)?;
    for (what, bytes) in [
        ("bytes in a topic name", names.map(String::len).max().unwrap_or(0)),
        ("bytes in an instance id", beat.instance_id.len()),
        ("bytes in a client id", beat.client_id.len()),
        ("bytes in a client host", beat.client_host.len()),
        ("bytes in a rack", beat.rack.len()),
    ] {
        at_most(what, bytes as u64, MAX_NAME_BYTES as u64)?;
    }
    at_most("bytes in a pattern", beat.pattern.as_ref().map_or(0, String::len) as u64, MAX_PATTERN_BYTES as u64)?;
    beat.session_timeout_ms = timeout("session", beat.session_timeout_ms, DEFAULT_SESSION_TIMEOUT_MS)?;
    if let Some(topics) = &mut beat.topics {
        topics.names.sort_unstable();
        topics.names.dedup();
    }
    admit_for(admission, (body.topic_id, body.partition), &group, GroupOp::Consumer(beat))
}
