//! Kafka's names of topics and groups as native ones, and the topics that a connection has looked up.

use std::collections::BTreeMap;
use std::sync::Arc;

use lockgate_tasks::RetryPolicy;
use lockgate_wire::group::{GROUPS_TOPIC, OFFSETS_TOPIC, coordinator_among};
use lockgate_wire::{Error, ErrorKind, proto};

use crate::context::Cx;
use crate::errors::NativeResult;
use crate::group_ids;
use crate::handlers::offsets_topic;

/// Topics that a connection remembers.
const MAX_CACHED: usize = 10_000;

/// What requests need to know of a topic.
#[derive(Clone, Copy, PartialEq)]
pub(crate) struct Topic {
    pub(crate) id: u64,
    pub(crate) partitioning_version: u32,
    pub(crate) partitions: u32,
    pub(crate) has_records: bool,
}

impl From<&proto::TopicTopology> for Topic {
    fn from(topic: &proto::TopicTopology) -> Self {
        let (partitions, has_records) = (topic.partitions.len() as u32, topic.kind() != proto::TopicKind::Cache);
        Self { id: topic.topic_id, partitioning_version: topic.partitioning_version, partitions, has_records }
    }
}

/// By Kafka's name.
pub(crate) type Topics = BTreeMap<String, Topic>;

/// The `TENANT/NAMESPACE/` of a login.
#[derive(Clone)]
pub(crate) struct Namespace(pub(crate) Arc<str>);

impl Namespace {
    /// A full name stays as it is.
    pub(crate) fn full(&self, name: &str) -> String {
        if name.contains('/') { name.to_owned() } else { format!("{}{name}", self.0) }
    }

    /// Kafka's name, if the full one is in this namespace.
    pub(crate) fn own<'a>(&self, full: &'a str) -> Option<&'a str> {
        full.strip_prefix(&*self.0)
    }
}

pub(crate) async fn namespace(cx: &Cx) -> NativeResult<Namespace> {
    if let Some(namespace) = cx.with(|state| state.login.namespace.clone()) {
        return Ok(namespace);
    }
    let own: proto::WhoAmIOk = cx.call(proto::WhoAmI {}).await?;
    Ok(cx.with(|state| state.login.establish(&own)))
}

pub(crate) async fn full_name(cx: &Cx, name: &str) -> NativeResult<String> {
    Ok(namespace(cx).await?.full(name))
}

/// Looks a topic up in the catalog, and remembers it.
pub(crate) async fn look_up(cx: &Cx, name: &str) -> NativeResult<proto::TopicTopology> {
    if name == OFFSETS_TOPIC {
        return remember(cx, name, offsets_topic::topology(cx).await?);
    }
    let response: proto::TopologyOk = cx.call(proto::Topology { topics: vec![full_name(cx, name).await?] }).await?;
    remember(cx, name, response.topics.into_iter().next().unwrap_or_default())
}

pub(crate) fn remember(cx: &Cx, name: &str, mut topic: proto::TopicTopology) -> NativeResult<proto::TopicTopology> {
    if let Some(error) = topic.error.take() {
        cx.with(|state| state.topics.remove(name));
        return Err(Error::from_proto(error));
    }
    cx.with(|state| {
        if state.topics.len() >= MAX_CACHED {
            state.topics.clear();
        }
        state.topics.insert(name.to_owned(), Topic::from(&topic));
    });
    Ok(topic)
}

pub(crate) async fn find(cx: &Cx, name: &str) -> NativeResult<Topic> {
    if let Some(topic) = cx.with(|state| state.topics.get(name).copied()) {
        return Ok(topic);
    }
    Ok(Topic::from(&look_up(cx, name).await?))
}

/// Forgets a topic if an error suggests that it has changed. A deleted topic is forbidden to most principals, which
/// clients would take as final, so the error is replaced if the name now means something else.
pub(crate) async fn revise(cx: &Cx, name: &str, used: Topic, error: Error) -> Error {
    if !matches!(error.kind, ErrorKind::TopicNotFound | ErrorKind::Forbidden | ErrorKind::StalePartitioning) {
        return error;
    }
    match look_up(cx, name).await {
        Ok(topic) if topic.topic_id == used.id => error,
        Ok(_) => Error::new(ErrorKind::LeaderUnknown, "the topic was created again; retry"),
        Err(error) => error,
    }
}

/// A group's full name, and the partition of its coordinator.
pub(crate) struct Group {
    pub(crate) name: String,
    pub(crate) topic_id: u64,
    pub(crate) partition: u32,
}

pub(crate) async fn group(cx: &Cx, name: &str) -> NativeResult<Group> {
    let name = group_ids::to_native(&cx.view(), &namespace(cx).await?, name)?;
    let Topic { id, partitions, .. } = system_topic(cx).await?;
    Ok(Group { partition: coordinator_among(&name, partitions), name: name.to_string(), topic_id: id })
}

pub(crate) async fn system_topic_id(cx: &Cx) -> NativeResult<u64> {
    Ok(system_topic(cx).await?.id)
}

async fn system_topic(cx: &Cx) -> NativeResult<Topic> {
    let cached = cx.with(|state| state.topics.get(GROUPS_TOPIC).copied());
    match cached {
        Some(topic) => Ok(topic),
        None => Ok(Topic::from(&coordinators(cx).await?)),
    }
}

/// The system topic of groups and transactions, which is created when it is first needed.
pub(crate) async fn coordinators(cx: &Cx) -> NativeResult<proto::TopicTopology> {
    match look_up(cx, GROUPS_TOPIC).await {
        Err(error) if error.kind == ErrorKind::TopicNotFound => {
            let proto::OpenGroupsOk {} = cx.call(proto::OpenGroups {}).await?;
            look_up(cx, GROUPS_TOPIC).await
        }
        found => found,
    }
}

/// Waits until this broker's view has every confirmed change, as it does before any listing. After an error, the
/// request's own calls report the cause. Returns whether the view may be stale.
pub(crate) async fn refresh_view(cx: &Cx) -> bool {
    let nothing = proto::ListTopics { after: char::MAX.into(), limit: 1 };
    cx.call::<_, proto::ListTopicsOk>(nothing).await.is_ok_and(|listing| listing.may_be_stale)
}

/// Retries for as long as an election may take.
pub(crate) const ELECTION: RetryPolicy = RetryPolicy::every(100, 5_000);

/// Repeats the refresh for as long as an election of the controller may take.
pub(crate) async fn confirm_view(cx: &Cx) {
    let attempt = || async { if refresh_view(cx).await { Err(()) } else { Ok(()) } };
    ELECTION.run(&cx.clock, attempt, |()| true).await.ok();
}

/// The names and ids of the namespace's streams and queues that the principal can see.
pub(crate) async fn list(cx: &Cx, namespace: &Namespace) -> NativeResult<Vec<(String, u64)>> {
    let (mut all, mut after) = (Vec::new(), namespace.0.to_string());
    loop {
        let page: proto::ListTopicsOk = cx.call(proto::ListTopics { after, limit: 0 }).await?;
        all.extend(
            page.topics
                .iter()
                .filter(|topic| topic.kind() != proto::TopicKind::Cache)
                .filter_map(|topic| Some((namespace.own(&topic.name)?.to_owned(), topic.topic_id))),
        );
        match page.topics.last() {
            Some(last) if page.more && namespace.own(&last.name).is_some() => after = last.name.clone(),
            _ => return Ok(all),
        }
    }
}
