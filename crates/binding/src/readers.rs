//! Readers and consumer group members.
//!
//! An item is `["record", topic, record]` or `[event, partitions, detail]`. A call returns one item, so a position never
//! covers a record that the application has not seen.

use std::collections::BTreeMap;
use std::sync::Arc;

use lockgate_client::{
    Client, ClientError, GroupConfig, GroupItem, GroupReader, Item, Offset, Reader, ReaderConfig, Start, TopicPartition,
};

use crate::arguments::Arguments;
use crate::exclusive::Exclusive;
use crate::failure::Failure;
use crate::value::{CallFuture, Object, Outcome, Value, fields};

struct TopicReader {
    reader: Exclusive<Reader>,
    topic: Arc<str>,
    cursor: Option<String>,
}

fn start(arguments: &mut Arguments) -> Result<Start, Failure> {
    let positions = |offsets: BTreeMap<u32, u64>| offsets.into_iter().map(|(at, next)| (at, Offset(next))).collect();
    let given = [
        arguments.choice("start", &[("earliest", None), ("latest", Some(Start::Latest))])?,
        arguments.optional("since")?.map(Start::Time),
        arguments.optional("last")?.map(Start::Last),
        arguments.optional("cursor")?.map(Start::Cursor),
        arguments.optional("positions")?.map(positions).map(Start::Positions),
    ];
    let mut given = given.into_iter().flatten();
    match (given.next(), given.next()) {
        (start, None) => Ok(start.unwrap_or_default()),
        _ => Err(Failure::invalid("use only one of start, since, last, cursor and positions")),
    }
}

fn event(kind: &str, partitions: Vec<TopicPartition>, detail: &str) -> Value {
    fields![kind, Value::list(partitions.iter().map(|one| fields![&*one.topic, one.partition])), detail]
}

pub(crate) async fn open(client: &Client, mut arguments: Arguments) -> Outcome {
    let mut config = ReaderConfig { from: start(&mut arguments)?, ..ReaderConfig::default() };
    arguments.assign("partitions", &mut config.partitions)?;
    arguments.assign("stop_at_end", &mut config.stop_at_end)?;
    arguments.assign("filter", &mut config.filter)?;
    let topic: String = arguments.last("topic")?;
    let cursor = if let Start::Cursor(name) = &config.from { Some(name.clone()) } else { None };
    let reader = Exclusive::new(client.reader(&topic, config).await?);
    Ok(Value::handle(TopicReader { reader, topic: topic.into(), cursor }))
}

impl TopicReader {
    fn item(&self, item: Item) -> Value {
        let one = |partition| vec![TopicPartition { topic: Arc::clone(&self.topic), partition }];
        match item {
            Item::Record(record) => fields!["record", &*self.topic, record],
            Item::EndOfPartition { partition, .. } => event("end", one(partition), ""),
            Item::PartitionLost { partition, error } => event("unavailable", one(partition), &error),
            Item::PartitionRecovered { partition } => event("recovered", one(partition), ""),
        }
    }
}

impl Object for TopicReader {
    fn call(self: Arc<Self>, operation: String, _: Value) -> CallFuture {
        Box::pin(async move {
            if operation == "next" {
                let item = self.reader.wait(|reader| Box::pin(reader.next())).await.flatten().transpose()?;
                return Ok(item.map(|item| self.item(item)).into());
            }
            match (operation.as_str(), &mut *self.reader.lock().await) {
                ("close" | "abort", reader) => *reader = None,
                (_, None) => return Err(ClientError::Closed.into()),
                ("commit", Some(reader)) => {
                    let name =
                        self.cursor.as_ref().ok_or_else(|| Failure::invalid("commit requires the cursor option"))?;
                    let cursors = reader.cursors();
                    for (partition, next) in reader.positions().clone() {
                        Box::pin(cursors.commit(name, partition, next, false)).await?;
                    }
                }
                _ => return Err(Failure::no_operation(&operation)),
            }
            Ok(Value::Null)
        })
    }
}

pub(crate) async fn join(client: &Client, mut arguments: Arguments) -> Outcome {
    let mut config = GroupConfig::new(arguments.take::<Vec<String>>("topics")?);
    config.from = start(&mut arguments)?;
    if arguments.optional("auto_commit")? == Some(false) {
        config.auto_commit = None;
    }
    arguments.assign("member_id", &mut config.member_id)?;
    arguments.assign("session_timeout", &mut config.session_timeout)?;
    arguments.assign("release_timeout", &mut config.release_timeout)?;
    arguments.assign("skip_deleted", &mut config.skip_deleted)?;
    arguments.assign("stop_at_end", &mut config.stop_at_end)?;
    arguments.assign("filter", &mut config.filter)?;
    let group: String = arguments.last("group")?;
    Ok(Value::handle(Exclusive::new(client.group_reader(&group, config).await?)))
}

fn group_item(item: GroupItem) -> Value {
    match item {
        GroupItem::Record { topic, record } => fields!["record", &*topic, record],
        GroupItem::Assigned(partitions) => event("assigned", partitions, ""),
        GroupItem::Revoked(partitions) => event("revoked", partitions, ""),
        GroupItem::Lost(partitions) => event("lost", partitions, ""),
        GroupItem::Suspended => event("suspended", Vec::new(), ""),
        GroupItem::Resumed => event("resumed", Vec::new(), ""),
        GroupItem::CommitNeeded => event("commit_needed", Vec::new(), ""),
        GroupItem::EndOfPartition(partition) => event("end", vec![partition], ""),
        GroupItem::Unavailable { partition, error } => event("unavailable", vec![partition], &error),
        GroupItem::Recovered(partition) => event("recovered", vec![partition], ""),
        GroupItem::Skipped { partition, resumed_at } => {
            event("skipped", vec![partition], &format!("resumed at offset {resumed_at}"))
        }
        other => event("other", Vec::new(), &format!("{other:?}")),
    }
}

impl Object for Exclusive<GroupReader> {
    fn call(self: Arc<Self>, operation: String, _: Value) -> CallFuture {
        Box::pin(async move {
            if operation == "next" {
                let item = self.wait(|reader| Box::pin(reader.next())).await.flatten().transpose()?;
                return Ok(item.map(group_item).into());
            }
            let mut reader = self.lock().await;
            match operation.as_str() {
                "commit" => reader.as_mut().ok_or(ClientError::Closed)?.commit().await?,
                "close" | "abort" => match reader.take() {
                    Some(reader) if operation == "close" => Box::pin(reader.close()).await?,
                    Some(reader) => Box::pin(reader.abort()).await?,
                    None => {}
                },
                _ => return Err(Failure::no_operation(&operation)),
            }
            Ok(Value::Null)
        })
    }
}
