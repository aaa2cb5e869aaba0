//! DescribeShareGroupOffsets, AlterShareGroupOffsets and DeleteShareGroupOffsets.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::BufMut;
use lockgate_catalog::TopicView;
use lockgate_tasks::RetryPolicy;
use lockgate_wire::proto::{self, DescribeWorkOk, ShareStep, ShareWorkOk};
use lockgate_wire::{Error, ErrorKind};

use super::{Group, retried};
use crate::context::Cx;
use crate::errors::{Code, Failure, Outcome, Result};
use crate::handlers::operations::Authorized;
use crate::handlers::topic_ids::topic_uuid;
use crate::reader::{ByTopic, Reader};
use crate::response::{Body, Writer};
use crate::topics;

/// A leader learns of a new work group a moment after this node.
const NEW_GROUP: RetryPolicy = RetryPolicy::every(20, 2_000);

/// A topic of a response.
struct Listed<T> {
    name: String,
    topic: Outcome<Arc<TopicView>>,
    result: T,
}

type ByPartition<T> = Vec<(i32, Outcome<T>)>;

fn write_topics<T>(cx: &Cx, out: &mut Writer, topics: &Outcome<Vec<Listed<T>>>, write: impl Fn(&mut Writer, &T)) {
    out.structs(topics.as_deref().unwrap_or_default(), |out, Listed { name, topic, result }| {
        out.string(name);
        out.bytes.put_u128(topic.as_ref().map_or(0, |topic| topic_uuid(cx, topic.id.0).as_u128()));
        write(out, result);
    });
}

/// The response to a change.
fn changed<T>(cx: &Cx, topics: &Outcome<Vec<Listed<T>>>, write: impl Fn(&mut Writer, &T)) -> Body {
    let mut out = Writer::unthrottled(true);
    out.error(topics);
    write_topics(cx, &mut out, topics, write);
    out.end_struct();
    out.finish()
}

/// A topic that the login may describe.
async fn visible(group: &Group<'_>, name: &str) -> Outcome<Arc<TopicView>> {
    topics::look_up(group.cx, &group.namespace.full(name)).await.map_err(Failure::of_read)?;
    group
        .topic(name)
        .ok_or_else(|| Failure::new(Code::UnknownTopicOrPartition, "the group's namespace has no such topic"))
}

async fn readable(group: &Group<'_>, name: &str) -> Outcome<Arc<TopicView>> {
    let login = Authorized::load_if(group.cx, true).await;
    if !login.is_some_and(|login| login.may_read(group.cx, &group.namespace.full(name))) {
        return Err(Failure::new(Code::TopicAuthorizationFailed, "the login may not read the topic"));
    }
    visible(group, name).await
}

pub(crate) async fn describe(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let topics =
        |group: &mut Reader| group.nullable_structs(|topic| Ok((topic.string()?, Some(topic.array(Reader::i32)?))));
    let (mut groups, mut out) = (Vec::new(), Writer::unthrottled(true));
    for (id, topics) in BTreeMap::from_iter(request.structs(|group| Ok((group.string()?, topics(group)?)))?) {
        groups.push((progress(cx, &id, topics).await, id));
    }
    out.structs(groups, |out, (topics, id)| {
        out.string(&id);
        write_topics(cx, out, &topics, |out, partitions| {
            out.structs(partitions, |out, (index, outcome)| {
                let [start, lag] =
                    outcome.as_ref().ok().copied().flatten().map_or([-1; 2], |both| both.map(u64::cast_signed));
                out.bytes.put_i32(*index);
                out.bytes.put_i64(start);
                out.bytes.put_i32(-1);
                if request.version >= 1 {
                    out.bytes.put_i64(lag);
                }
                out.error(outcome);
            });
        });
        out.error(&topics);
    });
    out.end_struct();
    Ok(out.finish())
}

/// Topics with some of their partitions, or all.
type Selection = Vec<(String, Option<Vec<i32>>)>;

/// Each partition's start offset and lag, if the group has them.
async fn progress(cx: &Cx, id: &str, named: Option<Selection>) -> Outcome<Vec<Listed<ByPartition<Option<[u64; 2]>>>>> {
    let group = Group::find(cx, id).await.map_err(Failure::of_group)?;
    let members = match group.call(ShareStep::Describe).await {
        Err(error) if error.kind == ErrorKind::GroupNotFound => Vec::new(),
        described => described.map_err(Failure::of_group)?.members,
    };
    let all = || BTreeSet::from_iter(members.into_iter().flat_map(|member| member.topics).chain(group.own_topics()));
    let mut listed = Vec::new();
    for (name, indexes) in named.unwrap_or_else(|| all().into_iter().map(|name| (name, None)).collect()) {
        let topic = visible(&group, &name).await;
        let Some(indexes) = indexes.or_else(|| Some((0..topic.as_ref().ok()?.partitions.len() as i32).collect()))
        else {
            continue;
        };
        let request = |topic_id, index: i32| proto::DescribeWork {
            always_forward: true,
            topic_id,
            partition: index.cast_unsigned(),
            group: group.work_group().to_owned(),
            ..Default::default()
        };
        let calls =
            indexes.into_iter().map(|index| (index, topic.as_ref().map(|topic| cx.call(request(topic.id.0, index)))));
        let mut result = Vec::new();
        for (index, call) in Vec::from_iter(calls) {
            let outcome = match call {
                Ok(call) => start_and_lag(call.await),
                Err(Failure { code: Code::UnknownTopicOrPartition, .. }) => Ok(None),
                Err(failure) => Err(failure.clone()),
            };
            // The client drops a partition with an error in silence, but repeats the request after this one.
            if let Err(Failure { code: Code::NotLeaderOrFollower, message }) = outcome {
                return Err(Failure::new(Code::CoordinatorLoadInProgress, message));
            }
            result.push((index, outcome));
        }
        listed.push(Listed { name, topic, result });
    }
    Ok(listed)
}

fn start_and_lag(described: std::result::Result<DescribeWorkOk, Error>) -> Outcome<Option<[u64; 2]>> {
    match described {
        Ok(work) => Ok(Some([work.first_unsettled, work.ready + work.delayed + work.leased + work.blocked])),
        Err(error) if matches!(error.kind, ErrorKind::GroupNotFound | ErrorKind::PartitionNotFound) => Ok(None),
        Err(error) => Err(Failure::of_read(error)),
    }
}

pub(crate) async fn alter(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let (id, topics) = (request.string()?, request.topics(Reader::i64)?);
    Ok(changed(cx, &restart(cx, &id, topics).await, |out, partitions| {
        out.structs(partitions, |out, (index, outcome)| {
            out.bytes.put_i32(*index);
            out.error(outcome);
        });
    }))
}

async fn restart(cx: &Cx, id: &str, topics: ByTopic<i64>) -> Outcome<Vec<Listed<ByPartition<ShareWorkOk>>>> {
    let group = Group::find(cx, id).await.map_err(Failure::of_group)?;
    let (configs, mut listed) = (group.call(ShareStep::Create).await.map_err(Failure::of_group)?.configs, Vec::new());
    for (name, partitions) in topics {
        let (topic, mut result) = (readable(&group, &name).await, Vec::new());
        let opened = match &topic {
            Ok(topic) => group.open(topic, &configs).await.map(|()| topic.id.0).map_err(Failure::of_partition),
            Err(failure) => Err(failure.clone()),
        };
        for (index, offset) in partitions {
            let restarted = async {
                let negative = |_| Failure::new(Code::InvalidRequest, format!("the start offset {offset} is negative"));
                let (topic_id, start_at) = (opened.clone()?, Some(offset.try_into().map_err(negative)?));
                let (partition, group) = (index.cast_unsigned(), group.work_group().to_owned());
                let request = proto::ShareWork { topic_id, partition, group, start_at, ..Default::default() };
                let is_new = |error: &Error| error.kind == ErrorKind::GroupNotFound;
                NEW_GROUP.run(&cx.clock, || retried(cx, request.clone()), is_new).await.map_err(|error| {
                    match error.kind {
                        ErrorKind::GroupNotEmpty => Failure::of_group(error),
                        _ => Failure::of_partition(error),
                    }
                })
            };
            result.push((index, restarted.await));
        }
        listed.push(Listed { name, topic, result });
    }
    Ok(listed)
}

pub(crate) async fn delete(cx: &Cx, request: &mut Reader) -> Result<Body> {
    let (id, names) = (request.string()?, request.structs(Reader::string)?);
    let deleted = async {
        let (group, mut listed) = (Group::find(cx, &id).await.map_err(Failure::of_group)?, Vec::new());
        group.check_deletable().await.map_err(Failure::of_group)?;
        for name in names {
            let topic = readable(&group, &name).await;
            let result = match &topic {
                Ok(topic) if group.owns_work_group(topic) => group.change(&name, None).await.map_err(Failure::of_admin),
                Ok(_) => {
                    Err(Failure::new(Code::UnknownTopicOrPartition, "the share group has no offsets of its own there"))
                }
                Err(failure) => Err(failure.clone()),
            };
            listed.push(Listed { name, topic, result });
        }
        Ok(listed)
    };
    Ok(changed(cx, &deleted.await, Writer::error))
}
