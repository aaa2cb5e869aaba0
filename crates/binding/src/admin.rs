//! Administration of topics and work groups.

use lockgate_client::proto::{DescribeTopicOk, DescribeWorkOk, TopicKind};
use lockgate_client::{Client, ClientError, ErrorKind, Offset, TopicSpec, WorkerConfig};

use crate::arguments::Arguments;
use crate::failure::Failure;
use crate::value::{Outcome, Value, fields};

const KINDS: [(&str, TopicKind); 3] =
    [("stream", TopicKind::Stream), ("queue", TopicKind::Queue), ("cache", TopicKind::Cache)];

fn kind_name(kind: TopicKind) -> Option<&'static str> {
    KINDS.iter().find(|(_, known)| *known == kind).map(|(name, _)| *name)
}

pub(crate) async fn topic(client: &Client, action: &str, mut arguments: Arguments) -> Outcome {
    let admin = client.admin();
    if action == "list" {
        let stale_reads = admin.stale_reads();
        let topics = admin.list_topics().await?.into_iter();
        let may_be_stale = admin.stale_reads() > stale_reads;
        return Ok(Value::list(topics.map(|one| {
            fields![&*one.name, kind_name(one.kind()), one.partitions, one.replication_factor, may_be_stale]
        })));
    }
    let name: String = arguments.take("topic")?;
    Ok(match action {
        "create" => {
            let spec = TopicSpec {
                name,
                kind: arguments.choice("kind", &KINDS)?,
                partitions: arguments.or_default("partitions")?,
                replication_factor: arguments.or_default("replicas")?,
                settings: arguments.or_default("settings")?,
            };
            let may_exist = arguments.last::<Option<bool>>("exist_ok")? == Some(true);
            match admin.create_topic(spec).await {
                Err(ClientError::Refused(error)) if may_exist && error.kind == ErrorKind::TopicExists => false.into(),
                created => created.map(|_| true)?.into(),
            }
        }
        "delete" => admin.delete_topic(&name).await.map(Value::from)?,
        "describe" => description(admin.describe_topic(&name).await?),
        "alter" => admin.alter_topic(&name, arguments.last("settings")?, None).await.map(|_| Value::Null)?,
        "expand" => admin.add_partitions(&name, arguments.last("partitions")?).await.map(|_| Value::Null)?,
        _ => return Err(Failure::no_operation(action)),
    })
}

fn description(topic: DescribeTopicOk) -> Value {
    let kind = kind_name(topic.kind());
    let settings = topic.settings.into_iter().map(|setting| fields![setting.name, setting.value]);
    let partitions = topic.partitions.into_iter().map(|one| {
        let (leader, error) = (Some(one.leader_node).filter(|node| *node > 0), one.error.map(|error| error.message));
        fields![one.partition, leader, one.earliest_offset, one.high_watermark, error]
    });
    fields![
        topic.name,
        kind,
        topic.replication_factor,
        Value::list(settings),
        Value::list(partitions),
        topic.may_be_stale
    ]
}

pub(crate) async fn queue(client: &Client, action: &str, mut arguments: Arguments) -> Outcome {
    let groups = client.work_groups(&arguments.take::<String>("topic")?).await?;
    let group = |arguments: Arguments| {
        arguments.last::<Option<String>>("group").map(|name| name.unwrap_or_else(|| WorkerConfig::default().group))
    };
    Ok(match action {
        "stats" => {
            let counts = |one: &DescribeWorkOk| {
                [one.ready, one.delayed, one.leased, one.blocked, one.dead, one.acked, one.dead_lettered, one.dropped]
            };
            let partitions = groups.stats(&group(arguments)?).await?;
            let add = |sums: [u64; 8], one: [u64; 8]| std::array::from_fn(|at| sums[at] + one[at]);
            Value::list(partitions.iter().map(counts).fold([0; 8], add))
        }
        "purge" => groups.purge(&group(arguments)?).await?.into(),
        "delete_if_empty" => groups.delete_queue_if_empty(&group(arguments)?).await?.into(),
        "cancel" => {
            let (partition, offset) = (arguments.take("partition")?, Offset(arguments.take("offset")?));
            groups.cancel(&group(arguments)?, partition, offset).await?.into()
        }
        _ => return Err(Failure::no_operation(action)),
    })
}
